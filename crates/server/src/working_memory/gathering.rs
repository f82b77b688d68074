//! A forwarded value is gathered whole before its client gets it, and so is the reply to a write or a script. Their sizes are not known
//! ahead. While memory is short, large ones are therefore gathered one at a time, the oldest first.
//!
//! A client keeps others back only while it asks for more. Its owner may be waiting for memory that the reply to a later client
//! holds there, so a strict order could deadlock.

use std::collections::BTreeMap;
use std::sync::Arc;

use larder_base::time::Millis;
use larder_engine::pubsub::Address;
use parking_lot::Mutex;

use super::Ledger;

/// A client that has not asked for this long is passed over until it asks again.
pub(super) const SILENCE_MS_MAX: i64 = 50;

/// The clients in the order of their arrival, each with the time at which it last asked. A client is in it at most once.
pub(super) type Queue = Mutex<BTreeMap<u64, (Address, Millis)>>;

/// A client's place in that queue. Dropping it gives the place up.
pub struct Gatherer {
    ledger: Arc<Ledger>,
    number: u64,
    address: Address,
}

impl Gatherer {
    /// Joins the end of the queue.
    pub fn join(ledger: &Arc<Ledger>, address: Address, now: Millis) -> Gatherer {
        let mut queue = ledger.gatherers.lock();
        let number = queue.last_key_value().map_or(0, |(last, _)| last + 1);
        queue.insert(number, (address, now));
        Gatherer { ledger: Arc::clone(ledger), number, address }
    }

    /// Asks whether the client may take in more of its reply. If not, it must ask again within a few milliseconds.
    pub fn ask(&self, now: Millis) -> bool {
        let mut queue = self.ledger.gatherers.lock();
        queue.insert(self.number, (self.address, now));
        !queue.range(..self.number).any(|(_, (_, asked))| is_recent(*asked, now))
    }

    /// Leaves the queue, and returns the next client, which the caller wakes.
    pub fn leave(self, now: Millis) -> Option<Address> {
        let queue = self.ledger.gatherers.lock();
        let mut later = queue.range(self.number + 1..).map(|(_, entry)| entry);
        later.find(|(_, asked)| is_recent(*asked, now)).map(|(address, _)| *address)
    }
}

impl Drop for Gatherer {
    fn drop(&mut self) {
        self.ledger.gatherers.lock().remove(&self.number);
    }
}

fn is_recent(asked: Millis, now: Millis) -> bool {
    now.since(asked).abs() < SILENCE_MS_MAX
}
