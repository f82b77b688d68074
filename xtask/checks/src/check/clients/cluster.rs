//! Clients in cluster mode, while a node of the cluster is killed.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use larder_testing::{Client, Peer, Server, free_ports};

use super::{last_line, output};
use crate::foreign;

/// Drives the cluster that begins at a port for as long as is said.
type Check = fn(u16, &str) -> Result<String>;

/// What happens to the cluster while a client works.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Event {
    Nothing,
    PrimaryDies,
}

/// The clients.
pub const CHECKS: &[(&str, Event, Check)] = &[
    ("ioredis-cluster", Event::PrimaryDies, ioredis),
    ("redis-py-cluster", Event::PrimaryDies, redis_py),
    ("redis-rs-cluster", Event::PrimaryDies, redis_rs),
    ("benchmark-cluster", Event::Nothing, benchmark),
];

/// Nodes of `larder up`.
const NODES: u16 = 6;
/// How long a client works, and when a node dies meanwhile.
const SECONDS: &str = "6";
const DEATH: Duration = Duration::from_secs(2);

/// Runs a client against a fresh cluster.
pub fn run(subject: &str, event: Event, check: Check) -> Result<String> {
    let port = free_ports(NODES);
    let mut up = Command::new(subject);
    up.args(["up", "--port", &port.to_string(), "--shards", "3", "--dir", "nodes"]);
    up.args(["--cluster-node-timeout", "1000"]);
    up.stdin(Stdio::null()).stdout(Stdio::null());
    let _cluster = Server::launch_cluster(up, port)?;
    larder_testing::try_settled_at(port..port + NODES, Client::try_to)?;
    if event == Event::Nothing {
        return check(port, SECONDS);
    }
    std::thread::scope(|scope| {
        let client = scope.spawn(move || check(port, SECONDS));
        // What the client needs may have to be built first. Its first key shows that it works.
        while !client.is_finished() && !has_keys(port)? {
            std::thread::sleep(Duration::from_millis(100));
        }
        std::thread::sleep(DEATH);
        // The second primary: clients know the first by name.
        larder_testing::signal(Client::try_to(port + 1)?.try_field("process_id")?, "-KILL")?;
        client.join().unwrap_or_else(|_| bail!("the check panicked"))
    })
}

fn has_keys(port: u16) -> Result<bool> {
    let infos: Result<Vec<String>> = (port..port + NODES)
        .map(|port| Ok(Client::try_to(port)?.try_ask("INFO keyspace")?.text()))
        .collect();
    Ok(infos?.iter().any(|info| info.contains("db0:")))
}

fn ioredis(port: u16, seconds: &str) -> Result<String> {
    let folder = foreign::node_clients()?;
    let script = folder.join("ioredis_cluster.mjs");
    last_line(Command::new("node").arg(script).args([&port.to_string(), seconds]))
}

fn redis_py(port: u16, seconds: &str) -> Result<String> {
    let mut command = super::python_command(foreign::REDIS_PY, "redis_py_cluster.py")?;
    last_line(command.args([&port.to_string(), seconds]))
}

fn redis_rs(port: u16, seconds: &str) -> Result<String> {
    last_line(super::redis_rs_program("cluster")?.args([&port.to_string(), seconds]))
}

/// It asks for the map of the slots once, so it cannot outlive a node.
fn benchmark(port: u16, _: &str) -> Result<String> {
    let port = port.to_string();
    let mut command = Command::new(Peer::Redis70.tool("redis-benchmark"));
    command.args(["--cluster", "-p", &port, "-t", "set,get", "-n", "20000", "-q", "-P", "4"]);
    let said = output(&mut command, b"")?;
    ensure!(said.matches("requests per second").count() >= 2, "redis-benchmark: {said}");
    Ok("20,000 SET and GET each".to_owned())
}
