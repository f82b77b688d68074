//! How much of its file system the tier may take. Snapshots and the AOF hold the cold values too, so on a disk that it shares
//! with them, the tier's default size leaves room for their copies.

use std::fs;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::shortage::is_within;
use super::{Runtime, micros};
use crate::config::Config;
use crate::system::log::warning;

/// The rest of a file system is for small files, such as the log.
const USABLE_PERCENT: u64 = 95;
/// If other files take the tier's space, it waits this long for the space to return before cold keys are evicted.
const RETURN_MICROS: u64 = 60_000_000;

/// What the limit of the files depends on.
#[derive(Default)]
pub(super) struct Space {
    maxstorage: AtomicU64,
    /// The copies of all data that persistence may keep in the same file system at one time.
    copies: AtomicU64,
    /// The most room that the tier and persistence have had together. The free space would fall with every snapshot.
    room: AtomicU64,
    /// Since when other files have left less room than the live values need; else 0.
    taken_at: AtomicU64,
}

impl Space {
    pub fn configure(&self, config: &Config, is_shared: bool) {
        self.maxstorage.store(config.maxstorage, Relaxed);
        self.copies.store(if is_shared { copies(config) } else { 0 }, Relaxed);
    }

    /// Whether other files have taken space that the live values need.
    pub fn is_taken(&self) -> bool {
        self.taken_at.load(Relaxed) != 0
    }

    /// Whether that has happened only a short while ago.
    pub fn may_return(&self) -> bool {
        is_within(&self.taken_at, RETURN_MICROS)
    }
}

/// A new snapshot is written beside the old one, and BGSAVE or a full sync writes one even without save points. The AOF
/// doubles before it is rewritten beside itself.
fn copies(config: &Config) -> u64 {
    match (config.appendonly, config.save.is_empty()) {
        (false, _) => 2,
        (true, true) => 3,
        (true, false) => 5,
    }
}

/// The largest limit that leaves room for the copies. Each holds `maxmemory` and the live values, which are 4/5 of the limit.
/// On a disk that is too small for that, the tier still gets a tenth.
fn default_limit(room: u64, copies: u64, maxmemory: u64) -> u64 {
    let left = (room / 100 * USABLE_PERCENT).saturating_sub(copies.saturating_mul(maxmemory));
    (left / (5 + 4 * copies) * 5).max(room / 10)
}

/// The size of the snapshot and the AOF that an earlier process has left.
fn persisted_bytes(config: &Config) -> u64 {
    let size = |path: &Path| fs::metadata(path).map_or(0, |file| file.len());
    let logs = fs::read_dir(&config.appenddirname).into_iter().flatten().flatten();
    size(Path::new(&config.dbfilename)) + logs.map(|log| size(&log.path())).sum::<u64>()
}

impl Runtime {
    /// Sets the first limit, and warns if persistence may not fit beside it.
    pub(super) fn plan_space(&self, config: &Config) {
        let copies = self.space.copies.load(Relaxed);
        let Some(free) = self.folder.free_bytes().filter(|_| copies > 0) else {
            return self.review_limit();
        };
        let room = free.saturating_add(persisted_bytes(config));
        self.space.room.store(room, Relaxed);
        self.review_limit();
        let copy = self.storage.live_max().saturating_add(config.maxmemory);
        let needed = copies.saturating_mul(copy).saturating_add(self.storage.usage().limit);
        if needed > room && (config.appendonly || !config.save.is_empty()) {
            warning(&format!(
                "WARNING: a full storage tier and its snapshots or AOF may need {} MB, but their file system has {} MB. \
                 Lower maxstorage, or put 'dir' on another disk",
                needed >> 20,
                room >> 20
            ));
        }
    }

    /// Sets the limit of the files from `maxstorage` and from the room in their file system.
    pub(super) fn review_limit(&self) {
        let (space, free, usage) = (&self.space, self.folder.free_bytes(), self.storage.usage());
        let present = free.map_or(u64::MAX, |free| free.saturating_add(usage.files));
        let room = free.map_or(present, |_| space.room.fetch_max(present, Relaxed).max(present));
        let wanted = match space.maxstorage.load(Relaxed) {
            0 => {
                default_limit(room, space.copies.load(Relaxed), self.maxmemory.load(Relaxed) as u64)
            }
            bytes => bytes,
        };
        let possible = present / 100 * USABLE_PERCENT;
        // The tier itself stops at 4/5 of its limit, so more than 5/6 means that the limit has fallen.
        let is_taken = possible < wanted && usage.live > possible / 6 * 5;
        if is_taken != space.is_taken() {
            space.taken_at.store(if is_taken { micros() } else { 0 }, Relaxed);
        }
        self.storage.set_limit(wanted.min(possible));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_leaves_room_for_every_copy() {
        let (room, maxmemory) = (1_000_000, 20_000);
        assert_eq!(default_limit(room, 0, maxmemory), 950_000);
        for copies in [2, 3, 5] {
            let limit = default_limit(room, copies, maxmemory);
            let needed = limit + copies * (limit / 5 * 4 + maxmemory);
            assert!((949_000..=950_000).contains(&needed), "{copies} copies need {needed}");
        }
        assert_eq!(default_limit(room, 2, room), room / 10);
    }
}
