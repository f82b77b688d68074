//! ACL LOG: who was refused what. Repetitions within a minute count up in one entry.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use larder_base::time::Millis;
use parking_lot::Mutex;

/// Refusals within this time of the last one belong to the same entry.
const SAME_WITHIN_MS: i64 = 60_000;

/// Bytes kept of a key, channel or user name, which a client may choose as long as it likes.
const TEXT_BYTES_MAX: usize = 1024;

/// A refusal in the log, with its repetitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logged {
    /// Numbers the entries from 0, so that a reader can tell which ones it has missed.
    pub id: i64,
    /// How often it happened.
    pub count: i64,
    /// When it happened first.
    pub created: Millis,
    /// The latest occurrence.
    pub last: Entry,
}

/// One refusal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// `auth`, `command`, `key`, `channel`, `database` or `tls-cert`.
    pub reason: &'static str,
    /// `toplevel` or `multi`.
    pub context: &'static str,
    /// The command, key or channel.
    pub object: Vec<u8>,
    /// The user that the connection was logged in as, or wanted to be.
    pub username: Vec<u8>,
    /// When it happened.
    pub at: Millis,
    /// The connection, as CLIENT LIST shows it.
    pub client: String,
}

/// See the head of this file.
#[derive(Default)]
pub struct AclLog {
    /// Newest first.
    entries: Mutex<VecDeque<Logged>>,
    next_id: AtomicI64,
    /// How often each of [`REASONS`] was one.
    counts: [AtomicU64; REASONS.len()],
    /// Wrong passwords on the HTTP port, which no worker sees.
    pub refused_http_logins: AtomicU64,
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
        let is_same = |Logged { last: known, .. }: &Logged| {
            known.reason == entry.reason
                && known.context == entry.context
                && known.object == entry.object
                && known.username == entry.username
                && entry.at.since(known.at) <= SAME_WITHIN_MS
        };
        let logged = match entries.iter().position(is_same).and_then(|at| entries.remove(at)) {
            Some(known) => Logged { count: known.count + 1, last: entry, ..known },
            None => {
                let id = self.next_id.fetch_add(1, Ordering::Relaxed);
                Logged { id, count: 1, created: entry.at, last: entry }
            }
        };
        entries.push_front(logged);
        entries.truncate(len_max);
    }

    /// The newest entries, at most `count`.
    pub fn newest(&self, count: usize) -> Vec<Logged> {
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
        self.refused_http_logins.store(0, Ordering::Relaxed);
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
        let kept: Vec<_> =
            kept.iter().map(|e| (&*e.last.object, e.count, e.id, e.created.0)).collect();
        assert_eq!(kept, [(&b"c"[..], 1, 3, 60_003), (b"b", 1, 2, 60_002), (b"a", 2, 0, 0)]);
        log.clear();
        assert_eq!((log.newest(9), log.count("key"), log.count("command")), (vec![], 5, 0));
        log.reset_counts();
        assert_eq!(log.count("key"), 0);
    }
}
