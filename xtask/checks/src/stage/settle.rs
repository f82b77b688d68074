//! What must come true after every event: each site heals, replicas equal their primaries, and regions converge. Each
//! is a condition that is waited for, so no verdict depends on the machine's speed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use larder_testing::{Client, Info};

use super::app::App;

use super::ledger::Keeps;
use super::replies::{elements, number, string};
use super::shared::{HOME, NODE_TIMEOUT, Port, TAGS};
use super::world::{Shard, World};

/// A digest of the value of each key.
pub type Contents = BTreeMap<String, String>;

impl World {
    /// The shards of a site. Fails unless every node is in its place and in sync.
    pub fn shards(&self, site: usize) -> Result<Vec<Shard>> {
        let (mut shards, mut replicas, mut views) = (Vec::new(), Vec::new(), BTreeSet::new());
        let is_no_loss = site == HOME && self.stage.state().is_no_loss;
        for port in self.ports(site) {
            let info = self.info(port, "replication cluster")?;
            if info.has("role", "master") {
                let online = info.numbered("slave").filter(|it| it.contains("state=online"));
                shards.push((Shard { primary: port, replicas: Vec::new() }, online.count()));
            } else {
                ensure!(info.has("master_link_status", "up"), "replica {port} has no link");
                replicas.push((port, info.parse::<u16>("master_port")?));
            }
            ensure!(!is_no_loss || info.has("no_loss_in_sync", "1"), "node {port} is no member");
            if self.is_cluster(site) {
                views.insert(self.view(port).with_context(|| format!("node {port}"))?);
            }
        }
        ensure!(views.len() <= 1, "the nodes disagree: {views:?}");
        for (port, primary) in replicas {
            let shard = shards.iter_mut().find(|(shard, _)| shard.primary == primary);
            shard.with_context(|| format!("{port} replicates {primary}"))?.0.replicas.push(port);
        }
        for (Shard { primary, replicas }, online) in &shards {
            ensure!(replicas.len() == *online, "{primary} feeds {online} of {replicas:?}");
        }
        ensure!(self.is_cluster(site) || shards.len() == 1, "there are {} primaries", shards.len());
        Ok(shards.into_iter().map(|(shard, _)| shard).collect())
    }

    /// The roles and slots as one node sees them. Fails if it sees a failure or an open move.
    fn view(&self, port: u16) -> Result<BTreeSet<String>> {
        let mut wire = self.stage.admin(port)?;
        ensure!(
            Info::from(wire.try_ask("CLUSTER INFO")?).has("cluster_state", "ok"),
            "the cluster is down"
        );
        let nodes = wire.try_ask("CLUSTER NODES")?.text();
        ensure!(nodes.lines().count() == self.sites[HOME].len(), "it knows:\n{nodes}");
        let mut view = BTreeSet::new();
        for line in nodes.lines() {
            let words: Vec<&str> = line.split(' ').collect();
            let [id, _, flags, primary, _, _, _, _, slots @ ..] = &words[..] else {
                bail!("{line}")
            };
            ensure!(
                !flags.contains("fail") && !flags.contains("handshake") && !line.contains('['),
                "{line}"
            );
            view.insert(format!("{id:.8} {primary:.8} {}", slots.join(",")));
        }
        Ok(view)
    }

    /// Waits until the home site is whole, and returns its shards.
    pub fn heal(&mut self) -> Result<Vec<Shard>> {
        let mut last_step = Instant::now();
        self.eventually("does-not-heal", |world| {
            let shards = world.shards(HOME);
            let has_stalled = world.stage.state().has_stalled;
            let may_wait =
                world.damage.may_need_operator || (world.damage.has_crashed && has_stalled);
            let delay = NODE_TIMEOUT * if world.damage.may_need_operator { 1 } else { 5 };
            if shards.is_err() && may_wait && world.is_cluster(HOME) && last_step.elapsed() > delay
            {
                world.give_up_data()?;
                last_step = Instant::now();
            }
            shards
        })
    }

    /// Does what the manual prescribes for a shard that cannot prove which copy is the right one.
    fn give_up_data(&mut self) -> Result<()> {
        self.weaken(Keeps::Nothing);
        self.try_tool(&format!(
            "cluster fix {} --accept-loss --yes --timeout 10",
            self.address(HOME)
        ))?;
        for port in self.ports(HOME).into_iter().filter(|_| !self.has_keepers()) {
            let info = self.info(port, "replication")?;
            if info.has("master_link_status", "down") {
                let id = self.ask(info.parse("master_port")?, "CLUSTER MYID")?.text();
                self.ask(port, &format!("CLUSTER REPLICATE {id}"))?;
            }
        }
        Ok(())
    }

    /// Waits until all copies are equal. No client may write meanwhile. Returns the contents of the home site.
    pub fn settle(&mut self) -> Result<Contents> {
        self.heal()?;
        if self.sites.len() > 1 {
            self.drain_links()?;
        }
        let home = self.eventually("copies-differ", |world| {
            let shared = |all: &Contents| -> Contents {
                all.clone().into_iter().filter(|(key, _)| key.starts_with("s:")).collect()
            };
            let home = world.contents(HOME)?;
            for site in 1..world.sites.len() {
                let compared = same(&shared(&home), &shared(&world.contents(site)?));
                compared.with_context(|| format!("regions {HOME} and {site}"))?;
            }
            Ok(home)
        })?;
        self.kept_keys = home.keys().filter(|key| key.contains("kept")).cloned().collect();
        self.eventually("not-ready", |world| {
            let nodes = world.sites.iter().flatten().filter(|node| node.is_larder());
            for port in nodes.map(|node| node.port) {
                ensure!(
                    world.stage.readiness(port)? == 200,
                    "node {port} is healthy, but not ready"
                );
            }
            Ok(())
        })?;
        Ok(home)
    }

    /// Waits until all links are up, and have carried everything that was written before.
    pub fn drain_links(&mut self) -> Result<()> {
        let stage = std::sync::Arc::clone(&self.stage);
        let mut app = App::new(&stage, Port::Usual, 0);
        let (sites, mut marks) = (0..self.sites.len(), Vec::new());
        self.eventually("link-stays-down", |world| {
            for site in sites.clone() {
                for Shard { primary, .. } in world.shards(site)? {
                    let info = world.info(primary, "regions")?;
                    let links: Vec<&str> = info.numbered("region_peer").collect();
                    let up = links.iter().filter(|link| link.contains("state=up")).count();
                    ensure!(up + 1 == sites.len(), "node {primary} has the links {links:?}");
                }
            }
            Ok(())
        })?;
        // A link keeps the order of writes, and each shard has links of its own. Eviction or a failover may take a mark, so each
        // attempt writes the missing ones again.
        let value = self.rng.next_u64().to_string();
        for from in sites.clone() {
            marks.extend(TAGS.map(|tag| (from, format!("s:{tag}mark-{from}-{value}"))));
        }

        self.eventually("link-stays-down", |_| {
            for (from, key) in &marks {
                app.insist(*from, key, &format!("SET {key} 1 NX"))?;
            }

            marks.retain(|(_, key)| {
                let mut has = |site| app.run(site, key, &format!("EXISTS {key}")).reply();
                !sites.clone().all(|site| has(site).as_ref().and_then(number) == Some(1))
            });
            marks.first().map_or(Ok(()), |(_, key)| bail!("{key} does not reach all regions"))
        })
    }

    /// The keys of a site. Fails unless each replica equals its primary.
    pub fn contents(&self, site: usize) -> Result<Contents> {
        let mut all = Contents::new();
        for Shard { primary, replicas } in self.shards(site)? {
            let own = self.node_contents(primary, site)?;
            for replica in replicas {
                let copy = self.node_contents(replica, site)?;
                same(&own, &copy)
                    .with_context(|| format!("primary {primary}, replica {replica}"))?;
            }
            for (key, digest) in own {
                ensure!(all.insert(key.clone(), digest).is_none(), "two shards have {key}");
            }
        }
        Ok(all)
    }

    fn node_contents(&self, port: u16, site: usize) -> Result<Contents> {
        let mut wire = self.stage.admin(port)?;
        if self.is_cluster(site) {
            wire.try_ask("READONLY")?;
        }
        contents(&mut wire)
    }
}

/// The keys of one node.
pub fn contents(wire: &mut Client) -> Result<Contents> {
    let mut all = Contents::new();
    let mut keys: Vec<String> =
        elements(&wire.try_ask("KEYS *")?).iter().filter_map(string).collect();
    // Digests of the large values would take most of a round's time.
    all.extend(keys.extract_if(.., |key| key.contains("ballast")).map(|key| (key, String::new())));
    // The header of a HyperLogLog may differ between copies.
    for key in keys.extract_if(.., |key| key.ends_with("hll")) {
        let count = wire.try_ask(format!("PFCOUNT {key} {key}"))?.text();
        all.insert(key, count);
    }
    if !keys.is_empty() {
        let digests = wire.try_ask(format!("DEBUG DIGEST-VALUE {}", keys.join(" ")))?;
        all.extend(keys.into_iter().zip(elements(&digests).iter().filter_map(string)));
    }
    Ok(all)
}

/// Fails with the first keys that differ.
pub fn same(one: &Contents, other: &Contents) -> Result<()> {
    let keys: BTreeSet<&String> = one.keys().chain(other.keys()).collect();
    let differing: Vec<&String> =
        keys.into_iter().filter(|key| one.get(*key) != other.get(*key)).collect();
    let describe = |key: &&String| match (one.contains_key(*key), other.contains_key(*key)) {
        (true, true) => format!("{key} has two values"),
        (true, false) => format!("only the first has {key}"),
        _ => format!("only the second has {key}"),
    };
    let first: Vec<String> = differing.iter().take(3).map(describe).collect();
    ensure!(differing.is_empty(), "{} keys differ: {}", differing.len(), first.join(", "));
    Ok(())
}
