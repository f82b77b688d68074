//! `cargo xtask check sweeps`: slow disks, lagging replicas and short pauses at many strengths, beside Valkey with Sentinels. A
//! single strength would miss the faults that lie between two thresholds of the server.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::outages::Args;
use super::side_by_side;
use super::site::{NODES, Route, Site};

/// Larder's longest pause may exceed Valkey's by this much.
const MARGIN: Duration = Duration::from_millis(100);
const FSYNC_MS: &[u64] = &[10, 100, 300, 500, 800, 1200, 1600, 2200, 4000, 20_000];

/// Plays a fault of so many milliseconds, and ends it.
pub type Fault = fn(&Site, u64) -> Result<()>;

const SWEEPS: [(&str, Fault, &[u64]); 4] = [
    ("Slow fsync on the primary", slow_disk, FSYNC_MS),
    ("Slow fsync on all nodes", slow_disks, FSYNC_MS),
    ("Both replicas lag", lag, &[300, 1200, 2500, 6000]),
    ("The primary pauses", pause, &[100, 500, 1000, 1400, 1700, 1900]),
];

pub fn slow_disk(site: &Site, ms: u64) -> Result<()> {
    slow_down(site, &[site.primary()?], ms)
}

pub fn slow_disks(site: &Site, ms: u64) -> Result<()> {
    slow_down(site, &Vec::from_iter(0..NODES), ms)
}

fn slow_down(site: &Site, nodes: &[usize], ms: u64) -> Result<()> {
    nodes.iter().try_for_each(|node| site.disk(*node)?.slow_down(ms))?;
    sleep(Duration::from_millis(ms + 4000));
    nodes.iter().try_for_each(|node| site.repair_disk(*node))
}

/// A paused replica answers its Sentinels and the bus, but applies no write.
pub fn lag(site: &Site, ms: u64) -> Result<()> {
    let primary = site.primary()?;
    for node in (0..NODES).filter(|node| *node != primary) {
        site.admin(node)?.try_ask(format!("CLIENT PAUSE {ms} WRITE"))?;
    }
    sleep(Duration::from_millis(ms));
    Ok(())
}

pub fn pause(site: &Site, ms: u64) -> Result<()> {
    let primary = site.primary()?;
    site.signal_server(primary, "-STOP")?;
    sleep(Duration::from_millis(ms));
    site.signal_server(primary, "-CONT")
}

/// Prints every point, and then the worst one of each sweep as a table in Markdown.
pub fn run(args: &Args) -> Result<()> {
    let mut sites = side_by_side([Route::SentinelPort, Route::Valkey], |route| {
        Site::start(route, &args.subject.tested())
    })?;
    let (mut rows, mut failed) = (Vec::new(), Vec::new());
    for (name, fault, strengths) in SWEEPS {
        let mut points = Vec::new();
        for &ms in strengths {
            let waits = side_by_side(&mut sites, |site| longest_wait(site, fault, ms));
            let waits = waits.with_context(|| format!("{name}, {ms} ms"))?;
            println!("{name}, {ms} ms: {:.0?} against {:.0?}", waits[0], waits[1]);
            points.push((waits[0].saturating_sub(waits[1]), waits[0], waits[1], ms));
        }
        let (excess, ours, theirs, ms) = points.into_iter().max().context("an empty sweep")?;
        rows.push(format!("| {name} | {ms} | {} | {} |", ours.as_millis(), theirs.as_millis()));
        failed.extend((excess > MARGIN).then_some(name));
    }
    println!(
        "\n| Fault | Worst strength | Larder | Valkey 9.1 |\n|---|--:|--:|--:|\n{}",
        rows.join("\n")
    );
    ensure!(failed.is_empty(), "writes wait longer than on Valkey: {}", failed.join("; "));
    Ok(())
}

/// The slowest of about 200 writes a second on one connection, none of which may fail.
fn longest_wait(site: &Site, fault: Fault, ms: u64) -> Result<Duration> {
    let mut client = site.admin(site.primary()?)?;
    std::thread::scope(|scope| {
        let played = scope.spawn(|| fault(site, ms).map(|()| sleep(Duration::from_secs(2))));
        let mut longest = Duration::ZERO;
        while !played.is_finished() {
            let begun = Instant::now();
            client.try_ask(["SETEX", "swept", "60", &"x".repeat(500)])?;
            longest = longest.max(begun.elapsed());
            sleep(Duration::from_millis(5));
        }
        played.join().ok().context("the fault's thread panicked")?.map(|()| longest)
    })
}
