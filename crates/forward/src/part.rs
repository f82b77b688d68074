//! A part: the commands that one node gets for a request, and what decides whether they may be repeated.

use larder_base::Slot;
use larder_cluster::NodeId;
use larder_commands::rules::ScriptForm;
use larder_protocol::encode_command;
use smallvec::SmallVec;

use crate::request::Request;
use crate::waiting::Timeout;

/// A larger request gets a private link. It would delay other clients, and its owner may close the connection because of it.
const SHARED_BYTES_MAX: usize = 512 * 1024;
/// Longer lists of keys are not compared, which would take quadratic time.
const COMPARED_MAX: usize = 16;

/// The number of a link in its worker. It is never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// Where a part goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// To the owner of a slot, whichever node that is when the part is sent.
    Slot(Slot),
    /// To one node. [`Absence`] says what happens if that node cannot serve it.
    Node(NodeId),
    /// Over the link on which keys were watched. The part is never repeated.
    Watched(Watched),
}

/// What it means if the node of a [`Target::Node`] does not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// The node is left out at the request's deadline.
    Awaited,
    /// The request counts or lists, and leaves the node out after a short silence.
    Ignored,
    /// The request looks for a client. It leaves the node out after a short silence if another node has found one.
    IgnoredIfFound,
    /// The request changes all nodes, so it fails.
    Fails,
}

/// Where a client watches keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watched {
    /// The link.
    pub link: LinkId,
    /// Whether the node imports the slot, so that requests need ASKING.
    pub asks: bool,
}

/// The kind of link that a part needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// The client's stream for ordinary requests. To a node without trunks, the connection that the worker's clients share.
    Shared,
    /// A link of the client's own.
    Private,
    /// A private link that does not act as the client's user, because a node that runs a slow script accepts only a login.
    Urgent,
    /// The private link that carries the client's subscriptions.
    Subscriptions,
    /// The private link that carries invalidations to the client that they are redirected to.
    Redirect,
    /// One of the private links on which a client waits for several keys at once.
    Waiting(u16),
    /// The connection on which a worker [reports its subscribers](crate::census). Its clients share it.
    Census,
    /// The connection that becomes a trunk. It carries no part itself.
    Trunk,
}

/// What a node must support to run a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// Nothing.
    Nothing,
    /// CLIENT FORWARDING, for this reason.
    Forwarding(&'static str),
    /// A trunk and the internal commands of Larder, to do this.
    Streams(&'static str),
    /// SCAN cursors that contain their slot.
    SlotCursors,
    /// A trunk and the internal commands of search.
    Search,
    /// A trunk and the internal command of CACHE.INVALIDATE.
    Invalidation,
}

/// What the reply of a part means beyond itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Plain,
    /// It may come from a script.
    Script,
    /// It counts the receivers of a message.
    Message,
    /// It may take any time to come.
    Blocking,
    /// The link watches keys from now on.
    Watch,
    /// SCAN within a slot. The position is valid only on the node with this tag; any other gets `restart` instead.
    Scan {
        tag: u64,
        restart: Box<[u8]>,
    },
}

/// The commands that one node gets for a request.
#[derive(Clone, Debug)]
pub struct Part {
    /// Where it goes.
    pub target: Target,
    /// Over which kind of link.
    pub lane: Lane,
    /// What the node must support.
    pub needs: Needs,
    /// What it means if its node does not answer.
    pub absence: Absence,
    pub(crate) kind: Kind,
    /// The encoded commands. The queue later puts the reply here.
    pub(crate) bytes: Vec<u8>,
    /// The number of commands. The reply of the last one is the part's.
    pub(crate) commands: usize,
    /// CLIENT CACHING, to be sent before them.
    pub(crate) caching: Option<bool>,
    /// The part must not run twice.
    pub(crate) writes: bool,
    /// The timeout among its arguments.
    pub(crate) timeout: Option<Timeout>,
    /// The part repeats an earlier one, so it waits this long before it is sent, and is given up at its deadline.
    pub(crate) pause_ms: i64,
    /// Hashes of its keys.
    pub(crate) keys: SmallVec<[u32; 4]>,
    /// The hash of the digest by which it calls a script.
    pub(crate) script: Option<u32>,
    /// It keeps its order with the requests for every slot, and not only for that of its target. It is the only part of its plan.
    pub(crate) spans_slots: bool,
    /// Its keys lie in several slots of the only shard.
    pub(crate) has_several_slots: bool,
    /// It has a command without keys, which any node would run.
    pub(crate) has_keyless: bool,
    /// It is split by slot if the node answers CROSSSLOT.
    pub(crate) may_split: bool,
}

impl Part {
    /// A part without commands.
    pub(crate) fn empty(target: Target) -> Part {
        Part {
            target,
            lane: Lane::Shared,
            needs: Needs::Nothing,
            absence: Absence::Awaited,
            kind: Kind::Plain,
            bytes: Vec::new(),
            commands: 0,
            caching: None,
            writes: false,
            timeout: None,
            pause_ms: 0,
            keys: SmallVec::new(),
            script: None,
            spans_slots: false,
            has_several_slots: false,
            has_keyless: false,
            may_split: false,
        }
    }

    /// A part of one command that may run twice.
    pub fn of_words(target: Target, words: &[&[u8]]) -> Part {
        let mut part = Part::empty(target);
        part.add_words(words);
        part
    }

    /// One node's part of a command for all nodes.
    pub fn for_node(node: NodeId, words: &[&[u8]], absence: Absence) -> Part {
        Part { absence, ..Part::of_words(Target::Node(node), words) }
    }

    /// The same part over another kind of link.
    #[must_use]
    pub fn on(self, lane: Lane) -> Part {
        Part { lane, ..self }
    }

    /// A part that carries a whole request.
    pub(crate) fn of_request(target: Target, request: &Request<'_>) -> Part {
        let mut part = Part::empty(target);
        part.add_request(request, request.args.all());
        part.add_keys_of(request);
        if matches!(request.row.rules.script, Some(ScriptForm::Digest)) {
            part.script = Some(hash_of(request.args.at(1)));
        }
        part
    }

    pub(crate) fn add_words(&mut self, words: &[&[u8]]) {
        encode_command(&mut self.bytes, words);
        self.commands += 1;
        if self.bytes.len() > SHARED_BYTES_MAX {
            self.lane = Lane::Private;
        }
    }

    /// Adds `words`, which are `request` or a share of it.
    pub(crate) fn add_request(&mut self, request: &Request<'_>, words: &[&[u8]]) {
        self.add_words(words);
        self.writes |= request.writes();
        self.has_keyless |= request.keys.is_empty();
        if request.runs_script() {
            self.kind = Kind::Script;
        }
    }

    pub(crate) fn add_key(&mut self, key: &[u8]) {
        let hash = hash_of(key);
        if self.keys.last() != Some(&hash) {
            self.keys.push(hash);
        }
    }

    pub(crate) fn add_keys_of(&mut self, request: &Request<'_>) {
        request.keys.iter().for_each(|(at, _)| self.add_key(request.args.at(*at)));
    }

    /// The slot that it is for.
    pub(crate) fn slot(&self) -> Option<Slot> {
        match self.target {
            Target::Slot(slot) => Some(slot),
            Target::Node(_) | Target::Watched(_) => None,
        }
    }

    /// The slot within which it keeps its order; `None` stands for all slots.
    pub(crate) fn scope(&self) -> Option<Slot> {
        self.slot().filter(|_| !self.spans_slots)
    }

    /// Whether the order of two parts for one slot can be observed.
    pub(crate) fn conflicts_with(&self, other: &Part) -> bool {
        let are_many = self.keys.len().min(other.keys.len()) > COMPARED_MAX;
        // With one shard, a script or a command such as FLUSHDB uses keys that it does not name.
        let uses_any = |part: &Part| {
            part.spans_slots
                && (part.kind == Kind::Script || part.has_keyless && part.kind != Kind::Message)
        };
        (self.writes || other.writes)
            && (are_many
                || uses_any(self)
                || uses_any(other)
                || self.keys.iter().any(|key| other.keys.contains(key)))
    }

    /// Whether it is known to name every key of another part.
    pub(crate) fn has_keys_of(&self, other: &Part) -> bool {
        other.keys.len() <= COMPARED_MAX && other.keys.iter().all(|key| self.keys.contains(key))
    }
}

/// FNV-1a. After a collision a request waits needlessly, or gets a refusal that it would have been spared.
fn hash_of(bytes: &[u8]) -> u32 {
    let step = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    bytes.iter().fold(0x811c_9dc5, step)
}
