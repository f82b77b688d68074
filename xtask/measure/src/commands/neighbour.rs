//! A client that keeps reading one key, and records how long each GET takes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use larder_testing::Client;

/// A key in slot 7365, which no measured request on named keys holds.
pub const KEY: &str = "c";

/// At least one wait, in ascending order.
pub struct Waits(Vec<Duration>);

impl Waits {
    pub fn longest(&self) -> Duration {
        self.0[self.0.len() - 1]
    }

    pub fn p99(&self) -> Duration {
        self.0[self.0.len() * 99 / 100]
    }
}

/// Reads a key from before the start of some work until its end.
pub fn during(
    port: u16,
    key: &str,
    pause: Duration,
    work: impl FnOnce() -> Result<()>,
) -> Result<Waits> {
    let mut client = Client::try_to(port)?;
    let (is_over, (started, start)) = (&AtomicBool::new(false), mpsc::channel());
    let read = move || {
        client.try_ask(["GET", key])?;
        started.send(())?;
        let mut waits = Vec::new();
        while waits.is_empty() || !is_over.load(Ordering::Relaxed) {
            thread::sleep(pause);
            let sent = Instant::now();
            client.try_ask(["GET", key])?;
            waits.push(sent.elapsed());
        }
        waits.sort_unstable();
        Ok(Waits(waits))
    };
    thread::scope(|scope| {
        let reader = scope.spawn(read);
        // If the reader never starts, its own error says why.
        let outcome = start.recv().map_or(Ok(()), |()| work());
        is_over.store(true, Ordering::Relaxed);
        outcome.and(reader.join().ok().context("the neighbour has panicked")?)
    })
}
