//! The internal commands behind memcached's `flush_all`, `stats` and `config get cluster`. As those of
//! [`larder_commands::items`], each stands for a Redis command.

use std::sync::Arc;
use std::time::Duration;

use larder_cluster::routing::RoutingNode;
use larder_commands::rules::{Merge, Rules, Special};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group};
use larder_memcached::Report;
use larder_protocol::reply::{Reply, Version};
use parking_lot::MutexGuard;

use crate::cluster::peer::Peer;
use crate::config::EndpointType;
use crate::dispatch::runner::{Call, ControlCommand};
use crate::node::Node;
use crate::node::memcached::{Announced, AnnouncedHost, Discovered};
use crate::node::worker_messages::WorkerMessage;
use crate::observe;
use crate::server::Server;
use crate::system::clock::{Instant, now};
use crate::system::threads;

/// Empties the database, now or at an expiration time.
pub const FLUSH: &str = "mc.flush";
/// Answers one report of `stats`.
pub const STATS: &str = "mc.stats";
/// Answers the version of the list of nodes, and that list.
pub const NODES: &str = "mc.nodes";
/// Answers the two memcached ports that this node announces, for another node.
const PORTS: &str = "mc.ports";

/// The longest wait for one node's ports.
const PATIENCE: Duration = Duration::from_secs(1);
/// How long the list of nodes is reused while the routing table stays the same.
const FRESH: Duration = Duration::from_secs(5);

const BASE: Draft = Command {
    flags: Flags::NOSCRIPT.or(Flags::NO_MULTI).or(Flags::LOADING).or(Flags::STALE),
    ..Command::control(Group::Server)
};

/// The rows, each with the Redis command that it stands for.
pub const COMMANDS: &[(ControlCommand, &str)] = &[
    (
        ControlCommand::exclusive(
            Command {
                name: FLUSH,
                arity: 2,
                flags: Flags::WRITE.or(Flags::NOSCRIPT).or(Flags::NO_MULTI),
                tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
                ..BASE.with(Rules::on_database(Merge::AllSucceeded).and(Special::Logged))
            },
            flush,
        ),
        "flushdb",
    ),
    (
        ControlCommand::reading_metrics(
            Command { name: STATS, arity: 2, ..BASE.with(Rules::LOCAL) },
            stats,
            |_| true,
        ),
        "info",
    ),
    (ControlCommand::new(Command { name: NODES, ..BASE.with(Rules::LOCAL) }, nodes), "ping"),
    (ControlCommand::new(Command { name: PORTS, ..BASE.with(Rules::LOCAL) }, ports), "ping"),
];

/// Each flush replaces one that is still to come.
fn flush(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if call.session.db.0 != 0 {
        return Err(CommandError::text("ERR memcached's items are in database 0"));
    }
    let now = call.runner.now;
    let later = larder_memcached::deadline(args.i64(1)?, now).filter(|when| *when > now);
    *call.runner.server.node.memcached.flush_at.lock() = later;
    if later.is_none() {
        return super::server::flush(call, Args::new(&[b"FLUSHDB"]), false);
    }
    call.reply().ok();
    Ok(())
}

fn stats(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let report = Report::parse(args.at(1)).ok_or(CommandError::SYNTAX)?;
    let text = observe::memcached::text(&observe::snapshot(call), report);
    call.reply().bulk(text.as_bytes());
    Ok(())
}

fn ports(call: &mut Call<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    let mut reply = call.reply();
    reply.array(2);
    reply.count(own_port(&server.node, false).into());
    reply.count(own_port(&server.node, true).into());
    Ok(())
}

/// The cluster bus does not carry memcached ports, so a thread asks the other nodes while the client waits.
fn nodes(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let (server, remote) = (call.runner.server, &call.session.remote);
    let local = call
        .runner
        .connection
        .as_ref()
        .and_then(|connection| connection.stream.local().rsplit_once(':'));
    let own_ip = local
        .map(|(ip, _)| ip.trim_matches(['[', ']']))
        .filter(|ip| ip.parse::<std::net::IpAddr>().is_ok());
    let asker = Asker {
        is_tls: remote.is_tls,
        is_ipv6: remote.address.is_ipv6(),
        own_ip: own_ip.unwrap_or("127.0.0.1").to_owned(),
    };
    if !server.cluster.is_on() {
        call.reply().bulk(describe_alone(server, &asker).as_bytes());
        return Ok(());
    }
    let (Some(entry), Some(shared)) =
        (server.node.engine.registry.find(args.at(0)), server.myself())
    else {
        return Err(CommandError::text("ERR The server is shutting down"));
    };
    let waiter = super::waiter(call, entry, args, None);
    let started = threads::spawn("discovery", move || {
        let mut reply = Vec::new();
        Reply::new(&mut reply, Version::Resp2).bulk(discover(&shared, &asker).as_bytes());
        if waiter.end() {
            shared.node.post(
                waiter.address.worker,
                WorkerMessage::Served(waiter.address.token, reply.into(), None),
            );
        }
        shared.node.wake_all();
    });
    started.map(drop).map_err(|error| {
        call.session.waiting = None;
        CommandError::new(format!("ERR No thread to ask the nodes: {error}"))
    })
}

/// The client of auto discovery. It gets the addresses and ports that suit its own connection.
struct Asker {
    is_tls: bool,
    is_ipv6: bool,
    /// The address of this node that the client has connected to.
    own_ip: String,
}

impl Asker {
    fn known<'s>(&self, server: &'s Server) -> MutexGuard<'s, Discovered> {
        let state = &server.node.memcached;
        if self.is_tls { state.discovered_tls.lock() } else { state.discovered.lock() }
    }

    /// The version, and then a word `host|ip|port` for each node.
    fn describe(&self, known: &Discovered) -> String {
        let word = |node: &Announced| {
            let host = if self.is_ipv6 { &node.ipv6 } else { &node.ipv4 };
            let ip = if host.ip.is_empty() { &self.own_ip } else { &host.ip };
            let name = if host.name.is_empty() { ip } else { &host.name };
            format!("{name}|{ip}|{}", node.port)
        };
        format!("{} {}", known.version, known.nodes.iter().map(word).collect::<Vec<_>>().join(" "))
    }
}

/// A lone server lists itself. It may be behind NAT too, so the options that announce a cluster node apply.
fn describe_alone(server: &Server, asker: &Asker) -> String {
    let config = server.node.config();
    let host = |client_ip: &String| AnnouncedHost {
        name: match config.cluster_preferred_endpoint_type {
            EndpointType::Hostname => config.cluster_announce_hostname.clone(),
            EndpointType::Ip | EndpointType::Unknown => String::new(),
        },
        ip: if client_ip.is_empty() { &config.cluster_announce_ip } else { client_ip }.clone(),
    };
    let nodes = vec![Announced {
        ipv4: host(&config.cluster_announce_client_ipv4),
        ipv6: host(&config.cluster_announce_client_ipv6),
        port: own_port(&server.node, asker.is_tls),
    }];
    let mut known = asker.known(server);
    if nodes != known.nodes {
        (known.nodes, known.version) = (nodes, known.version + 1);
    }
    asker.describe(&known)
}

/// Lists every working node that has such a port. Replicas forward too, so they are as good as primaries.
fn discover(server: &Arc<Server>, asker: &Asker) -> String {
    let mut known = asker.known(server);
    let table = server.cluster.table();
    if !known
        .asked
        .is_some_and(|(when, version)| when.elapsed() < FRESH && version == table.version)
    {
        let host = |endpoint: &Option<String>, ip: &String| AnnouncedHost {
            name: endpoint.clone().filter(|name| name != "?").unwrap_or_default(),
            ip: ip.clone(),
        };
        let announced = |node: &Arc<RoutingNode>| {
            let port = match table.myself().is_some_and(|myself| myself.id == node.id) {
                true => own_port(&server.node, asker.is_tls),
                false => port_of(server, node, asker.is_tls)?,
            };
            (port != 0).then(|| Announced {
                ipv4: host(&node.endpoint, &node.client_ip),
                ipv6: host(&node.endpoint_ipv6, &node.client_ipv6),
                port,
            })
        };
        let nodes: Vec<Announced> =
            table.nodes.iter().filter(|node| !node.is_failed).filter_map(announced).collect();
        if nodes != known.nodes {
            (known.nodes, known.version) = (nodes, (now().get() / 1000).max(known.version + 1));
        }
        known.asked = Some((Instant::now(), table.version));
    }
    asker.describe(&known)
}

/// The port that clients are told; 0 if this node does not listen.
fn own_port(node: &Node, is_tls: bool) -> u16 {
    let config = node.config();
    let (port, announced) = match is_tls {
        true => (config.memcached_tls_port, config.memcached_announce_tls_port),
        false => (config.memcached_port, config.memcached_announce_port),
    };
    if port == 0 || announced == 0 { port } else { announced }
}

fn port_of(server: &Server, node: &RoutingNode, is_tls: bool) -> Option<u16> {
    let mut peer = Peer::to_member(&server.node, node, PATIENCE).ok()?;
    // This only logs in.
    peer.restore("0", Vec::new()).ok()?;
    let ports = peer.ask(&[PORTS], PATIENCE).ok()?;
    u16::try_from(ports.as_array()?.get(usize::from(is_tls))?.as_integer()?).ok()
}
