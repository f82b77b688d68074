//! The figures of the links, for INFO and the metrics.

use std::sync::atomic::Ordering;

use larder_base::time::Millis;
use larder_regions::Member;
use larder_regions::link::BEAT;

use super::host::RegionHost;

/// A tool needs only one server of a region that answers.
const NODES_SHOWN: usize = 16;

/// The state of the exchange with another region, in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// This server is the primary of no slot, so it needs no link.
    Standby,
    /// A link is missing for some slots.
    Down,
    /// All links are open, and differences are being repaired.
    Syncing,
    /// All links are open and stream changes.
    Up,
}

impl LinkState {
    /// The word in INFO.
    pub fn name(self) -> &'static str {
        match self {
            LinkState::Standby => "standby",
            LinkState::Down => "down",
            LinkState::Syncing => "syncing",
            LinkState::Up => "up",
        }
    }
}

/// Another region as this server sees it.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    /// Its position among the other regions.
    pub number: usize,
    /// Its name.
    pub name: String,
    /// The state of the links.
    pub state: LinkState,
    /// How old a write of that region can be and still be missing here.
    pub lag_ms: Option<i64>,
    /// How far its clock is ahead.
    pub clock_offset_ms: Option<i64>,
    /// The slots that this server has yet to compare with it.
    pub slots_to_compare: usize,
    /// The keys that its comparisons have changed here.
    pub repaired_keys: u64,
    /// The bytes sent to the region.
    pub sent_bytes: u64,
    /// The bytes received from it.
    pub received_bytes: u64,
    /// Some servers that the region has named, beside the addresses in the settings.
    pub nodes: Vec<String>,
    /// Why a link is down.
    pub error: Option<String>,
}

/// All other regions.
pub fn peers(server: &dyn RegionHost, now: Millis) -> Vec<PeerStatus> {
    let peers = server.engine().regions.settings.peers().enumerate();
    peers.map(|(number, member)| peer(server, number, member, now)).collect()
}

/// The age of the oldest `settled` mark among this server's slots.
pub fn settled_age_ms(server: &dyn RegionHost, now: Millis) -> Option<i64> {
    let owned = server.links().ledger.lock().owned().clone();
    let oldest =
        server.engine().regions.marks().values_in(&owned).map(|mark| mark.settled.time()).min();
    oldest.filter(|time| time.0 > 0).map(|time| now.since(time))
}

/// The slots that were repaired because their data was too old.
pub fn stale_slots(server: &dyn RegionHost) -> u64 {
    server.links().stale_slots.load(Ordering::Relaxed)
}

fn peer(server: &dyn RegionHost, number: usize, member: &Member, now: Millis) -> PeerStatus {
    let (owned, progress) = {
        let ledger = server.links().ledger.lock();
        (ledger.owned().clone(), ledger.progress(member.id))
    };
    // A mark that is not overdue says nothing about the writes after it.
    let beat_ms = i64::try_from(BEAT.as_millis()).unwrap_or(0);
    let lag =
        |(sent, arrived): (Millis, Millis)| arrived.since(sent).max(now.since(sent) - beat_ms);
    let is_standby = server.is_replica()
        || (server.cluster().is_on() && server.cluster().table().own_slots.is_empty());
    let mut status = PeerStatus {
        number,
        name: member.name.clone(),
        state: if is_standby { LinkState::Standby } else { LinkState::Down },
        lag_ms: progress.heard.map(|heard| lag(heard).max(0)),
        clock_offset_ms: None,
        slots_to_compare: 0,
        repaired_keys: progress.repaired_keys,
        sent_bytes: 0,
        received_bytes: 0,
        nodes: Vec::new(),
        error: None,
    };
    // The links to a former address last for a moment after a change of the settings.
    let peer = server.links().peer(&member.name).filter(|peer| peer.member == *member);
    let Some(peer) = peer else { return status };
    status.sent_bytes = peer.sent_bytes.load(Ordering::Relaxed);
    status.received_bytes = peer.received_bytes.load(Ordering::Relaxed);
    let state = peer.state.lock();
    status.nodes = state.nodes.iter().take(NODES_SHOWN).map(|node| node.address.clone()).collect();
    status.clock_offset_ms = state.clock_offset_ms;
    status.slots_to_compare = state.links.values().map(|(_, left)| left).sum();
    let unlinked = state.links.values().fold(owned.clone(), |left, (slots, _)| left.without(slots));
    let or =
        |error: &Option<String>, text: &str| Some(error.clone().unwrap_or_else(|| text.into()));
    match () {
        () if is_standby => {}
        () if owned.is_empty() => status.error = or(&None, "this server does not serve its slots"),
        () if !unlinked.is_empty() => status.error = or(&state.outgoing_error, "connecting"),
        () if progress.unlinked_slots > 0 => {
            status.error = or(&state.incoming_error, "that region does not connect to this one");
        }
        () if status.slots_to_compare > 0 || !progress.is_streaming => {
            status.state = LinkState::Syncing;
        }
        () => status.state = LinkState::Up,
    }
    status
}
