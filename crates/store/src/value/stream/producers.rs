//! The messages that idempotent producers have recently added to a stream, so that a message which is sent again is recognised.
//! This module knows no entry contents.

use larder_base::time::Millis;

use super::tree::{Keyed, Tree};
use super::{Name, StreamId};

/// How long a stream remembers a message, and how many of each producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Counted from the time in the id of the message's entry.
    pub seconds: u64,
    /// A producer's oldest message is forgotten to stay within this number.
    pub messages: u64,
}

impl Default for Retention {
    fn default() -> Retention {
        Retention { seconds: 100, messages: 100 }
    }
}

/// A message that is remembered. Messages are ordered by age.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sent {
    /// The entry that it became, which may be deleted by now.
    pub id: StreamId,
    /// The producer's name.
    pub producer: Name,
    /// The idempotent ID: the producer's own name for the message.
    pub token: Name,
}

impl Keyed for Sent {
    type Key = Sent;
    type Mark = Sent;
    fn key(&self) -> &Sent {
        self
    }
    fn mark(&self) -> Sent {
        self.clone()
    }
}

/// A value that is found by a name.
#[derive(Clone)]
struct Named<T>(Name, T);

impl<T: Clone> Keyed for Named<T> {
    type Key = [u8];
    type Mark = Name;
    fn key(&self) -> &[u8] {
        self.0.as_bytes()
    }
    fn mark(&self) -> Name {
        self.0.clone()
    }
}

/// The messages of one producer.
#[derive(Clone, Default)]
struct Messages {
    by_token: Tree<Named<StreamId>>,
    by_age: Tree<Sent>,
}

/// The settings and counters of a stream's producers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProducerTotals {
    /// The stream's own settings.
    pub retention: Retention,
    /// Messages that were ever recorded.
    pub added: u64,
    /// Messages that were recognised and not added again.
    pub duplicates: u64,
}

/// The idempotent producers of one stream. Copies share all nodes until they change.
#[derive(Clone, Default)]
pub struct Producers {
    totals: ProducerTotals,
    by_name: Tree<Named<Messages>>,
    by_age: Tree<Sent>,
}

impl Producers {
    /// The settings and counters.
    pub fn totals(&self) -> ProducerTotals {
        self.totals
    }

    /// Takes new totals, and remembers more messages. A change of the retention forgets all earlier messages.
    pub fn update(&mut self, totals: ProducerTotals, messages: impl IntoIterator<Item = Sent>) {
        if totals.retention != self.totals.retention {
            *self = Producers::default();
        }
        self.totals = totals;
        messages.into_iter().for_each(|sent| self.remember(sent));
    }

    /// The entry that a message became, unless its retention is over.
    pub fn find(&self, producer: &[u8], token: &[u8], now: Millis) -> Option<StreamId> {
        let Named(_, id) = self.by_name.get(producer)?.1.by_token.get(token)?;
        self.is_retained(*id, now).then_some(*id)
    }

    /// All messages, the oldest first. The retention of some may be over.
    pub fn messages(&self) -> impl Iterator<Item = &Sent> {
        self.by_age.iter()
    }

    /// The number of producers, and of their messages, whose retention is not over.
    pub fn tracked(&self, now: Millis) -> (usize, usize) {
        let is_retained = |sent: &&Sent| self.is_retained(sent.id, now);
        let newest = self.by_name.iter().filter_map(|Named(_, messages)| messages.by_age.last());
        (newest.filter(is_retained).count(), self.by_age.iter().filter(is_retained).count())
    }

    /// Frees a few messages whose retention is over. One call for each new entry keeps up with any rate.
    pub fn prune(&mut self, now: Millis) {
        const STEP: usize = 16;
        for _ in 0..STEP {
            match self.by_age.first().filter(|oldest| !self.is_retained(oldest.id, now)).cloned() {
                Some(oldest) => self.forget(&oldest),
                None => return,
            }
        }
    }

    fn is_retained(&self, id: StreamId, now: Millis) -> bool {
        let end = id.ms.saturating_add(self.totals.retention.seconds.saturating_mul(1000));
        u64::try_from(now.0).unwrap_or(0) < end
    }

    fn remember(&mut self, sent: Sent) {
        let name = sent.producer.as_bytes();
        let earlier =
            self.by_name.get(name).and_then(|it| it.1.by_token.get(sent.token.as_bytes()));
        if let Some(Named(_, id)) = earlier {
            self.forget(&Sent { id: *id, ..sent.clone() });
        }
        let Named(producer, mut messages) =
            self.by_name.remove(name).unwrap_or(Named(sent.producer, Messages::default()));
        let sent = Sent { id: sent.id, producer: producer.clone(), token: sent.token };
        messages.by_token.insert(Named(sent.token.clone(), sent.id));
        messages.by_age.insert(sent.clone());
        self.by_age.insert(sent);
        let is_over = messages.by_age.len() as u64 > self.totals.retention.messages;
        let excess = messages.by_age.first().filter(|_| is_over).cloned();
        self.by_name.insert(Named(producer, messages));
        if let Some(oldest) = excess {
            self.forget(&oldest);
        }
    }

    fn forget(&mut self, sent: &Sent) {
        self.by_age.remove(sent);
        let Some(Named(_, messages)) = self.by_name.get_mut(sent.producer.as_bytes()) else {
            return;
        };
        messages.by_token.remove(sent.token.as_bytes());
        messages.by_age.remove(sent);
        if messages.by_age.is_empty() {
            self.by_name.remove(sent.producer.as_bytes());
        }
    }

    pub(super) fn memory(&self, owners: usize) -> usize {
        let producers = self.by_name.memory(owners, |Named(name, messages)| {
            let tokens = messages.by_token.memory(owners, |Named(token, _)| token.memory());
            name.memory() + tokens + messages.by_age.memory(owners, |_| 0)
        });
        size_of::<Producers>() + producers + self.by_age.memory(owners, |_| 0)
    }

    /// About how many allocations it is.
    pub(super) fn deep_len(&self) -> usize {
        self.by_age.len()
    }

    /// Frees about a leaf of what it holds; false when nothing is left.
    pub(super) fn free_some(&mut self) -> bool {
        if self.by_age.free_leaf() > 0 {
            return true;
        }
        let Some(name) = self.by_name.last().map(Keyed::mark) else { return false };
        let last = self.by_name.get_mut(name.as_bytes());
        if last.is_none_or(|Named(_, it)| it.by_age.free_leaf() + it.by_token.free_leaf() == 0) {
            self.by_name.remove(name.as_bytes());
        }
        true
    }
}
