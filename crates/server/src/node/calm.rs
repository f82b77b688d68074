//! Lets an idle server sleep. Waking a thread costs more than most periodic jobs do, and few of them have work without requests.
//!
//! The node is *calm* once nothing has *stirred* it for three seconds. All periodic jobs then share one beat, twice a second. A
//! request, a write from the primary, a change in the cluster or a job that finds work stirs the node, which wakes them all. So a
//! job that nothing announces runs less than a beat late, and only once.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::thread::{self, Thread};
use std::time::Duration;

use larder_net::Waker;
use parking_lot::Mutex;

use crate::system::clock::{Instant, uptime};

/// It is well below the second from which a gap between two loop turns counts as a standstill.
const BEAT: Duration = Duration::from_millis(500);
/// The rates of INFO fall to zero within this time.
const CALM_AFTER: Duration = Duration::from_secs(3);

/// Whether the node is calm, and the threads to wake when that ends.
#[derive(Default)]
pub struct Calm {
    is_calm: AtomicBool,
    /// Something has happened since the main thread's last review.
    is_stirred: AtomicBool,
    /// Wakes the main thread, which wakes the event loops.
    pub main: OnceLock<Waker>,
    /// Each thread that has called [`Calm::sleep`] during this calm. The lock is a leaf.
    sleepers: Mutex<Vec<Thread>>,
}

impl Calm {
    /// Whether periodic jobs may wait for the beat.
    #[inline]
    pub fn is_calm(&self) -> bool {
        self.is_calm.load(Relaxed)
    }

    /// Notes that periodic jobs may have work.
    #[inline]
    pub fn stir(&self) {
        if !self.is_stirred.load(Relaxed) {
            self.wake_all();
        }
    }

    #[cold]
    fn wake_all(&self) {
        self.is_stirred.store(true, SeqCst);
        if self.is_calm.swap(false, SeqCst) {
            self.main.get().into_iter().for_each(Waker::wake);
            self.sleepers.lock().drain(..).for_each(|thread| thread.unpark());
        }
    }

    /// Decides whether the node is calm. Only the main thread calls it, and keeps the time of the last stir.
    pub fn review(&self, stirred_at: &mut Instant) {
        if self.is_stirred.swap(false, SeqCst) {
            *stirred_at = Instant::now();
        } else if stirred_at.elapsed() >= CALM_AFTER {
            self.is_calm.store(true, SeqCst);
            // That stir may have found the node not calm yet.
            if self.is_stirred.load(SeqCst) {
                self.wake_all();
            }
        }
    }

    /// The pause of a job that is otherwise due after `usual`. During a calm it ends on a beat.
    pub fn pause(&self, usual: Duration) -> Duration {
        if self.is_calm() { until_beat(uptime(), usual) } else { usual }
    }

    /// Parks the calling thread for such a pause, or for about `idle` during a calm.
    pub fn sleep(&self, usual: Duration, idle: Duration) {
        let (mut sleepers, own) = (self.sleepers.lock(), thread::current());
        let is_calm = self.is_calm.load(SeqCst);
        if is_calm && sleepers.iter().all(|it| it.id() != own.id()) {
            sleepers.push(own);
        }
        drop(sleepers);
        thread::park_timeout(if is_calm { until_beat(uptime(), idle) } else { usual });
    }
}

/// A job wakes just after a beat, so the beat that ends its pause may come a little early.
fn until_beat(now: Duration, pause: Duration) -> Duration {
    let earliest = now + pause - pause.min(BEAT) / 10;
    let beat = earliest.as_nanos().next_multiple_of(BEAT.as_nanos());
    Duration::from_nanos_u128(beat).saturating_sub(now)
}

#[cfg(test)]
mod tests {
    use larder_testing::{PATIENCE, until};

    use super::*;
    use crate::system::clock::simulated::VirtualClock;

    #[test]
    fn pauses_end_on_a_common_beat() {
        let ends = [(1, 100), (450, 100), (1, 375), (2, 1000), (0, 5000)].map(|(now, pause)| {
            let now = Duration::from_millis(now);
            (now + until_beat(now, Duration::from_millis(pause))).as_millis()
        });
        assert_eq!(ends, [500, 1000, 500, 1000, 5000]);
    }

    #[test]
    fn a_stir_ends_the_calm_and_wakes_its_sleepers() {
        let (clock, calm) = (VirtualClock::start(), Calm::default());
        let mut stirred_at = Instant::now();
        let mut is_calm_after = |seconds| {
            clock.advance(Duration::from_secs(seconds));
            calm.review(&mut stirred_at);
            calm.is_calm()
        };
        assert_eq!([2, 1].map(&mut is_calm_after), [false, true]);
        thread::scope(|scope| {
            let sleeper = scope.spawn(|| calm.sleep(Duration::ZERO, 2 * PATIENCE));
            until("it sleeps", || !calm.sleepers.lock().is_empty());
            calm.stir();
            until("it wakes", || sleeper.is_finished());
        });
        assert!(!calm.is_calm());
        assert_eq!([5, 2, 1].map(is_calm_after), [false, false, true]);
    }
}
