//! What becomes of a trunk on which nothing arrives. TCP loses nothing in a cut, so the trunk is kept while its node may still
//! have the streams. A job that is under way on it would be lost with the trunk.

use larder_base::address::Address;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_forward::trunk::Frame;
use larder_forward::trunk::proxied::Standing;

use crate::trunks::Trunk;
use crate::{Action, ClientId, Proxy, TICK_MS, TrunkId};

/// A node doubts the requests that end a silence of a second, which costs a round trip.
const PING_MS: i64 = 500 - TICK_MS / 2;
/// A trunk is given up after this long. TCP can take as long again as a cut to revive it, and a node may be in a long command.
const SILENT_MS_MAX: i64 = 60_000;

impl Proxy {
    pub(crate) fn review_trunks(&mut self) {
        self.drop_failed_nodes();
        let now = self.now;
        for id in self.trunks.keys().copied().collect::<Vec<_>>() {
            let Some(trunk) = self.trunks.get_mut(&id) else { continue };
            let liveness = &mut trunk.liveness;
            if liveness.owed_since.is_some_and(|since| now.since(since) >= SILENT_MS_MAX) {
                self.lose(id, "it does not answer");
                continue;
            }
            if now.since(liveness.pinged_at) >= PING_MS {
                liveness.pinged_at = now;
                liveness.owed_since.get_or_insert(now);
                Frame::Ping.encode(0, trunk.output(id, &mut self.unflushed));
            }
            self.turn_away_from_cut(id);
            self.release_if_unused(id);
        }
    }

    /// A dial that began at that moment has not reached this address. That says nothing about the node if the proxy's own machine was
    /// cut off during any part of it.
    pub(crate) fn note_unreachable(&mut self, address: &Address, dialed_at: Millis) {
        let now = self.now;
        // A dial may fail at once, between two pings.
        let heard_since = dialed_at.min(now.saturating_add(-PING_MS));
        let has_answered = |it: &Trunk| {
            it.address != *address
                && !it.is_silent(now)
                && it.liveness.answers_since <= dialed_at
                && it.liveness.heard_at >= heard_since
        };
        let is_only_one = self.trunks.values().any(has_answered);
        for trunk in self.trunks.values_mut().filter(|it| it.address == *address) {
            trunk.liveness.is_cut = is_only_one && trunk.is_silent(now);
        }
    }

    /// Closes the clients that send requests to a node which only this machine cannot reach, so that they go on through another
    /// one. A client that has sent nothing since the cut keeps waiting, because its job or its messages may be under way.
    fn turn_away_from_cut(&mut self, id: TrunkId) {
        let Some(trunk) = self.trunks.get(&id).filter(|it| it.liveness.is_cut) else { return };
        let has_asked = |client: &ClientId| {
            trunk.liveness.has_cut_off(self.clients.get(client).and_then(|it| it.unanswered_since))
        };
        let clients: Vec<ClientId> = trunk.streams.values().copied().filter(has_asked).collect();
        if !clients.is_empty() {
            self.actions.push_back(Action::Warning(format!(
                "The node {} cannot be reached, while others can. Clients closed: {}.",
                trunk.address,
                clients.len()
            )));
        }
        clients.into_iter().for_each(|client| self.dismiss(client));
    }

    /// A node has named its run, so its streams of any other run are gone.
    pub(crate) fn drop_earlier_runs(&mut self, node: NodeId, run: Option<u64>) {
        let is_earlier =
            |it: &Trunk| it.node == node && it.directory.as_ref().is_some_and(|it| it.run != run);
        self.lose_all(|_, trunk| is_earlier(trunk), "it has restarted");
    }

    /// Whether the cluster has given a node up. Its own word counts for more while it has the majority, because the others may
    /// not have heard of its return.
    pub(crate) fn is_declared_failed(&self, trunk: &Trunk) -> bool {
        let is_witness = |it: &Trunk| {
            !it.is_silent(self.now) && it.standing().is_some_and(|it| it < Standing::Doubtful)
        };
        let views = self.trunks.values().filter(|it| is_witness(it)).flat_map(|it| &it.directory);
        !is_witness(trunk)
            && views.flat_map(|it| &it.members).any(|it| it.id == trunk.node && it.is_failed)
    }

    pub(crate) fn drop_failed_nodes(&mut self) {
        self.lose_all(
            |proxy, trunk| trunk.is_used() && proxy.is_declared_failed(trunk),
            "the cluster has declared it failed",
        );
    }

    fn lose_all(&mut self, is_lost: impl Fn(&Proxy, &Trunk) -> bool, reason: &str) {
        let lost = self.trunks.iter().filter(|(_, trunk)| is_lost(self, trunk));
        for id in lost.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.lose(id, reason);
        }
    }

    /// Whether a trunk's node is better reached over another one. That is the oldest which answers, so a trunk that was opened during
    /// a silence ends after it.
    pub(crate) fn is_spare(&self, trunk: &Trunk) -> bool {
        let answers = |it: &&Trunk| {
            it.node == trunk.node && it.directory.is_some() && !it.is_silent(self.now)
        };
        self.trunks.values().find(answers).is_some_and(|best| !std::ptr::eq(best, trunk))
    }
}
