//! Writes that are acknowledged once they are safe in a log, and reach the database later, in batches.

mod drain;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::error::Error as StdError;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::codec::Encoding;
use super::policy::Policy;
use super::queue::{DurableLog, Record};
use super::storing::panicked;
use super::{Cache, CacheError, Cached};

/// Appends that may wait for the disk.
const APPENDS: usize = 4096;
/// The mean pause before a write tries a full log again.
const FULL_PAUSE: Duration = Duration::from_millis(100);
/// A record has the format of its value in the upper eight bits of the key's length.
const FORMAT_SHIFT: u32 = 56;

type AnyError = Box<dyn StdError + Send + Sync>;
type Handled = Pin<Box<dyn Future<Output = Result<(), AnyError>> + Send>>;
type DeadLetterHandler<V> = Arc<dyn Fn(Change<V>, CacheError) -> Handled + Send + Sync>;

/// A write on its way to the database.
#[derive(Debug)]
pub struct Change<V> {
    /// The key, as it was given to [`WriteBehind::write`].
    pub key: Vec<u8>,
    /// The new value.
    pub value: Arc<V>,
    /// Rises with each write of a process, by its clock. Let the database refuse what is older than it has: after a
    /// crash changes are applied again, in order.
    pub version: u64,
}

impl<V> Clone for Change<V> {
    fn clone(&self) -> Self {
        Self { key: self.key.clone(), value: self.value.clone(), version: self.version }
    }
}

/// The error by which `save` says that the database will never accept one of the rows, for instance because it violates
/// a constraint. That row goes to the [dead-letter handler](WriteBehind::on_dead_letter). Every other error is taken
/// for an outage, and no row is given up for it.
#[derive(Debug)]
pub struct Refused(AnyError);

impl Refused {
    /// Marks the database's error as permanent. Return it from `save` as it is, in a `Box<dyn Error + Send + Sync>`, or
    /// as the `source` of an error of your own.
    pub fn new(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self(error.into())
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl StdError for Refused {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        Some(&*self.0)
    }
}

/// Bounds of a queue.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct QueueOptions {
    /// Keys that may wait for the database; then writers wait, and fail after the policy's timeout.
    pub pending_max: usize,
    /// Changes given to the database at once.
    pub batch_max: usize,
    /// How long a change may wait for company: several writes of one key in this time reach the database as one.
    pub linger: Duration,
}

impl Default for QueueOptions {
    fn default() -> Self {
        Self { pending_max: 100_000, batch_max: 500, linger: Duration::from_millis(100) }
    }
}

/// A queue of writes between a cache and its database.
///
/// Let one process at a time write a key. Others read its writes from the cache server; if that evicts one before the
/// database has it, they see the old row until then.
///
/// ```no_run
/// # use std::{io, time::Duration};
/// # use larder_client::cache::{Cache, FileLog, Policy, QueueOptions, QueuedChange, WriteBehind};
/// # async fn save(changes: Vec<QueuedChange<u64>>) -> io::Result<()> { Ok(()) }
/// # async fn example(views: Cache<u64>) -> Result<(), Box<dyn std::error::Error>> {
/// let log = FileLog::open("/var/lib/shop/views")?;
/// let policy = Policy::new(Duration::from_secs(600));
/// let queue = WriteBehind::open(&views, log, policy, QueueOptions::default(), save).await?;
/// queue.write("page", 42).await?; // Safe on disk, visible to readers, soon in the database.
/// # Ok(())
/// # }
/// ```
pub struct WriteBehind<V> {
    shared: Arc<Shared<V>>,
}

impl<V> Clone for WriteBehind<V> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

struct Shared<V> {
    cache: Cache<V>,
    policy: Policy,
    options: QueueOptions,
    pending: Arc<Pending<V>>,
    log: mpsc::Sender<Order>,
    /// Serialises numbering and the order in which records enter the log.
    last: tokio::sync::Mutex<(u64, u64)>,
    dead_letters: Mutex<Option<DeadLetterHandler<V>>>,
    /// The last error of `save`, while writes that have failed are waiting.
    failure: Mutex<Option<Arc<dyn StdError + Send + Sync>>>,
    /// The error of a dead letter that no `flush` has reported yet.
    unreported: Mutex<Option<CacheError>>,
}

/// Writes that the database does not have yet: for each key the last one.
pub(super) struct Pending<V> {
    state: Mutex<State<V>>,
    /// Something came or went.
    moved: Notify,
}

struct State<V> {
    by_key: HashMap<Vec<u8>, (u64, Change<V>)>,
    /// All numbers that the database has yet to get, those on their way to the disk included.
    by_number: BTreeMap<u64, Vec<u8>>,
    /// The database has these, but the cache server could not be told: it may hold an older value.
    untold: BTreeMap<u64, Vec<u8>>,
    /// So many of them are being told for the first time, and count as waiting until that was tried.
    telling: usize,
}

/// What the log's thread is asked to do.
enum Order {
    Append(Record, oneshot::Sender<io::Result<()>>),
    Forget(u64),
}

impl<V> State<V> {
    /// The change with this number, if it is safe in the log and waits for the database.
    fn waiting(&self, number: u64) -> Option<(u64, Change<V>)> {
        let (own, change) = self.by_key.get(self.by_number.get(&number)?)?;
        (*own == number).then(|| (number, change.clone()))
    }
}

impl<V> Pending<V> {
    /// The value that the database will have for a key.
    pub(super) fn get(&self, key: &[u8]) -> Option<Change<V>> {
        self.state.lock().by_key.get(key).map(|(_, change)| change.clone())
    }

    fn len(&self) -> usize {
        let state = self.state.lock();
        state.by_number.len() + state.telling
    }

    /// Keeps a record in the log from now on, though it is not written yet.
    fn reserve(&self, number: u64, key: &[u8]) {
        self.state.lock().by_number.insert(number, key.to_vec());
    }

    fn cancel(&self, number: u64) {
        self.state.lock().by_number.remove(&number);
        self.moved.notify_waiters();
    }

    /// Takes a change that is safe in the log. Writes of one key may get here in another order than into the log.
    fn insert(&self, number: u64, change: Change<V>) {
        let mut state = self.state.lock();
        let known = state.by_key.get(&change.key).map(|(known, _)| *known);
        match known {
            Some(newer) if newer > number => drop(state.by_number.remove(&number)),
            older => {
                if let Some(older) = older {
                    state.by_number.remove(&older);
                    state.untold.remove(&older);
                }
                state.by_number.insert(number, change.key.clone());
                state.by_key.insert(change.key.clone(), (number, change));
            }
        }
        drop(state);
        self.moved.notify_waiters();
    }

    /// The oldest changes, other than those that are set aside.
    fn batch(&self, max: usize, aside: &HashSet<u64>) -> Vec<(u64, Change<V>)> {
        let state = self.state.lock();
        let numbers = state.by_number.keys().filter(|number| !aside.contains(number));
        numbers.filter_map(|number| state.waiting(*number)).take(max).collect()
    }

    /// The changes with these numbers, as far as no newer ones have replaced them.
    fn changes(&self, numbers: &[u64]) -> Vec<(u64, Change<V>)> {
        let state = self.state.lock();
        numbers.iter().filter_map(|number| state.waiting(*number)).collect()
    }

    /// Whether a change waits for the database, and no later write of its key is under way.
    fn is_latest(&self, number: u64) -> bool {
        let state = self.state.lock();
        let mut from_it = state.by_number.range(number..);
        let Some((_, key)) = from_it.next().filter(|(first, _)| **first == number) else {
            return false;
        };
        from_it.all(|(_, other)| other != key)
    }

    /// Gives up a change that the database refuses.
    fn discard(&self, number: u64) {
        let mut state = self.state.lock();
        if let Some(key) = state.by_number.remove(&number) {
            state.by_key.remove(&key);
        }
        drop(state);
        self.moved.notify_waiters();
    }

    /// Notes that the database has these, unless newer ones have come. They are served from here until the cache
    /// server has been told, too; beyond `untold_max` the oldest are given up. Leaves in `done` those to tell.
    fn saved(&self, done: &mut Vec<(u64, Change<V>)>, untold_max: usize) {
        let mut state = self.state.lock();
        done.retain(|(number, _)| {
            let key = state.by_number.remove(number);
            key.map(|key| state.untold.insert(*number, key)).is_some()
        });
        state.telling = done.len();
        while state.untold.len() > untold_max
            && let Some((_, key)) = state.untold.pop_first()
        {
            state.by_key.remove(&key);
        }
    }

    /// The cache server was told of what is saved, or does not listen.
    fn tried(&self) {
        self.state.lock().telling = 0;
        self.moved.notify_waiters();
    }

    /// Writes that the cache server has yet to hear of, oldest first.
    fn untold(&self, max: usize) -> Vec<(u64, Change<V>)> {
        let state = self.state.lock();
        let change =
            |(number, key): (&u64, &Vec<u8>)| Some((*number, state.by_key.get(key)?.1.clone()));
        state.untold.iter().filter_map(change).take(max).collect()
    }

    /// The cache server knows this write.
    fn told(&self, number: u64) {
        let mut state = self.state.lock();
        if let Some(key) = state.untold.remove(&number) {
            state.by_key.remove(&key);
        }
    }

    /// The number up to which all is done, where `last` was given out before.
    fn through(&self, last: u64) -> u64 {
        let state = self.state.lock();
        let open = state.by_number.keys().next().into_iter().chain(state.untold.keys().next());
        open.min().map_or(last, |first| first.saturating_sub(1))
    }
}

impl<V: Cached> WriteBehind<V> {
    /// Opens a queue. `save` writes a batch to the database, all or nothing. Writes that a crash left in the log go
    /// first.
    ///
    /// A batch that fails is tried again in halves, so a row that the database refuses does not hold up the others. Such
    /// a row stays in the log and is tried again, unless it goes to the [dead-letter handler](Self::on_dead_letter). The
    /// writes of one key keep their order; those of different keys may overtake each other after a failure.
    ///
    /// From now on `cache` serves waiting writes in this process even if the server has lost them.
    pub async fn open<F, E>(
        cache: &Cache<V>,
        log: impl DurableLog,
        policy: Policy,
        options: QueueOptions,
        save: impl Fn(Vec<Change<V>>) -> F + Send + Sync + 'static,
    ) -> Result<Self, CacheError>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<Box<dyn StdError + Send + Sync>> + Send + 'static,
    {
        let (orders, receiver) = mpsc::channel(APPENDS);
        let (sender, recovered) = oneshot::channel();
        std::thread::Builder::new()
            .name("write-behind".to_owned())
            .spawn(move || serve(log, receiver, sender))
            .map_err(|error| file_error(&error))?;
        let records =
            recovered.await.map_err(|_| CacheError::Value("the log's thread has died".into()))?;
        let (records, last) = records.map_err(|error| file_error(&error))?;
        let pending = Arc::new(Pending {
            state: Mutex::new(State {
                by_key: HashMap::new(),
                by_number: BTreeMap::new(),
                untold: BTreeMap::new(),
                telling: 0,
            }),
            moved: Notify::new(),
        });
        let mut last = (last, 0);
        for (number, record) in records {
            let change = decode(&cache.shared.encoding, &record)?;
            last.1 = change.version.max(last.1);
            pending.insert(number, change);
        }
        if cache.shared.queued.set(pending.clone()).is_err() {
            return Err(CacheError::Value("this cache has a queue already".into()));
        }
        let shared = Arc::new(Shared {
            cache: cache.clone(),
            policy,
            options,
            pending,
            log: orders,
            last: tokio::sync::Mutex::new(last),
            dead_letters: Mutex::default(),
            failure: Mutex::default(),
            unreported: Mutex::default(),
        });
        let save = Arc::new(save);
        let save = Box::new(move |changes| -> Handled {
            let save = save.clone();
            Box::pin(async move { save(changes).await.map_err(Into::into) })
        });
        tokio::spawn(drain::run(shared.clone(), save));
        Ok(Self { shared })
    }

    /// Sets the handler for rows that `save` rejects with [`Refused`]. It gets the row and an error that names queue, key
    /// and cause. Once it has succeeded, the row leaves the queue and the cache. If it fails, or after a crash, it gets
    /// the row again.
    pub fn on_dead_letter<F, E>(
        &self,
        handler: impl Fn(Change<V>, CacheError) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        let handler = Arc::new(handler);
        *self.shared.dead_letters.lock() = Some(Arc::new(move |change, error| {
            let handler = handler.clone();
            Box::pin(async move { handler(change, error).await.map_err(Into::into) })
        }));
    }

    /// Writes a value: once this returns it survives a crash of this process and is visible in the cache.
    pub async fn write(&self, key: impl AsRef<[u8]>, value: V) -> Result<(), CacheError> {
        let shared = &*self.shared;
        let deadline = Instant::now() + shared.policy.timeout;
        loop {
            let moved = shared.pending.moved.notified();
            if shared.pending.len() < shared.options.pending_max {
                break;
            }
            if timeout_at(deadline, moved).await.is_err() {
                return Err(shared.backed_up("it is full", shared.policy.timeout));
            }
        }
        // A task of its own: a caller that goes away must not leave a write half done.
        let (shared, key) = (self.shared.clone(), key.as_ref().to_vec());
        let task = tokio::spawn(async move { shared.write(key, Arc::new(value), deadline).await });
        task.await.map_err(panicked)?
    }

    /// Writes that wait for the database.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.shared.pending.len()
    }

    /// Waits until the database has everything written so far.
    ///
    /// Fails with [`CacheError::Queue`] if writes still wait after `patience`, or if a write has gone to the dead-letter
    /// handler since the last call.
    pub async fn flush(&self, patience: Duration) -> Result<(), CacheError> {
        let wait = async {
            loop {
                let moved = self.shared.pending.moved.notified();
                if self.shared.pending.len() == 0 {
                    return;
                }
                moved.await;
            }
        };
        if timeout(patience, wait).await.is_err() {
            return Err(self.shared.backed_up("it is not empty", patience));
        }
        self.shared.unreported.lock().take().map_or(Ok(()), Err)
    }
}

impl<V: Cached> Shared<V> {
    async fn write(
        &self,
        key: Vec<u8>,
        value: Arc<V>,
        deadline: Instant,
    ) -> Result<(), CacheError> {
        let encoded = self.cache.shared.encoding.encode(&value)?;
        let mut change = Change { key, value, version: 0 };
        loop {
            let mut last = self.last.lock().await;
            last.1 = super::entry::now().saturating_mul(1000).max(last.1 + 1);
            change.version = last.1;
            let Err(error) = self.append(last, &change, &encoded).await else { break };
            // Writers come back at different times: a full log may accept a few records, but not all at once.
            let next = Instant::now()
                + FULL_PAUSE.mul_f64(2.0 * self.cache.shared.store.client.inner.unit());
            if error.kind() != io::ErrorKind::WouldBlock || next > deadline {
                return Err(file_error(&error));
            }
            sleep(next - Instant::now()).await;
        }
        // Safe already: readers here see it in any case, those elsewhere as soon as the server can be told.
        if let Err(error) = self.publish(&change).await {
            tracing::warn!(%error, "a queued write is not in the cache yet");
        }
        Ok(())
    }

    /// Gives a change the next number, and makes it wait for the database once it is safe in the log.
    async fn append(
        &self,
        mut last: tokio::sync::MutexGuard<'_, (u64, u64)>,
        change: &Change<V>,
        encoded: &(u8, Vec<u8>),
    ) -> io::Result<u64> {
        last.0 += 1;
        let (number, (sender, done)) = (last.0, oneshot::channel());
        self.pending.reserve(number, &change.key);
        // If the thread has died, the order is dropped, and `done` reports that.
        let _ = self.log.send(Order::Append((number, encode(change, encoded)), sender)).await;
        drop(last);
        let outcome = done.await.unwrap_or_else(|_| Err(io::Error::other("its thread has died")));
        match outcome {
            Ok(()) => self.pending.insert(number, change.clone()),
            Err(_) => self.pending.cancel(number),
        }
        outcome.map(|()| number)
    }

    async fn publish(&self, change: &Change<V>) -> Result<(), CacheError> {
        self.cache
            .put_shared(&change.key, change.value.clone(), change.version, &self.policy)
            .await
            .map(|_| ())
    }

    /// The error for a caller that has waited for the database in vain.
    fn backed_up(&self, state: &str, waited: Duration) -> CacheError {
        let cause = self.failure.lock().clone();
        let why = if cause.is_some() { "saving failed" } else { "saving has not finished" };
        let waiting = self.pending.len();
        self.error(format!("{state} after {waited:?} (waiting writes: {waiting}); {why}"), cause)
    }

    fn error(&self, problem: String, cause: Option<Arc<dyn StdError + Send + Sync>>) -> CacheError {
        CacheError::Queue {
            queue: (*self.cache.shared.name).into(),
            problem: problem.into(),
            cause,
        }
    }
}

/// The log's thread: all appends that wait are made durable by one sync.
fn serve(
    mut log: impl DurableLog,
    mut orders: mpsc::Receiver<Order>,
    recovered: oneshot::Sender<io::Result<(Vec<Record>, u64)>>,
) {
    let records = log.recover();
    let failed = records.is_err();
    if recovered.send(records).is_err() || failed {
        return;
    }
    while let Some(first) = orders.blocking_recv() {
        let (mut records, mut waiters, mut through) = (Vec::new(), Vec::new(), 0);
        let mut next = Some(first);
        while let Some(order) = next {
            match order {
                Order::Append(record, waiter) => {
                    records.push(record);
                    waiters.push(waiter);
                }
                Order::Forget(number) => through = through.max(number),
            }
            next = orders.try_recv().ok();
        }
        let outcome = log.append(&records);
        for waiter in waiters {
            let copy = match &outcome {
                Ok(()) => Ok(()),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            };
            // A writer that has gone away loses only the answer.
            let _ = waiter.send(copy);
        }
        if through > 0
            && let Err(error) = log.forget(through)
        {
            tracing::warn!(%error, "cannot note which writes are done; they will be applied again after a restart");
        }
    }
}

/// Version, format and length of the key, key, encoded value.
fn encode<V>(change: &Change<V>, (format, value): &(u8, Vec<u8>)) -> Vec<u8> {
    let len = u64::try_from(change.key.len()).unwrap_or(0) | u64::from(*format) << FORMAT_SHIFT;
    [&change.version.to_be_bytes()[..], &len.to_be_bytes(), &change.key, value].concat()
}

fn decode<V: Cached>(encoding: &Encoding<V>, record: &[u8]) -> Result<Change<V>, CacheError> {
    let word = |at: usize| Some(u64::from_be_bytes(record.get(at..at + 8)?.try_into().ok()?));
    let parts = || {
        let (format, len) = (word(8)? >> FORMAT_SHIFT, word(8)? & ((1 << FORMAT_SHIFT) - 1));
        let (key, value) = record.get(16..)?.split_at_checked(usize::try_from(len).ok()?)?;
        Some((word(0)?, u8::try_from(format).ok()?, key, value))
    };
    let (version, format, key, value) =
        parts().ok_or_else(|| CacheError::Value("a queued write makes no sense".into()))?;
    let value = encoding.decode(format, value).map_err(|error| {
        CacheError::Value(format!("a queued write is not of this cache's type: {error}").into())
    })?;
    Ok(Change { key: key.to_vec(), value: Arc::new(value), version })
}

fn file_error(error: &io::Error) -> CacheError {
    CacheError::Value(format!("the log of queued writes: {error}").into())
}
