//! The part `overwrite`: random overwriting is the worst case for compaction, because every segment empties at the same pace.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use larder_base::Rng;

use super::load::{self, Link, Target, VALUE_BYTES, on_threads};
use super::{Bench, figure, mib, process_figure};

const WRITERS: usize = 4;
const DEPTH: usize = 16;
const REPORT_PERIOD: Duration = Duration::from_secs(30);

/// Overwrites random keys as fast as the server allows, and then verifies that each has its last value.
pub fn run(bench: &mut Bench, duration: Duration) -> Result<()> {
    let server = bench.start(&[])?;
    let (target, keys) = (Target::resp(&server), usize::try_from(bench.keys())?);
    load::fill(target, &(0..bench.keys()).collect::<Vec<_>>())?;
    let disk_bytes = || process_figure(server.child.id(), "io", "write_bytes:");
    let (before, began, sets) = (disk_bytes()?, Instant::now(), AtomicU64::new(0));
    // Each writer has its own keys, and so knows their last versions.
    let write = |writer: usize| {
        let (mut link, mut rng) = (Link::open(target)?, Rng::new(writer as u64));
        let mut versions = vec![0_u32; (keys - writer).div_ceil(WRITERS)];
        while began.elapsed() < duration {
            link.set(&[(); DEPTH].map(|()| {
                let at = rng.below_usize(versions.len());
                versions[at] += 1;
                ((at * WRITERS + writer) as u64, versions[at])
            }))?;
            sets.fetch_add(DEPTH as u64, Ordering::Relaxed);
        }
        Ok(versions)
    };
    let (mut memory, mut files, mut reported) = (0, 0, began);
    let versions = std::thread::scope(|scope| {
        let writers = scope.spawn(|| on_threads(WRITERS, write));
        while !writers.is_finished() {
            memory = figure(&server, "used_memory")?.max(memory);
            files = figure(&server, "storage_file_bytes")?.max(files);
            if reported.elapsed() >= REPORT_PERIOD {
                reported = Instant::now();
                println!("{:.0?}: {} SETs", began.elapsed(), sets.load(Ordering::Relaxed));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        writers.join().map_err(|_| anyhow::anyhow!("a writer panicked"))?
    })?;
    let (sets, written) = (sets.into_inner(), disk_bytes()? - before);
    println!(
        "{:.0} SETs a second, {:.1} for each key; used_memory was at most {}",
        sets as f64 / duration.as_secs_f64(),
        sets as f64 / keys as f64,
        mib(memory)
    );
    let ratio = written as f64 / (sets * VALUE_BYTES as u64) as f64;
    bench.check(
        "bytes written per byte stored",
        &format!("{ratio:.2}"),
        "at most 2.5",
        ratio <= 2.5,
    );
    let limit = bench.maxstorage();
    bench.check(
        "peak of the files",
        &mib(files),
        &format!("at most {}", mib(limit)),
        files <= limit,
    );
    let versions: Vec<u32> = (0..keys).map(|key| versions[key % WRITERS][key / WRITERS]).collect();
    load::verify(target, &versions)?;
    bench.check_peak("while overwriting", &server)
}
