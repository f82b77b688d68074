//! Links between regions. Each primary sends to every foreign primary whose slots overlap its own. A [`Sender`] streams the
//! region's own deltas and compares slots, a [`Receiver`] merges what arrives, and the [`Ledger`] of each server turns what
//! its links have heard into marks.

mod frames;
mod handshake;
mod ledger;
mod message;
mod receiver;
mod sender;

use std::time::Duration;

use larder_base::time::Millis;

pub use self::frames::{Frames, put_frame};
pub use self::handshake::{Hello, NodeAddress, Welcome};
pub use self::ledger::{Beat, Ledger, PeerProgress};
pub use self::message::Message;
pub use self::receiver::Receiver;
pub use self::sender::Sender;
use crate::bytes::Malformed;
use crate::invalidations::Invalidations;
use crate::marks::Marks;
use crate::slot_map::{SlotMap, Slots};
pub use crate::stamp::CLOCK_OFFSET_MS_MAX;
use crate::stamp::Stamp;
use crate::state::{Received, State, fingerprint};

/// The version of the link protocol, the argument of `REGION LINK`.
pub const PROTOCOL: &str = "1";
/// The time between two marks on a link.
pub const BEAT: Duration = Duration::from_millis(500);
/// How far ahead the stamps in the data may be. The clocks agreed when the link began, so such stamps stem from a time when one
/// was wrong. The bound limits how long their tombstones stay.
pub const AHEAD_MS_MAX: i64 = 24 * 3_600_000;
/// The keys after which a round of a comparison takes no further slot.
const ROUND_KEYS: usize = if cfg!(test) { 2 } else { 8192 };
/// The rounds of a comparison that may be unfinished at once.
const ROUNDS_MAX: usize = 4;

/// The reason why a link ends.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LinkError(pub String);

impl LinkError {
    /// An error with this text.
    pub fn new(text: impl Into<String>) -> LinkError {
        LinkError(text.into())
    }

    fn out_of_turn() -> LinkError {
        LinkError::new("the peer sent a message out of turn")
    }
}

impl From<Malformed> for LinkError {
    fn from(_: Malformed) -> LinkError {
        LinkError::new("the peer sent a malformed message")
    }
}

/// How a state arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// As the delta of a write.
    Streamed,
    /// Because a comparison found a difference.
    Compared,
}

/// A primary, as its links see it. They know each key by its [name](crate::name_of).
pub trait Node {
    /// The time on its clock.
    fn now(&self) -> Millis;

    /// Runs `work` on its ledger.
    fn ledger<R>(&mut self, work: impl FnOnce(&mut Ledger) -> R) -> R;

    /// Its marks.
    fn marks(&self) -> Marks;

    /// The first slot at or after `from` that may have keys.
    fn next_occupied(&self, from: u16) -> Option<u16>;

    /// The keys of a slot that have a state.
    fn keys(&mut self, slot: u16) -> Vec<Vec<u8>>;

    /// The whole state of a key.
    fn state(&mut self, key: &[u8]) -> State;

    /// Takes note of another region's clock.
    fn observe(&mut self, stamp: Stamp);

    /// Screens a state from another region ([`State::screen`]) and merges it.
    fn receive(&mut self, key: &[u8], state: State, how: Arrival) -> Result<Received, LinkError>;

    /// Merges the whole state that the group has for a shared key into a joining slot, and writes what only this region held
    /// before it joined ([`State::contribution`]).
    fn join(&mut self, key: &[u8], group: State) -> Result<Received, LinkError>;

    /// Applies [`State::prune`] to a key, and returns whether that changed it.
    fn prune(&mut self, key: &[u8], settled: Stamp, parts: &[u64]) -> Result<bool, LinkError>;

    /// Counts a read in another region as a use of the key, for eviction.
    fn count_use(&mut self, key: &[u8]);

    /// Runs `work` on its log of invalidations.
    fn invalidations<R>(&self, work: impl FnOnce(&Invalidations) -> R) -> R;

    /// Deletes the `invalidate` keys that these entries select, and then adds the entries to the log.
    fn invalidate(&mut self, entries: Invalidations) -> Result<(), LinkError>;

    /// Deletes the keys of these slots that a change of prefixes makes `invalidate` keys.
    fn drop_newly_invalidated(&mut self, slots: &Slots) -> Result<(), LinkError>;

    /// Deletes the `invalidate` keys of slots that may have missed deletions, and then raises both their marks to `settled`.
    fn recover(&mut self, slots: &Slots, settled: &SlotMap<Stamp>) -> Result<(), LinkError>;
}

/// One key in a comparison.
struct Summary {
    key: Vec<u8>,
    fingerprint: u64,
    digest: u64,
}

/// The first slots of a set, as many as fit into one round, with their keys.
struct Survey {
    slots: Slots,
    /// The occupied slots in ascending order.
    keys: Vec<(u16, Vec<Summary>)>,
}

impl Survey {
    fn take(node: &mut impl Node, wanted: &Slots, settled: &SlotMap<Stamp>) -> Survey {
        let (mut keys, mut count, mut scratch) = (Vec::new(), 0, Vec::new());
        for range in wanted.ranges() {
            let mut from = *range.start();
            while let Some(slot) = node.next_occupied(from).filter(|slot| range.contains(slot)) {
                if count >= ROUND_KEYS {
                    return Survey { slots: wanted.and(&Slots::of_ranges([0..=slot - 1])), keys };
                }
                let mut summaries = Vec::new();
                for key in node.keys(slot) {
                    let digest = node.state(&key).digest(settled.get(slot), &mut scratch);
                    summaries.push(Summary { fingerprint: fingerprint(&key), key, digest });
                }
                count += summaries.len();
                keys.push((slot, summaries));
                from = slot + 1;
            }
        }
        Survey { slots: wanted.clone(), keys }
    }

    /// The digests of the slots that have any state, in ascending order.
    fn digests(&self) -> Vec<(u16, u64)> {
        let of_key = |it: &Summary| fingerprint(&(it.fingerprint ^ it.digest).to_le_bytes());
        let of_slot = |(slot, summaries): &(u16, Vec<Summary>)| {
            let present = summaries.iter().filter(|summary| summary.digest != 0);
            Some((*slot, present.map(of_key).reduce(u64::wrapping_add)?))
        };
        self.keys.iter().filter_map(of_slot).collect()
    }

    /// Takes the keys of a slot out.
    fn remove(&mut self, slot: u16) -> Vec<Summary> {
        let at = self.keys.binary_search_by_key(&slot, |(slot, _)| *slot).ok();
        let found = at.and_then(|at| self.keys.get_mut(at));
        found.map(|(_, summaries)| std::mem::take(summaries)).unwrap_or_default()
    }
}
