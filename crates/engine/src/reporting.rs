//! What is told after a command: its view has gathered what changed, and the journal, the counts and all who watch, cache
//! or wait for a key hear of it. It writes no replies.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_commands::Flags;
use larder_store::{DbIndex, EventClass, Interest, View, What};

use crate::Engine;
use crate::events::EventFlags;
use crate::record;
use crate::request::Request;
use crate::tracking::Tracker;

/// A key that may serve clients that wait for it.
#[derive(Clone, Debug)]
pub struct Ready {
    /// Its database.
    pub db: DbIndex,
    /// The key.
    pub key: Vec<u8>,
}

/// Hands on what a view has to report, and lets its slots go. Watchers are told while the slots are
/// still locked, so that no EXEC can slip in between.
#[inline(always)]
pub fn publish_changes(engine: &Engine, view: &mut View<'_>, by: u64, ready: &mut Vec<Ready>) {
    report(engine, view, by, ready);
    view.release();
    if !view.events.trash.is_empty() {
        // Big values must not hold up a loop turn.
        engine.host.free(std::mem::take(&mut view.events.trash));
    }
}

/// Hands on what a view has to report so far, and keeps its slots.
#[inline]
pub fn report(engine: &Engine, view: &mut View<'_>, by: u64, ready: &mut Vec<Ready>) {
    if !view.events.is_nothing() {
        report_all(engine, view, by, ready);
    }
}

fn report_all(engine: &Engine, view: &mut View<'_>, by: u64, ready: &mut Vec<Ready>) {
    if !view.events.gone.is_empty() || !view.events.gone_members.is_empty() {
        record::record_gone(engine.effect_log(), view);
    }
    if !view.events.changes.is_empty() {
        let events = EventFlags(engine.events.load(Ordering::Relaxed));
        let tracks = !engine.tracking.is_idle();
        let mut changed: Vec<Box<[u8]>> = Vec::new();
        // Those whose last change was their end: it is nobody's own.
        let mut expired: HashSet<Box<[u8]>> = HashSet::new();
        for change in std::mem::take(&mut view.events.changes) {
            match change.what {
                What::Modified => {
                    let watched = engine.touch_watchers(change.db, &change.key);
                    if !watched && !tracks {
                        // A client begins to watch a key of this slot under its lock only.
                        view.lose_interest(change.db, &change.key);
                    }
                    if tracks {
                        expired.remove(&change.key);
                        changed.push(change.key);
                    }
                }
                What::QuietlyModified => engine.touch_migrating(change.db, &change.key),
                What::Ready => ready.push(Ready { db: change.db, key: change.key.into_vec() }),
                What::Event(class, event) => {
                    engine.announce(events, change.db, class, event, &change.key);
                    if tracks && class == EventClass::Expired {
                        expired.insert(change.key);
                    }
                }
            }
        }
        if !changed.is_empty() {
            keep_first(&mut changed);
            engine.tracking.changed(engine, &changed, &expired, by);
        }
    }
}

/// Keeps the first of equal keys: a client is told once. One command may change hundreds of thousands.
fn keep_first(keys: &mut Vec<Box<[u8]>>) {
    if keys.len() > 1 {
        let mut seen = HashSet::with_capacity(keys.len());
        let fresh: Vec<bool> = keys.iter().map(|key| seen.insert(&**key)).collect();
        let mut fresh = fresh.into_iter();
        keys.retain(|_| fresh.next().unwrap_or(true));
    }
}

/// Remembers which keys a read command showed to a client that caches them.
pub fn remember(
    engine: &Engine,
    tracker: &Arc<Tracker>,
    view: &mut View<'_>,
    request: &Request<'_>,
) {
    if request.entry.command.flags.has(Flags::READONLY) {
        for key in &request.keys {
            view.set_interest(key.name, Interest::TRACKED, true);
            engine.tracking.remember(engine, tracker, key.name);
        }
    }
}
