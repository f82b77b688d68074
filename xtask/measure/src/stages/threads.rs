//! The CPU time of each thread of a server during some work, from /proc.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use larder_testing::Server;

use crate::compare::cpu;

/// A thread that ends during the work loses at most this much of its time.
const SAMPLE_EVERY: Duration = Duration::from_millis(20);

/// The name and the CPU seconds of each thread, by its ID.
type Threads = BTreeMap<String, (String, f64)>;

/// What some work took, in seconds.
pub struct Usage {
    pub elapsed: f64,
    /// The CPU time of the whole process.
    pub total: f64,
    threads: Threads,
}

fn sample(pid: u32, threads: &mut Threads) {
    for task in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
        let read = |file| fs::read_to_string(task.path().join(file)).ok();
        let nanos = read("schedstat").and_then(|text| text.split(' ').next()?.parse::<f64>().ok());
        if let Some((name, nanos)) = read("comm").zip(nanos) {
            threads.insert(
                task.file_name().to_string_lossy().into(),
                (name.trim().to_owned(), nanos / 1e9),
            );
        }
    }
}

impl Usage {
    /// Runs `work`, and returns what the server has used from its start to the end of that.
    pub fn since_start(server: &Server, work: impl FnOnce() -> Result<()>) -> Result<Usage> {
        let (pid, begun, is_done) = (server.child.id(), Instant::now(), AtomicBool::new(false));
        let mut threads = Threads::new();
        let elapsed = std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    sample(pid, &mut threads);
                    std::thread::sleep(SAMPLE_EVERY);
                }
            });
            let result = work().map(|()| begun.elapsed().as_secs_f64());
            is_done.store(true, Ordering::Relaxed);
            result
        })?;
        sample(pid, &mut threads);
        Ok(Usage { elapsed, total: cpu::total(pid)?.as_secs_f64(), threads })
    }

    /// Runs `work`, and returns what the server has used meanwhile.
    pub fn during(server: &Server, work: impl FnOnce() -> Result<()>) -> Result<Usage> {
        let before = Usage::since_start(server, || Ok(()))?;
        let mut usage = Usage::since_start(server, work)?;
        usage.total -= before.total;
        for (id, (_, seconds)) in &mut usage.threads {
            *seconds -= before.threads.get(id).map_or(0.0, |(_, seconds)| *seconds);
        }
        Ok(usage)
    }

    /// The name and the CPU time of the busiest thread.
    pub fn busiest(&self) -> (&str, f64) {
        let all = self.threads.values().map(|(name, seconds)| (name.as_str(), *seconds));
        all.max_by(|a, b| a.1.total_cmp(&b.1)).unwrap_or(("no thread", 0.0))
    }

    /// The CPU time of the threads with this name.
    pub fn of_thread(&self, name: &str) -> f64 {
        self.threads.values().filter(|(own, _)| own == name).map(|(_, seconds)| seconds).sum()
    }
}
