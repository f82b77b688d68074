//! One side of an import: a server or a cluster of any product on the stage. The checks are its default user, and the tool gets a
//! user of its own.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_testing::Reply;

use crate::stage::features::{Features, LONE, THREE_SHARDS, TLS};
use crate::stage::recipe::{Recipe, Route};
use crate::stage::shared::{HOME, nap};
use crate::stage::world::{Shard, World};

pub const PASSWORD: &str = "tiger-lily";
/// What a managed service takes away.
const RENAMED: [&str; 4] = ["PSYNC", "SYNC", "CONFIG", "MIGRATE"];

#[derive(Clone, Copy)]
pub struct Form {
    /// 0: it is no cluster.
    pub shards: usize,
    pub replicas: usize,
    pub features: &'static [&'static str],
    /// Whether it lacks the commands that managed services take away.
    pub is_restricted: bool,
}

pub struct Site<'w>(pub &'w mut World);

impl Form {
    pub fn recipe(self, tool: &str, name: &str, server: String, rights: &str) -> Recipe {
        // With a shorter timeout, the copy could cause a failover on a busy machine.
        let mut lines =
            vec![format!("user mover on >{PASSWORD} {rights}\ncluster-node-timeout 8000")];
        if rights.contains("-client|tracking") {
            lines.push("notify-keyspace-events EA".to_owned());
        }
        if self.is_restricted {
            lines.extend(RENAMED.map(|name| format!("rename-command {name} \"\"")));
        }
        let topology = if self.shards == 0 { LONE } else { THREE_SHARDS };
        Recipe {
            features: Features::named(&[self.features, &[topology]].concat()),
            shape: Some((self.shards, self.replicas)),
            route: Route::Direct,
            options: lines.join("\n"),
            servers: vec![server],
            patience: Duration::from_secs(300),
            ..Recipe::deployed(tool, &format!("import-{name}"))
        }
    }
}

impl Site<'_> {
    /// Its URL, with the options for its certificates as the source or the target.
    pub fn arguments(&self, side: &str) -> String {
        let (address, tls) = (self.0.address(HOME), self.0.recipe.folder.join("tls"));
        if !self.0.features.has(TLS) {
            return format!("redis://mover:{PASSWORD}@{address}");
        }
        let files = [("cacert", "ca.crt"), ("cert", "client.crt"), ("key", "client.key")];
        let options =
            files.map(|(name, file)| format!("--{side}-{name} {}", tls.join(file).display()));
        format!("rediss://mover:{PASSWORD}@{address} {}", options.join(" "))
    }

    pub fn primaries(&self) -> Result<Vec<u16>> {
        let mut primaries = Vec::new();
        for port in self.0.ports(HOME) {
            primaries.extend(self.0.ask(port, "ROLE")?.starts_with("master").then_some(port));
        }
        Ok(primaries)
    }

    /// Kills the first primary for good, and has its replica promoted. A server without PSYNC can have no replica, so it comes back
    /// with a snapshot that lacks its last writes, as after a failover to a replica that lagged.
    pub fn fail_over(&mut self) -> Result<()> {
        // The import may count as a replica, so the site is not whole for the stage.
        let (primary, world) = (self.primaries()?[0], &mut *self.0);
        let mut shard = Shard { primary, replicas: Vec::new() };
        for port in world.ports(HOME) {
            let info = world.info(port, "replication")?;
            shard.replicas.extend(info.has("master_port", &primary.to_string()).then_some(port));
        }
        let Some(&replica) = shard.replicas.first() else {
            world.ask(shard.primary, "SAVE")?;
            nap(1000);
            world.kill(&[shard.primary])?;
            return world.start(&[shard.primary]);
        };
        world.discard(shard.primary);
        if !world.is_cluster(HOME) {
            world.appoint(replica)?;
        } else if !world.has_keepers() {
            world.ask(replica, "CLUSTER FAILOVER TAKEOVER")?;
        }
        world.await_heir(&shard).map(drop)
    }

    /// Moves a slot to another primary: whole with keepers, and otherwise key by key, slowly enough for clients to be redirected.
    pub fn move_slot_of(&mut self, key: &str) -> Result<()> {
        let (primaries, world) = (self.primaries()?, &mut *self.0);
        let owns = |world: &World, port| world.ask(port, &format!("EXISTS {key}")).is_ok();
        let from = world.eventually("not-served", |world| {
            for port in &primaries {
                ensure!(world.ask(*port, "CLUSTER INFO")?.contains("cluster_state:ok"), "{port}");
            }
            primaries.iter().copied().find(|port| owns(world, *port)).context("no owner")
        })?;
        let to = primaries.iter().copied().find(|port| *port != from).context("one shard")?;
        let slot = world.ask(from, &format!("CLUSTER KEYSLOT {key}"))?;
        let (from_id, to_id) = (world.ask(from, "CLUSTER MYID")?, world.ask(to, "CLUSTER MYID")?);
        let insist = |world: &mut World, port, line: String| {
            world.eventually("refused", |world| world.ask(port, &format!("CLUSTER {line}")))
        };
        if world.has_keepers() {
            insist(world, from, format!("MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {to_id}"))?;
            return world.eventually("move-does-not-end", |world| {
                owns(world, to).then_some(()).context("the target redirects")
            });
        }
        insist(world, to, format!("SETSLOT {slot} IMPORTING {from_id}"))?;
        insist(world, from, format!("SETSLOT {slot} MIGRATING {to_id}"))?;
        while let keys = insist(world, from, format!("GETKEYSINSLOT {slot} 2"))?.text()
            && !keys.is_empty()
        {
            let migrate = format!("MIGRATE 127.0.0.1 {to} '' 0 60000 REPLACE KEYS {keys}");
            world.eventually("refused", |world| world.ask(from, &migrate))?;
            nap(20);
        }
        let assign = |port| insist(world, port, format!("SETSLOT {slot} NODE {to_id}")).map(drop);
        [to, from].into_iter().try_for_each(assign)
    }

    /// For each key a line with its database, the server's digest of its value, its expiry time, and what digests leave out.
    pub fn digests(&self) -> Result<BTreeSet<String>> {
        let mut lines = BTreeSet::new();
        for port in self.primaries()? {
            let mut client = self.0.stage.admin(port)?;
            for db in if self.0.is_cluster(HOME) { 0..1 } else { 0..2 } {
                client.try_ask(["SELECT", &db.to_string()])?;
                for keys in client.try_ask("KEYS *")?.texts().chunks(500) {
                    // A stream may have no group, which XPENDING reports as an error.
                    let replies =
                        client.try_pipeline_any(keys.iter().flat_map(|key| questions(key)))?;
                    for (key, replies) in keys.iter().zip(replies.chunks(3)) {
                        let error = replies
                            .iter()
                            .filter_map(Reply::as_error)
                            .find(|it| !it.starts_with("NOGROUP"));
                        ensure!(error.is_none(), "{key}: {error:?}");
                        let answers: Vec<String> = replies.iter().map(Reply::text).collect();
                        lines.insert(format!("{db} {key}: {}", answers.join(", ")));
                    }
                }
            }
        }
        Ok(lines)
    }
}

fn questions(key: &str) -> [String; 3] {
    let (value, detail) = match key.split(':').next() {
        // The servers' digests of fields with TTLs differ.
        Some("volatile") => {
            (format!("HMGET {key} 0 1 2 3"), format!("HPEXPIRETIME {key} FIELDS 4 0 1 2 3"))
        }
        Some("stream") => (format!("DEBUG DIGEST-VALUE {key}"), format!("XPENDING {key} readers")),
        _ => (format!("DEBUG DIGEST-VALUE {key}"), format!("TYPE {key}")),
    };
    [value, detail, format!("PEXPIRETIME {key}")]
}
