//! The replicas that were dropped for their lag. Each further sync of one waits twice as long, because
//! it costs this server much and will probably end the same way.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::system::clock::Instant;

const PAUSE_MAX: Duration = Duration::from_secs(60);
/// A replica that has not been dropped for this long has recovered or is gone.
const FORGOTTEN: Duration = Duration::from_secs(600);
const REPLICAS_MAX: usize = 64;

/// By address: how often in a row, and when last.
#[derive(Default)]
pub struct Drops(Mutex<BTreeMap<String, (u32, Instant)>>);

impl Drops {
    pub(super) fn note(&self, replica: String) {
        let mut drops = self.0.lock();
        drops.retain(|_, (_, at)| at.elapsed() < FORGOTTEN);
        let before = drops.remove(&replica).map_or(0, |(count, _)| count);
        if drops.len() < REPLICAS_MAX {
            drops.insert(replica, (before.saturating_add(1), Instant::now()));
        }
    }

    pub(super) fn forget(&self, replica: &str) {
        self.0.lock().remove(replica);
    }

    /// Whether a replica's next sync has to wait. The first one after a drop does not.
    pub(super) fn must_wait(&self, replica: &str) -> bool {
        let pause =
            |count: u32| Duration::from_secs(2_u64.saturating_pow(count - 1) - 1).min(PAUSE_MAX);
        self.0.lock().get(replica).is_some_and(|(count, at)| at.elapsed() < pause(*count))
    }

    /// The addresses of those that were dropped more than once.
    pub fn describe(&self) -> Option<String> {
        let drops = self.0.lock();
        let slow = drops.iter().filter(|(_, (count, at))| *count > 1 && at.elapsed() < FORGOTTEN);
        slow.map(|(address, _)| address.escape_debug().to_string())
            .reduce(|all, one| format!("{all},{one}"))
    }
}
