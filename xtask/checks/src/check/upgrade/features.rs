//! Settings with users and options, JSON documents, Bloom filters and search indexes. The
//! old release creates them. After each step of the upgrade they must work on every node, and are then changed again.

use anyhow::{Context, Result, ensure};

use super::run_tool;
use crate::stage::app::App;
use crate::stage::shared::Port;
use crate::stage::world::{World, address};

/// So many documents are added at a time. They are enough to reach every shard.
const BATCH: usize = 8;
const OPTION: &str = "acllog-max-len";
const INDEX: &str = "FT.CREATE documents ON JSON PREFIX 1 doc: SCHEMA $.number AS number NUMERIC SORTABLE \
    $.place AS place VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";

/// The state of these features in one site.
pub struct Stored {
    site: usize,
    /// The number of changes so far. The password, the option and the number of documents follow from it.
    changes: usize,
}

impl Stored {
    /// Creates them with the old release.
    pub fn create(world: &mut World, site: usize) -> Result<Stored> {
        let mut stored = Stored { site, changes: 0 };
        stored.change(world)?;
        let primary = stored.primary(world)?;
        world.ask(primary, INDEX)?;
        stored.verify(world)?;
        Ok(stored)
    }

    /// Checks what a step of the upgrade has left, and that the present tool can change it among the present nodes.
    pub fn exercise(&mut self, world: &mut World) -> Result<()> {
        self.verify(world)?;
        self.change(world)?;
        self.verify(world)
    }

    /// On a busy machine, a replica may be out of sync for a moment.
    fn primary(&self, world: &mut World) -> Result<u16> {
        Ok(world.eventually("does-not-heal", |world| world.shards(self.site))?[0].primary)
    }

    fn change(&mut self, world: &mut World) -> Result<()> {
        let mut app = App::new(&world.stage, Port::Usual, 0);
        for number in self.changes * BATCH..(self.changes + 1) * BATCH {
            let key = format!("doc:{number}");
            app.insist(self.site, &key, &format!("JSON.SET {key} $ {}", document(number)))?;
            let insert = format!("BF.INSERT filter CAPACITY 8 ERROR 1e-9 ITEMS {number}");
            app.insist(self.site, "filter", &insert)?;
        }
        // Only the first change gives rights, so the later ones depend on what the old release has stored.
        let rights = if self.changes == 0 { " on ~doc:* +@all -@admin" } else { "" };
        self.changes += 1;
        let (seed, changes) = (address(self.primary(world)?), self.changes);
        let user = format!("shop{rights} resetpass >secret-{changes}");
        run_tool(world, &format!("cluster user set --yes {seed} {user}"))?;
        run_tool(world, &format!("cluster config set --yes {seed} {OPTION} {changes}"))
    }

    fn verify(&self, world: &mut World) -> Result<()> {
        // Outside a cluster, a replica's forwarding port would answer from its own copy.
        let primary = self.primary(world)?;
        let mut client = world.stage.admin_at(primary, Port::Forwarding)?;
        for number in 0..self.changes * BATCH {
            let found = client.try_ask(format!("JSON.GET doc:{number}"))?;
            ensure!(found == document(number), "doc:{number} is {found:?}");
            ensure!(
                client.try_ask(format!("BF.EXISTS filter {number}"))? == 1,
                "the filter lacks {number}"
            );
        }
        // A replica gets a change a moment later, and a node that has started builds its index in the background.
        world.ports(self.site).into_iter().try_for_each(|port| {
            let verify = |world: &mut World| self.verify_node(world, port);
            world.eventually("feature-differs", verify).with_context(|| format!("port {port}"))
        })
    }

    fn verify_node(&self, world: &World, port: u16) -> Result<()> {
        let (mut client, changes) = (world.stage.admin(port)?, self.changes);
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
