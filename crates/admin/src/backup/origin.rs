//! Tells the backups of one cluster or server from those of others, and which backups a newer one makes dispensable. It must never
//! change anything.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::counted;
use super::manifest::{Manifest, Shard};
use crate::survey::Survey;

/// A backup with fewer keys is replaced by any that is not empty.
const KEYS_MIN: u64 = 100;
/// A backup does not replace one that has more than so many times its keys.
const SHRINKING_MAX: u64 = 10;

/// The cluster or server that a command is connected to.
pub struct Origin {
    /// The IDs of a cluster's shards and nodes, or the addresses of a server and its replicas. Some of them outlast any failover, or
    /// replacement of a machine.
    pub names: BTreeSet<String>,
    addresses: Vec<String>,
}

impl Origin {
    pub fn of(survey: &Survey) -> Origin {
        let nodes = &survey.layout.nodes;
        let names = match survey.layout.is_standalone {
            true => nodes
                .iter()
                .map(|node| format!("{}:{}", machine(&node.address.host), node.address.port))
                .collect(),
            false => {
                let lines = survey.states.values().flat_map(|state| &state.view);
                lines
                    .flat_map(|line| line.extra.shard_id.into_iter().chain([line.id]))
                    .map(|id| id.to_string())
                    .collect()
            }
        };
        Origin { names, addresses: nodes.iter().map(|node| node.address.to_string()).collect() }
    }

    /// Whether a backup was taken here. A manifest without an origin still names the nodes that sent its snapshots.
    pub fn has_made(&self, backup: &Manifest) -> bool {
        let has_sent =
            |source: &str| self.addresses.iter().any(|it| source.split(',').next() == Some(it));
        match backup.origin.is_empty() {
            true => backup.shards.iter().any(|shard| has_sent(&shard.source)),
            false => !backup.origin.is_disjoint(&self.names),
        }
    }
}

/// Every machine has the same loopback address.
fn machine(host: &str) -> String {
    match host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()) {
        true => rustix::system::uname().nodename().to_string_lossy().into_owned(),
        false => host.to_owned(),
    }
}

/// Why newer backups cannot take the place of an older one: the source, or one of its shards, has been emptied in between.
pub struct Shortfall {
    /// The most keys that a newer backup has there.
    pub keys: u64,
    pub older_keys: u64,
    /// The node that sent the older snapshot, if only its shard is concerned.
    shard: Option<String>,
}

impl Shortfall {
    /// Compares the keys of whole backups.
    pub fn of_total(keys: u64, older_keys: u64) -> Option<Shortfall> {
        let is_replaced = older_keys == 0
            || (keys > 0 && (older_keys < KEYS_MIN || older_keys / SHRINKING_MAX <= keys));
        (!is_replaced).then_some(Shortfall { keys, older_keys, shard: None })
    }

    /// Compares those of each shard too.
    pub fn of(newer: &[Manifest], older: &Manifest) -> Option<Shortfall> {
        let most = |keys: &dyn Fn(&Manifest) -> u64| newer.iter().map(keys).max().unwrap_or(0);
        let of_shard = |old: &Shard| {
            let slots = old.slot_set();
            let keys = most(&|backup| {
                let shards = backup.shards.iter().filter(|it| it.slot_set().intersects(&slots));
                shards.fold(0, |sum, shard| sum.saturating_add(shard.keys))
            });
            let shard = old.source.split(',').next().map(str::to_owned);
            Some(Shortfall { shard, ..Shortfall::of_total(keys, old.keys)? })
        };
        let mut shards = older.shards.iter().filter(|shard| shard.keys >= KEYS_MIN);
        Shortfall::of_total(most(&Manifest::keys), older.keys())
            .or_else(|| shards.find_map(of_shard))
    }

    /// A number of keys, with the shard that they are in.
    pub fn describe(&self, keys: u64) -> String {
        let place = self.shard.as_ref().map(|node| format!(" in the shard of {node}"));
        counted(keys, "key") + &place.unwrap_or_default()
    }
}
