//! The subscriptions that a client needs on other nodes, and the pushes that come back.
//!
//! The cluster bus carries ordinary messages to every node. Keyspace events stay on the node where they happen, and the messages
//! of a shard channel stay in its shard. Only these two kinds are relayed.
//!
//! A new owner may publish before the entry node has heard of it. A client therefore subscribes in advance on every node that
//! can *stand by*: such a node accepts any shard channel, and relays only what originates there, so each message comes once.

use std::collections::BTreeSet;
use std::sync::Arc;

use larder_protocol::{Value, encode_command};

const EVENT_PREFIXES: [&[u8]; 2] = [b"__keyspace@", b"__keyevent@"];

/// Whether a channel carries keyspace events.
pub fn is_event_channel(channel: &[u8]) -> bool {
    EVENT_PREFIXES.iter().any(|prefix| channel.starts_with(prefix))
}

/// Whether a pattern may match such a channel.
pub fn may_match_events(pattern: &[u8]) -> bool {
    let literal = pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default();
    is_event_channel(literal) || EVENT_PREFIXES.iter().any(|prefix| prefix.starts_with(literal))
}

/// The subscriptions on one link: channels, patterns and shard channels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscriptions(pub [BTreeSet<Vec<u8>>; 3]);

impl Subscriptions {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(BTreeSet::is_empty)
    }

    /// Writes the commands that turn these subscriptions into `wanted`. In RESP3 their confirmations are pushes.
    pub(crate) fn change_to(&self, wanted: &Subscriptions, out: &mut Vec<u8>) {
        const VERBS: [(&str, &str); 3] = [
            ("SUBSCRIBE", "UNSUBSCRIBE"),
            ("PSUBSCRIBE", "PUNSUBSCRIBE"),
            ("SSUBSCRIBE", "SUNSUBSCRIBE"),
        ];
        for ((old, new), (add, remove)) in self.0.iter().zip(&wanted.0).zip(VERBS) {
            new.difference(old).for_each(|name| encode_command(out, &[add.as_bytes(), name]));
            old.difference(new).for_each(|name| encode_command(out, &[remove.as_bytes(), name]));
        }
    }
}

/// The subscriptions that a client wants on one node.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    /// Those for the node's present slots.
    pub present: Subscriptions,
    /// All of them, if the node can stand by.
    pub all: Arc<Subscriptions>,
}

impl Wanted {
    pub(crate) fn on(&self, stands_by: bool) -> &Subscriptions {
        if stands_by { &self.all } else { &self.present }
    }
}

/// A push that is relayed to the client.
#[derive(Debug, PartialEq, Eq)]
pub enum Push {
    /// A keyspace event: the pattern that matched, if any, the channel and the payload.
    Event(Option<Vec<u8>>, Vec<u8>, Vec<u8>),
    /// A shard channel and the payload.
    Shard(Vec<u8>, Vec<u8>),
    /// Keys that the client caches have changed; `None` means all of them.
    Invalidate(Option<Vec<Box<[u8]>>>),
    /// The client with this ID, to which invalidations are redirected, has left.
    RedirectBroken(u64),
}

impl Push {
    /// Decodes a whole push; `None` if it is not relayed.
    pub fn of(bytes: &[u8]) -> Option<Push> {
        use Value::{Array, Bulk};
        use std::mem::take;
        let (Value::Push(mut values), _) = larder_protocol::parse(bytes).ok()?? else {
            return None;
        };
        let (kind, rest) = values.split_first_mut()?;
        Some(match (kind.as_bytes()?, rest) {
            (b"message", [Bulk(channel), Bulk(payload)]) => {
                Push::Event(None, take(channel), take(payload))
            }
            (b"pmessage", [Bulk(pattern), Bulk(channel), Bulk(payload)])
                if is_event_channel(channel) =>
            {
                Push::Event(Some(take(pattern)), take(channel), take(payload))
            }
            (b"smessage", [Bulk(channel), Bulk(payload)]) => {
                Push::Shard(take(channel), take(payload))
            }
            (b"invalidate", [Array(keys)]) => {
                Push::Invalidate(keys.iter().map(|key| key.as_bytes().map(Box::from)).collect())
            }
            (b"tracking-redir-broken", [Value::Integer(id)]) => {
                Push::RedirectBroken(u64::try_from(*id).ok()?)
            }
            (b"invalidate", _) => Push::Invalidate(None),
            _ => return None,
        })
    }
}
