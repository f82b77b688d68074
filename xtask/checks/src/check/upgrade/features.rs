//! Settings with users and options, JSON documents, Bloom filters and search indexes. The
//! old release creates them. After each step of the upgrade they must work on every node, and are then changed again.

use anyhow::{Context, Result, ensure};
use larder_checks::servers::eventually;
use larder_testing::Server;

use super::load::Caller;
use super::site::{Site, tool};

/// So many documents are added at a time. They are enough to reach every shard.
const BATCH: usize = 8;
const OPTION: &str = "acllog-max-len";
const INDEX: &str = "FT.CREATE documents ON JSON PREFIX 1 doc: SCHEMA $.number AS number NUMERIC SORTABLE \
    $.place AS place VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";

/// The state of these features in one site.
pub struct Features {
    /// The number of changes so far. The password, the option and the number of documents follow from it.
    changes: usize,
}

impl Features {
    /// Creates them with the old release.
    pub fn create(site: &Site, old: &str) -> Result<Features> {
        let mut features = Features { changes: 0 };
        features.change(site, old)?;
        primary(site)?.try_ask(INDEX)?;
        features.verify(site)?;
        Ok(features)
    }

    /// Checks what a step of the upgrade has left, and that the new tool can change it among the present nodes.
    pub fn exercise(&mut self, site: &Site, new: &str) -> Result<()> {
        self.verify(site)?;
        self.change(site, new)?;
        self.verify(site)
    }

    fn change(&mut self, site: &Site, program: &str) -> Result<()> {
        let mut caller = Caller::new(&site.ports()[0]);
        for number in self.changes * BATCH..(self.changes + 1) * BATCH {
            caller.ask(&format!("JSON.SET doc:{number} $ {}", document(number)))?;
            caller.ask(&format!("BF.INSERT filter CAPACITY 8 ERROR 1e-9 ITEMS {number}"))?;
        }
        // Only the first change gives rights, so the later ones depend on what the old release has stored.
        let rights = if self.changes == 0 { "on ~doc:* +@all -@admin" } else { "" };
        self.changes += 1;
        let (seed, changes) = (primary(site)?.address(), self.changes);
        tool(
            program,
            &format!("cluster user set --yes {seed} shop {rights} resetpass >secret-{changes}"),
        )?;
        tool(program, &format!("cluster config set --yes {seed} {OPTION} {changes}"))
    }

    fn verify(&self, site: &Site) -> Result<()> {
        // Outside a cluster, a replica's forwarding port would answer from its own copy.
        let mut caller = Caller::new(&[primary(site)?.port + 1]);
        for number in 0..self.changes * BATCH {
            let found = caller.ask(&format!("JSON.GET doc:{number}"))?;
            ensure!(found == document(number), "doc:{number} is {found:?}");
            ensure!(
                caller.ask(&format!("BF.EXISTS filter {number}"))? == 1,
                "the filter lacks {number}"
            );
        }
        // A replica gets a change a moment later, and a node that has started builds its index in the background.
        site.nodes.iter().try_for_each(|node| {
            eventually(|| self.verify_node(node)).with_context(|| format!("port {}", node.port))
        })
    }

    fn verify_node(&self, node: &Server) -> Result<()> {
        let (mut client, changes) = (node.try_connect()?, self.changes);
        let option = client.try_ask(["CONFIG", "GET", OPTION])?;
        ensure!(option == [OPTION, &changes.to_string()], "{option}, not {changes}");

        let count = changes * BATCH;
        let found = client.try_ask("FT.SEARCH documents * NOCONTENT SORTBY number LIMIT 0 1000")?;
        let keys = (0..count).map(|number| format!("doc:{number}"));
        ensure!(
            found == [count.to_string()].into_iter().chain(keys).collect::<Vec<_>>(),
            "the index has {found}"
        );
        let origin = r"\x00".repeat(8);
        let nearest = client.try_ask(format!(r#"FT.SEARCH documents "*=>[KNN 1 @place $q]" NOCONTENT PARAMS 2 q "{origin}" DIALECT 2"#))?;
        ensure!(nearest == ["1", "doc:0"], "the nearest vector is {nearest}");

        let refusal = client.try_ask_error(format!("AUTH shop secret-{}", changes - 1))?;
        ensure!(refusal.starts_with("WRONGPASS"), "the previous password gets {refusal}");
        client.try_ask(format!("AUTH shop secret-{changes}"))?;
        let [own, other] = ["EXISTS doc:0", "EXISTS filter"].map(|line| client.try_ask_any(line));
        let (own, other) = (own?, other?);
        ensure!(
            (own == 1 || own.is_error("MOVED")) && other.is_error("NOPERM"),
            "the user's rights have changed: {own}, {other}"
        );
        Ok(())
    }
}

fn document(number: usize) -> String {
    format!(r#"{{"number":{number},"place":[{number},0.5]}}"#)
}

fn primary(site: &Site) -> Result<&Server> {
    Ok(&site.nodes[site.shards()?[0].0])
}
