//! One connection of the cluster bus.

use larder_cluster::bus::Screen;
use larder_cluster::membership::{LinkId, SendQueue};
use larder_net::{Interest, Stream};

use super::resolver::Attempt;
use crate::system::clock::Instant;

/// A connection to another node, with what waits to be sent on it.
pub(super) struct Link {
    pub(super) id: LinkId,
    pub(super) stream: Stream,
    pub(super) queue: SendQueue,
    /// It is still connecting.
    pub(super) begun: bool,
    /// It is to be encrypted, and the two sides have not agreed on how yet. For a link that this node has made, the core hears of
    /// it after that.
    pub(super) shakes: bool,
    /// When it was made.
    pub(super) since: Instant,
    pub(super) watches: Interest,
    /// The peer's other addresses, while the link is still connecting.
    pub(super) attempt: Option<Attempt>,
    /// The check of the peer's release.
    pub(super) screen: Screen,
}

/// What a connection takes without anything to send.
pub const LINK_BYTES: usize = size_of::<Link>();
