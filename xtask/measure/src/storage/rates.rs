//! The parts `hot` and `cold`: what the tier costs keys in memory, and how fast it serves the others.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{Result, ensure};
use larder_base::Rng;
use larder_checks::memcached::start_peer;
use larder_checks::servers;
use larder_testing::{Folder, Server};

use super::disk::{Probe, without_page_cache};
use super::load::{self, Item, Link, Target, Timed, VALUE_BYTES, on_threads, timed};
use super::{Bench, field, figure, mib, peak_resident, process_figure};
use crate::compare::Cpu;

/// The connections of a load, and the requests that each sends at once.
#[derive(Clone, Copy)]
struct Shape {
    connections: usize,
    depth: usize,
}

const LONE: Shape = Shape { connections: 1, depth: 1 };
const UNPIPELINED: Shape = Shape { connections: 16, depth: 1 };
const PIPELINED: Shape = Shape { connections: 8, depth: 8 };
/// One key in so many is hot.
const HOT_SHARE: u64 = 200;
/// The servers take turns of this length, because the speed of a virtual machine swings within a second.
const SLICE: Duration = Duration::from_millis(100);
/// The time between two hot GETs whose latency is measured.
const HOT_PERIOD: Duration = Duration::from_micros(500);

/// One request for each item, which returns the number that succeeded.
type Request = fn(&mut Link, &[Item]) -> Result<u64>;

fn set(link: &mut Link, items: &[Item]) -> Result<u64> {
    link.set(items).map(|()| items.len() as u64)
}

/// A load of requests for random ones of some keys.
struct Load<'l> {
    target: Target,
    request: Request,
    keys: &'l [u64],
    shape: Shape,
}

impl Load<'_> {
    fn run(&self, duration: Duration, period: Duration) -> Result<Timed> {
        timed(self.shape.connections, duration, period, || {
            let (mut link, mut items) = (Link::open(self.target)?, vec![(0, 0); self.shape.depth]);
            Ok(move |rng: &mut Rng| {
                items.fill_with(|| (self.keys[rng.below_usize(self.keys.len())], 0));
                (self.request)(&mut link, &items)
            })
        })
    }
}

fn hot_keys(bench: &Bench) -> Vec<u64> {
    (0..bench.keys() / HOT_SHARE).map(|number| number * HOT_SHARE).collect()
}

/// Compares the CPU time for hot keys with that of a server which holds all the same data in memory.
pub fn hot(bench: &mut Bench, tiered: &Server) -> Result<()> {
    let plain = servers::start(&bench.subject, &["--maxmemory", "1024gb"])?;
    load::fill(Target::resp(&plain), &(0..bench.keys()).collect::<Vec<_>>())?;
    let keys = hot_keys(bench);
    [tiered, &plain].iter().try_for_each(|server| load::fill(Target::resp(server), &keys))?;
    for (name, request) in [("GET", Link::get as Request), ("SET", set)] {
        let micros = |server: &Server| {
            let (before, mut spent) = (Cpu::of(server.child.id())?, Cpu::default());
            let shape = Shape { connections: 2, depth: 16 };
            let load = Load { target: Target::resp(server), request, keys: &keys, shape };
            let done = load.run(SLICE, Duration::ZERO)?;
            spent.add(&before, &Cpu::of(server.child.id())?);
            anyhow::Ok(spent.micros()[0] / done.operations as f64)
        };
        let reads_before = figure(tiered, "storage_reads")?;
        let turns = (0..bench.duration.as_millis() / SLICE.as_millis())
            .map(|_| Ok([micros(tiered)?, micros(&plain)?]));
        let mut turns: Vec<[f64; 2]> = turns.collect::<Result<_>>()?;
        turns.sort_by(|a, b| (a[0] / a[1]).total_cmp(&(b[0] / b[1])));
        let ([on, off], reads) = (turns[turns.len() / 2], figure(tiered, "storage_reads")?);
        let figure = format!(
            "{on:.2} us, and {off:.2} us without the tier: {:+.1} %, with {} reads from disk",
            (on / off - 1.0) * 100.0,
            reads - reads_before
        );
        bench.check(&format!("CPU per hot {name}"), &figure, "at most +5 %", on <= off * 1.05);
    }
    Ok(())
}

/// How a server has answered uniform GETs.
struct Served {
    lone: Duration,
    /// The higher rate of two shapes of load.
    per_second: f64,
    /// The p99 of hot GETs, at half that rate.
    hot: Duration,
}

fn serve(bench: &Bench, name: &str, target: Target, pid: u32, keys: &[u64]) -> Result<Served> {
    let cold = |shape| Load { target, request: Link::get, keys, shape };
    let run = |shape: Shape, duration| {
        let before = process_figure(pid, "io", "read_bytes:")?;
        let done = cold(shape).run(duration, Duration::ZERO)?;
        let read = process_figure(pid, "io", "read_bytes:")? - before;
        let name = format!("{name}, {} x {}", shape.connections, shape.depth);
        print_row(&name, &done, read / done.operations.max(1));
        anyhow::Ok(done)
    };
    let lone = run(LONE, bench.duration / 2)?.percentile(50);
    let unpipelined = run(UNPIPELINED, bench.duration)?.per_second;
    let pipelined = run(PIPELINED, bench.duration)?.per_second;
    let (shape, per_second) =
        if pipelined > unpipelined { (PIPELINED, pipelined) } else { (UNPIPELINED, unpipelined) };
    ensure!(per_second > 0.0, "{name} has served no value");

    let hot_keys = hot_keys(bench);
    load::fill(target, &hot_keys)?;
    let hot = Load { target, request: Link::get, keys: &hot_keys, shape: LONE };
    let in_flight = (shape.connections * shape.depth) as f64;
    let loads =
        [(cold(shape), Duration::from_secs_f64(in_flight * 2.0 / per_second)), (hot, HOT_PERIOD)];
    let done = on_threads(2, |number| loads[number].0.run(bench.duration, loads[number].1))?;
    print_row(&format!("{name}, hot beside {:.0}/s", done[0].per_second), &done[1], 0);
    Ok(Served { lone, per_second, hot: done[1].percentile(99) })
}

fn print_row(name: &str, done: &Timed, disk_bytes: u64) {
    let [p50, p99] = [50, 99].map(|percent| done.percentile(percent).as_micros());
    println!("{name:<34} {:>9.0} {p50:>8} {p99:>8} {disk_bytes:>12}", done.per_second);
}

/// memcached drops items when they arrive faster than it writes them, so the missing ones are stored again. It is then asked only
/// for those that it has.
fn extstore(bench: &Bench) -> Result<Served> {
    const FILLINGS: usize = 4;
    let folder = Folder::new("extstore");
    std::fs::set_permissions(&folder.0, std::fs::Permissions::from_mode(0o777))?;
    let (file, size) = (folder.path("items"), (bench.maxstorage() >> 20).max(1024));
    let options = format!("ext_path={}:{size}m,ext_threads=8", file.display());
    // With the same limit, the headers of its cold items alone would fill the memory.
    let memory = ((2 * bench.maxmemory) >> 20).max(64).to_string();
    let peer = start_peer(&["-m", &memory, "-o", &options])?;
    let target = Target { port: peer.port, is_memcached: true };
    let all: Vec<u64> = (0..bench.keys()).collect();
    let (mut kept, mut missing, mut missing_counts) = (Vec::new(), all.clone(), Vec::new());
    while !missing.is_empty() && missing_counts.len() < FILLINGS {
        load::fill(target, &missing)?;
        std::thread::sleep(Duration::from_secs(1));
        [kept, missing] = Link::open(target)?.partition(&all)?;
        missing_counts.push(missing.len());
    }
    ensure!(!kept.is_empty(), "memcached has kept no item");
    let pid = peer.child.id();
    let served = without_page_cache(&file, || serve(bench, "extstore", target, pid, &kept))?;
    println!(
        "extstore had -m {memory} and a peak of {}; items missing after each filling: {missing_counts:?}",
        mib(peak_resident(pid)?)
    );
    Ok(served)
}

/// Compares uniform GETs with the disk's own rate and with extstore.
pub fn cold(bench: &mut Bench, server: &Server) -> Result<()> {
    ensure!(
        field(server, "storage_direct_io")? == "1",
        "the tier uses the page cache here; set TMPDIR to a folder that allows direct I/O"
    );
    let probe = Probe::create(bench.keys() * VALUE_BYTES as u64)?;
    println!("{:<34} {:>9} {:>8} {:>8} {:>12}", "", "hits/s", "p50 us", "p99 us", "disk B/hit");
    let (lone, many) = (probe.read(1, bench.duration / 2)?, probe.read(16, bench.duration)?);
    print_row("probe, 1 thread", &lone, 4096);
    print_row("probe, 16 threads", &many, 4096);
    drop(probe);
    let keys: Vec<u64> = (0..bench.keys()).collect();
    let ours = serve(bench, "Larder", Target::resp(server), server.child.id(), &keys)?;
    let theirs = extstore(bench)?;
    println!(
        "a lone GET takes {:.0?} more than the probe",
        ours.lone.saturating_sub(lone.percentile(50))
    );
    for (rival, per_second, least) in
        [("the probe", many.per_second, 0.5), ("extstore", theirs.per_second, 1.0)]
    {
        let ratio = ours.per_second / per_second;
        let what = format!("rate of uniform GETs, relative to {rival}");
        bench.check(&what, &format!("{ratio:.2}"), &format!("at least {least}"), ratio >= least);
    }
    let figure = format!("{:.0?}, and {:.0?} with extstore", ours.hot, theirs.hot);
    let is_met = ours.hot < Duration::from_millis(1);
    bench.check("p99 of hot GETs at half that load", &figure, "under 1 ms", is_met);
    Ok(())
}
