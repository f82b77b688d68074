//! The task that gives queued writes to the database.
//!
//! A failed batch is split in two, and all parts are tried in turn beside the new writes. So the good rows are saved
//! after a few rounds, and a bad row ends up alone. Pauses grow only while the database accepts nothing at all.

use std::collections::{HashSet, VecDeque};
use std::error::Error as StdError;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::cache::storing::panicked;
use crate::cache::{CacheError, Cached};
use crate::join::join_all;

use super::{AnyError, Change, Handled, Order, Refused, Shared};

const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// How long an idle queue rests before it looks around.
const IDLE: Duration = Duration::from_secs(1);
/// Parts of failed batches that one round tries. This bounds the calls to a database that is down.
const RETRIES_PER_ROUND: usize = 16;
/// Saved writes that are sent to the cache server together.
const TOLD_TOGETHER: usize = 64;
/// A failing row is appended again once the log holds so many finished records behind it, which it keeps from going.
const KEPT_MAX: u64 = 1000;

/// Writes a batch to the database.
pub(super) type Save<V> = Box<dyn Fn(Vec<Change<V>>) -> Handled + Send + Sync>;

type Batch<V> = Vec<(u64, Change<V>)>;

struct Drain<V> {
    shared: Arc<Shared<V>>,
    save: Save<V>,
    /// Parts of failed batches, in the order in which they are tried.
    parts: VecDeque<Part>,
    /// The numbers in `parts`.
    aside: HashSet<u64>,
    /// The pause after the next round in which the database seems to be down.
    backoff: Duration,
}

/// Changes that were part of a failed batch.
struct Part {
    numbers: Vec<u64>,
    due: Instant,
    /// The pause before this try; zero until a row has failed alone.
    pause: Duration,
}

/// What a call of `save` says about the database.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sign {
    /// It saved the rows, or refused one for good.
    Up,
    Down,
    /// A row that had failed alone before has failed again.
    Unclear,
}

/// Gives changes to the database, oldest first, until the queue is empty and nobody has it any more.
pub(super) async fn run<V: Cached>(shared: Arc<Shared<V>>, save: Save<V>) {
    let (parts, aside) = Default::default();
    let mut drain = Drain { shared, save, parts, aside, backoff: RETRY_MIN };
    let mut retold = Instant::now();
    loop {
        let shared = &drain.shared;
        let moved = shared.pending.moved.notified();
        if shared.pending.len() > 0 {
            drop(moved);
            sleep(shared.options.linger).await;
            drain.round().await;
        } else if timeout(IDLE, moved).await.is_err() && Arc::strong_count(shared) == 1 {
            return;
        }
        let shared = &drain.shared;
        if retold.elapsed() >= IDLE {
            drain.tell(&shared.pending.untold(shared.options.batch_max.max(1))).await;
            retold = Instant::now();
        }
        let last = shared.last.lock().await.0;
        if shared.log.send(Order::Forget(shared.pending.through(last))).await.is_err() {
            return;
        }
    }
}

impl<V: Cached> Drain<V> {
    /// Tries the parts that are due, and then one batch of new writes.
    async fn round(&mut self) {
        let mut signs = Vec::new();
        for _ in 0..self.parts.len() {
            if signs.len() == RETRIES_PER_ROUND {
                break;
            }
            let Some(part) = self.parts.pop_front() else { break };
            if part.due > Instant::now() {
                self.parts.push_back(part);
                continue;
            }
            part.numbers.iter().for_each(|number| _ = self.aside.remove(number));
            signs
                .extend(self.attempt(self.shared.pending.changes(&part.numbers), part.pause).await);
        }
        let fresh = self.shared.pending.batch(self.shared.options.batch_max.max(1), &self.aside);
        signs.extend(self.attempt(fresh, Duration::ZERO).await);
        if self.parts.is_empty() {
            *self.shared.failure.lock() = None;
        }
        if signs.contains(&Sign::Up) {
            self.backoff = RETRY_MIN;
        } else if signs.contains(&Sign::Down) || signs.len() >= RETRIES_PER_ROUND {
            sleep(self.backoff).await;
            self.backoff = (self.backoff * 2).min(RETRY_MAX);
        } else if !self.parts.is_empty() {
            // Only failing rows are left, and `linger` may be zero.
            sleep(RETRY_MIN).await;
        }
    }

    /// Saves a batch, or sets it aside. `pause` is that of its part.
    async fn attempt(&mut self, mut batch: Batch<V>, pause: Duration) -> Option<Sign> {
        if batch.is_empty() {
            return None;
        }
        let shared = self.shared.clone();
        let changes = batch.iter().map(|(_, change)| change.clone()).collect();
        let Err(error) = call((self.save)(changes)).await else {
            shared.pending.saved(&mut batch, shared.options.pending_max);
            self.tell(&batch).await;
            shared.pending.tried();
            return Some(Sign::Up);
        };
        let (queue, rows) = (&*shared.cache.shared.name, batch.len());
        tracing::warn!(%error, queue, rows, "the database did not take queued writes");
        let refused = is_refused(&*error);
        let error: Arc<dyn StdError + Send + Sync> = error.into();
        *shared.failure.lock() = Some(error.clone());
        if let [(number, change)] = batch.as_slice() {
            if !(refused && self.dead_letter(*number, change, error).await) {
                let number = self.move_to_end(*number, change).await.unwrap_or(*number);
                self.set_aside(vec![number], (pause * 2).clamp(RETRY_MIN, RETRY_MAX));
            }
        } else {
            for half in batch.chunks(batch.len().div_ceil(2)) {
                self.set_aside(half.iter().map(|(number, _)| *number).collect(), Duration::ZERO);
            }
        }
        Some(match () {
            () if refused => Sign::Up,
            () if pause.is_zero() => Sign::Down,
            () => Sign::Unclear,
        })
    }

    fn set_aside(&mut self, numbers: Vec<u64>, pause: Duration) {
        self.aside.extend(&numbers);
        self.parts.push_back(Part { numbers, due: Instant::now() + pause, pause });
    }

    /// Gives a refused row to the handler, if there is one. Tells whether the row has left the queue.
    async fn dead_letter(
        &self,
        number: u64,
        change: &Change<V>,
        cause: Arc<dyn StdError + Send + Sync>,
    ) -> bool {
        let shared = &*self.shared;
        let Some(handler) = shared.dead_letters.lock().clone() else { return false };
        let problem = format!("the database refused the write of {}", change.key.escape_ascii());
        let error = shared.error(problem, Some(cause));
        if let Err(failure) = call(handler(change.clone(), error.clone())).await {
            tracing::warn!(%failure, %error, "the dead-letter handler failed");
            return false;
        }
        // Readers must get the database's row again. Later writes have higher versions and stay. After an error the
        // invalidation is repeated in the background.
        let _ =
            shared.cache.invalidate_older(&change.key, change.version + 1, Duration::ZERO).await;
        *shared.unreported.lock() = Some(error);
        shared.pending.discard(number);
        true
    }

    /// Appends a failing row again, with its old version, so that the log can drop the records behind it. Returns its
    /// new number.
    async fn move_to_end(&self, number: u64, change: &Change<V>) -> Option<u64> {
        let shared = &*self.shared;
        let last = shared.last.lock().await;
        let waiting = u64::try_from(shared.pending.len()).ok()?;
        if last.0 - number < waiting + KEPT_MAX || !shared.pending.is_latest(number) {
            return None;
        }
        let encoded = shared.cache.shared.encoding.encode(&change.value).ok()?;
        shared.append(last, change, &encoded).await.ok()
    }

    /// Tells the cache server of writes that the database has. An entry that was evicted meanwhile, and loaded again
    /// from the old row, is put right, too. What cannot be told waits for the next time.
    async fn tell(&self, saved: &[(u64, Change<V>)]) {
        for group in saved.chunks(TOLD_TOGETHER) {
            let told: Vec<_> =
                group.iter().map(|(_, change)| self.shared.publish(change)).collect();
            for ((number, _), outcome) in group.iter().zip(join_all(told).await) {
                match outcome {
                    Ok(()) => self.shared.pending.told(*number),
                    Err(error) => {
                        tracing::debug!(%error, "cannot tell the cache of a written value")
                    }
                }
            }
        }
    }
}

/// Runs the application's code in a task of its own, so that a panic stays there.
async fn call(work: Handled) -> Result<(), AnyError> {
    tokio::spawn(work).await.map_err(|failure| match panicked(failure) {
        CacheError::Panicked(message) => AnyError::from(format!("it panicked: {message}")),
        other => other.into(),
    })?
}

fn is_refused(error: &(dyn StdError + 'static)) -> bool {
    std::iter::successors(Some(error), |error| (*error).source()).any(|error| error.is::<Refused>())
}
