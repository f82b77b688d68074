//! The whole cluster of a profile or of `larder up`, as the target of `larder cli`. Commands go to the forwarding port of a primary, which
//! makes the cluster look like one server. Without such a port, the tool itself sends them to all shards. It prints nothing.

use std::time::Duration;

use larder_admin::{Access, Address, Connection, Error, Info, Pool, Value};
use larder_cluster::bus::flags;
use larder_cluster::nodes_conf::{NodeLine, NodesConf};
use larder_commands::rules::{Merge, Route};
use larder_server::control::table::table;

use crate::endpoint::DEFAULT_PORT;
use crate::login::Login;
use crate::up::Running;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The known nodes, each with its forwarding port if that takes the same login.
pub struct Cluster(Vec<(Address, Option<Address>)>);

/// Where a session enters the cluster.
pub struct Entrance {
    /// A node's own port.
    pub node: Address,
    pub forwarding: Option<Address>,
}

/// What a command does in a cluster, beyond the keys that it names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Each shard has a part of the answer.
    AllShards(Merge),
    /// It walks through the keys with a cursor.
    Scan,
}

impl Cluster {
    /// The cluster of the profile, or else of a running `larder up`.
    pub fn find(login: &Login) -> Option<Cluster> {
        if let Some(profile) = login.profile().ok()? {
            // The operator's password must not travel to a plain port.
            let forwarding = |node: &Address| {
                (!profile.state.plain_clients).then(|| Address::new(&node.host, DEFAULT_PORT))
            };
            return Some(Cluster(
                profile.addresses().map(|it| (it.clone(), forwarding(&it))).collect(),
            ));
        }
        let nodes = Running::find()?.serving()?.nodes.into_iter().filter_map(|node| {
            Some((node.address.parse().ok()?, node.forwarding.and_then(|it| it.parse().ok())))
        });
        Some(Cluster(nodes.collect()))
    }

    /// Prefers a primary, because commands such as SLOWLOG concern only the node that gets them. `last` is asked first.
    pub fn enter(&self, access: &Access, last: &Address) -> Option<Entrance> {
        let mut pool = Pool::new(access.clone(), PROBE_TIMEOUT);
        let known = self.0.iter().map(|(node, _)| node);
        let mut answering = None;
        for seed in std::iter::once(last).chain(known.clone().filter(|it| *it != last)) {
            match pool.connection(seed).and_then(primaries) {
                Ok(primaries) if primaries.is_empty() => continue,
                Ok(primaries) => answering = Some((seed, primaries)),
                // The user may lack the right, or may log in later.
                Err(error) if error.reply().is_some() => answering = Some((seed, Vec::new())),
                Err(_) => continue,
            }
            break;
        }
        let (seed, primaries) = answering?;
        let mut answers = |address: &Address| {
            pool.call(address, &["PING"]).map_or_else(|error| error.reply().is_some(), |_| true)
        };
        let node = primaries.iter().find(|it| *it == seed || answers(it)).unwrap_or(seed);
        let forwarding_of = |node| self.0.iter().find(|(own, _)| own == node)?.1.as_ref();
        let mut candidates: Vec<&Address> = Vec::new();
        for port in [node, seed].into_iter().chain(known).filter_map(forwarding_of) {
            candidates.extend((!candidates.contains(&port)).then_some(port));
        }
        // A firewall may drop all attempts, so only a few are made.
        let forwarding = candidates.into_iter().take(3).find(|it| answers(it)).cloned();
        Some(Entrance { node: node.clone(), forwarding })
    }
}

/// The owners of slots as a node knows them, those that work first.
pub fn primaries(connection: &mut Connection) -> Result<Vec<Address>, Error> {
    let view = NodesConf::parse_reply(&connection.text(&["CLUSTER", "NODES"])?).ok().flatten();
    let owners = view.into_iter().flat_map(|it| it.nodes).filter(|line| !line.slots.is_empty());
    let (working, failed): (Vec<_>, Vec<_>) =
        owners.partition(|line| line.flags & (flags::FAIL | flags::PFAIL) == 0);
    let address = |line: &NodeLine| match line.flags & flags::MYSELF {
        0 => Address::new(&line.host, line.port),
        _ => connection.address().clone(),
    };
    Ok(working.iter().chain(&failed).map(address).collect())
}

/// The number of shards, if this is a connection to the own port of a cluster node.
pub fn shards(connection: &mut Connection) -> Option<u64> {
    let mut ask = |words: [&str; 2]| connection.text(&words).ok().map(|text| Info::parse(&text));
    ask(["INFO", "cluster"]).filter(|info| info.text("cluster_enabled") == "1")?;
    ask(["CLUSTER", "INFO"])?.number("cluster_size")
}

impl Reach {
    /// From the command's row. WAIT concerns the writes of its connection, so it is left alone.
    pub fn of(words: &[Vec<u8>]) -> Option<Reach> {
        static ROWS: std::sync::LazyLock<Vec<(String, Reach)>> = std::sync::LazyLock::new(|| {
            let rows = table().filter_map(|(name, row)| match row.rules.route {
                Route::All { merge: Merge::Min, .. } if !name.contains('|') => None,
                Route::All { merge, .. } => Some((name, Reach::AllShards(merge))),
                Route::Scan => Some((name, Reach::Scan)),
                _ => None,
            });
            rows.collect()
        });
        let is_named = |name: &str| {
            let mut parts = name.split('|').enumerate();
            parts.all(|(at, part)| {
                words.get(at).is_some_and(|it| it.eq_ignore_ascii_case(part.as_bytes()))
            })
        };
        ROWS.iter().find(|(name, _)| is_named(name)).map(|(_, reach)| *reach)
    }
}

/// Joins the replies of two shards. An error wins, unless one success is enough.
pub fn join(merge: Merge, first: Value, second: Value) -> Value {
    match (merge, first, second) {
        (Merge::OneSucceeded, first, second) => {
            if first.is_error() {
                second
            } else {
                first
            }
        }
        (_, error @ Value::Error(_), _) | (_, _, error @ Value::Error(_)) => error,
        (Merge::Sum, Value::Integer(a), Value::Integer(b)) => Value::Integer(a.saturating_add(b)),
        (Merge::Min, Value::Integer(a), Value::Integer(b)) => Value::Integer(a.min(b)),
        (Merge::Min, Value::Array(a), Value::Array(b)) => {
            Value::Array(a.into_iter().zip(b).map(|(a, b)| join(merge, a, b)).collect())
        }
        (Merge::Elements | Merge::Replies, Value::Array(mut a), Value::Array(b)) => {
            a.extend(b);
            Value::Array(a)
        }
        (_, Value::Null, other) | (_, other, _) => other,
    }
}
