//! Sentinel clients on the Sentinel port, through a planned failover and a crash.

use std::process::Command;
use std::thread;

use anyhow::{Context, Result, bail, ensure};
use larder_checks::servers;
use larder_testing::{Client, Server, free_ports};

use super::{Check, last_line, python_command};
use crate::foreign::{self, REDIS_PY};

/// The further ports of a node, as offsets from its usual one.
const FORWARD: u16 = 1;
const READER: u16 = 2;
const SENTINEL: u16 = 3;

pub fn redis_py(node: &Server) -> Result<String> {
    last_line(python_command(REDIS_PY, "sentinel_port.py")?.arg((node.port + SENTINEL).to_string()))
}

pub fn ioredis(node: &Server) -> Result<String> {
    let script = foreign::node_clients()?.join("ioredis_sentinel.mjs");
    last_line(Command::new("node").arg(script).arg((node.port + SENTINEL).to_string()))
}

/// One shard with keepers. The client adds to the set `written` until the key `changed` exists.
pub fn with_failovers(subject: &str, check: Check) -> Result<String> {
    let setup = servers::setup(subject).option("cluster-node-timeout", 15_000).cluster(1, 2);
    let setup = setup.each(|_, node| {
        let port = free_ports(4);
        node.port(port)
            .option("forward-port", port + FORWARD)
            .option("reader-port", port + READER)
            .option("sentinel-port", port + SENTINEL)
    });
    let cluster = setup.try_start()?;
    let [first, second, survivor] = cluster.nodes.as_slice() else { bail!("three nodes") };
    let ask = |line: &str| Client::try_to(survivor.port + FORWARD)?.try_ask(line);
    let await_writes = || {
        let before = ask("SCARD written")?.integer();
        servers::eventually(|| {
            ensure!(ask("SCARD written")?.integer() > before + 50, "the client does not write");
            Ok(())
        })
    };
    thread::scope(|scope| {
        let client = scope.spawn(move || check(survivor));
        let changed = (|| {
            await_writes()?;
            Client::try_to(second.port + SENTINEL)?.try_ask("SENTINEL FAILOVER mymaster")?;
            servers::wait_for(second, "INFO replication", "connected_slaves:2")?;
            // A client that the former primary still serves would meet the crash as an error, and not as a closed connection.
            servers::eventually(|| {
                let clients = first.try_ask("CLIENT LIST")?;
                ensure!(
                    !clients.contains("cmd=sadd") && !clients.contains("cmd=exists"),
                    "it stays"
                );
                Ok(())
            })?;
            await_writes()?;
            ask("WAIT 2 0")?;
            second.signal("-KILL")?;
            await_writes()
        })();
        ask("SET changed 1")?;
        let said = client.join().ok().context("the check panicked")??;
        changed.map(|()| said)
    })
}
