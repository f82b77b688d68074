//! `cargo xtask check replication --restarts N`: a Larder that leads or follows is stopped or killed and comes back with what it
//! kept on disk, a log or a snapshot. Whoever held a part of the same history goes on from there without a full copy,
//! and then both hold the same. It knows no protocol but what clients see.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use larder_base::Rng;
use larder_checks::servers;
use larder_testing::Server;

use super::{REST, Writer, data};
use crate::foreign;

/// What is tried once.
#[derive(Clone, Copy, Debug)]
struct Trial {
    /// The one that comes back leads; else it follows.
    leads: bool,
    /// It keeps a log; else a snapshot.
    log: bool,
    /// The signal that ends it.
    ending: &'static str,
    /// Clients write when it ends, if it leads.
    busy: bool,
    /// The other is a Larder, too.
    both_ours: bool,
}

impl Trial {
    fn draw(rng: &mut Rng) -> Trial {
        let mut coin = || rng.below(2) == 0;
        let ending = if coin() { "-KILL" } else { "-TERM" };
        Trial { leads: coin(), log: coin(), ending, busy: coin(), both_ours: coin() }
    }

    /// Whether it comes back with all that the other has of the history, or with less if it follows.
    fn may_continue(self) -> bool {
        // Clients that write until a kill leave a replica that is ahead of the log.
        !self.leads || self.ending == "-TERM" || self.log && !self.busy
    }
}

/// Plays so many.
pub fn run(subject: &str, peer: &str, count: u64, seed: u64) -> Result<()> {
    let (mut partial, mut full, mut keys) = (0, 0, 0);
    for number in 0..count {
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9).wrapping_add(number));
        let trial = Trial::draw(&mut rng);
        let place = || format!("restart {number} of --seed {seed}: {trial:?}");
        let (copied, compared) = play(subject, peer, trial, &mut rng).with_context(place)?;
        let may_continue = trial.may_continue() && !found_torn_aof()?;
        keys += compared;
        if copied {
            full += 1;
        } else {
            partial += 1;
        }
        ensure!(!copied || !may_continue, "a full copy was not needed: {}", place());
    }
    println!(
        "{count} restarts beside {peer} and Larder: {partial} went on where they were, {full} with a full copy that was \
         needed, {keys} keys compared, 0 differences"
    );
    Ok(())
}

const LOGS: [&str; 2] = ["primary.log", "replica.log"];

/// The folder with the logs of the last trial, which is the one to look into after a failure.
pub(super) fn logs() -> PathBuf {
    foreign::root().join("target/replication")
}

/// Whether the kill of the last trial interrupted a write to the AOF. Without its checksum the replication position is unknown.
fn found_torn_aof() -> Result<bool> {
    let texts = LOGS.iter().map(|name| std::fs::read_to_string(logs().join(name)));
    Ok(texts.collect::<Result<String, _>>()?.contains("short read while loading the AOF"))
}

/// Whether it took a full copy, and how many keys were compared.
fn play(subject: &str, peer: &str, trial: Trial, rng: &mut Rng) -> Result<(bool, usize)> {
    let common = [
        "--repl-diskless-sync-delay",
        "0",
        "--repl-backlog-size",
        "64mb",
        "--repl-ping-replica-period",
        "1",
    ];
    let keeps = if trial.log { ["--appendonly", "yes"] } else { ["--save", "3600 1"] };
    let other = if trial.both_ours { subject } else { peer };
    let with_file: Vec<&str> = common.into_iter().chain(keeps).collect();
    let (first, second) = if trial.leads { (subject, other) } else { (other, subject) };
    let options = |keeps: bool| if keeps { with_file.clone() } else { common.to_vec() };
    std::fs::create_dir_all(logs())?;
    let [above, below] = LOGS.map(|name| {
        let log = logs().join(name);
        let _ = std::fs::remove_file(&log);
        log.to_string_lossy().into_owned()
    });
    let leads = options(trial.leads).into_iter().chain(["--logfile", &above]);
    let mut primary = servers::start(first, &leads.collect::<Vec<_>>())?;
    let port = primary.port.to_string();
    let follows = ["--replicaof", "127.0.0.1", &port, "--logfile", &below];
    let follows = options(!trial.leads).into_iter().chain(follows);
    let mut replica = servers::start(second, &follows.collect::<Vec<_>>())?;
    rest(&primary, &replica)?;
    wait_for_aof_base(&replica)?;

    let mut writer = Writer::start(&primary, rng.next_u64())?;
    std::thread::sleep(Duration::from_millis(100 + rng.below(300)));
    if !trial.log {
        let saver = if trial.leads { &primary } else { &replica };
        saver.try_ask("SAVE")?;
        std::thread::sleep(Duration::from_millis(50 + rng.below(100)));
    }
    if trial.leads {
        if !trial.busy {
            writer.stop()?;
            rest(&primary, &replica)?;
            wait_for_ping(&primary)?;
        }
        primary.signal(trial.ending)?;
        primary.start_again()?;
        writer.stop()?;
    } else {
        replica.signal(trial.ending)?;
        replica.start_again()?;
        std::thread::sleep(Duration::from_millis(rng.below(200)));
        writer.stop()?;
    }
    rest(&primary, &replica)?;
    let mut keys = compare(&primary, &replica)?;
    let copies: u64 = field(&primary, "stats", "sync_full")?.parse()?;
    let mut writer = Writer::start(&primary, rng.next_u64())?;
    std::thread::sleep(Duration::from_millis(100));
    writer.stop()?;
    rest(&primary, &replica)?;
    keys += compare(&primary, &replica)?;
    // One that followed took a full copy when it first came.
    Ok((copies > u64::from(!trial.leads), keys))
}

fn field(server: &Server, section: &str, name: &str) -> Result<String> {
    Ok(server.try_connect()?.try_info(section)?.parse(name)?)
}

/// After a full sync, a replica rewrites its AOF in the background. Until then its files hold the old history, and a
/// restart needs another full sync.
fn wait_for_aof_base(replica: &Server) -> Result<()> {
    let until = Instant::now() + REST;
    while field(replica, "persistence", "aof_rewrite_in_progress")? != "0" {
        ensure!(Instant::now() < until, "the replica's AOF rewrite does not finish");
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// Waits until a ping has come behind the last change and is in the AOF, if there is one. No further ping follows.
fn wait_for_ping(primary: &Server) -> Result<()> {
    // A key that expires just before the kill would reach the replica and not the AOF.
    primary.try_ask("DEBUG SET-ACTIVE-EXPIRE 0")?;
    let place = || field(primary, "replication", "master_repl_offset");
    let (before, until) = (place()?, Instant::now() + REST);
    while place()? == before {
        ensure!(Instant::now() < until, "no ping");
        std::thread::sleep(Duration::from_millis(10));
    }
    let mut client = primary.try_connect()?;
    client.try_ask("CONFIG SET repl-ping-replica-period 3600")?;
    if field(primary, "persistence", "aof_enabled")? == "0" {
        return Ok(());
    }
    while field(primary, "persistence", "aof_buffer_length")? != "0" {
        ensure!(Instant::now() < until, "the AOF does not take the ping");
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// Waits until both are at the same place.
fn rest(primary: &Server, replica: &Server) -> Result<()> {
    let until = Instant::now() + REST;
    loop {
        let place = |server| -> Result<[String; 2]> {
            let name = |name| field(server, "replication", name);
            Ok([name("master_replid")?, name("master_repl_offset")?])
        };
        // One of them may still load.
        let same = match (place(primary), place(replica)) {
            (Ok(end), Ok(there)) => end == there,
            _ => false,
        };
        if same && field(replica, "replication", "master_link_status")? == "up" {
            return Ok(());
        }
        if Instant::now() > until {
            bail!("no rest within {REST:?}: {:?}, {:?}", place(primary), place(replica));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn compare(primary: &Server, replica: &Server) -> Result<usize> {
    let horizon = data::horizon()?;
    let expected = data::read(&mut primary.try_connect()?, horizon)?;
    data::same(&expected, &data::read(&mut replica.try_connect()?, horizon)?)?;
    Ok(expected.len())
}
