//! Channels, patterns and shard channels: who listens, and what is sent to them. Messages are encoded
//! by the worker of each listener, for its protocol version.
//!
//! A message is posted once to each worker that has subscribers, under a lock for its channel. Mailboxes keep their order, so all
//! subscribers of a channel receive its messages in the same order.

mod gathering;
mod listeners;
mod reports;

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use larder_base::glob;
use larder_protocol::reply::Reply;
use parking_lot::MutexGuard;
use smallvec::SmallVec;

pub use self::gathering::Gathered;
use self::reports::Home;
use crate::Engine;

/// Where a listener is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// Its worker.
    pub worker: usize,
    /// Its token there.
    pub token: u64,
}

/// The three name spaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    /// SUBSCRIBE
    Channel = 0,
    /// PSUBSCRIBE
    Pattern = 1,
    /// SSUBSCRIBE
    Shard = 2,
}

/// The subscribers of each channel and pattern, sorted by address.
#[derive(Default)]
pub struct PubSub {
    spaces: [HashMap<Vec<u8>, Listeners>; 3],
    /// By worker.
    homes: Vec<Home>,
}

type Listeners = listeners::Listeners<Address, Subscription>;

#[derive(Clone, Copy)]
struct Subscription {
    kind: Subscriber,
    /// The worker on which it began. That one goes on reporting it, so that other nodes count it once while its client moves.
    home: u16,
}

/// How a subscriber takes part in forwarding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subscriber {
    /// Not at all.
    Direct,
    /// A client that gets the shard messages of other nodes from its relays there.
    Forwarding,
    /// A link that relays messages to a client of another node. That node counts the client.
    Relay,
}

/// Which subscribers are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counted {
    /// All connections of this node.
    Connections,
    /// Those that are not relays, so that a sum over all nodes counts each client once.
    Clients,
}

impl Counted {
    fn among(self, listeners: &Listeners) -> usize {
        match self {
            Counted::Connections => listeners.len(),
            Counted::Clients => {
                listeners.iter().filter(|(_, it)| it.kind != Subscriber::Relay).count()
            }
        }
    }
}

/// What a listener is sent.
#[derive(Debug)]
pub enum Message {
    /// Channel and payload.
    Channel(Vec<u8>, Vec<u8>),
    /// Pattern, channel and payload.
    Pattern(Vec<u8>, Vec<u8>, Vec<u8>),
    /// Shard channel and payload.
    Shard(Vec<u8>, Vec<u8>),
    /// Keys that a client caches changed; `None` = all of them are gone.
    Invalidate(Option<Vec<Box<[u8]>>>),
    /// The same for keys that several commands have changed.
    Gathered(Box<Gathered>),
    /// The connection of this number, to which invalidations were redirected, is gone.
    RedirectBroken(u64),
    /// An invalidation that the connection passes on to a client of another node.
    Relayed(Arc<Message>),
    /// A line for MONITOR, encoded already.
    Raw(Vec<u8>),
}

/// The channel on which RESP2 connections hear of invalidations.
pub const INVALIDATIONS: &[u8] = b"__redis__:invalidate";

impl Message {
    /// Bytes that it takes while it waits, roughly, and on its way to each client.
    pub fn weight(&self) -> usize {
        let parts = match self {
            Message::Channel(channel, payload) | Message::Shard(channel, payload) => {
                channel.len() + payload.len()
            }
            Message::Pattern(pattern, channel, payload) => {
                pattern.len() + channel.len() + payload.len()
            }
            Message::Invalidate(keys) => {
                keys.iter().flatten().map(|key| size_of::<Box<[u8]>>() + key.len()).sum()
            }
            Message::Gathered(gathered) => gathered.bytes_max(),
            Message::RedirectBroken(_) => 0,
            Message::Relayed(inner) => inner.weight(),
            Message::Raw(line) => line.len(),
        };
        size_of::<Message>() + parts
    }

    /// Writes the push.
    pub fn encode(&self, reply: &mut Reply<'_>) {
        let parts: &[&[u8]] = match self {
            Message::Channel(channel, payload) => &[b"message", channel, payload],
            Message::Pattern(pattern, channel, payload) => {
                &[b"pmessage", pattern, channel, payload]
            }
            Message::Shard(channel, payload) => &[b"smessage", channel, payload],
            Message::Invalidate(keys) => {
                begin_invalidation(reply);
                match keys {
                    Some(keys) => {
                        reply.array(keys.len());
                        keys.iter().for_each(|key| reply.bulk(key));
                    }
                    None => reply.null(),
                }
                return;
            }
            Message::Gathered(gathered) => {
                begin_invalidation(reply);
                return reply.raw(gathered.encoded());
            }
            Message::Relayed(inner) => return inner.encode(reply),
            Message::RedirectBroken(id) => {
                reply.push(2);
                reply.bulk(b"tracking-redir-broken");
                reply.integer(i64::try_from(*id).unwrap_or(i64::MAX));
                return;
            }
            Message::Raw(line) => {
                reply.raw(line);
                return;
            }
        };
        reply.push(parts.len());
        for part in parts {
            reply.bulk(part);
        }
    }
}

/// Writes the part of an invalidation that precedes its keys.
fn begin_invalidation(reply: &mut Reply<'_>) {
    if reply.is_resp3() {
        reply.push(2);
        reply.bulk(b"invalidate");
    } else {
        reply.push(3);
        reply.bulk(b"message");
        reply.bulk(INVALIDATIONS);
    }
}

/// A message on its way to any number of connections. Their workers share it.
pub struct Broadcast {
    message: Arc<Message>,
    /// The workers that have it, a bit each for as many as can be configured.
    reached: [u64; 1024 / 64],
}

impl Broadcast {
    /// The same message for a client of another node.
    pub(crate) fn relayed(&self) -> Broadcast {
        Broadcast::new(Message::Relayed(Arc::clone(&self.message)))
    }

    /// The message, for as long as some worker has it.
    pub(crate) fn downgrade(&self) -> Weak<Message> {
        Arc::downgrade(&self.message)
    }

    /// One that nobody was sent yet.
    pub fn new(message: Message) -> Broadcast {
        Broadcast { message: Arc::new(message), reached: [0; 1024 / 64] }
    }

    /// Sends it to one connection. Whoever did so calls `Server::wake_all` later, outside all slot locks.
    pub fn send(&mut self, engine: &Engine, to: Address) {
        let (bit, bits) = (1 << (to.worker % 64), self.reached.get_mut(to.worker / 64));
        let first = bits.as_ref().is_none_or(|bits| **bits & bit == 0);
        if engine.host.tell(to.worker, &mut std::iter::once(to.token), &self.message, first)
            && let Some(bits) = bits
        {
            *bits |= bit;
        }
    }
}

impl PubSub {
    /// Whether nobody listens to anything.
    pub fn is_empty(&self) -> bool {
        self.spaces.iter().all(HashMap::is_empty)
    }

    /// Adds a listener.
    pub fn subscribe(&mut self, space: Space, name: &[u8], who: Address) {
        self.subscribe_as(Subscriber::Direct, space, name, who);
    }

    /// Adds a listener of any kind.
    pub fn subscribe_as(&mut self, kind: Subscriber, space: Space, name: &[u8], who: Address) {
        if let Some(names) = self.spaces.get_mut(space as usize) {
            let subscription = Subscription { kind, home: u16::try_from(who.worker).unwrap_or(0) };
            names.entry(name.to_vec()).or_default().insert(who, subscription);
            reports::note(&mut self.homes, subscription, (space, name), 1);
        }
    }

    /// Removes a listener.
    pub fn unsubscribe(&mut self, space: Space, name: &[u8], who: Address) {
        let Some(names) = self.spaces.get_mut(space as usize) else { return };
        let Some(listeners) = names.get_mut(name) else { return };
        if let Some(subscription) = listeners.remove(who) {
            reports::note(&mut self.homes, subscription, (space, name), -1);
        }
        if listeners.is_empty() {
            names.remove(name);
        }
    }

    /// A listener is elsewhere now.
    pub fn readdress(&mut self, space: Space, name: &[u8], old: Address, new: Address) {
        let names = self.spaces.get_mut(space as usize);
        if let Some(listeners) = names.and_then(|names| names.get_mut(name))
            && let Some(subscription) = listeners.remove(old)
        {
            listeners.insert(new, subscription);
        }
    }

    /// Takes out the direct subscribers of the shard channels that are `unwanted`. The others listen wherever the slot is.
    pub fn take_shard_channels(
        &mut self,
        unwanted: impl Fn(&[u8]) -> bool,
    ) -> Vec<(Vec<u8>, Vec<Address>)> {
        let [_, _, shards] = &mut self.spaces;
        let mut taken = Vec::new();
        shards.retain(|name, all| {
            if unwanted(name) {
                let direct = all.iter().filter(|(_, it)| it.kind == Subscriber::Direct);
                let direct: Vec<Address> = direct.map(|(address, _)| address).collect();
                for subscription in direct.iter().filter_map(|address| all.remove(*address)) {
                    reports::note(&mut self.homes, subscription, (Space::Shard, name), -1);
                }
                taken.push((name.clone(), direct));
            }
            !all.is_empty()
        });
        taken
    }

    /// The number of names in a space.
    pub fn name_count(&self, space: Space) -> usize {
        self.spaces.get(space as usize).map_or(0, HashMap::len)
    }

    /// The names in a space, with their numbers of listeners.
    pub fn names(&self, space: Space) -> impl Iterator<Item = (&[u8], usize)> {
        self.spaces
            .iter()
            .skip(space as usize)
            .take(1)
            .flatten()
            .map(|(n, l)| (n.as_slice(), l.len()))
    }

    /// The number of this node's clients that a message to a channel reaches.
    pub fn receivers(&self, channel: &[u8]) -> usize {
        let patterns =
            self.names(Space::Pattern).filter(|(pattern, _)| glob::matches(pattern, channel));
        let counts =
            patterns.map(|(pattern, _)| self.listeners(Space::Pattern, pattern, Counted::Clients));
        self.listeners(Space::Channel, channel, Counted::Clients) + counts.sum::<usize>()
    }

    /// Number of listeners of one name.
    pub fn listeners(&self, space: Space, name: &[u8], counted: Counted) -> usize {
        let listeners = self.spaces.get(space as usize).and_then(|names| names.get(name));
        listeners.map_or(0, |listeners| counted.among(listeners))
    }
}

impl Engine {
    /// Sends a message to the listeners of a channel and of the patterns that match it. Returns how
    /// many there were. The caller wakes the workers.
    pub fn publish(&self, channel: &[u8], payload: &[u8]) -> usize {
        let pubsub = self.pubsub.read();
        let [channels, patterns, _] = &pubsub.spaces;
        let (mut count, mut order) = (0, None);
        let mut send = |listeners: &Listeners, message: Message| {
            let message = Arc::new(message);
            order.get_or_insert_with(|| self.lock_channel(channel));
            self.post(listeners.iter(), &message);
            count += listeners.len();
        };
        // Matching can take long, so it precedes the lock.
        let matching = patterns.iter().filter(|(it, _)| *it == b"*" || glob::matches(it, channel));
        let matching: SmallVec<[_; 4]> = matching.collect();
        if let Some(listeners) = channels.get(channel) {
            send(listeners, Message::Channel(channel.to_vec(), payload.to_vec()));
        }
        for (pattern, listeners) in matching {
            send(listeners, Message::Pattern(pattern.clone(), channel.to_vec(), payload.to_vec()));
        }
        count
    }

    fn lock_channel(&self, channel: &[u8]) -> MutexGuard<'_, ()> {
        self.channel_order.lock(self.keyspace.hasher().hash(channel))
    }

    fn post(
        &self,
        listeners: impl Iterator<Item = (Address, Subscription)>,
        message: &Arc<Message>,
    ) {
        let mut addresses = listeners.map(|(address, _)| address).peekable();
        while let Some(worker) = addresses.peek().map(|it| it.worker) {
            let own = std::iter::from_fn(|| addresses.next_if(|it| it.worker == worker));
            let tokens: SmallVec<[u64; 16]> = own.map(|it| it.token).collect();
            self.host.tell(worker, &mut tokens.iter().copied(), message, true);
        }
    }

    /// Sends a message to the listeners of a shard channel.
    pub fn publish_shard(&self, channel: &[u8], payload: &[u8]) -> usize {
        self.send_to_shard(channel, payload, |_| true)
    }

    /// The same for a message from another node of the shard. `is_relayed`: that node sends it to forwarding clients itself.
    pub fn deliver_to_shard(&self, channel: &[u8], payload: &[u8], is_relayed: bool) -> usize {
        self.send_to_shard(channel, payload, |kind| match kind {
            Subscriber::Direct => true,
            Subscriber::Forwarding => !is_relayed,
            Subscriber::Relay => false,
        })
    }

    fn send_to_shard(
        &self,
        channel: &[u8],
        payload: &[u8],
        hears: impl Fn(Subscriber) -> bool,
    ) -> usize {
        let pubsub = self.pubsub.read();
        let [_, _, shards] = &pubsub.spaces;
        let Some(listeners) = shards.get(channel) else { return 0 };
        let message = Arc::new(Message::Shard(channel.to_vec(), payload.to_vec()));
        let _order = self.lock_channel(channel);
        self.post(listeners.iter().filter(|(_, it)| hears(it.kind)), &message);
        listeners.len()
    }
}

#[cfg(test)]
mod tests {
    use larder_protocol::reply::Version;

    use super::*;

    #[test]
    fn that_everything_is_gone_is_a_null_in_either_protocol() {
        let told = |version| {
            let mut out = Vec::new();
            Message::Invalidate(None).encode(&mut Reply::new(&mut out, version));
            String::from_utf8(out).unwrap()
        };
        let channel = "$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n";
        assert_eq!(told(Version::Resp2), format!("*3\r\n{channel}$-1\r\n"));
        assert_eq!(told(Version::Resp3), ">2\r\n$10\r\ninvalidate\r\n_\r\n");
    }
}
