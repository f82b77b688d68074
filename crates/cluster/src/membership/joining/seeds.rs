//! Finds the cluster through `cluster-seeds`. A node that misses a member, or that is new, calls each address of its seeds and
//! runs the handshake of [`Introduction`]. What it does with a seed that has proved the secret depends on that seed:
//!
//! | The seed is | This node |
//! |---|---|
//! | A known member | Connects to it at its present address |
//! | A node of an existing cluster | Joins it, if this node is empty, alone and was not removed |
//! | Anything else | Does nothing, so two clusters never merge, even with the same secret |
//!
//! The seed changes nothing in its own state. It learns the caller's address from the PING or MEET that follows.

use std::net::{IpAddr, SocketAddr};

use larder_base::Slot;

use super::state::Call;
use crate::bus::{Address, Decoded, Gossip, Identity, Introduction, Nonces, Token, status};
use crate::membership::action::{Action, Frame, Lane, LogLevel};
use crate::membership::core::Core;
use crate::membership::event::LinkId;
use crate::membership::node::{Node, NodeKey};

/// The time between the first searches, and how many of them there are.
const SEARCH_MS: i64 = 1000;
const QUICK_SEARCHES: u32 = 60;
/// The time between later searches. A member that stays away for long calls the seeds itself when it returns.
const LATE_SEARCH_MS: i64 = 5000;
/// Most handshakes that this node has begun at one time.
pub(super) const CALLS_MAX: usize = 64;
/// A handshake is given up after this time.
pub(super) const CALL_MS: i64 = 5000;
/// The time between two warnings, because failed handshakes are repeated.
const WARN_MS: i64 = 60_000;
/// The searches after which a new node takes it that no cluster exists: if all handshakes have ended, and in any case.
const SEARCHES_MIN: u32 = 2;
const SEARCHES_MAX: u32 = 7;
/// The time that an invitation takes once the former identity of a new node counts as failed.
const INVITATION_MS: i64 = 2000;

impl Core {
    pub(super) fn has_seeds(&self) -> bool {
        !self.settings.upkeep.seeds.is_empty() && self.settings.upkeep.secret.is_some()
    }

    /// Whether this node accepts an invitation into a shard.
    pub(super) fn seeks_shard(&self) -> bool {
        self.is_unattached() && !self.settings.upkeep.is_witness
    }

    /// Whether this node has seeds, and neither a role nor data that a role would cost it.
    fn is_unattached(&self) -> bool {
        let me = &self.members.me;
        self.has_seeds()
            && me.is_primary()
            && me.slots.is_empty()
            && self.data.slots_with_keys.is_empty()
            && !self.joining.removals.has_left
    }

    /// Whether this empty node may be about to replace a lost one. It cannot know that it had data before, so it counts as a
    /// spare only after the primaries have had time to notice a failure and to invite it.
    #[must_use]
    pub fn awaits_shard(&self) -> bool {
        let seeds = &self.joining.seeds;
        let wait_ms = self.timeout().saturating_mul(2).saturating_add(INVITATION_MS);
        self.seeks_shard()
            && match seeds.joined {
                Some(at) => self.since(at) < wait_ms,
                None => self.members.len() == 1 && !seeds.were_asked,
            }
    }

    /// Notes before each search how far the wait for a shard has come.
    fn review_wait_for_shard(&mut self) {
        let cannot_invite = |node: &Node| {
            node.owns_slots()
                && (!self.is_reached(node) || node.upkeep.is_some_and(|notice| notice.busy))
        };
        let is_prolonged = self.awaits_shard()
            && (self.members.voters() == 0 || self.members.others().any(cannot_invite));
        let seeds = &mut self.joining.seeds;
        if is_prolonged && seeds.joined.is_some() {
            seeds.joined = Some(self.now);
        }
        let enough = if seeds.calls.is_empty() { SEARCHES_MIN } else { SEARCHES_MAX };
        seeds.were_asked |= seeds.searches >= enough;
    }

    fn may_join(&self) -> bool {
        self.members.len() == 1 && self.is_unattached() && !self.is_busy()
    }

    /// Whether a member has answered on the present link, and has not fallen silent since.
    pub(in crate::membership) fn is_reached(&self, node: &Node) -> bool {
        let link = node.outbound.and_then(|id| self.links.get(id));
        link.is_some_and(|link| link.answers > 0) && self.is_in_contact(node)
    }

    /// Has the seeds looked up if that is due.
    pub(super) fn search_seeds(&mut self) {
        self.end_old_handshakes();
        let seeds = &self.joining.seeds;
        let pause = if seeds.searches < QUICK_SEARCHES { SEARCH_MS } else { LATE_SEARCH_MS };
        if !self.has_seeds() || seeds.searched.is_some_and(|at| self.since(at) < pause) {
            return;
        }
        if self.joining.seeds.searched.replace(self.now).is_none() {
            self.explain_staying_alone();
        }
        self.review_wait_for_shard();
        let is_missed = |node: &Node| !node.handshake && !self.is_reached(node);
        if !self.may_join() && !self.members.others().any(is_missed) {
            self.joining.seeds.searches = 0;
            return;
        }
        self.joining.seeds.searches = self.joining.seeds.searches.saturating_add(1);
        for seed in self.settings.upkeep.seeds.clone() {
            match seed.host.parse() {
                Ok(ip) => self.call_all(&[ip], seed.bus_port),
                Err(_) => self.push(Action::Resolve(seed.host)),
            }
        }
    }

    fn explain_staying_alone(&mut self) {
        let why = if self.joining.removals.has_left {
            "it was removed from its cluster with CLUSTER RESET"
        } else {
            "it has slots or keys of its own"
        };
        if self.members.len() == 1 && !self.is_unattached() {
            let line = format!(
                "This node does not join its seeds, because {why}. Use 'larder cluster add' or CLUSTER MEET to add it."
            );
            self.log(LogLevel::Notice, line);
        }
    }

    fn end_old_handshakes(&mut self) {
        let (seeds, links) = (&mut self.joining.seeds, &self.links);
        seeds.challenges.retain(|id, _| links.get(*id).is_some());
        let is_over =
            |id: &LinkId| links.get(*id).is_none_or(|link| self.now.since(link.created) > CALL_MS);
        for id in seeds.calls.keys().copied().filter(is_over).collect::<Vec<_>>() {
            self.end_call(id);
        }
    }

    fn end_call(&mut self, link: LinkId) {
        self.joining.seeds.calls.remove(&link);
        self.close_link(link);
    }

    /// The lookup of a seed's name has finished.
    pub(in crate::membership) fn seed_resolved(&mut self, host: &str, addresses: &[IpAddr]) {
        let seeds = self.settings.upkeep.seeds.iter().filter(|seed| seed.host == host);
        for bus_port in seeds.map(|seed| seed.bus_port).collect::<Vec<_>>() {
            self.call_all(addresses, bus_port);
        }
    }

    fn call_all(&mut self, addresses: &[IpAddr], port: u16) {
        // Starting at a random address gives each one its turn when there are too many.
        let skip = self.rng.below_usize(addresses.len().max(1));
        for ip in addresses.iter().cycle().skip(skip).take(addresses.len()) {
            let (address, host) = (SocketAddr::new(*ip, port), Address::from(*ip));
            let calls = &self.joining.seeds.calls;
            if calls.len() >= CALLS_MAX {
                return;
            }
            let is_there =
                |node: &Node| node.host == host && node.bus_port == port && self.is_reached(node);
            if calls.values().all(|call| call.address != address)
                && !self.members.others().any(is_there)
            {
                let link = self.links.add_call(self.now);
                self.joining.seeds.calls.insert(link, Call { address, nonces: None });
                self.push(Action::Connect { link, host: ip.to_string(), port });
            }
        }
    }

    pub(in crate::membership) fn send_introduction(&mut self, link: LinkId, message: Introduction) {
        let frame = Frame { bytes: message.encode().into(), lane: Lane::Control };
        self.push(Action::Send { link, frame });
    }

    /// Handles a frame if it belongs to a handshake, and returns whether it did. A link to a seed accepts no other frame, so a
    /// stranger at a seed's address cannot send a MEET on it.
    pub(in crate::membership) fn take_introduction(
        &mut self,
        link: LinkId,
        frame: &Decoded,
    ) -> bool {
        match (frame, self.joining.seeds.calls.get(&link).copied()) {
            (Decoded::Introduction(message), Some(call)) => self.seed_answered(link, call, message),
            (Decoded::Introduction(message), None) => self.caller_asked(link, message),
            (_, Some(_)) => self.end_call(link),
            (_, None) => return false,
        }
        true
    }

    /// The seed's side of the handshake.
    fn caller_asked(&mut self, link: LinkId, message: &Introduction) {
        let Some((peer, local)) = self.links.get(link).and_then(|link| link.addresses) else {
            return;
        };
        let challenge = self.joining.seeds.challenges.remove(&link);
        let answer = match (message, challenge) {
            (Introduction::Hello, None) => {
                let nonce = self.joining.seeds.draw_nonce();
                self.joining.seeds.challenges.insert(link, nonce);
                Introduction::Challenge(nonce)
            }
            (Introduction::Proof { nonce, tag }, Some(seed)) => {
                self.welcome(&Nonces { seed, caller: *nonce }, tag, local).unwrap_or_else(|| {
                    self.warn_of_secret(&format!(
                        "The node at {peer}, which has asked for this one's proof,"
                    ));
                    Introduction::Refused
                })
            }
            _ => return self.close_link(link),
        };
        self.send_introduction(link, answer);
    }

    /// The answer to a correct proof. `local` is the address at which the caller has reached this node.
    fn welcome(&self, nonces: &Nonces, proof: &Token, local: IpAddr) -> Option<Introduction> {
        let secret = self.settings.upkeep.secret.as_ref();
        let secret = secret.filter(|secret| secret.verifies(nonces, None, proof))?;
        let me = &self.members.me;
        let exists =
            self.members.voters() > 0 && (self.members.len() > 1 || me.slots.len() == Slot::COUNT);
        let identity = Identity {
            id: me.id,
            host: if self.settings.announce_ip.is_empty() { local.into() } else { me.host },
            port: me.port,
            other_port: me.other_port,
            bus_port: me.bus_port,
            admits: exists && !self.data.operator_present,
        };
        Some(Introduction::Welcome { identity, tag: secret.sign(nonces, Some(&identity)) })
    }

    /// The caller's side of the handshake.
    fn seed_answered(&mut self, link: LinkId, call: Call, message: &Introduction) {
        let Some(secret) = self.settings.upkeep.secret.clone() else { return self.end_call(link) };
        match (message, call.nonces) {
            (Introduction::Challenge(seed), None) => {
                let nonces = Nonces { seed: *seed, caller: self.joining.seeds.draw_nonce() };
                self.joining.seeds.calls.insert(link, Call { nonces: Some(nonces), ..call });
                let tag = secret.sign(&nonces, None);
                self.send_introduction(link, Introduction::Proof { nonce: nonces.caller, tag });
            }
            (Introduction::Welcome { identity, tag }, Some(nonces))
                if secret.verifies(&nonces, Some(identity), tag) =>
            {
                self.end_call(link);
                self.seed_proved(identity);
            }
            _ => {
                self.end_call(link);
                self.warn_of_secret(&format!("The seed at {}", call.address));
            }
        }
    }

    pub(super) fn warn_of_secret(&mut self, subject: &str) {
        if self.joining.seeds.warned.is_none_or(|at| self.since(at) >= WARN_MS) {
            self.joining.seeds.warned = Some(self.now);
            let line = format!(
                "{subject} does not have this node's cluster-secret, and is ignored. Check cluster-secret and cluster-seeds on \
                 both nodes. Further cases are not logged for a minute."
            );
            self.log(LogLevel::Warning, line);
        }
    }

    fn seed_proved(&mut self, seed: &Identity) {
        match self.members.key_of(seed.id) {
            Some(key) => {
                self.reconnect_at(key, seed.host, [seed.port, seed.other_port, seed.bus_port]);
            }
            None if seed.admits && self.may_join() => {
                let (id, host, port) = (seed.id, seed.host.as_str(), seed.port);
                let line = format!("Joining the cluster of the seed {id} ({host}:{port}).");
                self.log(LogLevel::Notice, line);
                self.joining.seeds.joined = Some(self.now);
                self.add_handshake(seed.host, seed.port, seed.bus_port, true);
                // With Larder's extensions, the greeting shows that no operator has sent it.
                self.members.others_mut().for_each(|node| node.status |= status::PRESENT);
            }
            None => {}
        }
    }

    /// Takes the address of a missed member from one that reaches it. Members that are no seeds are thus found long before
    /// they are suspected.
    pub(in crate::membership) fn follow_gossiped_address(&mut self, key: NodeKey, entry: &Gossip) {
        let is_current = entry.ping_sent_secs == 0 && entry.pong_received_secs != 0;
        if self.has_seeds()
            && is_current
            && self.members.get(key).is_some_and(|node| {
                (node.host, node.bus_port) != (entry.ip, entry.bus_port) && !self.is_linked(node)
            })
        {
            self.reconnect_at(key, entry.ip, [entry.port, entry.other_port, entry.bus_port]);
        }
    }

    fn reconnect_at(&mut self, key: NodeKey, host: Address, [port, other, bus]: [u16; 3]) {
        let is_missed = self.members.get(key).is_some_and(|node| !self.is_reached(node));
        if key != self.members.me.key && is_missed && !host.is_empty() {
            self.set_address(key, host, port, other, bus);
            self.connect(key);
        }
    }
}
