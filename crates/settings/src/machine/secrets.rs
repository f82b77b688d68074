//! A node that cannot get the settings, usually for lack of the secret: when it believes that, and how it asks for the secret.

use larder_base::time::Millis;

use super::{Host, Machine, Peer, Policy};
use crate::exchange::Secret;
use crate::file::Stored;
use crate::view::{Member, View};

/// The time after the first attempt to fetch or return the secret. It doubles, since each attempt may be a failed login.
const ERRAND_MS: i64 = 250;
const DOUBLINGS_MAX: usize = 6;
/// A node with settings goes on serving for so many refused calls, because an operator may be renewing the secret on all nodes.
const REFUSALS_MAX: u32 = 3;

/// The attempts to fetch or return the secret.
#[derive(Default)]
pub(super) struct Errands {
    count: usize,
    due: Option<Millis>,
}

impl Machine {
    /// Takes the answer to [`Host::fetch_secret`], if the node still needs it.
    pub fn take_fetched_secret(&mut self, host: &mut dyn Host, secret: Secret) {
        if self.wants_secret() && !self.closed_peers().is_empty() && self.secret() != Some(&secret)
        {
            self.install(host, Stored { secret: Some(secret), ..self.stored.clone() });
            self.change_secret();
        }
    }

    /// One member with another secret must not make this node drop its own.
    fn wants_secret(&self) -> bool {
        self.configured.is_none() && (self.stored.secret.is_none() || self.stored.notes.is_missing)
    }

    pub(super) fn run_errands(&mut self, host: &mut dyn Host) {
        let sources = if self.wants_secret() { self.closed_peers() } else { Vec::new() };
        let returns =
            self.follows_source() && self.is_refused_by(Peer::Primary) && self.configured.is_none();
        if sources.is_empty() && !returns {
            self.errands = Errands::default();
        } else if self.errands.due <= Some(self.now) {
            let count = self.errands.count;
            if let Some(secret) = self.secret().filter(|_| returns) {
                host.return_secret(secret);
            }
            if let Some(source) = count.checked_rem(sources.len()).and_then(|at| sources.get(at)) {
                host.fetch_secret(*source);
            }
            let due = Some(self.now.saturating_add(ERRAND_MS << count.min(DOUBLINGS_MAX)));
            self.errands = Errands { count: count + 1, due };
        }
    }

    fn is_refused_by(&self, peer: Peer) -> bool {
        self.secret().is_none() || self.contacts.get(&peer).is_some_and(|it| it.has_refused)
    }

    /// Whether a member holds settings that this node lacks, and exchanges none with it.
    pub(super) fn is_closed(&self, member: &Member) -> bool {
        let is_public = self.is_public() && member.summary().is_public;
        !is_public
            && !self.contains(member.summary())
            && self.is_refused_by(Peer::Member(member.name))
    }

    /// The voters, or the primary, whose settings this node cannot get with its secret.
    pub(super) fn closed_peers(&self) -> Vec<Peer> {
        let Some(view) = self.view() else {
            let holds = self.primary_holds || self.stored.notes.is_missing;
            let is_closed = holds && self.is_replica() && self.is_refused_by(Peer::Primary);
            return Vec::from_iter(is_closed.then_some(Peer::Primary));
        };
        view.other_voters()
            .filter(|it| self.is_closed(it))
            .map(|it| Peer::Member(it.name))
            .collect()
    }

    /// Whether the node has no users or options that are known to be its cluster's.
    pub(super) fn has_only_files(&self) -> bool {
        self.stored.map.is_public() || self.hides_map()
    }

    /// Notes that settings are missing. The note outlasts a restart, after which the nodes that hold them may be down.
    pub(super) fn review_missing(&mut self, host: &mut dyn Host) {
        let was_missing = self.stored.notes.is_missing;
        let mut closed = self.closed_peers();
        if !(self.is_starting() || self.has_only_files() || was_missing) {
            closed
                .retain(|peer| self.contacts.get(peer).is_none_or(|it| it.failures > REFUSALS_MAX));
        }
        let is_missing = match self.view() {
            _ if self.policy == Policy::Trust || self.restored.is_some() => false,
            Some(view) => {
                closed.len() >= self.witnesses_needed(view)
                    || (was_missing && self.comparing.is_some() && !self.is_alone())
            }
            None => {
                was_missing
                    || !closed.is_empty()
                    || (self.primary_holds && self.stored.map.is_empty())
            }
        };
        self.change_notes(host, |notes| notes.is_missing = is_missing);
    }

    /// A node that serves believes only a majority, because any host can join the bus. So does one with users or options of its own,
    /// which may only have met a member with the wrong secret.
    fn witnesses_needed(&self, view: &View) -> usize {
        if self.is_starting() && (self.secret().is_none() || self.has_only_files()) {
            1
        } else {
            view.quorum()
        }
    }
}
