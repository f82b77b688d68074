//! ACL LOG: who was refused what. Repetitions within a minute count up in one entry.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use larder_base::time::Millis;
use parking_lot::Mutex;

/// Refusals within this time of the last one belong to the same entry.
const SAME_WITHIN_MS: i64 = 60_000;

/// Bytes kept of a key, channel or user name, which a client may choose as long as it likes.
const TEXT_BYTES_MAX: usize = 1024;

/// One entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// How often it happened.
    pub count: i64,
    /// `auth`, `command`, `key`, `channel`, `database` or `tls-cert`.
    pub reason: &'static str,
    /// `toplevel` or `multi`.
    pub context: &'static str,
    /// The command, key or channel.
    pub object: Vec<u8>,
    /// The user that the connection was logged in as, or wanted to be.
    pub username: Vec<u8>,
    /// When it happened last.
    pub at: Millis,
    /// The connection, as CLIENT LIST shows it.
    pub client: String,
}

/// See the head of this file.
#[derive(Default)]
pub struct AclLog {
    /// Newest first.
    entries: Mutex<VecDeque<Entry>>,
    /// How often each of [`REASONS`] was one.
    counts: [AtomicU64; REASONS.len()],
}

/// What INFO counts; wrong passwords each worker counts itself.
const REASONS: [&str; 5] = ["command", "key", "channel", "database", "tls-cert"];

impl AclLog {
    /// Adds a refusal; at most `len_max` entries are kept.
    pub fn add(&self, mut entry: Entry, len_max: usize) {
        entry.object.truncate(TEXT_BYTES_MAX);
        entry.username.truncate(TEXT_BYTES_MAX);
        if let Some(count) = self.counter(entry.reason) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        let mut entries = self.entries.lock();
        let is_same = |known: &Entry| {
            known.reason == entry.reason
                && known.context == entry.context
                && known.object == entry.object
                && known.username == entry.username
                && entry.at.since(known.at) <= SAME_WITHIN_MS
        };
        if let Some(known) =
            entries.iter().position(is_same).and_then(|known| entries.remove(known))
        {
            entry.count += known.count;
        }
        entries.push_front(entry);
        entries.truncate(len_max);
    }

    /// The newest entries, at most `count`.
    pub fn newest(&self, count: usize) -> Vec<Entry> {
        self.entries.lock().iter().take(count).cloned().collect()
    }

    fn counter(&self, reason: &str) -> Option<&AtomicU64> {
        let at = REASONS.iter().position(|known| *known == reason)?;
        self.counts.get(at)
    }

    /// How often something was refused for this reason since the start or CONFIG RESETSTAT.
    pub fn count(&self, reason: &str) -> u64 {
        self.counter(reason).map_or(0, |count| count.load(Ordering::Relaxed))
    }

    /// CONFIG RESETSTAT.
    pub fn reset_counts(&self) {
        self.counts.iter().for_each(|count| count.store(0, Ordering::Relaxed));
    }

    /// Forgets all entries.
    pub fn clear(&self) {
        self.entries.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetitions_count_up_and_come_first() {
        let log = AclLog::default();
        let entry = |object: &str, at| Entry {
            count: 1,
            reason: "key",
            context: "toplevel",
            object: object.as_bytes().to_vec(),
            username: b"u".to_vec(),
            at: Millis(at),
            client: format!("at {at}"),
        };
        for (object, at) in [("a", 0), ("b", 1), ("a", 60_000), ("b", 60_002), ("c", 60_003)] {
            log.add(entry(object, at), 3);
        }
        let kept = log.newest(9);
        let kept: Vec<(&[u8], i64)> = kept.iter().map(|e| (&*e.object, e.count)).collect();
        assert_eq!(kept, [(&b"c"[..], 1), (b"b", 1), (b"a", 2)]);
        log.clear();
        assert_eq!((log.newest(9), log.count("key"), log.count("command")), (vec![], 5, 0));
        log.reset_counts();
        assert_eq!(log.count("key"), 0);
    }
}
