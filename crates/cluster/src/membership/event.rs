//! What the core is told: time, links, frames, the state of the data plane, and operators' commands.

use std::net::IpAddr;

use larder_base::time::Millis;

use super::settings::Settings;
use crate::SlotSet;
use crate::bus::SettingsSummary;
use crate::node_id::NodeId;
use crate::replication::{Position, ReplicationId, Source};
use crate::roster::Report;
use crate::slot_import::SlotImport;

/// A connection on the cluster bus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LinkId {
    /// One that this node opened after [`Action::Connect`](super::Action::Connect). The core numbers it.
    Outbound(u64),
    /// One that the runtime accepted on the bus port. The runtime numbers it, never twice the same.
    Inbound(u64),
}

/// Everything that can make the core act.
#[derive(Clone, Debug)]
pub enum Event {
    /// Time has passed. Send one every [`TICK_MS`](super::TICK_MS) milliseconds at the latest.
    Tick,
    /// The options were changed (CONFIG SET).
    Configure(Box<Settings>),
    /// The addresses of the name in an [`Action::Resolve`](super::Action::Resolve).
    Resolved(String, Vec<IpAddr>),
    /// An outbound link was established.
    Connected(LinkId),
    /// An outbound link was refused: the peer's machine answers, and nobody listens on the port there.
    Refused(LinkId),
    /// A link is gone: it could not be established, or it failed. Not sent for links that the core closed
    /// itself.
    Closed(LinkId),
    /// The peer has closed a link in order: reading reached the end of the stream. A reset is [`Event::Closed`].
    Ended(LinkId),
    /// The runtime closed a link because its [`SendQueue`](super::SendQueue) was full.
    Overflowed(LinkId),
    /// A peer connected to the bus port.
    Accepted {
        /// Number of the link; always [`LinkId::Inbound`].
        link: LinkId,
        /// Address of the peer.
        peer: IpAddr,
        /// Address of this node that the peer connected to.
        local: IpAddr,
    },
    /// Bytes came on a link, cut anywhere. The core puts frames together itself, within bounds.
    Received {
        /// The link.
        link: LinkId,
        /// What came.
        bytes: Vec<u8>,
    },
    /// State of the data plane. Send one with every tick, one at once when the replication link goes up or down (and before it
    /// is opened again), one before each [`Command`], and one at once after [`Action::PauseWrites`](super::Action::PauseWrites)
    /// took effect and when the offset of [`Action::AwaitOffset`](super::Action::AwaitOffset) is reached.
    Data(DataReport),
    /// The save has ended during which [`Core::handle_unsaved`](super::Core::handle_unsaved) was called.
    Saved,
    /// A client waits for this primary's replicas. They get a heartbeat, because any packet makes them apply their stream at once.
    WakeReplicas,
    /// In no-loss mode: how far the replicas of this primary are.
    Report(Report),
    /// On a replica: the replication link has reached this server. Send an [`Event::Data`] before, and call
    /// [`Core::check_source`](super::Core::check_source) afterwards.
    Source(Source),
    /// The server is asked to shut down, or goes on after all.
    Shutdown(ShutdownStep),
    /// A client published a message that the other nodes' subscribers are to get.
    Publish {
        /// The channel.
        channel: Vec<u8>,
        /// The message.
        message: Vec<u8>,
        /// SPUBLISH: only this shard's nodes get it.
        sharded: bool,
        /// Its place among this node's messages for all nodes.
        number: Option<u64>,
    },
    /// On a replica: what its primary does with a slot (CLUSTER SETSLOT in the replication stream).
    PrimarySetSlot(u16, SlotChange),
    /// On a replica: which slots were on the move when its primary made the copy that this replica has loaded, as
    /// [`RoutingTable::open_slots`](crate::routing::RoutingTable::open_slots) writes it.
    PrimaryOpenSlots(String),
    /// On a replica: its primary begins to take slots in whole.
    PrimaryImports(SlotImport),
    /// On a replica: such an import ends. All data is there and the primary is about to claim the slots, or it came to nothing.
    PrimaryEndsImport {
        /// Its name.
        name: NodeId,
        /// The slots are the primary's.
        complete: bool,
    },
    /// On a replica: a full sync may have brought keys of these slots, which had already left the shard.
    PrimaryDeparted(SlotSet),
    /// The keys of [`Action::DropImport`](super::Action::DropImport) are deleted.
    ImportDropped(NodeId),
    /// The summary of this node's settings, for all further messages.
    AnnounceSettings {
        /// The summary.
        summary: SettingsSummary,
        /// All members get a heartbeat now.
        is_urgent: bool,
    },
    /// A message in the exchange of settings is to be sent. It is lost if there is no link.
    SendSettings {
        /// The member.
        to: NodeId,
        /// The message.
        bytes: Vec<u8>,
    },
    /// A test wants something to go wrong.
    Fault(Fault),
    /// CONFIG RESETSTAT.
    ResetStats,
    /// An operator's command.
    Command {
        /// Comes back in [`Action::Reply`](super::Action::Reply).
        ticket: u64,
        /// The command.
        command: Command,
    },
}

/// How a shutdown concerns the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownStep {
    /// It begins, and a primary hands its slots over first: see [`Core::is_handing_over`](super::Core::is_handing_over).
    HandOver,
    /// It begins without a handover.
    Begun,
    /// It does not take place.
    Aborted,
}

/// State of the data plane.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataReport {
    /// The unsharded databases; `None` leaves the list in nodes.conf as it is.
    pub unsharded: Option<larder_base::DatabaseSet>,
    /// Routing slots that hold keys. The table is kept up to date by the data plane, so the report costs a copy of 2 KiB.
    pub slots_with_keys: SlotSet,
    /// Replication offset: on a primary the end of its stream; on a replica what it has applied, also while the link is
    /// down, and 0 until its first full synchronisation with anybody is complete.
    pub offset: u64,
    /// The replication ID that `offset` belongs to.
    pub history: Option<ReplicationId>,
    /// The histories that `history` has continued, each with the last offset that they share.
    pub ancestors: Vec<Position>,
    /// On a replica without a link: an offset after which its history has changed no data.
    pub quiet_since: Option<u64>,
    /// The position that the files named from which this process loaded its data.
    pub loaded: Option<Position>,
    /// Whether this process has accepted a write of a client.
    pub written: bool,
    /// On a replica: host and port of the node that it copies from, as [`Action::Follow`](super::Action::Follow) named them.
    pub source: Option<(String, u16)>,
    /// On a replica: whether it is connected to that node and in step with the stream.
    pub primary_link_up: bool,
    /// On a replica: when its primary last sent something; `None` if it never did.
    pub primary_last_heard: Option<Millis>,
    /// Whether writes are paused for a manual failover, so that `offset` does not grow any more.
    pub writes_paused: bool,
    /// Whether a `larder cluster` command is connected.
    pub operator_present: bool,
    /// Whether every write is synced to the AOF (`appendfsync always`).
    pub syncs: bool,
    /// Whether the AOF is on and has its base.
    pub has_aof: bool,
    /// Whether the AOF is on and has no base yet.
    pub lacks_aof_base: bool,
    /// Whether the disk is full. Unlike one that hangs or fails, it can still save a vote.
    pub is_disk_full: bool,
    /// For how many milliseconds a disk that hangs, fails or is full has kept writes from being acknowledged.
    pub disk_fault_ms: Option<i64>,
    /// On a primary: whether it has replicas, and all have lately been given each write before its reply.
    pub replicas_keep_up: bool,
    /// On a primary: whether no replica has acknowledged what this node had a second ago.
    pub has_unreplicated_writes: bool,
    /// On a replica: when the client port of its primary last accepted or held a connection that has not led to a sync.
    pub primary_reached: Option<Millis>,
    /// Whether this replica's AOF has fallen behind, in this process or before it started, and has not caught up since.
    pub has_stale_files: bool,
    /// Whether the last attempt to save nodes.conf has failed, or hangs.
    pub cannot_save: bool,
    /// The most that the node's options or the cluster's settings keep on disk.
    pub persistence: Persistence,
    /// What keeps requests from completing, however briefly so far.
    pub stall: Option<Stall>,
    /// On a primary: when a replica last sent something.
    pub replica_heard: Option<Millis>,
}

/// What outlasts a crash of all nodes. A greater value is more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Persistence {
    /// No data.
    None,
    /// The snapshots of save points.
    Snapshots,
    /// An AOF.
    #[default]
    Aof,
}

/// A time in which requests do not complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall {
    /// The reason.
    pub cause: StallCause,
    /// The time since the worker was asked, or since the script began.
    pub age_ms: i64,
    /// How much of that time counts against the node.
    pub lasted_ms: i64,
}

/// Why requests do not complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StallCause {
    /// A worker does not answer its probe.
    Worker,
    /// A script that has written has other clients refused.
    Script,
}

impl DataReport {
    /// The report for [`Core::while_loading`](super::Core::while_loading). Any slot may turn out to have keys.
    #[must_use]
    pub fn while_loading(cannot_save: bool) -> DataReport {
        DataReport { slots_with_keys: SlotSet::all(), cannot_save, ..DataReport::default() }
    }
}

/// A subcommand of CLUSTER that changes something. Node ids are as the user typed them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// `MEET ip port [bus-port]`.
    Meet {
        /// IP address.
        host: String,
        /// Client port.
        port: i64,
        /// Bus port; `None`: the client port + 10000.
        bus_port: Option<i64>,
    },
    /// `ADDSLOTS`, `ADDSLOTSRANGE`: ranges, both ends included.
    AddSlots(Vec<(u16, u16)>),
    /// `DELSLOTS`, `DELSLOTSRANGE`.
    DelSlots(Vec<(u16, u16)>),
    /// `FLUSHSLOTS`.
    FlushSlots,
    /// `SETSLOT slot ...`.
    SetSlot(u16, SlotChange),
    /// `REPLICATE node-id`.
    Replicate(String),
    /// `REPLICATE NO ONE`: a replica becomes a primary without slots or data.
    Detach,
    /// `FAILOVER [FORCE|TAKEOVER]`.
    Failover(FailoverKind),
    /// `FORGET node-id`.
    Forget(String),
    /// `RESET [HARD|SOFT]`.
    Reset {
        /// Also forget the own id and all epochs.
        hard: bool,
    },
    /// `SET-CONFIG-EPOCH epoch`.
    SetConfigEpoch(i64),
    /// `BUMPEPOCH`.
    BumpEpoch,
    /// `SAVECONFIG`.
    SaveConfig,
    /// `KEEPERS ON|OFF`.
    Keepers(bool),
    /// `KEEPERS ACCEPT-LOSS`: switches keepers and no-loss mode off, although no majority of the keepers answers.
    AbandonKeepers,
    /// `NO-LOSS ON|OFF`.
    NoLoss(bool),
    /// This replica connects to its primary. The reply is its [`Credentials`](crate::roster::Credentials), or empty outside
    /// of no-loss mode.
    BeginLink,
    /// On the source of a move, whose writes are paused: hand the slots over when the target asks for them. While keepers are
    /// on, it also stops serving the slots.
    OfferSlots {
        /// The move.
        about: SlotImport,
        /// The node that is to get the slots.
        target: NodeId,
    },
    /// Slots begin to come here whole. The runtime copies their keys once this has succeeded.
    BeginImport(SlotImport),
    /// All their data is here. The runtime asks the source to grant the move once this has succeeded.
    PrepareImport(NodeId),
    /// The source has granted the move: request the slots. The routing table shows when they are this node's.
    FinishImport(NodeId),
    /// It comes to nothing.
    DropImport(NodeId),
    /// On the source: call off a move that was granted. Writes may resume once this has succeeded.
    KeepSlots {
        /// The node that was to get the slots.
        target: NodeId,
        /// The slots.
        slots: SlotSet,
    },
}

/// What SETSLOT does with a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotChange {
    /// `MIGRATING node-id`.
    Migrating(String),
    /// `IMPORTING node-id`.
    Importing(String),
    /// `STABLE`.
    Stable,
    /// `NODE node-id`.
    Node(String),
}

/// The forms of CLUSTER FAILOVER.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverKind {
    /// The primary pauses its writes, the replica catches up and asks for votes.
    Coordinated,
    /// `FORCE`: as if the primary had failed, with votes.
    Force,
    /// `TAKEOVER`: without votes. While keepers are on, it is the same as `FORCE`.
    Takeover,
    /// `TAKEOVER ACCEPT-LOSS`: in no-loss mode, even if this node lacks acknowledged writes.
    AcceptLoss,
}

/// One thing that goes wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Messages of the kind with this number are lost when they arrive; of every kind with -2, of none with -1.
    Lose(i64),
    /// With such a message its link breaks.
    CloseOnLoss(bool),
    /// Links that are gone are not opened again.
    NoReconnection(bool),
    /// Nodes are pinged only when their time has come.
    NoRandomPings(bool),
    /// The links with a node break.
    Cut {
        /// Its id, or `all`.
        node: String,
        /// That to the node.
        to: bool,
        /// That from the node.
        from: bool,
    },
}
