//! The clients with most connections and most bandwidth, now and in the last hour. Connections of one machine with the same user and
//! name count as one client. Each worker looks at its connections once a second, and at each one that it closes.

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher;
use std::net::IpAddr;

use larder_base::sort::CompactSort;
use larder_base::time::Millis;
use larder_diagnostics::clients::{BusyClient, Highest};
use larder_net::PeerAddr;
use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;

use super::peaks::{Peak, Peaks};
use crate::client::session::Session;
use crate::system::clock::Instant;

/// Beyond so many clients of a worker, names are no longer told apart. Beyond twice as many, nor are machines and users.
const GROUPS_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 64;
/// The clients that are listed for each measure.
const LISTED_MAX: usize = 12;

/// What the connections of one client have in common. `None` stands for any.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    /// The inner `None` is the Unix socket.
    host: Option<Option<IpAddr>>,
    user: Option<Vec<u8>>,
    name: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Default)]
struct Load {
    connections: u64,
    /// In a [`Tally`] since its start, and otherwise per second.
    bytes: f64,
}

/// What one worker has counted since its last report.
pub struct Tally {
    /// By a hash of the group, so that a known group needs no allocation.
    groups: HashMap<u64, (Group, Load), FxBuildHasher>,
    begun: Instant,
}

impl Default for Tally {
    fn default() -> Tally {
        Tally { groups: HashMap::default(), begun: Instant::now() }
    }
}

impl Tally {
    /// Counts the session's new bytes, and its connection if that stays open.
    pub fn count(&mut self, session: &mut Session, is_open: bool) {
        let total = session.totals.received + session.totals.sent;
        let bytes = total - std::mem::replace(&mut session.totals.listed_bytes, total);
        if !session.is_application() {
            return;
        }
        let host = match &session.remote.address {
            PeerAddr::Tcp(address) => Some(address.ip().to_canonical()),
            PeerAddr::Unix(_) => None,
        };
        let (user, name) = (short(session.username()), short(&session.name));
        for (host, user, name, groups_max) in [
            (Some(host), Some(user), Some(name), GROUPS_MAX),
            (Some(host), Some(user), None, 2 * GROUPS_MAX),
            (None, None, None, usize::MAX),
        ] {
            let id = FxBuildHasher.hash_one((host, user, name));
            if self.groups.len() < groups_max || self.groups.contains_key(&id) {
                let group = || Group { host, user: user.map(Vec::from), name: name.map(Vec::from) };
                let (_, load) = self.groups.entry(id).or_insert_with(|| (group(), Load::default()));
                load.connections += u64::from(is_open);
                load.bytes += bytes as f64;
                return;
            }
        }
    }
}

fn short(name: &[u8]) -> &[u8] {
    name.get(..NAME_BYTES_MAX).unwrap_or(name)
}

/// The reports of all workers.
#[derive(Default)]
pub struct BusyClients(Mutex<State>);

#[derive(Default)]
struct State {
    by_worker: BTreeMap<usize, Vec<(Group, Load)>>,
    /// The sums at the last tick, of the clients that lead by some measure.
    leading: BTreeMap<Group, Load>,
    connections: Peaks<Group>,
    bytes: Peaks<Group>,
}

impl BusyClients {
    /// Replaces a worker's report.
    pub fn report(&self, worker: usize, tally: Tally) {
        let seconds = tally.begun.elapsed().as_secs_f64().max(0.1);
        let per_second =
            |(group, load): (Group, Load)| (group, Load { bytes: load.bytes / seconds, ..load });
        let report = tally.groups.into_values().map(per_second).collect();
        self.0.lock().by_worker.insert(worker, report);
    }

    /// Adds the reports up. To be called once a second.
    pub fn tick(&self, now: Millis) {
        let State { by_worker, leading, connections, bytes } = &mut *self.0.lock();
        let mut sums: BTreeMap<&Group, Load> = BTreeMap::new();
        for (group, load) in by_worker.values().flatten() {
            let sum = sums.entry(group).or_default();
            sum.connections += load.connections;
            sum.bytes += load.bytes;
        }
        let mut sums: Vec<(&Group, Load)> = sums.into_iter().collect();
        leading.clear();
        let mut rank = |peaks: &mut Peaks<Group>, measure: fn(&Load) -> f64| {
            sums.compact_sort_by(|(_, a), (_, b)| measure(b).total_cmp(&measure(a)));
            let first = || sums.iter().take(LISTED_MAX);
            peaks.note(first().map(|(group, load)| (Group::clone(group), measure(load))), now);
            let is_past = |group| peaks.ranked().take(LISTED_MAX).any(|(it, _)| it == group);
            let listed = first().chain(sums.iter().filter(|(group, _)| is_past(*group)));
            leading.extend(listed.map(|(group, load)| (Group::clone(group), *load)));
            for (group, _) in peaks.ranked().take(LISTED_MAX) {
                leading.entry(group.clone()).or_default();
            }
        };
        rank(connections, |load| load.connections as f64);
        rank(bytes, |load| load.bytes);
    }

    /// The clients that lead by some measure. Their users are left out unless `shows_users`.
    pub fn list(&self, shows_users: bool) -> Vec<BusyClient> {
        let state = self.0.lock();
        let text = |name: &Vec<u8>| name.escape_ascii().to_string();
        let highest = |Peak { value, at }| Highest { value, time_ms: at.0 };
        let client = |(group, load): (&Group, &Load)| BusyClient {
            host: group.host.map(|ip| ip.map_or("Unix socket".to_owned(), |ip| ip.to_string())),
            user: group.user.as_ref().filter(|_| shows_users).map(text),
            name: group.name.as_ref().map(text),
            connections: load.connections,
            bytes_per_second: load.bytes.round(),
            most_connections: state.connections.of(group).map(highest),
            most_bytes: state.bytes.of(group).map(highest),
        };
        state.leading.iter().map(client).collect()
    }
}
