//! `cargo xtask check sentinel`: three real sentinels watch a Larder primary and its replica. The primary is killed or stopped,
//! again and again; the sentinels let the other one lead, the old one comes back as its replica, and a client that asks
//! the sentinels follows.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use larder_checks::Subject;
use larder_testing::{Client, PATIENCE, Peer, Reply, Server, free_port};

use crate::foreign;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The number of failovers.
    #[arg(long, default_value_t = 4)]
    rounds: usize,
}

/// Plays as many rounds as the arguments say.
pub fn run(args: &Args) -> Result<()> {
    let rounds = args.rounds;
    let subject = args.subject.tested();
    let folder = std::env::temp_dir().join(format!("larder-sentinel-{}", std::process::id()));
    fs::create_dir_all(&folder)?;
    let mut stage = Stage::start(&subject, &folder)?;
    let mut times = Vec::new();
    for round in 0..rounds {
        let outcome = stage.round(round % 2 == 0);
        let took =
            outcome.with_context(|| format!("round {round}; logs are in {}", folder.display()))?;
        times.push(took);
    }
    let client = stage.client_writes.load(Ordering::Relaxed);
    drop(stage);
    fs::remove_dir_all(&folder)?;
    times.sort();
    let middle = times.get(times.len() / 2).copied().unwrap_or_default();
    let most = times.last().copied().unwrap_or_default();
    println!(
        "{rounds} failovers (kill -9 and SIGSTOP in turn), the old primary back as a replica each time; a new primary known after \
         {:.1} s in the middle, {:.1} s at most; redis-py followed with {client} writes",
        middle.as_secs_f64(),
        most.as_secs_f64()
    );
    Ok(())
}

const NAME: &str = "mymaster";

/// Starts a server or a Sentinel from a configuration file in `folder`, which it rewrites as its role changes.
fn start_node(program: &str, folder: &Path, flags: &[&str], lines: &str) -> Result<Server> {
    let (port, file) = (free_port(), folder.join("server.conf"));
    fs::create_dir_all(folder)?;
    fs::write(&file, format!("port {port}\nbind 127.0.0.1\ndir {}\n{lines}", folder.display()))?;
    let mut command = Command::new(program);
    command.arg(file).args(flags).stdout(fs::File::create(folder.join("out.log"))?);
    Ok(Server::start(command, port)?)
}

struct Stage {
    nodes: Vec<Server>,
    sentinels: Vec<Server>,
    /// Ports that the client wrote to last, and how often it wrote.
    client_port: Arc<Mutex<String>>,
    client_writes: Arc<AtomicU64>,
    client: Child,
}

impl Stage {
    fn start(subject: &str, folder: &Path) -> Result<Stage> {
        let options = "save \"\"\nenable-debug-command yes\n";
        let primary = start_node(subject, &folder.join("node-0"), &[], options)?;
        let first = primary.port;
        let options = format!("{options}replicaof 127.0.0.1 {first}\n");
        let nodes = vec![primary, start_node(subject, &folder.join("node-1"), &[], &options)?];
        // A Sentinel asks a primary for its replicas at once, and then only every ten seconds.
        wait_for("the replica to connect", || follows(&nodes[1], first))?;
        let options = format!(
            "sentinel monitor {NAME} 127.0.0.1 {first} 2\nsentinel down-after-milliseconds {NAME} 2500\n\
             sentinel failover-timeout {NAME} 10000\nsentinel parallel-syncs {NAME} 1\n"
        );
        let redis = foreign::peer(Peer::Redis70)?;
        let sentinel = |number| {
            start_node(
                &redis,
                &folder.join(format!("sentinel-{number}")),
                &["--sentinel"],
                &options,
            )
        };
        let sentinels = (0..3).map(sentinel).collect::<Result<Vec<_>>>()?;
        let ports: Vec<String> = sentinels.iter().map(|node| node.port.to_string()).collect();
        let (client, client_port, client_writes) = start_client(&ports)?;
        Ok(Stage { nodes, sentinels, client_port, client_writes, client })
    }

    /// The port of the primary, if all sentinels say the same.
    fn agreed(&self) -> Result<Option<u16>> {
        let mut agreed = None;
        for sentinel in &self.sentinels {
            let words = ["SENTINEL", "get-master-addr-by-name", NAME];
            let Ok(reply) = sentinel.try_ask(words) else { return Ok(None) };
            let port = reply.as_array().and_then(|parts| parts.get(1)?.as_bytes());
            let port = port.and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
            if port.is_none() || agreed.is_some_and(|agreed| Some(agreed) != port) {
                return Ok(None);
            }
            agreed = port;
        }
        Ok(agreed)
    }

    /// The primary goes away in one of two ways. Returns after how long the sentinels named another.
    fn round(&mut self, kills: bool) -> Result<Duration> {
        let mut primary = 0;
        wait_for("the sentinels to agree, and the replica to follow", || {
            let Some(port) = self.agreed()? else { return Ok(false) };
            let at = self.nodes.iter().position(|node| node.port == port);
            primary = at.context("a primary that is ours")?;
            let other = self.nodes.get(1 - primary).context("two nodes")?;
            Ok(follows(other, port)? && self.sentinels_know_all()? && self.client_is_at(port))
        })?;
        let (old, new) = (
            self.nodes.get(primary).context("two nodes")?.port,
            self.nodes.get(1 - primary).context("two nodes")?.port,
        );
        let node = self.nodes.get_mut(primary).context("two nodes")?;
        let begun = Instant::now();
        if kills {
            node.kill()?;
        } else {
            node.signal("-STOP")?;
        }
        wait_for("another primary", || Ok(self.agreed()? == Some(new)))?;
        let took = begun.elapsed();
        wait_for("the client to follow", || Ok(self.client_is_at(new)))?;
        let node = self.nodes.get_mut(primary).context("two nodes")?;
        if kills {
            node.start_again()?;
        } else {
            node.signal("-CONT")?;
        }
        wait_for("the old primary to come back as a replica", || {
            let node = self.nodes.get(primary).context("two nodes")?;
            follows(node, new)
        })?;
        let same = || -> Result<bool> {
            let digest = |port| Client::try_to(port)?.try_ask("DEBUG DIGEST");
            // The client goes on writing: sooner or later they are seen at the same point.
            // The Sentinels close all connections of a node that they reconfigure, and a replica may be loading.
            Ok(matches!((digest(old), digest(new)), (Ok(old), Ok(new)) if old == new))
        };
        wait_for("both to hold the same", same)?;
        Ok(took)
    }

    fn client_is_at(&self, port: u16) -> bool {
        self.client_port.lock().is_ok_and(|last| *last == port.to_string())
    }

    fn sentinels_know_all(&self) -> Result<bool> {
        for sentinel in &self.sentinels {
            let Ok(reply) = sentinel.try_ask(["SENTINEL", "master", NAME]) else {
                return Ok(false);
            };
            let field = |name: &str| reply.get(name)?.as_bytes();
            let whole = field("num-slaves") == Some(b"1")
                && field("num-other-sentinels") == Some(b"2")
                && field("flags") == Some(b"master");
            if !whole {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Whether a node follows the one at this port, and has a link to it.
fn follows(node: &Server, port: u16) -> Result<bool> {
    let Ok(reply) = node.try_ask("ROLE") else { return Ok(false) };
    let parts = reply.as_array().context("ROLE answers no array")?;
    let role = parts.first().and_then(Reply::as_bytes) == Some(b"slave");
    let at = parts.get(2).and_then(Reply::as_integer) == Some(port.into());
    let state = parts.get(3).and_then(Reply::as_bytes) == Some(b"connected");
    Ok(role && at && state)
}

impl Drop for Stage {
    fn drop(&mut self) {
        let _ = self.client.kill();
        let _ = self.client.wait();
    }
}

type Watched = (Child, Arc<Mutex<String>>, Arc<AtomicU64>);

fn start_client(sentinels: &[String]) -> Result<Watched> {
    let scripts = foreign::root().join("tests/clients/python");
    let python = foreign::python(foreign::REDIS_PY)?;
    let mut child = Command::new(python)
        .arg(scripts.join("sentinel.py"))
        .args(sentinels)
        .stdout(Stdio::piped())
        .spawn()
        .context("the client does not start")?;
    let out = child.stdout.take().context("its output")?;
    let (port, count) = (Arc::new(Mutex::new(String::new())), Arc::new(AtomicU64::new(0)));
    let (port_there, count_there) = (Arc::clone(&port), Arc::clone(&count));
    std::thread::spawn(move || {
        for line in BufReader::new(out).lines().map_while(Result::ok) {
            if let Ok(mut last) = port_there.lock() {
                *last = line;
            }
            count_there.fetch_add(1, Ordering::Relaxed);
        }
    });
    Ok((child, port, count))
}

fn wait_for(what: &str, mut there: impl FnMut() -> Result<bool>) -> Result<()> {
    let until = Instant::now() + PATIENCE;
    while !there()? {
        if Instant::now() > until {
            bail!("no {what} within {PATIENCE:?}");
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}
