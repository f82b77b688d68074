//! The roles, and the refusals that each may give in place of a lone server's reply.

use anyhow::Result;

use super::case::Port::{Forwarding, Memcached, Reader, Sentinel, Usual};
use super::case::{Batch, Case, Port};
use super::layouts::{Launcher, Layout};

/// A node in some state, and the keys that it is asked for.
pub struct Role {
    pub name: &'static str,
    pub layout: fn(&Launcher) -> Result<Layout>,
    /// The node of the layout that gets the requests.
    pub node: usize,
    /// The ports that get them.
    pub ports: &'static [Port],
    /// The prefix of a request's first key, and that of its other keys. All prefixes have the same length.
    pub prefixes: [&'static str; 2],
    /// Whether those keys are in several slots of a cluster with several shards.
    pub spans_slots: bool,
    /// Whether keys can be stored and inspected on the layout's first node.
    pub has_data: bool,
    /// The command that precedes each request on the usual port.
    pub prelude: Option<&'static str>,
    /// The commands that begin and end the role. They surround each batch of requests, because the role would refuse its keys.
    pub switches: Option<[&'static str; 2]>,
    /// Whether the role holds writes back, and answers them when it has ended.
    pub holds_writes: bool,
    /// Whether a case is left out on the forwarding port, which would retry it for all of `forward-timeout`.
    pub is_never_forwarded: fn(&Case) -> bool,
    /// The commands whose replies are estimates that depend on the role. They must only succeed as on a lone server.
    pub estimates: &'static [&'static str],
    pub refusals: &'static [&'static [Refusal]],
}

/// An error that a role may give.
pub struct Refusal {
    /// A part of its text.
    text: &'static str,
    ports: &'static [Port],
    applies: fn(&Case) -> bool,
}

impl Role {
    /// Whether the role may give this error.
    pub fn may_refuse(&self, case: &Case, port: Port, error: &str) -> bool {
        self.refusals.iter().copied().flatten().chain(OF_PORTS).any(|refusal| {
            error.contains(refusal.text) && refusal.ports.contains(&port) && (refusal.applies)(case)
        })
    }
}

/// The role whose replies are the reference.
pub const LONE: Role = Role {
    name: "lone",
    layout: Launcher::lone,
    node: 0,
    ports: &[Usual, Forwarding, Memcached],
    prefixes: ["l:{b}"; 2],
    spans_slots: false,
    has_data: true,
    prelude: None,
    switches: None,
    holds_writes: false,
    is_never_forwarded: |_| false,
    estimates: &[],
    refusals: &[],
};

const REGION: Role = Role { layout: Launcher::regions, refusals: &[IN_REGION], ..LONE };
const SHARED: Role = Role { refusals: &[IN_REGION, NOT_MERGEABLE], ..REGION };
/// The keys of each batch are on disk when its requests arrive. Nothing ends that role.
const COLD: Role = Role {
    layout: Launcher::tiered,
    // Nothing needs undoing. Unlike PING, CLIENT ID is also answered while a node loads after REPLICAOF.
    switches: Some(["DEBUG STORAGE SPILL", "CLIENT ID"]),
    estimates: &["memory|usage"],
    ..LONE
};

/// The slow layouts come first.
#[rustfmt::skip]
pub const ROLES: &[Role] = &[
    Role { name: "no-loss-primary", layout: Launcher::no_loss, refusals: &[IN_CLUSTER], ..LONE },
    Role { name: "witness", layout: Launcher::no_loss, node: 1, refusals: &[IN_CLUSTER, ELSEWHERE], ..LONE },
    Role { name: "primary", layout: Launcher::two_shards_and_replica, refusals: &[IN_CLUSTER, SHARDED], ..LONE },
    Role {
        name: "replica", layout: Launcher::two_shards_and_replica, node: 2, prelude: Some("READONLY"),
        refusals: &[IN_CLUSTER, SHARDED, IN_CLUSTER_REPLICA], ..LONE
    },
    Role {
        name: "other-shard", layout: Launcher::two_shards, node: 1, prefixes: ["l:{b}", "l:{c}"], spans_slots: true,
        refusals: &[IN_CLUSTER, SHARDED, ELSEWHERE, CROSS_SLOT], ..LONE
    },
    Role {
        name: "unsharded-elsewhere", layout: Launcher::unsharded, node: 1, prefixes: ["l:{b}", "l:{a}"],
        ports: &[Forwarding, Memcached, Reader], refusals: &[IN_CLUSTER], ..LONE
    },
    Role { name: "without-slots", layout: Launcher::one_shard, node: 1, refusals: &[IN_CLUSTER, ELSEWHERE], ..LONE },
    Role {
        name: "importing", layout: Launcher::importing, prelude: Some("ASKING"), is_never_forwarded: crosses_databases,
        refusals: &[IN_CLUSTER, SHARDED, MOVING], ..LONE
    },
    Role {
        name: "migrating", layout: Launcher::migrating, is_never_forwarded: crosses_databases,
        refusals: &[IN_CLUSTER, SHARDED, MIGRATING], ..LONE
    },
    Role {
        name: "reader-on-replica", layout: Launcher::no_loss, node: 2, ports: &[Reader, Sentinel], refusals: &[IN_CLUSTER], ..LONE
    },
    Role {
        name: "reader-on-other-shard", layout: Launcher::two_shards_and_replica, node: 1, ports: &[Reader],
        prefixes: ["l:{b}", "l:{c}"], refusals: &[IN_CLUSTER, SHARDED, CROSS_SLOT], ..LONE
    },
    Role { name: "reader-on-primary", layout: Launcher::one_shard, ports: &[Reader], refusals: &[IN_CLUSTER], ..LONE },
    Role { name: "region-local", ..REGION },
    Role { name: "region-invalidate", prefixes: ["i:{b}"; 2], ..REGION },
    Role { name: "region-shared", prefixes: ["s:{b}"; 2], ..SHARED },
    Role { name: "region-mixed", prefixes: ["i:{b}", "s:{b}"], ..SHARED },
    Role { name: "cold-shared", layout: Launcher::tiered_regions, prefixes: ["s:{b}"; 2], refusals: SHARED.refusals, ..COLD },
    Role { name: "cold", ..COLD },
    Role { name: "plain-replica", layout: Launcher::pair, node: 1, refusals: &[READ_ONLY], ..LONE },
    Role { name: "stale-replica", layout: Launcher::stale, has_data: false, refusals: &[READ_ONLY, STALE], ..LONE },
    Role { name: "loading", layout: Launcher::loading, has_data: false, refusals: &[LOADING], ..LONE },
    Role { name: "paused", switches: Some(["CLIENT PAUSE 3600000 WRITE", "CLIENT UNPAUSE"]), holds_writes: true, ..LONE },
    Role { name: "full", switches: Some(["CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0"]), refusals: &[FULL], ..LONE },
    Role {
        name: "too-few-replicas", switches: Some(["CONFIG SET min-replicas-to-write 9", "CONFIG SET min-replicas-to-write 0"]),
        refusals: &[TOO_FEW_REPLICAS], ..LONE
    },
    LONE,
];

const fn refusal(
    text: &'static str,
    ports: &'static [Port],
    applies: fn(&Case) -> bool,
) -> Refusal {
    Refusal { text, ports, applies }
}

const ALL: &[Port] = &Port::ALL;
const RESP: &[Port] = &[Usual, Forwarding, Reader];

fn any(_: &Case) -> bool {
    true
}

fn has_keys(case: &Case) -> bool {
    case.keys > 0
}

fn crosses_databases(case: &Case) -> bool {
    case.command == "move" || case.command == "copy" && case.shown().contains(" DB ")
}

fn writes(case: &Case) -> bool {
    case.writes
}

/// What these ports refuse in every role.
const OF_PORTS: &[Refusal] = &[
    refusal("READONLY ", &[Reader], writes),
    Refusal { ports: &[Reader], ..NO_WAIT },
    refusal("unknown command", &[Sentinel], any),
];
const IN_CLUSTER: &[Refusal] = &[
    refusal("would reach only one node", &[Forwarding, Reader], |case| !case.writes),
    refusal("not allowed in cluster mode", RESP, |case| case.command == "swapdb"),
    refusal("denied in Cluster mode", &[Usual], |case| case.command.starts_with("sort")),
];
const SHARDED: &[Refusal] = &[refusal("denied in Cluster mode", &[Forwarding, Reader], |case| {
    case.command.starts_with("sort")
})];
const ELSEWHERE: &[Refusal] = &[refusal("MOVED ", &[Usual], has_keys)];
const CROSS_SLOT: &[Refusal] = &[refusal("CROSSSLOT ", RESP, |case| case.keys > 1)];
const IN_CLUSTER_REPLICA: &[Refusal] =
    &[refusal("MOVED ", &[Usual], writes), refusal("READONLY ", &[Usual], writes), NO_WAIT];
const MOVING: &[Refusal] = &[
    // ASKING covers only the first command of a sequence, and no channel.
    refusal("MOVED ", &[Usual], |case| case.batch == Batch::Stateful),
    refusal("TRYAGAIN ", &[Usual], crosses_databases),
];
const MIGRATING: &[Refusal] = &[
    refusal("ASK ", &[Usual], |case| case.keys > 0 && case.fixture.is_empty()),
    refusal("TRYAGAIN ", &[Usual], crosses_databases),
];
const NO_WAIT: Refusal =
    refusal("cannot be used with replica", RESP, |case| case.command.starts_with("wait"));
const READ_ONLY: &[Refusal] = &[refusal("READONLY ", ALL, writes), NO_WAIT];
const STALE: &[Refusal] = &[refusal("MASTERDOWN ", ALL, any)];
const LOADING: &[Refusal] = &[refusal("LOADING ", ALL, any)];
const FULL: &[Refusal] =
    &[refusal("OOM ", RESP, writes), refusal("ut of memory", &[Memcached], writes)];
const TOO_FEW_REPLICAS: &[Refusal] = &[refusal("NOREPLICAS ", ALL, writes)];
const IN_REGION: &[Refusal] =
    &[refusal("is not allowed in a region", ALL, |case| case.writes && case.keys == 0)];
const NOT_MERGEABLE: &[Refusal] = &[
    refusal("cannot be merged between regions", ALL, writes),
    refusal("shared between regions", RESP, |case| case.command == "migrate"),
];
