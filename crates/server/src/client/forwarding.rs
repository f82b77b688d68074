//! What a connection remembers for forwarding, apart from its pending replies. It knows no link's socket.

use std::sync::Arc;

use larder_base::Slot;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_forward::link::Profile;
use larder_forward::part::{Lane, LinkId, Watched};
use larder_forward::sequence::Sender;
use larder_forward::subscriptions::Subscriptions;
use larder_forward::ticket::Listening;
use larder_script::ScriptDigest;

use super::names::Names;
use crate::working_memory::gathering::Gatherer;

/// The forwarding state of one connection.
#[derive(Default)]
pub struct Forwarding {
    /// The state that its links have on other nodes; `None` before its first forwarded request.
    pub profile: Option<Arc<Profile>>,
    /// How the other nodes name it in their logs.
    pub sender: Option<Arc<Sender>>,
    /// The keys that it watches on other nodes.
    pub watch: Option<Box<RemoteWatch>>,
    /// Its subscriptions that other nodes relay. Its links share the set.
    pub subscribed: Option<Arc<Subscriptions>>,
    /// The link that its requests last took to each node on each lane. The link may have been closed since.
    pub usual_links: Vec<((Lane, NodeId), LinkId)>,
    /// Its streams that get no credit until it has room for more replies.
    pub owed: Vec<LinkId>,
    /// Bytes of replies that have arrived in part on its streams.
    pub partial_bytes: usize,
    /// Its place among the clients whose large replies take turns.
    pub gatherer: Option<Box<Gatherer>>,
    /// It has sent requests over links that cannot hold their replies back.
    pub uses_plain_links: bool,
    /// The deadline of all keys of the memcached request that is running.
    pub get_deadline: Option<Millis>,
    /// It moves to another worker as soon as no reply is pending.
    pub is_leaving: bool,
    /// A shutdown waits for the clients that hold a copy of this pointer.
    pub presence: Option<Arc<()>>,
    /// It is a reader that is to be closed, because its node was promoted.
    pub is_dismissed: bool,
    /// How far the node has come in closing it, because the node is leaving.
    pub parting: Option<Parting>,
    /// The scripts that a proxy's client has used, oldest first. They move with it.
    pub scripts: Vec<ScriptDigest>,
    /// The subscriptions that it has brought along, until they are in force.
    pub arriving: Option<Box<Listening>>,
    /// Its proxy was told that it may split the session's writes among lanes.
    pub may_split_writes: bool,
    /// Its proxy was told that the session belongs on the shard of the unsharded databases.
    pub is_sent_home: bool,
    /// A lane holds a copy of the pointer by which the node counts them.
    pub lane: Option<Arc<()>>,
    /// The bytes that a lane had replied when it met a request that it could not run.
    pub halted_at: Option<u64>,
}

impl Forwarding {
    /// About the bytes that it takes on the heap. The worker's forwarder counts the links themselves.
    pub fn memory(&self) -> usize {
        self.profile.as_ref().map_or(0, |_| 2 * size_of::<Profile>())
            + self.sender.as_deref().map_or(0, Sender::memory)
            + self.watch.as_ref().map_or(0, |watch| watch.keys.memory())
            + self.subscribed.as_ref().map_or(0, |names| names.memory())
            + self.usual_links.capacity() * size_of::<((Lane, NodeId), LinkId)>()
            + self.scripts.capacity() * size_of::<ScriptDigest>()
    }

    /// Remembers a script for the next move.
    pub fn note_script(&mut self, digest: ScriptDigest) {
        /// Only an application that writes values into its sources has more, and it sends each with EVAL.
        const SCRIPTS_MAX: usize = 256;
        if self.scripts.contains(&digest) {
            return;
        }
        if self.scripts.len() == SCRIPTS_MAX {
            self.scripts.remove(0);
        }
        self.scripts.push(digest);
    }

    /// Forgets the links of the worker that the connection leaves.
    pub fn leave_worker(&mut self) {
        self.usual_links.clear();
        self.owed.clear();
        self.gatherer = None;
        (self.partial_bytes, self.is_leaving) = (0, false);
    }
}

/// The steps in which a node that leaves closes a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parting {
    /// No further request runs, and the pending ones are answered.
    Finishing,
    /// The output has ended. Input is ignored until this moment, because a reset could destroy the last replies.
    Lingering(Millis),
}

/// Keys that are watched over a private link.
#[derive(Default)]
pub struct RemoteWatch {
    /// Each name follows the number of its database.
    pub keys: Names,
    /// Up to two of their slots, which shows whether there are several.
    pub slots: Vec<Slot>,
    /// The links that watch them. The transaction can run only if there is exactly one.
    pub places: Vec<Watched>,
}
