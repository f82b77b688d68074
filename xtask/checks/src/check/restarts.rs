//! Kills the primary of a shard under load and starts it again after a random delay, with full, older or no data. One client
//! increments and reads a counter at both nodes of the shard in turn. The counter must never fall behind what the replica had at
//! the crash, or behind what any node has answered since.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use larder_base::Rng;
use larder_protocol::response::Value;
use larder_testing::{Folder, PATIENCE};

use crate::cluster::{Cluster, KEY, NODE_TIMEOUT_MS, signal};
use crate::foreign;
use crate::process::{Client, Patience, Server, text_of};

/// The two nodes of the shard that [`KEY`] is in.
const SHARD: [usize; 2] = [2, 5];
/// So many writes are on their way when the primary is killed.
const WRITES_IN_FLIGHT: usize = 200;

/// What the primary finds on its disk.
#[derive(Clone, Copy, Debug)]
enum Files {
    Full,
    Older,
    None,
}

/// What the client has been promised.
#[derive(Default)]
struct Ledger {
    /// No answer may be below this.
    floor: i64,
    writes: u64,
    reads: u64,
    violation: Option<String>,
}

/// Runs it: `--rounds N`, `--seed S`.
pub fn run(args: &[String]) -> Result<()> {
    let number = |name: &str, default: u64| {
        let value = args.iter().skip_while(|arg| *arg != name).nth(1);
        value.map_or(Ok(default), |text| text.parse().context(name.to_owned()))
    };
    let (rounds, mut rng) = (number("--rounds", 6)?, Rng::new(number("--seed", 1)?));
    let cluster = Cluster::start(&foreign::subject(args)?, &["--appendonly", "yes"])?;
    let [Some(one), Some(other)] = SHARD.map(|node| cluster.nodes.get(node)) else {
        return Err(anyhow!("the cluster lacks a node"));
    };
    let (ledger, ends) = (Mutex::new(Ledger::default()), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| load([one.port, other.port], &ledger, &ends));
        let kinds = [Files::Full, Files::Older, Files::None].into_iter().cycle();
        let result = (1..=rounds).zip(kinds).try_for_each(|(round, files)| {
            let delay = Duration::from_millis(rng.below(2 * NODE_TIMEOUT_MS));
            let what = format!("round {round}, {files:?} data, back after {delay:?}");
            let shard = if is_primary(one)? { (one, other) } else { (other, one) };
            restart(&cluster, shard, files, delay, &ledger).context(what.clone())?;
            let outcome = if is_primary(shard.0)? { "primary again" } else { "replaced" };
            println!("{what}: {outcome}");
            anyhow::Ok(())
        });
        ends.store(true, Ordering::Release);
        result
    })?;
    let ledger = lock(&ledger);
    println!("{} writes and {} reads: none lost, none stale", ledger.writes, ledger.reads);
    Ok(())
}

fn restart(
    cluster: &Cluster,
    (primary, replica): (&Server, &Server),
    files: Files,
    delay: Duration,
    ledger: &Mutex<Ledger>,
) -> Result<()> {
    let (folder, older) = (aof_folder(primary)?, Folder::new("restarts"));
    copy_files(&folder, &older.0)?;
    await_writes(ledger)?;
    {
        let mut ledger = lock(ledger);
        let increments = vec![vec![b"INCR".to_vec(), KEY.into()]; WRITES_IN_FLIGHT];
        let mut client = primary.connect()?;
        client.send_all(&increments)?;
        signal(primary, "-KILL")?;
        primary.wait()?;
        // Replication is asynchronous: what the replica has not received may be lost.
        ledger.floor = last_replicated(replica)?;
    }
    if !matches!(files, Files::Full) {
        fs::remove_dir_all(&folder)?;
    }
    if matches!(files, Files::Older) {
        copy_files(&older.0, &folder)?;
    }
    std::thread::sleep(delay);
    primary.start_again()?;
    cluster.wait_until_whole()?;
    await_writes(ledger)
}

fn is_primary(node: &Server) -> Result<bool> {
    Ok(node.connect()?.text(&["INFO", "replication"])?.contains("role:master"))
}

/// The folder of a node's AOF, once no rewrite changes its files.
fn aof_folder(node: &Server) -> Result<PathBuf> {
    let (mut client, mut patience) = (node.connect()?, Patience::of(PATIENCE));
    let idle = ["aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"];
    loop {
        let info = client.text(&["INFO", "persistence"])?;
        if idle.iter().all(|field| info.contains(field)) {
            break;
        }
        ensure!(patience.nap(Duration::from_millis(20)), "the AOF rewrite does not end");
    }
    let Value::Array(mut pair) = client.expect(&["CONFIG", "GET", "dir"])? else {
        return Err(anyhow!("CONFIG GET dir is no array"));
    };
    Ok(Path::new(&text_of(pair.pop().context("the value of dir")?)).join("appendonlydir"))
}

fn copy_files(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        fs::copy(entry.path(), to.join(entry.file_name()))?;
    }
    Ok(())
}

/// The counter on a replica that has applied all that its dead primary had sent.
fn last_replicated(replica: &Server) -> Result<i64> {
    let (mut client, mut patience) = (replica.connect()?, Patience::of(PATIENCE));
    client.expect(&["READONLY"])?;
    loop {
        if !client.text(&["INFO", "replication"])?.contains("master_link_status:up")
            && let value @ Value::Bulk(_) = client.call(&["GET", KEY])?
        {
            return Ok(text_of(value).parse()?);
        }
        ensure!(patience.nap(Duration::from_millis(1)), "the replica does not serve the counter");
    }
}

/// Waits until the client has written some more, and fails if it has seen a violation.
fn await_writes(ledger: &Mutex<Ledger>) -> Result<()> {
    let (enough, mut patience) = (lock(ledger).writes + 100, Patience::of(PATIENCE));
    while lock(ledger).writes < enough {
        ensure!(patience.nap(Duration::from_millis(10)), "the shard takes no writes");
    }
    lock(ledger).violation.take().map_or(Ok(()), |violation| Err(anyhow!(violation)))
}

/// Reads and writes at both nodes in turn, whichever is the primary.
fn load(ports: [u16; 2], ledger: &Mutex<Ledger>, ends: &AtomicBool) {
    let mut clients = ports.map(|port| (port, None));
    while !ends.load(Ordering::Acquire) {
        for (port, client) in &mut clients {
            let connection = client.take().map_or_else(|| Client::connect(*port), Ok);
            // A node that is down is tried again in the next turn.
            *client = connection.and_then(|client| exchange(client, &mut lock(ledger))).ok();
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn exchange(mut client: Client, ledger: &mut Ledger) -> Result<Client> {
    let read = client.call(&["GET", KEY])?;
    if !matches!(read, Value::Error(_)) {
        ledger.reads += 1;
        ledger.check("GET", text_of(read).parse().unwrap_or(0), ledger.floor);
    }
    if let Value::Integer(value) = client.call(&["INCR", KEY])? {
        ledger.writes += 1;
        ledger.check("INCR", value, ledger.floor + 1);
    }
    Ok(client)
}

impl Ledger {
    fn check(&mut self, command: &str, value: i64, least: i64) {
        if value < least {
            self.violation
                .get_or_insert(format!("{command} answered {value}, not {least} or more"));
        }
        self.floor = value;
    }
}

fn lock(ledger: &Mutex<Ledger>) -> MutexGuard<'_, Ledger> {
    ledger.lock().unwrap_or_else(PoisonError::into_inner)
}
