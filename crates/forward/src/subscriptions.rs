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

/// The option that switches keyspace events on. The forwarding port sets it on all nodes.
pub const EVENTS_OPTION: &str = "notify-keyspace-events";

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
pub struct Subscriptions {
    names: [BTreeSet<Vec<u8>>; 3],
    bytes: usize,
}

/// A subscription that begins or ends.
#[derive(Clone, Copy, Debug)]
pub struct Change<'n> {
    /// 0 for a channel, 1 for a pattern, and 2 for a shard channel.
    pub space: usize,
    /// Its name.
    pub name: &'n [u8],
    /// It begins.
    pub is_added: bool,
}

impl Change<'_> {
    /// Whether it concerns a shard channel.
    pub fn is_sharded(self) -> bool {
        self.space == 2
    }

    /// Whether other nodes must relay its messages.
    pub fn is_relayed(self) -> bool {
        match self.space {
            0 => is_event_channel(self.name),
            1 => may_match_events(self.name),
            _ => true,
        }
    }

    /// Writes its command. In RESP3 the confirmation is a push.
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        let (add, remove) = match self.space {
            0 => ("SUBSCRIBE", "UNSUBSCRIBE"),
            1 => ("PSUBSCRIBE", "PUNSUBSCRIBE"),
            _ => ("SSUBSCRIBE", "SUNSUBSCRIBE"),
        };
        encode_command(out, &[if self.is_added { add } else { remove }.as_bytes(), self.name]);
    }
}

impl Subscriptions {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// About the bytes that they take.
    pub fn memory(&self) -> usize {
        self.bytes
    }

    /// Makes a change, and returns whether it had an effect.
    pub fn apply(&mut self, Change { space, name, is_added }: Change<'_>) -> bool {
        let Some(names) = self.names.get_mut(space) else { return false };
        let has_changed = if is_added { names.insert(name.to_vec()) } else { names.remove(name) };
        if has_changed {
            let bytes = name.len() + 2 * size_of::<Vec<u8>>();
            self.bytes = if is_added { self.bytes + bytes } else { self.bytes - bytes };
        }
        has_changed
    }

    /// Writes the commands that turn these subscriptions into `wanted`.
    pub(crate) fn change_to(&self, wanted: &Subscriptions, out: &mut Vec<u8>) {
        for (space, (old, new)) in self.names.iter().zip(&wanted.names).enumerate() {
            new.difference(old).for_each(|name| Change { space, name, is_added: true }.encode(out));
            old.difference(new)
                .for_each(|name| Change { space, name, is_added: false }.encode(out));
        }
    }
}

/// The subscriptions that a client wants on one node.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    /// Those for the node's present slots.
    pub present: Subscriptions,
    /// All of them, if the node can stand by.
    pub all: Option<Arc<Subscriptions>>,
}

impl Wanted {
    pub(crate) fn on(&self, stands_by: bool) -> &Subscriptions {
        self.all.as_deref().filter(|_| stands_by).unwrap_or(&self.present)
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
