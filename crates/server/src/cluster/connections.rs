//! Connections to the servers that MIGRATE has sent keys to, kept for its next call.

use std::time::Duration;

use parking_lot::Mutex;

use super::peer::Peer;
use crate::system::clock::Instant;

/// Idle connections that are kept for the next MIGRATE, and for how long.
const KEPT_MAX: usize = 16;

pub(super) const KEPT: Duration = Duration::from_secs(10);

/// Connections to targets, kept for a while: a slot is moved by thousands of calls.
#[derive(Default)]
pub struct Connections {
    pub(super) idle: Mutex<Vec<(Peer, Instant)>>,
}

impl Connections {
    /// How many are kept now.
    pub fn count(&self) -> usize {
        let mut idle = self.idle.lock();
        idle.retain(|(_, since)| since.elapsed() < KEPT);
        idle.len()
    }

    pub(super) fn keep(&self, peer: Peer) {
        let mut idle = self.idle.lock();
        if idle.len() < KEPT_MAX {
            idle.push((peer, Instant::now()));
        }
    }
}
