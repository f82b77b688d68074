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
use larder_checks::servers::{KEY, NODE_TIMEOUT_MS};
use larder_checks::{Subject, servers};
use larder_testing::{Client, Cluster, Folder, PATIENCE, Patience, Reply, Server};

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

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The number of restarts.
    #[arg(long, default_value_t = 6)]
    rounds: u64,
    /// The seed of the random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Runs it: `--rounds N`, `--seed S`.
pub fn run(args: &Args) -> Result<()> {
    let (rounds, mut rng) = (args.rounds, Rng::new(args.seed));
    let setup = servers::setup(&args.subject.tested()).option("appendonly", "yes");
    let mut cluster = servers::impatient_cluster(setup)?;
    let ([one, other], ports) = (SHARD, SHARD.map(|node| cluster[node].port));
    let (ledger, ends) = (Mutex::new(Ledger::default()), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| load(ports, &ledger, &ends));
        let kinds = [Files::Full, Files::Older, Files::None].into_iter().cycle();
        let result = (1..=rounds).zip(kinds).try_for_each(|(round, files)| {
            let delay = Duration::from_millis(rng.below(2 * NODE_TIMEOUT_MS));
            let what = format!("round {round}, {files:?} data, back after {delay:?}");
            let (primary, replica) =
                if is_primary(&cluster[one])? { (one, other) } else { (other, one) };
            restart(&mut cluster, primary, replica, files, delay, &ledger).context(what.clone())?;
            let outcome = if is_primary(&cluster[primary])? { "primary again" } else { "replaced" };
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
    cluster: &mut Cluster,
    primary: usize,
    replica: usize,
    files: Files,
    delay: Duration,
    ledger: &Mutex<Ledger>,
) -> Result<()> {
    let (folder, older) = (aof_folder(&cluster[primary])?, Folder::new("restarts"));
    copy_files(&folder, &older.0)?;
    await_writes(ledger)?;
    {
        let mut ledger = lock(ledger);
        let increments = vec![vec![b"INCR".to_vec(), KEY.into()]; WRITES_IN_FLIGHT];
        let mut client = cluster[primary].try_connect()?;
        client.try_send_all(&increments)?;
        cluster[primary].signal("-KILL")?;
        cluster[primary].wait()?;
        // Replication is asynchronous: what the replica has not received may be lost.
        ledger.floor = last_replicated(&cluster[replica])?;
    }
    if !matches!(files, Files::Full) {
        fs::remove_dir_all(&folder)?;
    }
    if matches!(files, Files::Older) {
        copy_files(&older.0, &folder)?;
    }
    std::thread::sleep(delay);
    cluster[primary].start_again()?;
    servers::wait_until_whole(cluster)?;
    await_writes(ledger)
}

fn is_primary(node: &Server) -> Result<bool> {
    Ok(node.try_ask("INFO replication")?.contains("role:master"))
}

/// The folder of a node's AOF, once no rewrite changes its files.
fn aof_folder(node: &Server) -> Result<PathBuf> {
    let (mut client, mut patience) = (node.try_connect()?, Patience::of(PATIENCE));
    let idle = ["aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"];
    loop {
        let info = client.try_ask("INFO persistence")?.text();
        if idle.iter().all(|field| info.contains(field)) {
            break;
        }
        ensure!(patience.nap(Duration::from_millis(20)), "the AOF rewrite does not end");
    }
    Ok(node.path("appendonlydir"))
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
    let (mut client, mut patience) = (replica.try_connect()?, Patience::of(PATIENCE));
    client.try_ask("READONLY")?;
    loop {
        if !client.try_ask("INFO replication")?.contains("master_link_status:up")
            && let value @ Reply::Bulk(_) = client.try_ask_any(["GET", KEY])?
        {
            return Ok(value.text().parse()?);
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
            let connection = client.take().map_or_else(|| Client::try_to(*port), Ok);
            // A node that is down is tried again in the next turn.
            *client = connection.ok().and_then(|client| exchange(client, &mut lock(ledger)).ok());
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn exchange(mut client: Client, ledger: &mut Ledger) -> Result<Client> {
    let read = client.try_ask_any(["GET", KEY])?;
    if !matches!(read, Reply::Error(_)) {
        ledger.reads += 1;
        ledger.check("GET", read.text().parse().unwrap_or(0), ledger.floor);
    }
    if let Reply::Integer(value) = client.try_ask_any(["INCR", KEY])? {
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
