//! What the core wants done. The runtime executes actions one after the other, in the order of `poll`.

use std::sync::Arc;

use larder_base::time::Millis;

use super::event::LinkId;
use crate::SlotSet;
use crate::node_id::NodeId;
use crate::replication::ReplicationId;
use crate::roster::Orders;
use crate::routing::RoutingTable;
use crate::slot_import::SlotImport;

/// One thing to do.
#[derive(Clone, Debug)]
pub enum Action {
    /// Replace nodes.conf by this text (temporary file, rename). If that fails, try again or end the process.
    Persist {
        /// The text.
        text: String,
        /// What it must outlive.
        lasting: Lasting,
        /// Later actions may make promises that rely on the text, so none may run before it is written.
        is_awaited: bool,
    },
    /// Open a connection to a peer's bus port; answer with `Connected` or `Closed`.
    Connect {
        /// Number of the new link.
        link: LinkId,
        /// Address of the peer.
        host: String,
        /// Its bus port.
        port: u16,
    },
    /// Look up the name of a seed, and answer with [`Event::Resolved`](super::Event::Resolved) if that succeeds.
    Resolve(String),
    /// Close a link and drop what was not sent. Nothing more is expected from it.
    Close(LinkId),
    /// Send a frame on a link. Put it into the link's [`SendQueue`](super::SendQueue).
    Send {
        /// The link.
        link: LinkId,
        /// The frame.
        frame: Frame,
    },
    /// Follow this primary: replicate from it, and serve no writes. Also sent when its address has changed.
    Follow {
        /// Its id.
        primary: NodeId,
        /// Address for replication.
        host: String,
        /// Client port for replication (that with TLS if `tls_replication`).
        port: u16,
    },
    /// Stop following and write an own history from here on, with the data at hand.
    BecomePrimary {
        /// The replication ID for that history; `None` stands for a random one.
        history: Option<ReplicationId>,
    },
    /// This primary has restarted or is new. Go on under this replication ID.
    NameHistory(ReplicationId),
    /// Obey these orders of no-loss mode. While they gate replies, send an [`Event::Report`](super::Event::Report) with every
    /// tick and before each command.
    Obey(Orders),
    /// Delete the keys of these slots: they belong to another shard now.
    DeleteSlots(SlotSet),
    /// An import came to nothing: delete the keys of its slots, tell the replicas, and answer with
    /// [`Event::ImportDropped`](super::Event::ImportDropped).
    DropImport(SlotImport),
    /// Delete all data (CLUSTER RESET on a replica).
    DeleteAll,
    /// The node is no longer part of its cluster (CLUSTER RESET), so it is not part of that cluster's region either, and it
    /// discards the cluster's settings.
    LeaveRegion,
    /// A member has sent another summary of its settings: see [`Core::settings_peers`](super::Core::settings_peers).
    SettingsSummaryChanged,
    /// A member has sent a message in the exchange of settings.
    SettingsReceived {
        /// The member.
        from: NodeId,
        /// The message.
        bytes: Vec<u8>,
    },
    /// A replica is about to take over because of this node's disk. Unless each write must be synced, stop holding or
    /// refusing writes for the disk. Hold new blocking pops instead.
    Drain {
        /// When that ends, unless [`Action::ResumeWrites`] comes first.
        until: Millis,
    },
    /// Answer no write before this moment; then resume by itself. Report with [`Event::Data`](super::Event::Data) once the
    /// last write is part of the offset.
    PauseWrites {
        /// End of the pause.
        until: Millis,
    },
    /// End the pause.
    ResumeWrites,
    /// Report with [`Event::Data`](super::Event::Data) as soon as the applied offset reaches this one.
    AwaitOffset(u64),
    /// Hand a message that came over the bus to this node's subscribers.
    Deliver {
        /// The sender runs Larder, and so relays its shard messages to forwarding clients itself.
        is_relayed: bool,
        /// The channel.
        channel: Vec<u8>,
        /// The message.
        message: Vec<u8>,
        /// Whether it is for subscribers of SSUBSCRIBE.
        sharded: bool,
        /// The node that has published it.
        from: NodeId,
        /// Its place among that node's messages, if it says so.
        number: Option<u64>,
    },
    /// Another node says how far its published messages have come.
    CountMessages {
        /// That node.
        from: NodeId,
        /// The numbers of its present run follow this one.
        base: u64,
        /// The last number that it has sent.
        last: u64,
    },
    /// Write a line to the server's log.
    Log(LogLevel, String),
    /// The routing table has changed.
    Route(Arc<RoutingTable>),
    /// Answer a command. All that it changed is in earlier actions.
    Reply {
        /// The number that came with the command.
        ticket: u64,
        /// A simple string (`OK`), or an error.
        result: Result<String, CommandError>,
    },
}

/// What a text of nodes.conf must outlive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lasting {
    /// This process. Another text follows within a second, for the file. So slots move without a file for each step.
    Process,
    /// The same, and the file is to have it, for whoever reads that.
    File,
    /// A power cut: sync the file before it is renamed, and the folder after. What was voted, and which epochs were taken, must
    /// never be forgotten; which slots are on the move may be.
    PowerCut,
}

/// Text of an error reply without its code word, which is always `ERR`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CommandError(pub String);

/// How important a log line is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// `debug`
    Debug,
    /// `verbose`
    Verbose,
    /// `notice`
    Notice,
    /// `warning`
    Warning,
}

/// A frame to send, shared by all links that get the same one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The bytes.
    pub bytes: Arc<[u8]>,
    /// Which frames it may overtake.
    pub lane: Lane,
}

/// Order of sending among the frames that wait on one link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Heartbeats, failures, votes, slot updates: before all messages.
    Control,
    /// Published messages.
    Messages,
}
