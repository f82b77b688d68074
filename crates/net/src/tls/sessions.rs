//! TLS sessions that clients may resume. The cache of rustls knows no age, and takes all its memory at once.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::server::StoresServerSessions;

use super::session_memory::{self, Counted};

/// The bound where the user sets none.
const COUNT_MAX: usize = 1_000_000;

/// How many sessions are kept, and for how long.
#[derive(Clone, Copy, Debug)]
pub struct SessionLimits {
    /// 0 = as many as a million.
    pub count: usize,
    /// Counted from the handshake.
    pub age: Duration,
}

pub(super) struct SessionCache {
    limits: SessionLimits,
    sessions: Mutex<Sessions>,
}

#[derive(Default)]
struct Sessions {
    by_id: HashMap<Vec<u8>, Counted>,
    /// Ids, the oldest first; also of sessions that were taken since.
    order: VecDeque<(Instant, Vec<u8>)>,
}

impl SessionCache {
    pub(super) fn new(mut limits: SessionLimits) -> SessionCache {
        if limits.count == 0 {
            limits.count = COUNT_MAX;
        }
        SessionCache { limits, sessions: Mutex::default() }
    }

    /// Works on the sessions that are within the limits.
    fn with<T>(&self, work: impl FnOnce(&mut Sessions) -> T) -> T {
        let mut sessions = self.sessions.lock();
        loop {
            let is_full = sessions.order.len() > self.limits.count || session_memory::is_exceeded();
            let goes = |(made, _): &mut (Instant, _)| is_full || made.elapsed() >= self.limits.age;
            let Some((_, id)) = sessions.order.pop_front_if(goes) else { break };
            sessions.by_id.remove(&id);
        }
        work(&mut sessions)
    }
}

impl StoresServerSessions for SessionCache {
    fn put(&self, id: Vec<u8>, session: Vec<u8>) -> bool {
        self.with(|sessions| {
            sessions.order.push_back((Instant::now(), id.clone()));
            sessions.by_id.insert(id, Counted::new(session));
        });
        true
    }

    fn get(&self, id: &[u8]) -> Option<Vec<u8>> {
        self.with(|sessions| sessions.by_id.get(id).map(Counted::to_vec))
    }

    fn take(&self, id: &[u8]) -> Option<Vec<u8>> {
        self.with(|sessions| sessions.by_id.remove(id)).map(|session| session.to_vec())
    }

    fn can_cache(&self) -> bool {
        true
    }
}

impl fmt::Debug for SessionCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Sessions hold secret keys.
        self.limits.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_go_by_number_by_age_and_when_taken() {
        for (count, secs, kept) in [(2, 60, vec![2, 3]), (0, 60, vec![1, 2, 3]), (9, 0, vec![])] {
            let cache = SessionCache::new(SessionLimits { count, age: Duration::from_secs(secs) });
            for id in 1..=3 {
                cache.put(vec![id], vec![id]);
            }
            let found: Vec<u8> = (1..=3).filter_map(|id| cache.take(&[id])).flatten().collect();
            assert_eq!(found, kept);
            assert_eq!(cache.get(&[3]), None);
        }
    }
}
