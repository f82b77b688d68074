//! Reads that the server watches over (`CLIENT TRACKING`): it tells of every change of what was read, and a guard
//! knows whether that still holds.
//!
//! A guard holds only while its connection is proven alive. Every reply proves that all notices up to the moment
//! when its command was sent have arrived; a keyed command asks for such a reply often enough, which a server that
//! was cut off from its cluster, or lost the slot, refuses.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use larder_base::Slot;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::client::{Client, Inner};
use crate::command::{Command, cmd};
use crate::connection::{Connection, Event, OnEvent};
use crate::error::{Error, Result};
use crate::node::{Node, Purpose};
use crate::replicas::clock;
use crate::value::Value;

/// Keys are watched in so many groups: a change in a group ends the guards of all its keys.
const GROUPS: usize = 1 << 16;
/// After a failure nothing is tracked at a node for so long.
const PAUSE: Duration = Duration::from_secs(1);

/// All tracked connections of a client.
pub(crate) struct Tracker {
    groups: Arc<Groups>,
    lines: Mutex<HashMap<Arc<str>, Line>>,
    /// The strictest bound that any cache asked for, in milliseconds.
    strictest: AtomicU64,
    /// Counts the calls of `forget`.
    forgotten: AtomicU64,
}

struct Groups {
    changes: Box<[AtomicU32]>,
    hasher: RandomState,
    /// A refusal to track has been logged.
    warned: AtomicBool,
}

/// The state of a tracked connection to one node.
#[derive(Clone)]
enum Line {
    Opening,
    Open(Arc<Tracked>),
    Failed(Instant),
}

struct Tracked {
    connection: Connection,
    life: Arc<Life>,
    /// A key that was read here, for the heartbeat.
    key: Mutex<Vec<u8>>,
}

/// Until when all notices have surely arrived, by `clock`; zero after the end.
#[derive(Default)]
struct Life(AtomicU64);

impl Life {
    /// A reply came to what was sent at `sent`. A dead connection stays dead.
    fn prove(&self, sent: u64) {
        let later = |known: u64| (known != 0 && known < sent).then_some(sent);
        // Refused where nothing is to be changed.
        let _ = self.0.fetch_update(Ordering::Release, Ordering::Relaxed, later);
    }
}

/// Tells whether what was read may still be used.
pub(super) struct Guard {
    group: usize,
    changes: u32,
    slot: usize,
    slot_changes: u32,
    life: Arc<Life>,
    /// The tracker's count before the read.
    forgotten: u64,
}

impl Guard {
    /// Whether the value has not changed, as far as `max_stale` milliseconds before `now` at least.
    #[inline]
    pub(super) fn holds(&self, client: &Inner, now: u64, max_stale: u64) -> bool {
        let tracker = client.tracker.get();
        let count = |place: Option<&AtomicU32>| place.map(|count| count.load(Ordering::Acquire));
        self.life.0.load(Ordering::Acquire).saturating_add(max_stale) > now
            && count(tracker.and_then(|it| it.groups.changes.get(self.group))) == Some(self.changes)
            && count(client.slot_changes.get(self.slot)) == Some(self.slot_changes)
    }
}

impl Tracker {
    pub(crate) fn new() -> Self {
        let groups = Groups {
            changes: (0..GROUPS).map(|_| AtomicU32::new(0)).collect(),
            hasher: RandomState::new(),
            warned: AtomicBool::new(false),
        };
        Self {
            groups: Arc::new(groups),
            lines: Mutex::default(),
            strictest: AtomicU64::new(u64::MAX),
            forgotten: AtomicU64::new(0),
        }
    }

    /// Reads a key at its primary, with a guard. Nothing where no tracked connection is ready: then the key is to
    /// be read as usual.
    pub(super) async fn get(
        &self,
        client: &Client,
        key: &[u8],
        max_stale: u64,
        patience: Duration,
    ) -> Option<(Result<Value>, Guard)> {
        self.strictest.fetch_min(max_stale, Ordering::Relaxed);
        let slot = Slot::of_key(key);
        let inner = &client.inner;
        // All counts are taken before the command leaves: a change from then on makes them differ.
        let slot_changes = inner.slot_changes.get(slot.index())?.load(Ordering::Acquire);
        let node = inner.topology.load().shard(Some(slot), 0)?.primary.clone();
        let line = self.line(client, &node)?;
        let group = self.groups.of(key);
        let changes = self.groups.changes.get(group)?.load(Ordering::Acquire);
        let (sent, forgotten) = (clock(), self.forgotten.load(Ordering::SeqCst));
        let deadline = Instant::now() + patience;
        let commands = [&cmd("CLIENT").arg("CACHING").arg("YES"), &Command::read("GET", key)];
        let reply = line.connection.send_all(&commands, deadline).ok()?.await.ok()?;
        let mut replies = reply.into_iter();
        // After a refused CLIENT CACHING the server does not watch the key.
        replies.next()?.into::<()>().ok()?;
        let value = match replies.next()? {
            // Redirects are followed by the usual way.
            Value::Error(refusal) if ["MOVED", "ASK"].contains(&refusal.code()) => return None,
            value => value.into::<Value>(),
        };
        line.life.prove(sent);
        line.key.lock().clone_from(&key.to_vec());
        let life = line.life.clone();
        Some((value, Guard { group, changes, slot: slot.index(), slot_changes, life, forgotten }))
    }

    /// A guard that ends when this process invalidates a name of the entry. `None` if it may have done so since the read.
    pub(super) fn guard_name(&self, entry: &Guard, name: &[u8]) -> Option<Guard> {
        let group = self.groups.of(name);
        let changes = self.groups.changes.get(group)?.load(Ordering::SeqCst);
        (self.forgotten.load(Ordering::SeqCst) == entry.forgotten).then(|| Guard {
            group,
            changes,
            life: entry.life.clone(),
            ..*entry
        })
    }

    /// Ends the guards of a key at once, without waiting for the server's notice.
    pub(super) fn forget(&self, key: &[u8]) {
        self.forgotten.fetch_add(1, Ordering::SeqCst);
        if let Some(changes) = self.groups.changes.get(self.groups.of(key)) {
            changes.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// The tracked connection to a node; the first call has it opened in the background.
    fn line(&self, client: &Client, node: &Arc<Node>) -> Option<Arc<Tracked>> {
        let mut lines = self.lines.lock();
        match lines.get(&node.address) {
            Some(Line::Open(line)) => return Some(line.clone()),
            Some(Line::Opening) => return None,
            Some(Line::Failed(when)) if when.elapsed() < PAUSE => return None,
            Some(Line::Failed(_)) | None => {}
        }
        lines.insert(node.address.clone(), Line::Opening);
        drop(lines);
        let (client, node) = (Arc::downgrade(&client.inner), node.clone());
        let groups = self.groups.clone();
        tokio::spawn(serve(client, node, groups));
        None
    }

    fn set(&self, node: &Node, line: Line) {
        self.lines.lock().insert(node.address.clone(), line);
    }
}

impl Groups {
    fn of(&self, key: &[u8]) -> usize {
        usize::try_from(self.hasher.hash_one(key)).unwrap_or(0) % GROUPS
    }

    /// Takes `invalidate` with a list of keys, or with null for all.
    fn notice(&self, items: &[Value]) {
        let [kind, keys, ..] = items else { return };
        if kind.as_bytes() != Some(b"invalidate") {
            return;
        }
        let bump = |count: &AtomicU32| count.fetch_add(1, Ordering::Release);
        match keys {
            Value::Array(keys) => {
                for key in keys.iter().filter_map(Value::as_bytes) {
                    self.changes.get(self.of(key)).map(bump);
                }
            }
            _ => self.changes.iter().for_each(|count| {
                bump(count);
            }),
        }
    }
}

/// Opens a tracked connection and proves it alive until it fails.
async fn serve(client: Weak<Inner>, node: Arc<Node>, groups: Arc<Groups>) {
    let life = Arc::new(Life(AtomicU64::new(clock())));
    let (ending, noticed) = (life.clone(), groups.clone());
    let on_event: OnEvent = Box::new(move |event| match event {
        Event::Push(items) => noticed.notice(&items),
        Event::Closed(_) => ending.0.store(0, Ordering::Release),
    });
    let track = cmd("CLIENT").arg("TRACKING").arg("ON").arg("OPTIN");
    let opened = node.open(Purpose::Shared, &[track], on_event).await;
    let failed = match opened {
        Ok(connection) => {
            life.prove(clock());
            let line = Arc::new(Tracked { connection, life: life.clone(), key: Mutex::default() });
            if let Some(inner) = client.upgrade()
                && let Some(tracker) = inner.tracker.get()
            {
                tracker.set(&node, Line::Open(line.clone()));
            }
            beat(&client, &line).await
        }
        Err(error) => {
            if matches!(error, Error::Login { .. }) && !groups.warned.swap(true, Ordering::Relaxed)
            {
                tracing::warn!(%error, "the near cache is off: it needs CLIENT TRACKING");
            }
            error.to_string()
        }
    };
    life.0.store(0, Ordering::Release);
    if let Some(inner) = client.upgrade()
        && let Some(tracker) = inner.tracker.get()
    {
        tracing::debug!(
            server = &*node.address,
            cause = failed,
            "near caches are off for this node"
        );
        tracker.set(&node, Line::Failed(Instant::now()));
    }
}

/// Asks for proofs of life; returns why there are no more.
async fn beat(client: &Weak<Inner>, line: &Tracked) -> String {
    loop {
        let Some(inner) = client.upgrade() else { return "the client is gone".to_owned() };
        let strictest =
            inner.tracker.get().map_or(u64::MAX, |it| it.strictest.load(Ordering::Relaxed));
        let patience = inner.config.timeout;
        drop(inner);
        sleep(Duration::from_millis((strictest / 4).clamp(5, 1000))).await;
        let sent = clock();
        // A keyed command: a node that may not serve this slot any more says so.
        let key = line.key.lock().clone();
        let question = if key.is_empty() { cmd("PING") } else { Command::read("EXISTS", key) };
        let answer = match line.connection.send(&question, Instant::now() + patience) {
            Ok(reply) => reply.await.and_then(Value::into::<()>),
            Err(error) => Err(error),
        };
        match answer {
            Ok(()) => line.life.prove(sent),
            Err(error) => return error.to_string(),
        }
    }
}
