//! The state of the regions runtime, and what the runtime needs from the rest of the server.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use larder_regions::link::{Beat, Ledger, NodeAddress};
use larder_regions::{Member, Slots};
use parking_lot::Mutex;

use crate::cluster::host::ClusterHost;
use crate::replication::primary::Primary;
use crate::system::clock::Instant;
use crate::system::log::warning;

/// The server as the regions runtime sees it.
pub trait RegionHost: ClusterHost {
    /// The runtime's state.
    fn links(&self) -> &RegionLinks;
}

/// The links of this server to other regions.
#[derive(Default)]
pub struct RegionLinks {
    /// Held while messages from any link are handled. It is taken before all other locks.
    pub(super) receiving: Mutex<()>,
    /// The situation that the ledger is about. It is locked before the ledger, and both after the applier's state.
    pub(super) situation: Mutex<Option<Situation>>,
    pub(super) ledger: Mutex<Ledger>,
    pub(super) beat: Mutex<Arc<Beat>>,
    pub(super) peers: Mutex<Vec<Arc<Peer>>>,
    /// The text of regions.conf as it was last read or written.
    pub(super) saved: Mutex<String>,
    /// Since when the wall clock differs from the time that another region has confirmed.
    pub(super) stepped: Mutex<Option<Instant>>,
    /// Held while regions.conf is composed and written.
    pub(super) writing: Mutex<()>,
    /// Why regions.conf could not be written the last time.
    pub(super) file_error: Mutex<Option<String>>,
    pub(super) claim: Mutex<Claim>,
    pub(super) reads: Mutex<Reports>,
    /// Whether the timekeeper's thread exists.
    pub(super) is_running: AtomicBool,
    /// The slots that were repaired because their data was too old.
    pub(super) stale_slots: AtomicU64,
}

/// How sure this server is that it is the region which its settings name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Claim {
    #[default]
    Confirmed,
    /// It has just stopped replicating this primary, which may still be the region.
    Promoted(Primary),
    /// It may be a copy. If it was promoted, this primary was alive then.
    Unconfirmed(Option<Primary>),
}

/// When any of this changes, the server may have lost data or changed its peers, so all links start from scratch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Situation {
    pub epoch: u64,
    pub primary_generation: u64,
    pub resets: u64,
}

/// Another region.
pub(super) struct Peer {
    pub member: Member,
    /// The region was removed or has new addresses, so its dialer must end.
    pub is_dropped: AtomicBool,
    pub sent_bytes: AtomicU64,
    pub received_bytes: AtomicU64,
    pub state: Mutex<PeerState>,
}

#[derive(Default)]
pub(super) struct PeerState {
    /// The servers that the region has named, beside the addresses in the settings.
    pub nodes: Vec<NodeAddress>,
    /// The accepted outgoing links by the receiver's incarnation, each with the number of slots left to compare.
    pub links: BTreeMap<u64, (Slots, usize)>,
    /// Why the last outgoing link ended or could not start.
    pub outgoing_error: Option<String>,
    /// Why this server last refused an incoming link.
    pub incoming_error: Option<String>,
    /// How far the region's clock is ahead.
    pub clock_offset_ms: Option<i64>,
    logged: Option<Instant>,
}

/// The latest reports of reads, for all outgoing links.
#[derive(Default)]
pub(super) struct Reports {
    pub batches: VecDeque<Arc<[Box<[u8]>]>>,
    /// The number of batches so far.
    pub count: usize,
}

impl RegionLinks {
    /// Whether this server may send to other regions.
    pub fn is_confirmed(&self) -> bool {
        *self.claim.lock() == Claim::Confirmed
    }

    pub(super) fn peer(&self, name: &str) -> Option<Arc<Peer>> {
        self.peers.lock().iter().find(|peer| peer.member.name == name).cloned()
    }
}

impl Peer {
    pub fn new(member: Member, nodes: Vec<NodeAddress>) -> Peer {
        let state = Mutex::new(PeerState { nodes, ..PeerState::default() });
        let (is_dropped, sent_bytes, received_bytes) = Default::default();
        Peer { member, is_dropped, sent_bytes, received_bytes, state }
    }

    /// Keeps the reason why an outgoing link failed, and logs it unless the same has just been logged.
    pub fn note_failure(&self, reason: String) {
        const REPEAT: Duration = Duration::from_secs(60);
        let mut state = self.state.lock();
        let words = |text: &str| text.replace(|letter: char| letter.is_ascii_digit(), "");
        let is_new = state.outgoing_error.as_deref().map(words) != Some(words(&reason));
        let line = format!("No link to region '{}': {reason}", self.member.name);
        state.outgoing_error = Some(reason);
        if is_new || state.logged.is_none_or(|then| then.elapsed() > REPEAT) {
            state.logged = Some(Instant::now());
            drop(state);
            warning(&line);
        }
    }
}
