//! The setups that several checks and measurements use, and ways to watch their servers.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use larder_testing::{Cluster, PATIENCE, Server, Setup, free_port, free_ports};

/// `cluster-node-timeout` where a check provokes failovers.
pub const NODE_TIMEOUT_MS: u64 = 1000;
/// A key in slot 12182, which belongs to the last of three shards.
pub const KEY: &str = "foo";

/// A server that allows DEBUG.
pub fn setup(program: &str) -> Setup {
    Setup::new(program).option("enable-debug-command", "yes")
}

/// Starts such a server with more options, and waits until it serves.
pub fn start(program: &str, options: &[&str]) -> Result<Server> {
    Ok(setup(program).args(options).try_start()?)
}

/// Starts three shards with one replica each, which fail over after [`NODE_TIMEOUT_MS`].
pub fn impatient_cluster(setup: Setup) -> Result<Cluster> {
    Ok(setup.option("cluster-node-timeout", NODE_TIMEOUT_MS).cluster(3, 1).try_start()?)
}

/// A cluster node for clients that expect a lone server, and so may select a database.
pub fn forwarding_setup(program: &str) -> Setup {
    setup(program).option("cluster-databases", 16)
}

/// Opens the forwarding port of a node, and returns it.
pub fn open_forwarding_port(node: &Server) -> Result<u16> {
    let port = free_port();
    node.try_ask(format!("CONFIG SET forward-port {port}"))?;
    Ok(port)
}

/// Starts `larder proxy` for the cluster of a node, which is an address or a URL. The next port is its reader port.
pub fn start_proxy(program: &str, node: &str, options: &[&str]) -> Result<Server> {
    let (mut command, port) = (Command::new(program), free_ports(2));
    command.args(["proxy", node, "--dir", ".", "--port", &port.to_string()]).args(options);
    command.env_remove("LARDER_PROFILE").stdout(Stdio::null());
    Ok(Server::start(command, port)?)
}

/// Makes the 16 databases of an empty cluster unsharded.
pub fn unshard_all(program: &str, node: &Server) -> Result<()> {
    let mut command = Command::new(program);
    command.args(["cluster", "database", "unshard", &node.address(), "--yes"]);
    let output = command.args((0..16).map(|db| db.to_string())).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// The owner of all slots, and a node without slots whose `port` is its forwarding port.
pub fn one_shard(program: &str) -> Result<[Server; 2]> {
    let mut nodes = forwarding_setup(program).cluster(1, 0).primary("").try_start()?.nodes;
    nodes[1].port = open_forwarding_port(&nodes[1])?;
    nodes.try_into().map_err(|_| anyhow!("the cluster does not have two nodes"))
}

/// Waits until every primary has a replica, and the nodes have settled.
pub fn wait_until_whole(nodes: &[Server]) -> Result<()> {
    eventually(|| {
        for node in nodes {
            let info = node.try_connect()?.try_info("replication")?;
            ensure!(
                info.has("role", "slave") || info.numbered("slave").count() > 0,
                "the primary on port {} has no replica",
                node.port
            );
        }
        Ok(())
    })?;
    Ok(larder_testing::try_settled(nodes)?)
}

/// Waits until the reply to a command contains some words. An error reply fails at once, unless its cause passes.
pub fn wait_for(server: &Server, command: &str, words: &str) -> Result<()> {
    let (mut client, mut patience) =
        (server.try_connect()?, larder_testing::Patience::of(PATIENCE));
    let mut shows = || match client.try_ask(command) {
        Err(error) if larder_testing::is_passing(&error) => Ok(false),
        reply => reply.map(|reply| reply.contains(words)),
    };
    while !shows()? {
        ensure!(
            patience.nap(Duration::from_millis(20)),
            "{command} on port {} never shows {words:?}",
            server.port
        );
    }
    Ok(())
}

/// Repeats a check until it passes. Returns its last error if it does not. A slow check still gets several attempts.
pub fn eventually(mut check: impl FnMut() -> Result<()>) -> Result<()> {
    const ATTEMPTS_MIN: u32 = 3;
    let (began, mut attempts) = (Instant::now(), 1);
    loop {
        let result = check();
        if result.is_ok() || attempts >= ATTEMPTS_MIN && began.elapsed() > PATIENCE {
            return result;
        }
        attempts += 1;
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// The last lines of a server's log.
pub fn end_of_log(server: &Server, count: usize) -> String {
    let log = std::fs::read_to_string(server.path("log")).unwrap_or_else(|error| error.to_string());
    let lines: Vec<&str> = log.lines().collect();
    format!(
        "port {}:\n    {}",
        server.port,
        lines[lines.len().saturating_sub(count)..].join("\n    ")
    )
}

/// The resident bytes of a process.
pub fn resident(process: u32) -> Result<u64> {
    memory_field(process, "VmRSS:")
}

/// The bytes in the line of a process's status that begins with `label`.
pub fn memory_field(process: u32, label: &str) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let kib = status.lines().find_map(|line| line.strip_prefix(label)?.split_whitespace().next());
    Ok(kib.with_context(|| format!("the process has no {label}"))?.parse::<u64>()? * 1024)
}
