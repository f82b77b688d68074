//! One connection's state on its worker: what it sent, what it is owed, how it stands. It knows no
//! socket events and no command; the worker and the dispatcher do.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_acl::User;
use larder_base::time::Millis;
use larder_cluster::replication::{Offset, ReplicaState};
use larder_commands::Flags;
use larder_net::{Interest, Stream};
use larder_protocol::reply::{Reply, Version};
use larder_protocol::request::RequestParser;
use larder_store::DbIndex;

use crate::blocking::Waiter;
use crate::durability::gate::Depends;
use crate::input::Input;
use crate::names::Names;
use crate::pubsub::Message;
use crate::reply_budget::{Share, Unread};
use crate::request::Request;
use crate::tracking::{Mode, Tracker};

/// Takes a connection over that leaves its worker for threads of its own: a replica, or a node that brings slots.
pub type Departure = Box<dyn FnOnce(Client) + Send + Sync>;

/// Output up to this many bytes is what Redis keeps in a client's own buffer, the rest in a list.
const FIRST_BUFFER: usize = 16 * 1024;

/// What Redis takes for 16 KiB of the list: the allocator's next size without the head, and the entry of the list.
const BLOCK: usize = 20 * 1024 - 16;
const BLOCK_OVERHEAD: usize = 40;
/// Output that no limit counts.
pub const UNCOUNTED_OUTPUT: usize = FIRST_BUFFER;

pub use larder_engine::request::OwnedArgs;

/// A transaction being queued.
#[derive(Default)]
pub struct Multi {
    /// The commands, in order.
    pub queue: Vec<OwnedArgs>,
    /// Bytes that they take.
    pub bytes: usize,
    /// A command was refused: EXEC will refuse all.
    pub broken: bool,
    /// Some command needs memory: EXEC is refused when it is used up.
    pub needs_memory: bool,
    /// Some command may change data.
    pub writes: bool,
    /// Some command is not for a time of loading.
    pub needs_loaded: bool,
    /// Some command is not for a time in which new data is loaded beside the old.
    pub needs_settled: bool,
    /// Some command is not for a replica that has lost its primary.
    pub needs_fresh: bool,
    /// The database that the last queued SELECT chooses.
    pub selected: Option<DbIndex>,
}

/// Which replies the client wants (CLIENT REPLY).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyMode {
    /// All.
    On,
    /// None.
    Off,
    /// Not the reply of the next command.
    SkipNext,
}

/// The beginning of a request whose long argument has a buffer to itself.
#[derive(Clone)]
pub struct SplitRequest {
    /// All that stands before the long argument.
    pub bytes: Vec<u8>,
    /// How many arguments that are.
    pub args: usize,
}

/// What a connection did since it began.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// Bytes received.
    pub received: u64,
    /// Bytes sent.
    pub sent: u64,
    /// Commands run.
    pub commands: u64,
    /// Those up to the last beat of its worker.
    pub counted: u64,
    /// Those between the last two beats.
    pub recent: u64,
}

/// A connection that may stay.
#[derive(Clone, Copy, Debug)]
pub struct Admitted {
    /// Its number.
    pub id: u64,
    /// It has yet to show the password, and is counted as one of those.
    pub unauthenticated: bool,
}

/// See the head of this file.
pub struct Client {
    /// The connection.
    pub stream: Stream,
    /// Server-wide number, never used again.
    pub id: u64,
    /// Bytes received and not yet consumed.
    pub input: Input,
    /// Requests in `input` wait until the client has read more of its replies.
    pub behind: bool,
    /// What stands before `input` in its first request, if `input` begins with a long argument.
    pub split: Option<Box<SplitRequest>>,
    /// The long argument of the request that runs, which may become a value as it is.
    pub offered: Option<Arc<Vec<u8>>>,
    /// Bytes that the first request in `input` still lacks, at least.
    pub wanted: usize,
    /// How far the first request in `input` is parsed.
    pub parser: RequestParser,
    /// Bytes to send, after the first `sent` of them.
    pub out: Vec<u8>,
    /// A reply became larger than may ever be sent: what is in `out` is not sent any more.
    pub overflown: bool,
    /// The error that its command answers was counted when a command of the script answered it.
    pub error_is_counted: AtomicBool,
    /// How much of `out` is sent already.
    pub sent: usize,
    /// Bytes of messages that came into `out` since that was last empty.
    pub heard: usize,
    /// The client's share of the room for unread replies (`Server::unread`).
    pub unread: Share,
    /// The client's share of the room for requests that wait for that (`Server::unrun`).
    pub unrun: Share,
    /// The client has sent all that it will, and has replies to read before the rest of its requests runs.
    pub ended: bool,
    /// The peer cannot read its replies any more: see [`crate::worker`]'s `reading`.
    pub peer_gone: bool,
    /// When the unsent output came above the soft limit.
    pub above_soft: Option<Millis>,
    /// Bytes counted for this client under `maxmemory-clients`.
    pub accounted: usize,
    /// Killed, or chosen to be closed for what it holds: see [`crate::worker::dismiss`].
    pub gone: bool,
    /// The client is counted among those who have yet to authenticate.
    pub unauthenticated: bool,
    /// Wrong passwords that the client gave.
    pub wrong_passwords: u8,
    /// What the client did since it connected.
    pub totals: Totals,
    /// What the reactor watches for.
    pub interest: Interest,
    /// The client's input is part of the batch that runs next.
    pub batched: bool,
    /// So many requests of the client in that batch are answered already, since a script held them up.
    pub answered: usize,
    /// Whole requests of the client wait for their turn: nothing more is read until they have run.
    pub pending: bool,
    /// CLIENT PAUSE or a script holds the client's next request back.
    pub held: bool,
    /// What holds it back is a script, not a pause: its requests run even if it leaves meanwhile.
    pub is_barred: bool,
    /// Memory was used up when its request was admitted, and nothing could be evicted. Scripts go by this: a full cache is a little
    /// above its limit much of the time.
    pub lacks_memory: bool,
    /// Selected database.
    pub db: DbIndex,
    /// Protocol version.
    pub version: Version,
    /// The client has given the password, or none is needed.
    pub authenticated: bool,
    /// The client is an unauthenticated client whose certificate may say who it is; to be looked at before its first request.
    pub shows_certificate: bool,
    /// The user that the client is logged in as; `None` = the server itself, which may do everything.
    pub user: Option<Arc<User>>,
    /// The user may not do everything: each request is judged.
    pub is_limited: bool,
    /// CLIENT SETNAME.
    pub name: Vec<u8>,
    /// CLIENT SETINFO.
    pub lib: (Vec<u8>, Vec<u8>),
    /// The open transaction.
    pub multi: Option<Multi>,
    /// Set when a watched key changed.
    pub watch: Option<Arc<AtomicBool>>,
    /// Watched keys, and whether each was there when the watch began.
    pub watched: HashMap<(DbIndex, Box<[u8]>), bool>,
    /// Bytes of the names of watched keys.
    pub watched_bytes: usize,
    /// The blocked command: it waits for a key, for replicas or for the log.
    pub waiting: Option<Arc<Waiter>>,
    /// Channels, patterns and shard channels.
    pub subscriptions: [Names; 3],
    /// How much of the journal must be on disk before the output may leave, while the commit gate is closing.
    pub depends: Depends,
    /// The output waits at the commit gate; until it leaves nothing more is read or run.
    pub awaiting_commit: bool,
    /// CLIENT REPLY.
    pub reply_mode: ReplyMode,
    /// CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// CLIENT NO-EVICT.
    pub no_evict: bool,
    /// CLIENT TRACKING.
    pub tracker: Option<Arc<Tracker>>,
    /// CLIENT CACHING, for the next command.
    pub caching: Option<bool>,
    /// CLIENT CAPA REDIRECT: the client follows redirections of a server that is not in a cluster.
    pub redirects: bool,
    /// READONLY: the client reads from a replica all the same.
    pub reads_here: bool,
    /// ASKING: the next command may use a slot that this node is taking over.
    pub asking: bool,
    /// In a cluster: the output holds the reply to a write.
    pub wrote: bool,
    /// MONITOR.
    pub monitor: bool,
    /// What the client told of itself as a replica.
    pub replica_state: Option<Box<ReplicaState>>,
    /// The connection leaves the worker.
    pub departs: Option<Departure>,
    /// The client is a replica of this server.
    pub replica: bool,
    /// The connection is the link to the primary.
    pub primary: bool,
    /// Where the journal ended after the client's last write, for WAIT.
    pub last_write_end: Offset,
    /// The connection is closed when everything is sent.
    pub closing: bool,
    /// When the client connected.
    pub since: Millis,
    /// Since when the client may have to show the password.
    pub unknown_since: Millis,
    /// When the client last sent or took something, or what it waited for came.
    pub active: Millis,
    /// Names of the client's last command and of its subcommand.
    pub last_command: (&'static str, &'static str),
}

impl Client {
    /// A fresh connection.
    pub fn new(stream: Stream, id: u64, authenticated: bool, now: Millis) -> Client {
        Client {
            stream,
            id,
            input: Input::default(),
            behind: false,
            split: None,
            offered: None,
            wanted: 0,
            parser: RequestParser::default(),
            out: Vec::new(),
            overflown: false,
            error_is_counted: AtomicBool::new(false),
            sent: 0,
            heard: 0,
            unread: Share::default(),
            unrun: Share::default(),
            ended: false,
            peer_gone: false,
            above_soft: None,
            accounted: 0,
            gone: false,
            unauthenticated: false,
            wrong_passwords: 0,
            totals: Totals::default(),
            interest: Interest::Arrivals,
            batched: false,
            answered: 0,
            pending: false,
            held: false,
            is_barred: false,
            lacks_memory: false,
            db: DbIndex(0),
            version: Version::Resp2,
            authenticated,
            shows_certificate: false,
            user: None,
            is_limited: false,
            name: Vec::new(),
            lib: (Vec::new(), Vec::new()),
            multi: None,
            watch: None,
            watched: HashMap::new(),
            watched_bytes: 0,
            waiting: None,
            subscriptions: Default::default(),
            depends: Depends::default(),
            awaiting_commit: false,
            reply_mode: ReplyMode::On,
            no_touch: false,
            no_evict: false,
            tracker: None,
            caching: None,
            redirects: false,
            reads_here: false,
            asking: false,
            wrote: false,
            monitor: false,
            replica_state: None,
            departs: None,
            replica: false,
            primary: false,
            last_write_end: Offset(0),
            closing: false,
            since: now,
            unknown_since: now,
            active: now,
            last_command: ("NULL", ""),
        }
    }

    /// From now on the client has the rights of this user.
    pub fn log_in(&mut self, user: Arc<User>) {
        self.is_limited = !user.is_unlimited();
        self.user = Some(user);
    }

    /// The name of the client's user.
    pub fn username(&self) -> &[u8] {
        self.user.as_ref().map_or(larder_acl::DEFAULT, |user| user.name())
    }

    /// Notes whether the reply of a request acknowledges a write to keys. A script does so by each of its commands.
    pub fn note_write(&mut self, request: &Request<'_>) {
        let writes = request.entry.command.flags.has(Flags::WRITE) && !request.keys.is_empty();
        self.wrote |= writes || self.multi.as_ref().is_some_and(|multi| multi.writes);
    }

    /// A command has run: ASKING and CLIENT CACHING hold for the one behind them, or for a whole transaction.
    #[inline]
    pub fn end_what_held_once(&mut self, name: &str) {
        if self.multi.is_none() {
            self.asking &= name == "asking";
            if self.caching.is_some() && name != "client" {
                self.caching = None;
            }
        }
    }

    /// Whether it takes its replies quickly enough to get more of them.
    #[inline]
    pub fn takes_replies(&mut self, store: &Arc<Unread>) -> bool {
        let unsent = self.unsent();
        self.unread.has_room(store, unsent)
    }

    /// The same after some of them were sent.
    pub fn has_taken_replies(&mut self, store: &Arc<Unread>) -> bool {
        self.unread.shrink(self.unsent());
        self.takes_replies(store)
    }

    /// Writes a message behind what it is owed already, if it is one for a connection of its kind that still wants it: in
    /// RESP2 a message that was on its way when it left the channel would pass for the reply to its next command.
    pub fn push_message(&mut self, message: &Message) -> bool {
        let [channels, patterns, shards] = &self.subscriptions;
        let resp3 = self.version == Version::Resp3;
        let heard = match message {
            Message::Channel(channel, _) => channels.contains(channel),
            Message::Pattern(pattern, ..) => patterns.contains(pattern),
            Message::Shard(channel, _) => shards.contains(channel),
            Message::Invalidate(_) => resp3 || channels.contains(crate::pubsub::INVALIDATIONS),
            Message::RedirectBroken(_) => resp3,
            // Behind the answer to QUIT nothing may come: clients count replies.
            Message::Raw(_) => self.monitor && !self.closing,
        };
        if heard {
            let before = self.out.len();
            message.encode(&mut Reply::new(&mut self.out, self.version));
            self.heard += self.out.len() - before;
        }
        heard
    }

    /// How many channels, patterns and shard channels it listens to.
    pub fn subscription_count(&self) -> usize {
        self.subscriptions.iter().map(Names::len).sum()
    }

    /// The tracker that remembers the keys which the command that ran now has read, if any.
    #[inline]
    pub fn caches(&self) -> Option<&Arc<Tracker>> {
        let tracker = self.tracker.as_ref()?;
        let caches = match tracker.mode {
            Mode::Read => true,
            Mode::OptIn => self.caching == Some(true),
            Mode::OptOut => self.caching != Some(false),
            Mode::Broadcast => false,
        };
        caches.then_some(tracker)
    }

    /// `normal`, `pubsub`, `replica` or `master`, as CLIENT LIST TYPE and CLIENT KILL TYPE ask.
    pub fn kind(&self) -> &'static str {
        match () {
            () if self.replica => "replica",
            () if self.primary => "master",
            () if self.subscription_count() > 0 => "pubsub",
            () => "normal",
        }
    }

    /// Forgets what was to be sent.
    pub fn drop_output(&mut self) {
        self.out.clear();
        (self.sent, self.heard, self.above_soft) = (0, 0, None);
    }

    /// Bytes of output that wait to be sent.
    #[inline]
    pub fn unsent(&self) -> usize {
        self.out.len().saturating_sub(self.sent)
    }

    /// The same as Redis counts it: whole blocks, without what would fit into the first buffer.
    pub fn output_memory(&self) -> usize {
        self.output_blocks() * (BLOCK + BLOCK_OVERHEAD)
    }

    fn output_blocks(&self) -> usize {
        self.unsent().saturating_sub(FIRST_BUFFER).div_ceil(BLOCK)
    }

    /// Bytes that it holds, its buffers included.
    pub fn memory(&self) -> usize {
        size_of::<Client>()
            + self.input.capacity()
            + self.split.as_ref().map_or(0, |split| split.bytes.capacity())
            + self.out.capacity()
            + self.parser.memory()
            + self.multi.as_ref().map_or(0, |multi| multi.bytes)
            + self.waiting.as_ref().map_or(0, |waiter| waiter.memory())
            + self.subscriptions.iter().map(Names::memory).sum::<usize>()
            + self.watched.len() * Names::EACH
            + self.watched_bytes
            + self.name.capacity()
            + self.tracker.as_ref().map_or(0, |tracker| tracker.prefixes.memory())
    }

    /// Notes that so many commands ran; one that waits is counted when its wait ends.
    pub fn count_commands(&mut self, ran: usize) {
        self.totals.commands += ran.saturating_sub(usize::from(self.waiting.is_some())) as u64;
    }

    /// Whether it waits for a key, or for the end of a pause: no more, once somebody ended the wait, even if
    /// the answer is still on its way.
    pub fn is_blocked(&self) -> bool {
        let waits = |waiter: &Arc<Waiter>| !waiter.ended.load(Ordering::Acquire);
        self.waiting.as_ref().is_some_and(waits) || self.held
    }

    /// The letters of CLIENT LIST's `flags`.
    pub fn flags(&self) -> String {
        let dirty =
            self.watch.as_ref().is_some_and(|w| w.load(std::sync::atomic::Ordering::Acquire));
        let broken = self
            .tracker
            .as_ref()
            .is_some_and(|t| t.broken.load(std::sync::atomic::Ordering::Acquire));
        let broadcast = self.tracker.as_ref().is_some_and(|t| t.mode == Mode::Broadcast);
        let all = [
            (self.replica, 'S'),
            (self.monitor, 'O'),
            (self.primary, 'M'),
            (self.subscription_count() > 0, 'P'),
            (self.multi.is_some(), 'x'),
            (self.is_blocked(), 'b'),
            (self.tracker.is_some(), 't'),
            (broken, 'R'),
            (broadcast, 'B'),
            (dirty, 'd'),
            (self.closing, 'c'),
            (self.stream.local().starts_with('/'), 'U'),
            (self.no_evict, 'e'),
            (self.no_touch, 'T'),
        ];
        let text: String = all.iter().filter(|(on, _)| *on).map(|(_, letter)| *letter).collect();
        if text.is_empty() { "N".to_owned() } else { text }
    }

    /// The line of CLIENT LIST.
    pub fn describe(&self, now: Millis) -> String {
        let flags = self.flags();
        let redirect = self
            .tracker
            .as_ref()
            .map_or(-1, |tracker| tracker.redirect.map_or(0, |id| i64::try_from(id).unwrap_or(0)));
        let multi = self.multi.as_ref().map_or(-1, |m| i64::try_from(m.queue.len()).unwrap_or(0));
        format!(
            "id={} addr={} laddr={} fd=0 name={} age={} idle={} flags={} capa={} db={} sub={} psub={} ssub={} \
             multi={} watch={} qbuf={} qbuf-free={} argv-mem={} multi-mem={} rbs={} rbp={} obl={} oll={} omem={} \
             tot-mem={} events={} cmd={} user={} redir={} resp={} lib-name={} lib-ver={} \
             tot-net-in={} tot-net-out={} tot-cmds={}",
            self.id,
            self.stream.peer(),
            self.stream.local(),
            String::from_utf8_lossy(&self.name),
            now.since(self.since) / 1000,
            now.since(self.active) / 1000,
            flags,
            if self.redirects { "r" } else { "" },
            self.db.0,
            self.subscriptions[0].len(),
            self.subscriptions[1].len(),
            self.subscriptions[2].len(),
            multi,
            self.watched.len(),
            self.input.len(),
            self.input.capacity() - self.input.len(),
            self.parser.memory(),
            self.multi.as_ref().map_or(0, |multi| multi.bytes),
            self.out.capacity(),
            self.unsent(),
            self.unsent().min(FIRST_BUFFER),
            self.output_blocks(),
            self.output_memory(),
            self.memory(),
            match self.interest {
                Interest::Read | Interest::Arrivals | Interest::End | Interest::Hangup => "r",
                Interest::Write => "w",
                Interest::Both => "rw",
            },
            match self.last_command {
                (name, "") => name.to_owned(),
                (name, sub) => format!("{name}|{sub}"),
            },
            String::from_utf8_lossy(self.username()),
            redirect,
            if self.version == Version::Resp3 { 3 } else { 2 },
            String::from_utf8_lossy(&self.lib.0),
            String::from_utf8_lossy(&self.lib.1),
            self.totals.received,
            self.totals.sent,
            self.totals.commands,
        )
    }
}
