//! Reports changed keys to the listeners of their prefixes.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{Tracker, Tracking};
use crate::Engine;
use crate::pubsub::{Broadcast, Gathered, Message};

/// With fewer listeners, a message for each write costs little.
const LISTENERS_MIN: usize = 8;

/// The last message to the listeners of a prefix, if later keys may join it.
pub(super) type Latest = Mutex<Option<Posted>>;

pub(super) struct Posted {
    message: Weak<Message>,
    /// [`Tracking::answers`] before it was posted.
    answers: u64,
    /// The sorted IDs of the listeners that do not want their own changes.
    ignoring: Vec<u64>,
    /// The one of them that was the writer, and did not get the message.
    skipped: Option<u64>,
}

/// The keys that one command has changed under one prefix.
struct Change<'c> {
    keys: Vec<Box<[u8]>>,
    expired: &'c HashSet<Box<[u8]>>,
    by: u64,
}

impl Posted {
    fn takes(&self, change: &mut Change<'_>, answers: u64) -> bool {
        let skipped = self.ignoring.binary_search(&change.by).is_ok().then_some(change.by);
        let is_for_the_same =
            skipped == self.skipped && (skipped.is_none() || change.expired.is_empty());
        let message = self.message.upgrade().filter(|_| is_for_the_same && answers == self.answers);
        matches!(message.as_deref(), Some(Message::Gathered(it)) if it.add(&mut change.keys))
    }
}

impl Tracking {
    /// The reply to a blocked client is about to be posted. It may hold a value, which no later invalidation may overtake.
    pub(crate) fn note_answer(&self) {
        if self.broadcasts() {
            self.answers.fetch_add(1, Ordering::AcqRel);
        }
    }

    pub(super) fn broadcast(
        &self,
        engine: &Engine,
        changed: &[Box<[u8]>],
        expired: &HashSet<Box<[u8]>>,
        by: u64,
    ) {
        let index = self.by_prefix.read();
        let mut found = BTreeMap::new();
        for key in changed {
            for (prefix, listeners) in index.find(key) {
                found.entry(prefix).or_insert_with(|| (listeners, Vec::new())).1.push(key.clone());
            }
        }
        for (listeners, keys) in found.into_values() {
            let (trackers, mut change) = (&listeners.all, Change { keys, expired, by });
            if trackers.len() < LISTENERS_MIN {
                let message = Message::Invalidate(Some(change.keys.clone()));
                post(engine, trackers, Broadcast::new(message), &change);
                continue;
            }
            // The lock is held while posting, so that keys only join a message that every listener has.
            let mut latest = listeners.state.lock();
            let answers = self.answers.load(Ordering::Acquire);
            if latest.as_ref().is_some_and(|posted| posted.takes(&mut change, answers)) {
                continue;
            }
            let gathered = Gathered::new(change.keys.clone(), trackers.len());
            let news = Broadcast::new(Message::Gathered(Box::new(gathered)));
            let message = news.downgrade();
            *latest = post(engine, trackers, news, &change).map(|mut ignoring| {
                ignoring.sort_unstable();
                let skipped = ignoring.contains(&by).then_some(by);
                Posted { message, answers, ignoring, skipped }
            });
        }
    }
}

/// Returns the IDs of the listeners that ignore their own changes, or `None` if one was left out because it hears its primary.
fn post(
    engine: &Engine,
    trackers: &[Arc<Tracker>],
    mut news: Broadcast,
    Change { keys, expired, by }: &Change<'_>,
) -> Option<Vec<u64>> {
    let (mut ignoring, mut is_complete) = (Vec::new(), true);
    for tracker in trackers {
        if tracker.hears_twice(engine) {
            is_complete = false;
            continue;
        }
        let ignores_itself = tracker.reader.ignores(tracker.id);
        ignoring.extend(ignores_itself.then_some(tracker.id));
        if tracker.id != *by || !ignores_itself {
            tracker.reader.tell(engine, 0, &mut news);
            continue;
        }
        let own: Vec<_> = keys.iter().filter(|it| expired.contains(*it)).cloned().collect();
        if !own.is_empty() {
            tracker.invalidate(engine, Some(own));
        }
    }
    is_complete.then_some(ignoring)
}
