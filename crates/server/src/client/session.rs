//! What commands see and change of a client: its user, database, transaction, subscriptions and tracking, and the replies
//! that they wrote. A session has no socket, so a test or another protocol can run commands with one.

use std::any::Any;
use std::collections::HashMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use larder_acl::User;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_cluster::replication::{Offset, Position, ReplicaState, ReplicationId};
use larder_commands::cost::Estimate;
use larder_commands::omitted::Omitted;
use larder_commands::rules::{Rules, Special};
use larder_commands::{CommandError, Flags};
use larder_forward::sequence::{Sender, Sequence};
use larder_forward::transaction::Outlook;
use larder_forward::written::Written;
use larder_net::PeerAddr;
use larder_protocol::reply::{Reply, Version};
use larder_store::DbIndex;
use larder_store::view::HeldSlots;

use super::author::KnownAuthor;
use super::depends::Depends;
use super::dialect::Audience;
use super::names::Names;
use super::queued::Queued;
use super::relay::Relay;
use super::reserve::Guest;
use super::usage::Meter;
use crate::blocking::Waiter;
use crate::pubsub::Message;
use crate::request::Request;
use crate::tracking::{Mode, Tracker};
use crate::working_memory::backlog::Backlog;

/// Output up to this many bytes is what Redis keeps in a client's own buffer, the rest in a list.
pub(super) const FIRST_BUFFER: usize = 16 * 1024;

/// What Redis takes for 16 KiB of the list: the allocator's next size without the head, and the entry of the list.
const BLOCK: usize = 20 * 1024 - 16;
const BLOCK_OVERHEAD: usize = 40;

/// Output that no limit counts.
pub const UNCOUNTED_OUTPUT: usize = FIRST_BUFFER;

/// One client, as commands see it.
pub struct Session {
    /// Server-wide number, never used again.
    pub id: u64,
    /// Where the requests come from.
    pub remote: Remote,
    /// How the session takes part in forwarding.
    pub via: Via,
    /// The number of its stream, if it is one.
    pub stream: Option<u64>,
    /// The client of another node whose requests it carries, if that node has named it.
    pub sender: Option<Box<Sender>>,
    /// It comes through a proxy.
    pub is_proxied: bool,
    /// It is a lane of such a client, and runs only requests for this node's slots.
    pub is_lane: bool,
    /// Which requests its port takes.
    pub port: PortRole,
    /// The user, and how far the client has authenticated.
    pub login: Login,
    /// Selected database.
    pub db: DbIndex,
    /// Protocol version.
    pub version: Version,
    /// CLIENT SETNAME.
    pub name: Vec<u8>,
    /// That is the name of the status page or of a tool that only looks.
    pub is_observer: bool,
    /// How the history of keys names the client. Whoever changes its user, name or sender resets this.
    pub author: KnownAuthor,
    /// CLIENT SETINFO.
    pub lib: (Vec<u8>, Vec<u8>),
    /// What decides its dialect of search and JSON.
    pub audience: Audience,
    /// The open transaction.
    pub multi: Option<Multi>,
    /// WATCH.
    pub watches: Watches,
    /// The blocked command: it waits for a key, for replicas or for the log.
    pub waiting: Option<Arc<Waiter>>,
    /// Channels, patterns and shard channels.
    pub subscriptions: [Names; 3],
    /// CLIENT TRACKING.
    pub tracker: Option<Arc<Tracker>>,
    /// Set while its invalidations are redirected to a client of another node.
    pub relay: Option<Box<Relay>>,
    /// What the client has switched on for itself.
    pub modes: Modes,
    /// The client's part in replication.
    pub replication: ReplicationPart,
    /// Replies and messages. Commands write directly into this buffer, and the owner of the session takes them out.
    pub out: Vec<u8>,
    /// Whether `out` may be sent, and how far it was.
    pub delivery: Delivery,
    /// The state of the request that is running.
    pub running: Running,
    /// Whether the session still runs requests.
    pub life: Life,
    /// What the client did since it connected.
    pub totals: Totals,
    /// When the session began.
    pub since: Millis,
    /// When the client last sent or took something, or what it waited for came.
    pub active: Millis,
    /// Names of the client's last command and of its subcommand.
    pub last_command: (&'static str, &'static str),
}

/// The other end of a session. It chooses the address in a redirect, and names the client in logs.
#[derive(Clone, Debug)]
pub struct Remote {
    /// The client's address.
    pub address: PeerAddr,
    /// The client came over TLS.
    pub is_tls: bool,
}

/// How a session takes part in forwarding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Via {
    /// Not at all. In a cluster, the client follows redirects itself.
    Direct,
    /// The client sees the cluster as one server, and its requests are forwarded.
    Forwarding,
    /// The session is another node's link, and carries the requests that this node forwards.
    Link,
}

impl Via {
    /// Whether the connection is another node's, which forwards a client's requests.
    pub fn is_link(self) -> bool {
        self == Via::Link
    }
}

/// Which requests a session's port takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortRole {
    /// All but those for a Sentinel.
    General,
    /// No writes. Reads may use a replica's copy. The links that carry such a client's requests have this role too.
    Reader,
    /// Only those for a Sentinel.
    Sentinel,
}

/// The identity of a session.
pub struct Login {
    /// The user that the client is logged in as; `None` = the server itself, which may do everything.
    pub user: Option<Arc<User>>,
    /// The user may not do everything, so each request is checked.
    pub is_limited: bool,
    /// The client has given the password, or none is needed.
    pub authenticated: bool,
    /// The password that it has given.
    pub password: Option<larder_acl::PasswordMark>,
    /// Wrong passwords that the client gave.
    pub wrong_passwords: u8,
    /// Since when the client may have to show the password.
    pub unknown_since: Millis,
    /// The role of the client's port, once the client has authenticated and no limit concerns its requests. It caches the verdict
    /// of `dispatch::limits`, so that one comparison serves three gates.
    pub cleared: Option<PortRole>,
    /// The client came to the Sentinel port while `sentinel-anonymous` was on.
    pub is_optional: bool,
    /// How the session counts against its user's limits.
    pub standing: Standing,
    /// Its place in the reserve, if it came when `maxclients` was reached.
    pub guest: Option<Guest>,
}

/// How a session counts against the limits of its user.
pub enum Standing {
    /// Its next request decides that.
    Unknown,
    /// It counts.
    Metered(Meter),
    /// It does not count, because it is the server itself, a link of another node, or a running `larder cluster` command.
    Exempt,
}

/// The keys that a session watches.
#[derive(Default)]
pub struct Watches {
    /// Set when one of them changed.
    pub changed: Option<Arc<AtomicBool>>,
    /// The keys, and whether each existed when the watch began.
    pub keys: HashMap<(DbIndex, Box<[u8]>), bool>,
    /// Bytes of their names.
    pub bytes: usize,
    /// Further keys are watched on another node.
    pub is_remote: bool,
}

/// Independent switches that a client sets by commands.
#[derive(Default)]
pub struct Modes {
    /// CLIENT REPLY.
    pub reply_mode: ReplyMode,
    /// CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// CLIENT NO-EVICT.
    pub no_evict: bool,
    /// CLIENT CACHING, for the next command.
    pub caching: Option<bool>,
    /// CLIENT CAPA REDIRECT: the client follows redirects of a server that is not in a cluster.
    pub redirects: bool,
    /// READONLY: the client reads from a replica.
    pub reads_here: bool,
    /// ASKING: the next command may use a slot that this node is importing.
    pub asking: bool,
    /// A transaction has run SCRIPT FLUSH, which the forwarding port must still pass on to the other nodes.
    pub owes_script_flush: bool,
    /// It is a link on which another node reports its subscribers.
    pub reports_subscribers: bool,
    /// Whether a refusal halts this stream of a trunk.
    pub sequence: Sequence,
    /// MONITOR.
    pub monitor: bool,
    /// The client is a running `larder cluster` command. The cluster counts the copies of this pointer.
    pub operator: Option<Arc<()>>,
}

/// What a session is to replication.
#[derive(Default)]
pub struct ReplicationPart {
    /// Which end of a replication link the client is, if any.
    pub role: Role,
    /// What the client reported of itself as a replica.
    pub replica_state: Option<Box<ReplicaState>>,
    /// Where the journal ended after the client's last write, for WAIT.
    pub last_write_end: Offset,
    /// Where its unconfirmed writes have run, if it forwards.
    pub written: Written,
    /// The position of that last write, if this node has since left the history in which it ran.
    pub left_behind: Option<Box<LastWrite>>,
}

impl ReplicationPart {
    /// The position of the client's last write here, if the node's present history is `history`.
    pub fn last_write(&self, history: ReplicationId, shard: Option<NodeId>) -> Option<LastWrite> {
        let offset = self.last_write_end;
        let earlier = self.left_behind.as_deref().filter(|it| it.position.offset == offset);
        let present = LastWrite { position: Position { id: history, offset }, shard };
        (offset > Offset(0)).then(|| earlier.copied().unwrap_or(present))
    }

    /// This node has lost its slots.
    pub fn note_demotion(&mut self, Demotion { node, shard, history, moment }: Demotion) {
        self.written.note_demotion(self.last_write_end, node, moment);
        self.leave_history(history, shard);
    }

    /// The client's last write has run in this history and shard, which this node does not continue.
    pub fn leave_history(&mut self, history: ReplicationId, shard: Option<NodeId>) {
        self.left_behind = self.last_write(history, shard).map(Box::new);
    }
}

/// This node, just before it lost its slots.
#[derive(Clone, Copy)]
pub struct Demotion {
    /// Its ID.
    pub node: NodeId,
    /// The shard that it has led.
    pub shard: Option<NodeId>,
    /// The history that it has written.
    pub history: ReplicationId,
    /// The moment among the cluster's losses.
    pub moment: u64,
}

/// Where a session's last write is.
#[derive(Clone, Copy, Debug)]
pub struct LastWrite {
    /// Its end in the stream of its shard.
    pub position: Position,
    /// That shard. A node that has given its last slots away joins another.
    pub shard: Option<NodeId>,
}

/// What the other end of a session is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// An ordinary client.
    #[default]
    Client,
    /// A replica of this server.
    Replica,
    /// This server's primary.
    Primary,
}

/// The state of the replies in [`Session::out`].
#[derive(Default)]
pub struct Delivery {
    /// Earlier output that the connection has not taken. It is sent first.
    pub backlog: Backlog,
    /// Bytes of messages that were added since the buffer was last empty.
    pub heard: usize,
    /// A reply became larger than may ever be sent, so nothing more is sent.
    pub overflown: bool,
    /// In a cluster: one of them is the reply to a write.
    pub wrote: bool,
    /// How much of the journal must be durable before they may leave.
    pub depends: Depends,
}

/// What is known about the request that is running.
#[derive(Default)]
pub struct Running {
    /// Its long argument, which may become a value without a copy.
    pub offered: Option<Arc<Vec<u8>>>,
    /// The large values of its reply. The worker sets their limit before the request, and takes them directly after it.
    pub omitted: Omitted,
    /// Memory was used up when it was admitted, and nothing could be evicted. Scripts go by this: a full cache is a little
    /// above its limit much of the time.
    pub lacks_memory: bool,
    /// While memory is short: a read with a larger reply is taken back. It then leaves the size of its reply here.
    pub reply_room: Option<usize>,
    /// Its error was already counted, when a command of its script answered it.
    pub error_is_counted: AtomicBool,
    /// It has begun to run a script, which may have written and may answer any error.
    pub has_run_script: bool,
    /// Its pinned keys and fetched values, once the session has used the storage tier.
    pub claim: Option<Box<larder_tier::Claim>>,
    /// The state of a long command between two of its turns. Only that command knows the type.
    pub unfinished: Option<Box<dyn Any + Send + Sync>>,
    /// The time of those earlier turns.
    pub earlier_nanos: u64,
    /// The kind of thread that runs it.
    pub place: Place,
    /// What it takes along to a thread for long requests.
    pub handover: Option<Box<Handover>>,
    /// The expected size of its result, if it is long and has just been refused a thread.
    pub result_bytes: Option<usize>,
    /// The kind under which the scheduler's history notes its time.
    pub timed_as: Option<NonZeroU64>,
}

/// The kind of thread that runs a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Place {
    /// One that it cannot leave.
    #[default]
    Fixed,
    /// An event loop, which it leaves if it is long.
    EventLoop,
    /// A thread for long requests.
    Pool,
}

/// A long request on its way to another thread.
#[derive(Default)]
pub struct Handover {
    /// Its slots.
    pub slots: HeldSlots,
    /// The expected size of its result.
    pub bytes: usize,
}

impl Running {
    /// Takes the state that the request left in its last turn.
    pub fn take_unfinished<T: Any>(&mut self) -> Option<T> {
        self.unfinished.take()?.downcast().ok().map(|state| *state)
    }
}

/// The stages of a session. It only moves forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Life {
    /// It runs requests.
    Open,
    /// It runs nothing more, and ends when its replies are sent.
    Closing,
    /// It was killed or evicted, and other clients no longer see it.
    Gone,
}

/// A transaction being queued.
#[derive(Default)]
pub struct Multi {
    /// The commands, in order.
    pub queue: Vec<Queued>,
    /// Bytes that they take.
    pub bytes: usize,
    /// MULTI.INSPECT has begun it, so it only reads.
    pub is_inspection: bool,
    /// A command was refused: EXEC will refuse all.
    pub broken: bool,
    /// Why it cannot be forwarded, if that was the refusal. EXEC repeats it.
    pub refusal: Option<Box<CommandError>>,
    /// What its commands mean for forwarding, unless this node has all slots.
    pub outlook: Option<Box<Outlook>>,
    /// Some command needs memory: EXEC is refused when it is used up.
    pub needs_memory: bool,
    /// Some command may change data.
    pub writes: bool,
    /// Some command is refused while a disk fails or too few replicas are connected.
    pub stores: bool,
    /// Some command is not for a time of loading.
    pub needs_loaded: bool,
    /// Some command is not for a time in which new data is loaded beside the old.
    pub needs_settled: bool,
    /// Some command is not for a replica that has lost its primary.
    pub needs_fresh: bool,
    /// The database that the last queued SELECT chooses.
    pub selected: Option<DbIndex>,
    /// How it will run.
    pub plan: Plan,
}

/// What EXEC must know before it runs. It is gathered command by command, because a look at a whole large queue would itself be long.
#[derive(Default)]
pub struct Plan {
    /// The slots of the keys, without direct repetitions.
    pub slots: smallvec::SmallVec<[u16; 8]>,
    /// The cost that is known without the values.
    pub estimate: Estimate,
    /// The cost of some command depends on its values.
    pub depends_on_values: bool,
    /// Some command is no data command.
    pub has_control: bool,
    /// Some command runs a script.
    pub has_scripts: bool,
    /// Some command needs more than the slots of its keys.
    pub needs_exclusive: bool,
}

/// Which replies the client wants (CLIENT REPLY).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyMode {
    /// All.
    #[default]
    On,
    /// None.
    Off,
    /// Not the reply of the next command.
    SkipNext,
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
    /// The bytes in both directions that the list of busy clients has counted.
    pub listed_bytes: u64,
    /// The keys that the earlier parts of its running invalidation have deleted.
    pub invalidated: u64,
}

impl Session {
    /// A new session in database 0.
    pub fn new(id: u64, remote: Remote, authenticated: bool, now: Millis) -> Session {
        Session {
            id,
            remote,
            via: Via::Direct,
            stream: None,
            sender: None,
            is_proxied: false,
            is_lane: false,
            port: PortRole::General,
            login: Login {
                user: None,
                is_limited: false,
                authenticated,
                password: None,
                wrong_passwords: 0,
                unknown_since: now,
                cleared: authenticated.then_some(PortRole::General),
                is_optional: false,
                standing: Standing::Exempt,
                guest: None,
            },
            db: DbIndex(0),
            version: Version::Resp2,
            name: Vec::new(),
            is_observer: false,
            author: KnownAuthor::default(),
            lib: (Vec::new(), Vec::new()),
            audience: Audience::default(),
            multi: None,
            watches: Watches::default(),
            waiting: None,
            subscriptions: Default::default(),
            tracker: None,
            relay: None,
            modes: Modes::default(),
            replication: ReplicationPart::default(),
            out: Vec::new(),
            delivery: Delivery::default(),
            running: Running::default(),
            life: Life::Open,
            totals: Totals::default(),
            since: now,
            active: now,
            last_command: ("NULL", ""),
        }
    }

    /// Runs nothing more, and ends once the replies are sent.
    pub fn close(&mut self) {
        self.life = self.life.max(Life::Closing);
    }

    /// Whether its request has just found that it must wait for the storage tier.
    #[inline]
    pub fn must_park(&self) -> bool {
        self.running.claim.as_ref().is_some_and(|claim| claim.waiter.is_some())
    }

    /// Whether the session runs no more requests.
    #[inline]
    pub fn is_closing(&self) -> bool {
        self.life != Life::Open
    }

    /// Whether the session was killed or evicted.
    #[inline]
    pub fn is_gone(&self) -> bool {
        self.life == Life::Gone
    }

    /// Whether the reply of the command that begins now is wanted; moves CLIENT REPLY SKIP on.
    #[inline]
    pub fn takes_reply(&mut self) -> bool {
        match self.modes.reply_mode {
            ReplyMode::On => true,
            ReplyMode::Off => false,
            ReplyMode::SkipNext => {
                self.modes.reply_mode = ReplyMode::On;
                false
            }
        }
    }

    /// `normal`, `pubsub`, `replica` or `master`, as CLIENT LIST TYPE and CLIENT KILL TYPE ask.
    pub fn kind(&self) -> &'static str {
        match self.replication.role {
            Role::Replica => "replica",
            Role::Primary => "master",
            Role::Client if self.subscription_count() > 0 => "pubsub",
            Role::Client => "normal",
        }
    }

    /// The reply that begins at `start` ends the client's WAIT, if it has one.
    pub fn note_confirmation(&mut self, start: usize) {
        let ReplicationPart { written, last_write_end, .. } = &mut self.replication;
        if written.waits() {
            written.end_wait(*last_write_end, self.out.get(start..).unwrap_or_default());
        }
    }

    /// Whether all shards would judge their parts of a write alike.
    pub fn may_split_writes(&self) -> bool {
        self.login.user.as_ref().is_none_or(|user| user.treats_keys_alike())
    }

    /// From now on the client has the rights of this user.
    pub fn log_in(&mut self, user: Arc<User>) {
        // An exemption rests on the user's rights, and a meter only on its name.
        let keeps_standing =
            self.login.user.as_ref().is_some_and(|old| match self.login.standing {
                Standing::Exempt => Arc::ptr_eq(old, &user),
                Standing::Unknown | Standing::Metered(_) => old.name() == user.name(),
            });
        if !keeps_standing {
            self.set_standing(Standing::Unknown);
        }
        self.login
            .password
            .take_if(|_| self.login.user.as_ref().is_none_or(|it| it.name() != user.name()));
        self.login.cleared = None;
        self.login.is_limited = !user.is_unlimited();
        self.login.user = Some(user);
        self.author.forget();
    }

    /// Gives the client a name, or none with an empty one.
    pub fn set_name(&mut self, name: Vec<u8>) {
        self.is_observer = larder_diagnostics::observers::is_named(&name);
        self.name = name;
        self.author.forget();
    }

    /// Changes which requests the session may send.
    pub fn set_port(&mut self, port: PortRole) {
        (self.port, self.login.cleared) = (port, None);
    }

    /// Changes how the session counts against its user's limits. The requests so far stay with the former user.
    pub fn set_standing(&mut self, standing: Standing) {
        self.report_requests();
        (self.login.standing, self.login.cleared) = (standing, None);
    }

    /// The session's share in its user's limits and figures, if it counts.
    pub fn meter(&self) -> Option<&Meter> {
        match &self.login.standing {
            Standing::Metered(meter) => Some(meter),
            Standing::Unknown | Standing::Exempt => None,
        }
    }

    /// The same, to be charged.
    pub fn meter_mut(&mut self) -> Option<&mut Meter> {
        match &mut self.login.standing {
            Standing::Metered(meter) => Some(meter),
            Standing::Unknown | Standing::Exempt => None,
        }
    }

    /// Adds the session's latest requests to the figures of its user. This happens when somebody asks, not for each request.
    pub fn report_requests(&self) {
        self.meter().inspect(|meter| meter.report(self.totals.commands));
    }

    /// Whether the session's requests are charged against a `max-rate`.
    pub fn has_rate(&self) -> bool {
        self.meter().is_some_and(Meter::has_rate)
    }

    /// Has the next request pass the gate of the limits again, if the user has been given a rate.
    pub fn review_limits(&mut self) {
        self.login.cleared = self.login.cleared.filter(|_| !self.has_rate());
    }

    /// Whether the client runs on this machine. Anybody may be behind a proxy.
    pub fn is_local(&self) -> bool {
        self.remote.address.is_local() && !self.is_proxied
    }

    /// The address and the name of the client that has sent the requests, also if another node has forwarded them.
    pub fn real_client(&self) -> (String, &[u8]) {
        match &self.sender {
            Some(sender) => (sender.address.clone(), &sender.name),
            None => (self.remote.address.to_string(), &self.name),
        }
    }

    /// Whether the other end is neither a server, nor an observer, nor a running `larder cluster` command.
    pub fn is_application(&self) -> bool {
        self.via != Via::Link
            && !self.is_lane
            && self.replication.role == Role::Client
            && self.modes.operator.is_none()
            && !self.is_observer
    }

    /// The name of the client's user.
    pub fn username(&self) -> &[u8] {
        self.login.user.as_ref().map_or(larder_acl::DEFAULT, |user| user.name())
    }

    /// Notes whether the reply of a request acknowledges a write to keys. A script does so by each of its commands.
    pub fn note_write(&mut self, request: &Request<'_>) {
        let writes = request.entry.command.flags.has(Flags::WRITE) && !request.keys.is_empty();
        self.delivery.wrote |= writes || self.multi.as_ref().is_some_and(|multi| multi.writes);
    }

    /// A command has run: ASKING and CLIENT CACHING hold for the one behind them, or for a whole transaction.
    #[inline]
    pub fn end_what_held_once(&mut self, rules: &Rules) {
        if self.multi.is_none() {
            self.modes.asking &= rules.has(Special::Asks);
            if self.modes.caching.is_some() && !rules.has(Special::KeepsCaching) {
                self.modes.caching = None;
            }
        }
    }

    /// Writes a message behind what it is owed already, if it is one for a connection of its kind that still wants it: in
    /// RESP2 a message that was on its way when it left the channel would pass for the reply to its next command.
    pub fn push_message(&mut self, message: &Message) -> bool {
        let [channels, patterns, shards] = &self.subscriptions;
        // A link tells pushes from replies by their first byte, whichever version its replies have.
        let version = if self.via == Via::Link { Version::Resp3 } else { self.version };
        let resp3 = version == Version::Resp3;
        let heard = match message {
            Message::Channel(channel, _) => channels.contains(channel),
            Message::Pattern(pattern, ..) => patterns.contains(pattern),
            Message::Shard(channel, _) => shards.contains(channel),
            Message::Invalidate(_) | Message::Gathered(_) => {
                resp3 || channels.contains(crate::pubsub::INVALIDATIONS)
            }
            Message::RedirectBroken(_) => resp3,
            Message::Relayed(inner) => {
                return self.relay.as_mut().map(|relay| relay.push(inner)).is_some();
            }
            // Behind the answer to QUIT nothing may come: clients count replies.
            Message::Raw(_) => self.modes.monitor && !self.is_closing(),
        };
        if heard {
            let before = self.out.len();
            message.encode(&mut Reply::new(&mut self.out, version));
            self.delivery.heard += self.out.len() - before;
        }
        heard
    }

    /// The tracker through which this link brings another node's invalidations to a client here.
    pub fn relaying_tracker(&self) -> Option<&Arc<Tracker>> {
        self.tracker.as_ref().filter(|it| self.via == Via::Link && it.redirect.is_some())
    }

    /// A blocked request is going to run again. Its reply stays unwanted if it was so.
    pub fn keep_unheard(&mut self, waiter: &Waiter) {
        let is_unheard = waiter.unheard.load(std::sync::atomic::Ordering::Relaxed);
        if is_unheard && self.modes.reply_mode == ReplyMode::On {
            self.modes.reply_mode = ReplyMode::SkipNext;
        }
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
            Mode::OptIn => self.modes.caching == Some(true),
            Mode::OptOut => self.modes.caching != Some(false),
            Mode::Broadcast => false,
        };
        caches.then_some(tracker)
    }

    /// Bytes of output that wait to be sent.
    #[inline]
    pub fn unsent(&self) -> usize {
        self.out.len().wrapping_add(self.delivery.backlog.len())
    }

    /// The same as Redis counts it: whole blocks, without what would fit into the first buffer.
    pub fn output_memory(&self) -> usize {
        self.output_blocks() * (BLOCK + BLOCK_OVERHEAD)
    }

    pub(super) fn output_blocks(&self) -> usize {
        self.unsent().saturating_sub(FIRST_BUFFER).div_ceil(BLOCK)
    }

    /// Notes a command that the client's script has called. It is no request of the user.
    pub fn count_script_call(&mut self) {
        self.totals.commands += 1;
        if let Some(meter) = self.meter_mut() {
            meter.skip();
        }
    }

    /// Notes that so many commands ran; one that waits is counted when its wait ends.
    pub fn count_commands(&mut self, ran: usize) {
        self.totals.commands += ran.saturating_sub(usize::from(self.waiting.is_some())) as u64;
    }
}
