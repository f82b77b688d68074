//! What a process has under way in no-loss mode: replies at its gate, links with credentials, and the two sides of a move.

use std::collections::VecDeque;

use super::journal::{Key, Write};
use crate::roster::Credentials;
use crate::slot_import::SlotImport;

/// A reply that waits at the gate.
#[derive(Clone, Copy, Debug)]
pub struct Reply {
    pub key: Key,
    pub is_write: bool,
    /// The node's last record when the request had run.
    pub last: Write,
    /// The last value that any client had been told of when the request began.
    pub floor: usize,
    pub began: i64,
    /// It began while the node was in no-loss mode.
    pub is_gated: bool,
}

/// The offsets that a replica has applied and synced.
pub type Offsets = (u64, Option<u64>);

/// The replica's end of a link with credentials.
#[derive(Clone, Copy, Debug)]
pub struct Uplink {
    /// The ticket with which it has got its credentials. It identifies the link.
    pub ticket: u64,
    pub sent: Option<Offsets>,
}

/// The primary's end.
#[derive(Clone, Debug)]
pub struct Downlink {
    pub replica: usize,
    pub ticket: u64,
    pub credentials: Credentials,
    /// The acknowledgements in the socket, each with the moment of its arrival.
    pub socket: VecDeque<(i64, Offsets)>,
}

/// One side of a move.
#[derive(Clone, Debug)]
pub struct Job {
    pub about: SlotImport,
    /// The machine on the other side.
    pub peer: usize,
    pub stage: Stage,
    pub gives_up_at: i64,
}

/// The stages in their order. A number is the ticket of a command to the core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The source has paused the slot's writes, and has sent the key.
    Paused,
    Beginning {
        ticket: u64,
        value: usize,
    },
    Preparing(u64),
    /// The target waits for the source's grant.
    Prepared,
    Offering(u64),
    /// Either side waits for the keepers.
    Undecided,
}

/// What the two sides tell each other.
#[derive(Clone, Debug)]
pub struct Message {
    pub arrival: i64,
    pub from: usize,
    pub about: SlotImport,
    pub content: Content,
}

#[derive(Clone, Copy, Debug)]
pub enum Content {
    Key(usize),
    Prepared,
    Granted,
}
