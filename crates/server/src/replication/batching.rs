//! Lets a replica that nobody reads apply its stream in batches. At a few thousand writes a second, waking up for each costs it
//! several times the work of the write, and delays the primary's reply where they share cores.
//!
//! The primary sends as always, so a waiting write is in the replica's socket, and as safe as before. The replica's thread sleeps
//! until a period has passed or enough bytes have arrived. It wakes early for the primary's request for an acknowledgement, and for
//! any packet on the bus. A primary sends such a packet with its first request after a pause.

use std::sync::Arc;
use std::time::Duration;

use larder_base::time::Millis;
use parking_lot::Mutex;

use crate::client::connection::Client;
use crate::system::clock::{Instant, uptime_ms};

/// The longest time for which a write waits.
pub(super) const PERIOD: Duration = Duration::from_millis(20);
/// So much input ends the wait. It is far less than a socket holds, so a burst finds room.
const BATCH_BYTES: u16 = 32 << 10;
/// Batches begin after so many writes in a row that were less than a period apart. Rarer writes would only cost a second wake-up.
const DENSE_WRITES: u8 = 4;
/// A replica stays prompt for so long after a request for an acknowledgement. The primary counts on half of that.
const PROMPT_AFTER_REQUEST_MS: i64 = 4000;
/// The same after a packet, which may overtake that request.
const PROMPT_AFTER_PACKET_MS: i64 = 5;
/// A review of the readers holds for so long.
const UNREAD_FOR_MS: i64 = 1500;

/// Whether batches are allowed now. Its lock is a leaf.
#[derive(Default)]
pub struct Batching(Mutex<State>);

#[derive(Default)]
struct State {
    /// The link whose thread waits for batches.
    sleeper: Option<Arc<Client>>,
    prompt_until: Millis,
    unread_until: Millis,
    /// The count of reads at the last review.
    reads: u64,
    /// When this primary last asked for acknowledgements.
    asked: Option<Millis>,
}

impl State {
    fn wake(&mut self) {
        if let Some(link) = self.sleeper.take() {
            link.connection.stream.wake_reader_at(1);
        }
    }

    fn stay_prompt(&mut self, ms: i64) {
        self.prompt_until = self.prompt_until.max(uptime_ms().saturating_add(ms));
        self.wake();
    }
}

impl Batching {
    /// Takes the count of all reads. `None` rules batches out. Call it once a second.
    pub fn review_readers(&self, reads: Option<u64>) {
        let mut state = self.0.lock();
        let is_unread = reads.is_some_and(|it| std::mem::replace(&mut state.reads, it) == it);
        state.unread_until = uptime_ms().saturating_add(if is_unread { UNREAD_FOR_MS } else { 0 });
    }

    /// Notes that something has arrived on the cluster bus.
    pub fn note_bus_packet(&self) {
        self.0.lock().stay_prompt(PROMPT_AFTER_PACKET_MS);
    }

    /// Notes that the primary has asked for an acknowledgement, or may have done so before this link began.
    pub(super) fn note_request(&self) {
        self.0.lock().stay_prompt(PROMPT_AFTER_REQUEST_MS);
    }

    /// Notes that this primary asks for acknowledgements. Returns true if its replicas must be woken.
    pub(super) fn begin_request(&self) -> bool {
        let now = uptime_ms();
        self.0
            .lock()
            .asked
            .replace(now)
            .is_none_or(|at| now.since(at) > PROMPT_AFTER_REQUEST_MS / 2)
    }

    /// Decides whether the next wait of a link is for a batch.
    pub(super) fn begin_wait(&self, link: &Arc<Client>, is_dense: bool) -> bool {
        let (mut state, now) = (self.0.lock(), uptime_ms());
        if !is_dense || !(state.prompt_until..state.unread_until).contains(&now) {
            state.wake();
        } else if state.sleeper.is_none() && link.connection.stream.wake_reader_at(BATCH_BYTES) {
            state.sleeper = Some(Arc::clone(link));
        }
        state.sleeper.is_some()
    }
}

/// How closely the writes of a link follow each other.
#[derive(Default)]
pub(super) struct Rhythm {
    has_new_data: bool,
    last_wait: Option<Instant>,
    dense_writes: u8,
}

impl Rhythm {
    pub fn note_data(&mut self) {
        self.has_new_data = true;
    }

    /// Call it before each wait.
    pub fn is_dense(&mut self, now: Instant) -> bool {
        // The wait for a batch takes a whole period.
        let gap_max = if self.dense_writes >= DENSE_WRITES { 2 * PERIOD } else { PERIOD };
        let is_close = self.last_wait.replace(now).is_some_and(|at| now - at < gap_max);
        let goes_on = std::mem::take(&mut self.has_new_data) && is_close;
        self.dense_writes = if goes_on { self.dense_writes.saturating_add(1) } else { 0 };
        self.dense_writes >= DENSE_WRITES
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};

    use larder_net::{Stream, Until};
    use larder_testing::PATIENCE;

    use super::*;
    use crate::system::clock::simulated::VirtualClock;

    fn link() -> (Arc<Client>, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let stream = Stream::connect("127.0.0.1", port, None, PATIENCE).unwrap();
        (Arc::new(Client::new(stream, 1, true, Millis(0))), listener.accept().unwrap().0)
    }

    #[test]
    fn readers_and_waiters_rule_batches_out() {
        let (clock, batching) = (VirtualClock::start(), Batching::default());
        let (link, _primary) = link();
        let batches_after = |reads| {
            clock.advance(Duration::from_secs(1));
            batching.review_readers(reads);
            batching.begin_wait(&link, true)
        };
        let reads = [None, Some(7), Some(7), Some(8), Some(8), None, Some(8)];
        assert_eq!(reads.map(batches_after), [false, false, true, false, true, false, true]);
        batching.note_request();
        assert_eq!([Some(8); 4].map(batches_after), [false, false, false, true]);
        assert!(!batching.begin_wait(&link, false));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_packet_on_the_bus_ends_the_wait_for_a_batch() {
        let (batching, (link, mut primary)) = (Batching::default(), link());
        batching.review_readers(Some(0));
        assert!(batching.begin_wait(&link, true));
        primary.write_all(b"one write").unwrap();
        let begun = Instant::now();
        link.connection.stream.wait(Until::Readable, PERIOD);
        assert!(begun.elapsed() >= PERIOD, "one write is no batch");
        std::thread::scope(|scope| {
            scope.spawn(|| link.connection.stream.wait(Until::Readable, 2 * PATIENCE));
            std::thread::sleep(PERIOD);
            batching.note_bus_packet();
        });
        assert!(begun.elapsed() < PATIENCE);
    }

    #[test]
    fn only_close_writes_are_dense() {
        let dense_after = |gaps_ms: &[u64]| {
            let (mut rhythm, mut now) = (Rhythm::default(), Instant::now());
            let each = gaps_ms.iter().map(|gap| {
                now += Duration::from_millis(*gap);
                rhythm.note_data();
                rhythm.is_dense(now)
            });
            each.fold(false, |_, is_dense| is_dense)
        };
        assert!(dense_after(&[0, 9, 9, 9, 9, 21, 21]));
        assert!(!dense_after(&[0, 9, 9, 21, 9, 9]));
        assert!(!dense_after(&[0, 9, 9, 9, 9, 21, 50]));
    }
}
