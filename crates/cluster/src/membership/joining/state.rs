//! The state of what a cluster does by itself: finding its seeds, replacing lost nodes, keeping removed nodes out, and balancing.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use larder_base::time::Millis;
use sha2::{Digest, Sha256};

use super::balance_plan::Cure;
use crate::bus::{Address, Message, Nonces, Token};
use crate::membership::event::LinkId;
use crate::membership::node::NodeKey;
use crate::node_id::NodeId;

/// The search for other nodes among the seeds.
#[derive(Clone, Debug, Default)]
pub(super) struct Seeds {
    /// Handshakes that this node began.
    pub calls: BTreeMap<LinkId, Call>,
    /// The challenges that this node sent as a seed. Each can be answered once.
    pub challenges: BTreeMap<LinkId, Token>,
    /// When the seeds were last looked up.
    pub searched: Option<Millis>,
    /// Searches since this node last reached all members.
    pub searches: u32,
    /// The seeds have had time to answer since the start.
    pub were_asked: bool,
    /// After joining through a seed: the last moment at which some primary could not have invited this node.
    pub joined: Option<Millis>,
    /// When a failed handshake was last logged.
    pub warned: Option<Millis>,
    /// Random bits that no message reveals.
    nonce_key: Token,
    nonces_drawn: u64,
}

impl Seeds {
    pub fn new(nonce_key: Token) -> Seeds {
        Seeds { nonce_key, ..Seeds::default() }
    }

    /// Returns a nonce that no other node can predict.
    pub fn draw_nonce(&mut self) -> Token {
        self.nonces_drawn += 1;
        let keyed = Sha256::new().chain_update(self.nonce_key);
        keyed.chain_update(self.nonces_drawn.to_be_bytes()).finalize().into()
    }
}

/// A handshake with one address of a seed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub address: SocketAddr,
    /// Set once this node has sent its proof.
    pub nonces: Option<Nonces>,
}

/// The unknown nodes that have greeted this one under `cluster-require-secret`.
#[derive(Clone, Debug, Default)]
pub(super) struct Admission {
    /// The proofs under way, by the link that this node has opened for each.
    pub inquiries: BTreeMap<LinkId, Inquiry>,
    /// The nodes that have proved the secret, by the link on which they greeted.
    pub proven: BTreeMap<LinkId, Applicant>,
}

/// The identity that an unknown node claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Applicant {
    pub id: NodeId,
    pub host: Address,
    pub bus_port: u16,
}

/// A PING or MEET that waits for its sender's proof.
#[derive(Clone, Debug)]
pub(super) struct Inquiry {
    pub applicant: Applicant,
    pub greeting: Message,
    pub greeted_on: LinkId,
    /// Set once this node has sent its own proof.
    pub nonces: Option<Nonces>,
}

/// What operators have removed and added again.
#[derive(Clone, Debug, Default)]
pub(super) struct Removals {
    /// This node was reset, and has not been added to a cluster since.
    pub has_left: bool,
    /// Until when this node, which was added again, may still be banned by members.
    pub returning_until: Option<Millis>,
    /// Nodes that must not return by themselves, oldest first.
    pub removed: VecDeque<NodeId>,
    /// Digests of their names or addresses. An empty node that turns up there does not join by itself.
    pub places: VecDeque<u64>,
    /// The digests of the nodes that were forgotten lately. Their removal is announced only afterwards.
    pub forgotten_places: BTreeMap<NodeId, u64>,
    /// The member whose last answer has said that this node is removed.
    pub reported_by: Option<NodeKey>,
    /// Nodes that were added again, and until when other members may still spread their old ban.
    pub readmitted: BTreeMap<NodeId, Millis>,
}

/// A new node that takes a missing replica's place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Replacement {
    pub newcomer: NodeKey,
    /// The failed node that is forgotten afterwards.
    pub lost: Option<NodeKey>,
}

/// How far a replica is with its part in balancing.
#[derive(Clone, Debug, Default)]
pub(super) struct Balance {
    /// The state of the cluster at the last review.
    pub fingerprint: Option<u64>,
    pub stage: BalanceStage,
    /// Failovers that this replica has tried in a row, and when it may try the next one.
    pub attempts: u32,
    pub next_attempt: Option<Millis>,
    /// The last logged reason for waiting.
    pub obstacle: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub(super) enum BalanceStage {
    /// This replica has nothing to do until the cluster changes.
    #[default]
    Idle,
    /// The cluster has not changed since this moment.
    Waiting { since: Millis },
    /// This replica has the next step, and tries it at `due`.
    Planned { cure: Cure, due: Millis },
    /// All nodes were pinged at this moment.
    Asking { cure: Cure, since: Millis },
}
