//! Published messages that wait for the bus thread. It takes a portion in each turn, so that heartbeats and votes never wait
//! for a flood of them. It knows no node.
//!
//! Short messages are joined before they are sent.

use std::collections::VecDeque;
use std::time::Duration;

use larder_base::limits::{KIB, MIB};
use parking_lot::Mutex;

use crate::system::clock::Instant;
use crate::system::log::warning;

/// Bytes that may wait. Beyond that messages are dropped, as on a link that is too slow.
const BYTES_MAX: usize = 64 * MIB;
/// A portion ends with the message that passes this.
const PORTION_BYTES: usize = 256 * KIB;
/// Places that are kept when nothing waits.
const PLACES_KEPT: usize = 1024;
const WARN_EVERY: Duration = Duration::from_secs(60);

/// A message for the other nodes.
pub struct Published {
    /// The channel.
    pub channel: Vec<u8>,
    /// The message.
    pub message: Vec<u8>,
    /// It is for this shard only.
    pub sharded: bool,
    /// Otherwise its place among this node's messages.
    pub number: Option<u64>,
}

impl Published {
    /// A short message takes less than its place in the queue.
    fn bytes(&self) -> usize {
        size_of::<Published>() + self.channel.len() + self.message.len()
    }
}

/// See the head of this file.
#[derive(Default)]
pub struct Outbox(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    messages: VecDeque<Published>,
    bytes: usize,
    warned: Option<Instant>,
}

impl Outbox {
    /// Adds a message; true if it is the only one, so that the bus thread may be asleep. One of any size finds room.
    pub fn push(&self, published: Published) -> bool {
        let mut waiting = self.0.lock();
        let is_first = waiting.messages.is_empty();
        if is_first || waiting.bytes + published.bytes() <= BYTES_MAX {
            waiting.bytes += published.bytes();
            waiting.messages.push_back(published);
        } else if waiting.warned.is_none_or(|at| at.elapsed() > WARN_EVERY) {
            waiting.warned = Some(Instant::now());
            drop(waiting);
            warning(
                "Messages are published faster than the cluster bus sends them: other nodes miss some. SPUBLISH sends to one shard only. This is logged once a minute.",
            );
        }
        is_first
    }

    /// The oldest messages, at most so many.
    pub fn take(&self, count_max: usize) -> Vec<Published> {
        let mut waiting = self.0.lock();
        let (mut portion, mut bytes) = (Vec::new(), 0);
        while portion.len() < count_max
            && bytes < PORTION_BYTES
            && let Some(published) = waiting.messages.pop_front()
        {
            bytes += published.bytes();
            portion.push(published);
        }
        waiting.bytes -= bytes;
        if waiting.messages.is_empty() {
            waiting.messages.shrink_to(PLACES_KEPT);
        }
        portion
    }

    /// Bytes that wait.
    pub fn bytes(&self) -> usize {
        self.0.lock().bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn published(message: Vec<u8>) -> Published {
        Published { channel: Vec::new(), message, sharded: false, number: None }
    }

    #[test]
    fn messages_leave_in_order_and_in_portions() {
        let outbox = Outbox::default();
        let wakes: Vec<bool> = (0..5).map(|number| outbox.push(published(vec![number]))).collect();
        assert_eq!(wakes, [true, false, false, false, false]);
        let take = |count| -> Vec<u8> {
            outbox.take(count).into_iter().flat_map(|one| one.message).collect()
        };
        assert_eq!([take(2), take(9), take(9)], [vec![0, 1], vec![2, 3, 4], vec![]]);
        (0..2).for_each(|_| _ = outbox.push(published(vec![0; PORTION_BYTES])));
        assert_eq!(outbox.take(9).len(), 1);
    }

    #[test]
    fn empty_messages_fill_it_too() {
        let outbox = Outbox::default();
        (0..2_000_000).for_each(|_| _ = outbox.push(published(Vec::new())));
        assert!((BYTES_MAX - 100..=BYTES_MAX).contains(&outbox.bytes()));
    }
}
