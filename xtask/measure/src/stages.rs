//! What stays serial in a shard with many workers: applying a stream, replaying the AOF, saving and loading.
//!
//! A small machine cannot show a large speed-up, but it can show each thread's CPU time. A stage can use about as many cores as its
//! whole CPU time is a multiple of its busiest thread's.

mod efficiency;
mod threads;
mod writes;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use larder_checks::{Subject, servers};
use larder_testing::{Peer, Server, Setup};

use self::threads::Usage;
use self::writes::{Kind, PLAIN, fill, write, write_for};

/// The workers of the server whose threads are compared.
const MANY: usize = 8;

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum Part {
    /// The writes that a failover after a bulk load loses, and the rate beside replicas.
    Loss,
    /// A replica that catches up.
    Apply,
    /// A start from the AOF, beside Valkey.
    Replay,
    /// A save, and a start from its file.
    Snapshot,
    /// Many workers beside two replicas, with stretched system calls. It needs strace.
    Efficiency,
}

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The parts to measure; all by default.
    parts: Vec<Part>,
    /// The data of the snapshot.
    #[arg(long, default_value_t = 2048)]
    megabytes: usize,
}

/// Measures and prints.
pub fn run(args: &Args) -> Result<()> {
    let setup = servers::setup(&args.subject.measured()?).option("save", "");
    let is_wanted = |part| args.parts.is_empty() || args.parts.contains(&part);
    if is_wanted(Part::Loss) {
        [1, 4, 16].into_iter().try_for_each(|workers| loss(&setup, workers))?;
    }
    if is_wanted(Part::Apply) {
        Kind::ALL.into_iter().try_for_each(|kind| apply(&setup, kind))?;
    }
    if is_wanted(Part::Replay) {
        replay(&setup)?;
    }
    if is_wanted(Part::Snapshot) {
        snapshot(&setup, args.megabytes)?;
    }
    if is_wanted(Part::Efficiency) {
        efficiency::run(&setup)?;
    }
    Ok(())
}

fn with_workers(setup: &Setup, workers: usize) -> Setup {
    setup.clone().option("workers", workers)
}

/// Kills a primary after three seconds of ZADDs, and counts what its better replica has.
fn loss(setup: &Setup, workers: usize) -> Result<()> {
    let setup = with_workers(setup, workers).option("maxmemory", "2gb");
    let mut primary = setup.try_start()?;
    let replicas = [setup.try_start_replica_of(&primary)?, setup.try_start_replica_of(&primary)?];
    let acknowledged = write_for(&primary, Kind::ZADD, Duration::from_secs(3))?;
    primary.kill()?;
    let mut best = 0;
    for replica in &replicas {
        replica.try_ask("REPLICAOF NO ONE")?;
        best = best.max(replica.try_connect()?.try_field::<usize>("rdb_changes_since_last_save")?);
    }
    let lost = acknowledged.saturating_sub(best) as f64 / acknowledged as f64;
    println!(
        "{workers:>2} workers: {} writes a second, {:.1} % lost",
        acknowledged / 3,
        100.0 * lost
    );
    Ok(())
}

/// Lets replicas with one, two and many workers catch up with the same writes, one after the other.
fn apply(setup: &Setup, kind: Kind) -> Result<()> {
    let options = ["--client-output-buffer-limit", "replica 0 0 0", "--repl-timeout", "600"];
    let primary = with_workers(setup, 1).args(&options).option("appendonly", "yes").try_start()?;
    let start =
        |workers| with_workers(setup, workers).args(&options).try_start_replica_of(&primary);
    let replicas = [start(1)?, start(2)?, start(MANY)?];
    replicas.iter().try_for_each(|replica| replica.signal("-STOP"))?;
    let written = Usage::during(&primary, || write(&primary, kind, 1_000_000))?;
    let end: u64 = primary.try_connect()?.try_field("master_repl_offset")?;
    let catch_up = |replica: &Server| {
        Usage::during(replica, || {
            replica.signal("-CONT")?;
            let mut client = replica.try_connect()?;
            wait_until(|| Ok(client.try_field::<u64>("master_repl_offset")? >= end))
        })
    };
    let [one, two, many] =
        [catch_up(&replicas[0])?, catch_up(&replicas[1])?, catch_up(&replicas[2])?];
    let worker = written.of_thread("worker-0");
    println!(
        "{:<12} a worker {worker:.2} s, aof {:.2} of it; one applier {:.2} of it; with {MANY} workers {} {:.2} of it; {}",
        kind.name,
        written.of_thread("aof") / worker,
        one.busiest().1 / worker,
        many.busiest().0,
        many.busiest().1 / worker,
        comparison([&one, &two, &many]),
    );
    Ok(())
}

fn comparison([one, two, many]: [&Usage; 3]) -> String {
    format!(
        "CPU time over one thread's {:.2} (2 workers) and {:.2} ({MANY}); 2 workers are {:.2} times as fast",
        two.total / one.total,
        many.total / one.total,
        one.elapsed / two.elapsed,
    )
}

fn wait_until(mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
    let begun = Instant::now();
    while !is_done()? {
        ensure!(begun.elapsed() < Duration::from_secs(300), "the server does not finish");
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// Starts a server on the files of another, and returns it with what its start took.
fn start_on(setup: &Setup, files: &Server) -> Result<(Server, Usage)> {
    let server = setup.clone().dir(files.path("")).try_launch()?;
    let usage = Usage::since_start(&server, || {
        wait_until(|| Ok(server.try_connect().is_ok_and(|mut it| it.try_ask("DBSIZE").is_ok())))
    })?;
    Ok((server, usage))
}

fn replay(setup: &Setup) -> Result<()> {
    let options = ["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"];
    let starts = |setups: &[Setup]| -> Result<Vec<Usage>> {
        let mut writer = setups[0].clone().args(&options).try_start()?;
        write(&writer, Kind::SET_WITH_TTL, 2_000_000)?;
        writer.try_ask("WAITAOF 1 0 0")?;
        std::thread::sleep(Duration::from_millis(1500));
        writer.kill()?;
        setups.iter().map(|setup| Ok(start_on(&setup.clone().args(&options), &writer)?.1)).collect()
    };
    let own = starts(&[1, 2, MANY].map(|workers| with_workers(setup, workers)))?;
    let valkey = starts(&[Setup::peer(Peer::Valkey91).option("save", "")])?[0].total;
    println!(
        "AOF replay: {:.2} s of CPU time, {:.2} of Valkey's; busiest thread {:.2} of all; {}",
        own[1].total,
        own[1].total / valkey,
        own[2].busiest().1 / own[2].total,
        comparison([&own[0], &own[1], &own[2]]),
    );
    Ok(())
}

fn snapshot(setup: &Setup, megabytes: usize) -> Result<()> {
    let mut files = with_workers(setup, 2).try_start()?;
    fill(&files, megabytes)?;
    let save = |server: &Server| {
        Usage::during(server, || {
            let mut client = server.try_connect()?;
            client.try_ask("BGSAVE")?;
            wait_until(|| Ok(client.try_field::<u8>("rdb_bgsave_in_progress")? == 0))
        })
    };
    save(&files)?;
    files.kill()?;
    let (mut loads, mut saves) = (Vec::new(), Vec::new());
    for workers in [1, 2, MANY] {
        let (server, load) = start_on(&with_workers(setup, workers), &files)?;
        loads.push(load);
        saves.push(save(&server)?);
    }
    for (name, all) in [("Save", saves), ("Load", loads)] {
        let (thread, seconds) = all[2].busiest();
        println!(
            "{name} of {megabytes} MB in values of {PLAIN} B: {:.1} s of CPU time; {thread} has {:.2} of it; {}",
            all[2].total,
            seconds / all[2].total,
            comparison([&all[0], &all[1], &all[2]]),
        );
    }
    Ok(())
}
