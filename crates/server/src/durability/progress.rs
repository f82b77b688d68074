//! How far the loading of data is. Whoever is told that data is loading asks INFO when to come back.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use larder_base::number;
use larder_cluster::layout::{Work, WorkKind};

use crate::system::clock::now;

/// See the head of this file.
#[derive(Debug, Default)]
pub struct Progress {
    started_ms: AtomicI64,
    total: AtomicU64,
    loaded: AtomicU64,
    used_mem: AtomicU64,
}

/// What it is at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    /// When it began, in seconds since 1970.
    pub started_s: i64,
    /// Bytes to be read; 0 = nobody said.
    pub total: u64,
    /// Bytes read.
    pub loaded: u64,
    /// Memory that the data took where it was written, if its file says so.
    pub used_mem: u64,
}

impl Progress {
    /// So many bytes are about to be read; 0 = nobody says.
    pub fn begin(&self, total: u64) {
        self.started_ms.store(now().0, Ordering::Relaxed);
        for (place, value) in [(&self.total, total), (&self.loaded, 0), (&self.used_mem, 0)] {
            place.store(value, Ordering::Relaxed);
        }
    }

    /// So many of them were read.
    pub fn reach(&self, loaded: u64) {
        self.loaded.store(loaded, Ordering::Relaxed);
    }

    /// A note of the file.
    pub fn hear(&self, name: &[u8], value: &[u8]) {
        if name == b"used-mem"
            && let Some(bytes) = number::parse_u64(value)
        {
            self.used_mem.store(bytes, Ordering::Relaxed);
        }
    }

    /// The load as a piece of long work.
    pub fn as_work(&self) -> Work {
        let figures = self.figures();
        let elapsed_ms = (now().0 - self.started_ms.load(Ordering::Relaxed)).max(0).unsigned_abs();
        Work { kind: WorkKind::Load, done: figures.loaded, total: figures.expected(), elapsed_ms }
    }

    /// What it is now.
    pub fn figures(&self) -> Figures {
        let [total, loaded, used_mem] =
            [&self.total, &self.loaded, &self.used_mem].map(|place| place.load(Ordering::Relaxed));
        Figures {
            started_s: self.started_ms.load(Ordering::Relaxed) / 1000,
            total,
            loaded,
            used_mem,
        }
    }
}

impl Figures {
    /// What is to be read in all. Memory is a bad guess for it, but better than none.
    fn expected(&self) -> u64 {
        if self.total > 0 { self.total } else { self.used_mem }
    }

    /// The share that was read, in percent.
    pub fn percent(&self) -> f64 {
        let percent = self.loaded as f64 * 100.0 / self.expected().max(1) as f64;
        match (self.total, self.expected()) {
            (_, 0) => 0.0,
            (0, _) => percent.min(99.99),
            _ => percent,
        }
    }

    /// Seconds that it will still take, reckoned as Redis does. While a log is only looked through, there is no pace yet.
    pub fn left_s(&self, now_s: i64) -> u64 {
        let Ok(elapsed @ 1..) = u64::try_from(now_s - self.started_s) else { return 1 };
        if self.loaded == 0 {
            return 1;
        }
        let left = self.expected().saturating_sub(self.loaded);
        let left = if self.total > 0 { left } else { left.max(1) };
        elapsed.saturating_mul(left) / (self.loaded + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_is_told_by_the_pace_so_far() {
        let progress = Progress::default();
        progress.begin(1000);
        let figures = progress.figures();
        assert_eq!(figures.left_s(figures.started_s + 10), 1);
        progress.reach(249);
        let figures = progress.figures();
        assert_eq!((figures.percent(), figures.left_s(figures.started_s)), (24.9, 1));
        assert_eq!(figures.left_s(figures.started_s + 10), 30);
        progress.begin(0);
        assert_eq!(progress.figures().percent(), 0.0);
        progress.hear(b"used-mem", b"100");
        progress.reach(200);
        let figures = progress.figures();
        assert_eq!((figures.percent(), figures.left_s(figures.started_s + 10)), (99.99, 0));
    }
}
