//! Asks servers who is who: a cluster for its slots, sentinels for a primary, lone servers for their role.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::command::{Command, cmd};
use crate::config::{Config, Sentinel, is_ip};
use crate::error::{Error, Result};
use crate::node::{Node, Purpose};
use crate::topology::{FoundShard, merge};
use crate::value::Value;

/// So many nodes are asked for the map at once.
const ASKED: usize = 3;
const ALL_SLOTS: (u16, u16) = (0, 16_383);

/// What the servers told.
pub(crate) struct Found {
    pub(crate) cluster: bool,
    pub(crate) shards: Vec<FoundShard>,
    /// Whether an answer was older than what is known.
    pub(crate) outdone: bool,
    pub(crate) names: HostNames,
}

impl Found {
    /// A primary and its replicas outside of a cluster.
    fn single(primary: Arc<str>, replicas: Vec<Arc<str>>) -> Self {
        let shard = FoundShard { primary, replicas, epoch: 0, ranges: vec![ALL_SLOTS] };
        Self { cluster: false, shards: vec![shard], outdone: false, names: HostNames::default() }
    }
}

/// The host names that the nodes of a cluster announce, by `ip:port`. Redirects name the IP address, but with TLS the
/// driver connects by name. Empty without TLS.
#[derive(Default)]
pub(crate) struct HostNames(HashMap<String, Option<String>>);

impl HostNames {
    /// Adds the nodes of an answer to `CLUSTER NODES`.
    fn read(&mut self, text: &str) {
        for place in text.lines().filter_map(|line| line.split(' ').nth(1)) {
            if let Some((ip, port, name)) = split_place(place) {
                let known = self.0.entry(format!("{ip}:{port}")).or_default();
                *known = known.take().or(name.map(str::to_owned));
            }
        }
    }

    /// The host to connect to after a redirect. Nothing for a node that is not known yet, if the others have names.
    pub(crate) fn host<'h>(&'h self, host: &'h str, port: &str) -> Option<&'h str> {
        if !is_ip(host) || self.0.values().all(Option::is_none) {
            return Some(host);
        }
        Some(self.0.get(&format!("{host}:{port}"))?.as_deref().unwrap_or(host))
    }
}

/// Asks the nodes that are known, the most promising first. `known` is the present map, which only a newer epoch
/// changes.
pub(crate) async fn discover(
    config: &Config,
    nodes: &[Arc<Node>],
    known: Vec<FoundShard>,
) -> Result<Found> {
    let patience = config.connect_timeout + Duration::from_millis(200);
    if let Some(sentinel) = &config.sentinel {
        return ask_sentinels(config, nodes, sentinel, patience).await;
    }
    let mut error = Error::config("no server is configured");
    for group in nodes.chunks(ASKED) {
        let (mut answers, mut names) = (Vec::new(), HostNames::default());
        for (node, answer) in ask(group, cmd("CLUSTER").arg("NODES"), patience).await {
            match answer {
                Ok(Value::Bytes(text)) => {
                    let text = String::from_utf8_lossy(&text);
                    answers.push(parse_nodes(&text, &node.address, config));
                    if uses_tls(config) {
                        names.read(&text);
                    }
                }
                Ok(Value::Error(refusal)) if refusal.code() == "NOPERM" && node.in_cluster() => {
                    error = Error::missing_right(&node.address, "+cluster|nodes", &refusal);
                }
                // No cluster: the role decides.
                Ok(Value::Error(refusal)) if is_lone(refusal.text()) => {
                    return ask_roles(config, nodes, known, patience).await;
                }
                Ok(other) => error = other.into::<()>().err().unwrap_or(error),
                Err(failure) => error = worse(error, failure),
            }
        }
        answers.retain(|shards| shards.iter().any(|shard| !shard.ranges.is_empty()));
        if !answers.is_empty() {
            answers.push(known);
            let (shards, outdone) = merge(&answers);
            return Ok(Found { cluster: true, shards, outdone, names });
        }
        if matches!(error, Error::Config(_)) {
            error = Error::connect(&group_name(group), "it is in cluster mode and knows no slots");
        }
    }
    Err(error)
}

fn group_name(nodes: &[Arc<Node>]) -> Arc<str> {
    nodes.iter().map(|node| node.address.to_string()).collect::<Vec<_>>().join(", ").into()
}

fn is_lone(text: &str) -> bool {
    text.contains("cluster support disabled")
        || text.contains("unknown command")
        || text.contains("NOPERM")
}

/// A refused login says more than a refused connection.
fn worse(one: Error, other: Error) -> Error {
    if matches!(one, Error::Login { .. } | Error::Protocol { .. }) { one } else { other }
}

/// Sends a command to several nodes at once, and gives all answers in their order.
async fn ask(
    nodes: &[Arc<Node>],
    command: Command,
    patience: Duration,
) -> Vec<(Arc<Node>, Result<Value>)> {
    let mut tasks = JoinSet::new();
    for (at, node) in nodes.iter().cloned().enumerate() {
        let command = command.clone();
        tasks.spawn(async move {
            let deadline = Instant::now() + patience;
            let mut connection = node.connection(Purpose::Shared, deadline).await;
            if connection.is_err() && node.must_lead() {
                // Demoted servers refuse that connection, and know the new primary.
                connection = node.connection(Purpose::Reading, deadline).await;
            }
            let answer = match connection {
                Ok(connection) => match connection.send(&command, deadline) {
                    Ok(reply) => reply.await,
                    Err(error) => Err(error),
                },
                Err(error) => Err(error),
            };
            (at, node, answer)
        });
    }
    let mut answers = tasks.join_all().await;
    answers.sort_by_key(|(at, ..)| *at);
    answers.into_iter().map(|(_, node, answer)| (node, answer)).collect()
}

/// Reads `CLUSTER NODES`. Lines that are not understood are left out: a shard more or less is found by redirects.
fn parse_nodes(text: &str, asked: &str, config: &Config) -> Vec<FoundShard> {
    let mut shards: Vec<(&str, FoundShard)> = Vec::new();
    let mut replicas = Vec::new();
    for line in text.lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        let [id, place, flags, primary, _, _, epoch, _, slots @ ..] = fields.as_slice() else {
            continue;
        };
        let flags: Vec<&str> = flags.split(',').collect();
        let Some(address) = announced(place, asked, config) else { continue };
        if flags.iter().any(|flag| ["noaddr", "handshake"].contains(flag)) {
            continue;
        }
        if flags.contains(&"master") {
            let ranges = slots.iter().filter_map(|text| range(text)).collect();
            let epoch = epoch.parse().unwrap_or(0);
            shards.push((id, FoundShard { primary: address, replicas: Vec::new(), epoch, ranges }));
        } else if !flags.contains(&"fail") {
            replicas.push((*primary, address));
        }
    }
    for (primary, address) in replicas {
        if let Some((_, shard)) = shards.iter_mut().find(|(id, _)| *id == primary) {
            shard.replicas.push(address);
        }
    }
    shards.into_iter().map(|(_, shard)| shard).collect()
}

/// The address to use for `ip:port@bus,hostname`. A node that does not know its own has an empty one.
fn announced(place: &str, asked: &str, config: &Config) -> Option<Arc<str>> {
    let (ip, port, hostname) = split_place(place)?;
    let host = match (hostname, ip) {
        // Certificates are made out to names.
        (Some(name), _) if uses_tls(config) => name.to_owned(),
        (_, "") => asked.rsplit_once(':')?.0.to_owned(),
        (_, ip) if ip.contains(':') => format!("[{ip}]"),
        (_, ip) => ip.to_owned(),
    };
    Some(config.mapped(format!("{host}:{port}")))
}

/// IP address, port and host name of `ip:port@bus,hostname`.
fn split_place(place: &str) -> Option<(&str, &str, Option<&str>)> {
    let (address, rest) = place.split_once('@').unwrap_or((place, ""));
    let (ip, port) = address.rsplit_once(':')?;
    let hostname = rest.split(',').nth(1).filter(|name| !name.is_empty() && !name.contains('='));
    Some((ip, port, hostname))
}

fn uses_tls(config: &Config) -> bool {
    #[cfg(feature = "tls")]
    return config.tls.is_some();
    #[cfg(not(feature = "tls"))]
    {
        let _ = config;
        false
    }
}

/// `5` or `5-10`; slots on their way, in brackets, still belong to who has them.
fn range(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (first.parse().ok()?, last.parse().ok()?);
    (first <= last && last <= ALL_SLOTS.1).then_some((first, last))
}

/// Finds the primary among servers that are no cluster.
async fn ask_roles(
    config: &Config,
    nodes: &[Arc<Node>],
    known: Vec<FoundShard>,
    patience: Duration,
) -> Result<Found> {
    let current = known.first().map(|shard| shard.primary.clone());
    let mut primaries = Vec::new();
    let mut error = Error::config("no server is configured");
    let mut elsewhere = None;
    for (node, answer) in ask(nodes, cmd("ROLE"), patience).await {
        match answer.as_ref().map(|value| value.as_array().unwrap_or_default()) {
            Ok([kind, _, Value::Array(replicas), ..]) if kind.as_bytes() == Some(b"master") => {
                let replicas =
                    replicas.iter().filter_map(|replica| role_address(replica.as_array()?, config));
                primaries.push((node.address.clone(), replicas.collect::<Vec<_>>()));
            }
            Ok([kind, place @ ..]) if kind.as_bytes() == Some(b"slave") => {
                elsewhere = role_address(place, config).or(elsewhere);
            }
            Ok(_) if matches!(answer, Ok(Value::Error(_))) => {
                if is_replica(&node, patience).await {
                    let cause =
                        "it is a replica; the user needs the right +role to find its primary";
                    error = worse(error, Error::connect(&node.address, cause));
                } else {
                    primaries.push((node.address.clone(), vec![]));
                }
            }
            Ok(_) => error = Error::connect(&node.address, "its answer to ROLE makes no sense"),
            Err(failure) => error = worse(error, failure.clone()),
        }
    }
    let at =
        primaries.iter().position(|(address, _)| Some(address) == current.as_ref()).unwrap_or(0);
    let (primary, replicas) = match (primaries.into_iter().nth(at), elsewhere) {
        (Some(found), _) => found,
        (None, Some(primary)) => (primary, Vec::new()),
        (None, None) => return Err(error),
    };
    Ok(Found::single(primary, replicas))
}

/// Whether a server that refuses `ROLE` is a replica. Every user may send `HELLO`, which also reports the role.
async fn is_replica(node: &Arc<Node>, patience: Duration) -> bool {
    let answer = ask(std::slice::from_ref(node), cmd("HELLO").arg(3_u64), patience).await.pop();
    let hello = answer.and_then(|(_, hello)| hello.ok());
    hello.is_some_and(|hello| hello.field("role").and_then(Value::as_bytes) == Some(b"replica"))
}

/// Host and port at the beginning of an array.
fn role_address(place: &[Value], config: &Config) -> Option<Arc<str>> {
    let [host, port, ..] = place else { return None };
    let host: String = host.clone().into().ok()?;
    let port: u16 = port.clone().into().ok()?;
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    Some(config.mapped(format!("{host}:{port}")))
}

/// The first sentinel that knows the set decides.
async fn ask_sentinels(
    config: &Config,
    nodes: &[Arc<Node>],
    sentinel: &Sentinel,
    patience: Duration,
) -> Result<Found> {
    let mut error = Error::config("no sentinel is configured");
    let question = cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(&*sentinel.set);
    for (node, answer) in ask(nodes, question, patience).await {
        let primary = match answer {
            Ok(Value::Array(place)) => role_address(&place, config),
            Ok(Value::Null) => {
                error =
                    Error::connect(&node.address, format!("it watches no set {:?}", sentinel.set));
                None
            }
            Ok(other) => {
                error = other.into::<()>().err().unwrap_or(error);
                None
            }
            Err(failure) => {
                error = worse(error, failure);
                None
            }
        };
        let Some(primary) = primary else { continue };
        let question = cmd("SENTINEL").arg("REPLICAS").arg(&*sentinel.set);
        let mut replicas = Vec::new();
        if let Some((_, Ok(Value::Array(found)))) = ask(&[node], question, patience).await.pop() {
            replicas.extend(found.iter().filter_map(|replica| sentinel_replica(replica, config)));
        }
        return Ok(Found::single(primary, replicas));
    }
    Err(error)
}

fn sentinel_replica(replica: &Value, config: &Config) -> Option<Arc<str>> {
    let flags: String = replica.field("flags")?.clone().into().ok()?;
    if flags.split(',').any(|flag| ["s_down", "o_down", "disconnected"].contains(&flag)) {
        return None;
    }
    role_address(&[replica.field("ip")?.clone(), replica.field("port")?.clone()], config)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_nodes_are_read() {
        let text = "\
07c3 127.0.0.1:30004@31004,host4 slave e7d1 0 1426238317239 4 connected\n\
67ed :30002@31002 myself,master - 0 0 2 connected 5461-10922 [93-<-292f]\n\
292f fd00::1:30003@31003 master - 0 1426238318243 3 connected 10923-16383 7\n\
6ec2 127.0.0.1:30005@31005 slave,fail 67ed 0 1426238316232 5 connected\n\
824f 127.0.0.1:0@0 master,noaddr - 0 0 6 disconnected\n\
e7d1 127.0.0.1:30001@31001 master - 0 0 1 connected 0-5460\n\
nonsense\n";
        let config = Config::new("redis://seed").unwrap();
        let shards = parse_nodes(text, "10.1.1.1:30002", &config);
        assert_eq!(shards.len(), 3);
        assert_eq!(&*shards[0].primary, "10.1.1.1:30002");
        assert_eq!((shards[0].epoch, &shards[0].ranges[..]), (2, &[(5461, 10922)][..]));
        assert_eq!(&*shards[1].primary, "[fd00::1]:30003");
        assert_eq!(shards[1].ranges, [(10923, 16383), (7, 7)]);
        assert_eq!(shards[2].replicas, [Arc::from("127.0.0.1:30004")]);

        let mut names = HostNames::default();
        assert_eq!(names.host("127.0.0.1", "30004"), Some("127.0.0.1"));
        names.read(text);
        assert_eq!(names.host("127.0.0.1", "30004"), Some("host4"));
        assert_eq!(names.host("fd00::1", "30003"), Some("fd00::1"));
        assert_eq!(names.host("host9", "30009"), Some("host9"));
        assert_eq!(names.host("127.0.0.1", "30009"), None, "its name is not known yet");
    }
}
