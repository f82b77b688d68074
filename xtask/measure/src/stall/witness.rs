//! A witness of pauses that no server is to blame for: a virtual machine stands still whenever its host gives the cores to
//! others. A thread on each core sleeps for half a millisecond at a time, before everybody else in turn; where all of
//! them woke late together, nobody could run. Where one did, its core was the host's, or busy in the system itself,
//! which on many kernels lets nobody in between. It knows nothing of servers.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

const NAP: Duration = Duration::from_micros(500);

/// From when to when a core let nobody run.
type Pause = (Instant, Instant);

/// See the head of this file.
pub struct Witness {
    stop: Arc<AtomicBool>,
    cores: Vec<Arc<Mutex<Vec<Pause>>>>,
    threads: Vec<JoinHandle<()>>,
}

impl Witness {
    /// Watches all cores. `None` where the system does not let this process go before others (only root may).
    pub fn start() -> Option<Witness> {
        let count = std::thread::available_parallelism().ok()?.get();
        let mut witness = Witness { stop: Arc::default(), cores: Vec::new(), threads: Vec::new() };
        for core in 0..count {
            let pauses = Arc::new(Mutex::new(Vec::new()));
            let (stop, noted) = (Arc::clone(&witness.stop), Arc::clone(&pauses));
            let (told, hears) = std::sync::mpsc::channel();
            witness.threads.push(std::thread::spawn(move || {
                let first = go_first(core).is_ok();
                if told.send(first).is_ok() && first {
                    watch(&stop, &noted);
                }
            }));
            witness.cores.push(pauses);
            if hears.recv() != Ok(true) {
                return None;
            }
        }
        Some(witness)
    }

    /// What was seen since the last call.
    pub fn take(&self) -> Seen {
        let taken = self.cores.iter().map(|pauses| {
            std::mem::take(&mut *pauses.lock().unwrap_or_else(PoisonError::into_inner))
        });
        let cores: Vec<Vec<Pause>> = taken.collect();
        let one = cores.iter().map(|pauses| longest(pauses)).fold(0.0, f64::max);
        let common = cores.into_iter().reduce(|all, core| overlaps(&all, &core));
        Seen { all: longest(&common.unwrap_or_default()), one }
    }
}

/// The longest times in milliseconds for which nobody was let run.
#[derive(Clone, Copy, Debug)]
pub struct Seen {
    /// On no core.
    pub all: f64,
    /// On one core at least.
    pub one: f64,
}

impl Drop for Witness {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // It only slept.
            drop(thread.join());
        }
    }
}

/// The calling thread stays on this core, and runs before all others there.
fn go_first(core: usize) -> Result<()> {
    let own = std::fs::read_link("/proc/thread-self")?;
    let Some(thread) = own.file_name().and_then(|name| name.to_str()) else { bail!("no number") };
    let core = core.to_string();
    for words in [["taskset", "-p", "-c", &core, thread], ["chrt", "-f", "-p", "50", thread]] {
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).stdout(Stdio::null()).stderr(Stdio::null());
        if !command.status()?.success() {
            bail!("{} is refused", words[0]);
        }
    }
    Ok(())
}

fn watch(stop: &AtomicBool, noted: &Mutex<Vec<Pause>>) {
    while !stop.load(Ordering::Relaxed) {
        let due = Instant::now() + NAP;
        std::thread::sleep(NAP);
        let awake = Instant::now();
        if awake > due + NAP {
            noted.lock().unwrap_or_else(PoisonError::into_inner).push((due, awake));
        }
    }
}

fn longest(pauses: &[Pause]) -> f64 {
    let longest = pauses.iter().map(|(from, until)| *until - *from).max();
    longest.unwrap_or_default().as_secs_f64() * 1e3
}

/// What two rising lists of times have in common.
fn overlaps(one: &[Pause], other: &[Pause]) -> Vec<Pause> {
    let mut common = Vec::new();
    for (from, until) in one {
        for (other_from, other_until) in other {
            let both = (*from.max(other_from), *until.min(other_until));
            if both.0 < both.1 {
                common.push(both);
            }
        }
    }
    common
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_all_cores_missed_counts() {
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let one = [(at(0), at(5)), (at(10), at(40)), (at(50), at(51))];
        let other = [(at(6), at(9)), (at(12), at(20)), (at(30), at(45))];
        assert_eq!(overlaps(&one, &other), [(at(12), at(20)), (at(30), at(40))]);
        assert!(overlaps(&one, &[]).is_empty());
    }
}
