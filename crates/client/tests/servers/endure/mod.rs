//! Long runs of what must hold always. Those that measure time or kill cluster nodes are ignored unless asked for.
//! Each has a short form; `ENDURE=1` plays them in full, `ENDURE=0.1` a tenth of that. `SEED=n` chooses their chance.

mod expiry;
mod failovers;
mod hot;
mod queue;
#[cfg(feature = "rabbitmq")]
mod rabbit;
mod races;
mod turmoil;
mod worker;

use std::time::{Duration, Instant};

use larder_base::Rng;

/// How much to do: `long` or a share of it if `ENDURE` says so, else `short`.
pub fn amount(short: u64, long: u64) -> u64 {
    let percent = std::env::var("ENDURE").ok().map(|text| {
        let share: f64 = text.parse().expect("ENDURE is a number");
        (1..=100).rev().find(|percent| f64::from(*percent) <= share * 100.0).unwrap_or(1)
    });
    percent.map_or(short, |percent: u32| (long * u64::from(percent) / 100).max(short))
}

pub fn is_long() -> bool {
    std::env::var_os("ENDURE").is_some()
}

/// The seed of a run, which is printed so that it can be repeated.
pub fn seed(what: &str) -> u64 {
    let given = std::env::var("SEED").ok().and_then(|text| text.parse().ok());
    let seed = match given {
        Some(seed) => seed,
        None if is_long() => Rng::new(u64::from(std::process::id())).next_u64() >> 32,
        None => 1,
    };
    println!("{what}: SEED={seed}");
    seed
}

/// Tells now and then how far a run is.
pub struct Progress {
    begin: Instant,
    told: Instant,
}

impl Progress {
    pub fn new() -> Self {
        let now = Instant::now();
        Self { begin: now, told: now }
    }

    pub fn tell(&mut self, text: impl FnOnce() -> String) {
        if self.told.elapsed() > Duration::from_secs(10) {
            self.told = Instant::now();
            println!("{:6.0} s  {}", self.begin.elapsed().as_secs_f64(), text());
        }
    }
}
