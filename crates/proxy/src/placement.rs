//! Which node gets a client, and when a client moves to a better one.

use larder_base::address::Address;
use larder_cluster::NodeId;
use larder_forward::trunk::proxied::{Directory, Standing};
use larder_forward::trunk::{STREAMS_MAX, Step};

use crate::clients::lanes::Mode;
use crate::clients::{Client, Place, Stream};
use crate::trunks::Trunk;
use crate::{Action, ClientId, Proxy, TrunkId};

/// New clients wait for a node during so much of an outage, which is longer than a failover. A moving client waits so long in any
/// case, and its ticket is valid for longer.
const WAIT_MS_MAX: i64 = 6000;
/// The news of a demotion and of the promotion arrive on different trunks.
const SETTLED_MS: i64 = 100;
/// The clients are balanced for so long after a primary has appeared. Otherwise they keep their IDs.
const SPREAD_MS: i64 = 5000;

/// How well a trunk suits a client. The best comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    standing: Standing,
    is_remote: bool,
    is_spare: bool,
}

impl Rank {
    const PRIMARY: Rank = Rank { standing: Standing::Owner, is_remote: false, is_spare: false };
}

impl Proxy {
    /// `None` if the trunk must get no stream.
    fn rank(&self, trunk: &Trunk, is_reader: bool) -> Option<Rank> {
        let directory = trunk.directory.as_ref().filter(|it| it.standing != Standing::Leaving)?;
        if trunk.is_silent(self.now) || self.is_declared_failed(trunk) {
            return None;
        }
        let is_remote = self.is_remote(directory);
        let (standing, is_remote) = match directory.standing {
            Standing::Owner | Standing::Copy if is_reader => (Standing::Copy, is_remote),
            Standing::Copy => (Standing::Relay, false),
            standing => (standing, false),
        };
        Some(Rank { standing, is_remote, is_spare: self.is_spare(trunk) })
    }

    pub(crate) fn is_remote(&self, directory: &Directory) -> bool {
        !self.settings.zone.is_empty() && directory.zone != self.settings.zone
    }

    /// Whether a trunk is the one for new streams to its node.
    pub(crate) fn is_usable(&self, trunk: &Trunk) -> bool {
        self.rank(trunk, false).is_some_and(|rank| !rank.is_spare)
    }

    pub(crate) fn review_outage(&mut self) {
        let has_node = self.choose(false, None).is_some();
        self.outage_since = self.outage_since.or(Some(self.now)).filter(|_| !has_node);
    }

    fn choose(&self, is_reader: bool, home: Option<NodeId>) -> Option<(Rank, TrunkId)> {
        let open = self.trunks.iter().filter(|(_, trunk)| trunk.streams.len() < STREAMS_MAX);
        let ranked = open.filter_map(|(id, trunk)| {
            let is_abroad = home.is_some() && trunk.directory.as_ref()?.shard != home;
            Some((self.rank(trunk, is_reader)?, is_abroad, trunk.streams.len(), *id))
        });
        ranked.min().map(|(rank, .., id)| (rank, id))
    }

    /// Gives a waiting client a node, or lets it wait on, or gives it up.
    pub(crate) fn place(&mut self, id: ClientId) {
        let Some(client @ Client { place: Place::Waiting { since, home }, .. }) =
            self.clients.get(&id)
        else {
            return;
        };
        // A ticket may be large.
        let has_room = |(_, trunk): &(Rank, TrunkId)| {
            client.opening.ticket.is_empty() || !self.trunks.get(trunk).is_some_and(Trunk::is_full)
        };
        let outage_since = self.outage_since.filter(|_| client.opening.ticket.is_empty());
        let since = outage_since.map_or(*since, |outage| outage.min(*since));
        match self.choose(client.opening.is_reader, *home).filter(has_room) {
            // The requests on its lanes are answered first.
            _ if self.is_draining && client.routing.mode != Mode::Lanes => self.end_stream(id),
            Some((_, trunk)) => self.open(id, trunk),
            None if self.now.since(since) < WAIT_MS_MAX => self.waiting.push_back(id),
            // Job queues take most errors for fatal, but connect again when their server has gone.
            None => self.end_stream(id),
        }
    }

    pub(crate) fn place_waiting(&mut self) {
        std::mem::take(&mut self.waiting).into_iter().for_each(|id| self.place(id));
    }

    pub(crate) fn note_standing(&mut self, address: &Address, standing: Standing) {
        let text = match standing {
            Standing::Owner => "is a primary",
            Standing::Copy => "is a replica",
            Standing::Relay => "forwards all requests",
            Standing::Uncovered => "refuses requests, because some slots have no primary",
            Standing::Doubtful => "is not confirmed by the majority",
            Standing::Leaving => "is leaving",
        };
        self.actions.push_back(Action::Notice(format!("The node {address} {text}.")));
        if standing == Standing::Owner {
            self.spreads_until = self.now.saturating_add(SPREAD_MS);
        }
    }

    /// Asks for the streams that have a better place.
    pub(crate) fn review_places(&mut self) {
        let mut wishes = Vec::new();
        for is_reader in [false, true] {
            let best = self.choose(is_reader, None).map(|(rank, _)| rank);
            for trunk in self.trunks.values().filter(|it| !it.is_silent(self.now)) {
                let is_leaving = trunk.standing() == Some(Standing::Leaving);
                let is_worse = self.now.since(trunk.changed_at) >= SETTLED_MS
                    && best.is_some_and(|best| self.rank(trunk, is_reader) > Some(best));
                if !(self.is_draining || is_worse || is_leaving && best.is_some()) {
                    continue;
                }
                // A listener that may have missed something learns of that by the end of its connection.
                let has_successor = best.is_some_and(|best| best.standing == Standing::Owner)
                    && trunk.standing() != Some(Standing::Owner);
                wishes.extend(self.askable(trunk, is_reader).map(|(id, stream)| {
                    let insists = self.is_draining || stream.began_on_owner && has_successor;
                    (id, if insists { Step::Insist } else { Step::Ask })
                }));
            }
        }
        wishes.into_iter().for_each(|(id, step)| self.ask(id, step, false));
        if self.now < self.spreads_until {
            self.spread();
        }
    }

    /// Moves clients away from the primaries that have clearly more than their share.
    fn spread(&mut self) {
        let is_primary = |it: &&Trunk| self.rank(it, false) == Some(Rank::PRIMARY);
        let primaries: Vec<&Trunk> = self.trunks.values().filter(is_primary).collect();
        let total: usize = primaries.iter().map(|it| it.streams.len()).sum();
        let share = total.div_ceil(primaries.len().max(1));
        let crowded = primaries.into_iter().filter(|it| it.streams.len() > share + share / 4 + 1);
        let is_free = |(id, _): &(ClientId, _)| {
            self.clients.get(id).is_some_and(|it| !it.routing.is_unsharded)
        };
        let surplus = crowded
            .flat_map(|it| self.askable(it, false).filter(is_free).take(it.streams.len() - share));
        for id in surplus.map(|(id, _)| id).collect::<Vec<_>>() {
            self.ask(id, Step::Ask, true);
        }
    }

    /// The clients of one kind on a trunk that were not asked to move lately.
    fn askable<'p>(
        &'p self,
        trunk: &'p Trunk,
        is_reader: bool,
    ) -> impl Iterator<Item = (ClientId, &'p Stream)> {
        trunk.streams.values().filter_map(move |id| match self.clients.get(id)? {
            Client { place: Place::On(stream), opening, routing, .. }
                if opening.is_reader == is_reader
                    && stream.may_be_asked(self.now)
                    && !(self.is_draining && routing.mode == Mode::Lanes) =>
            {
                Some((*id, stream))
            }
            _ => None,
        })
    }
}
