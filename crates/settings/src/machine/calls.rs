//! The caller's side of the exchange: which nodes this one calls, when it tries again, and what it does with each message.

use larder_base::time::Millis;

use super::{Host, Machine, Peer};
use crate::exchange::{Message, Nonce, PIECE_BYTES, Session, Step};

use crate::map::{Digest, Map, NodeName};
use crate::view::{Heard, Member, Place, Summary};

/// The time that the first attempt may take for each step. It doubles with each failure, up to eight times as much.
const STEP_MS: i64 = 500;
/// The time between two calls of a replica to its primary outside a cluster.
const POLL_MS: i64 = 500;
/// The most calls at one time that only catch up. A change calls all voters.
const CATCH_UP_CALLS_MAX: usize = 8;
/// The responder's name in an exchange on the client port.
pub(super) const UNNAMED: NodeName = [0; 40];
/// The content of a `Hello` that asks for a public exchange.
pub(super) const IN_PUBLIC: &[u8] = &[1];
/// The content of `Refused` from a node without settings.
pub(super) const HOLDS_NOTHING: &[u8] = &[0];

/// What this node knows from its calls to one peer.
#[derive(Default)]
pub(super) struct Contact {
    call: Option<Call>,
    /// When the call is given up, or when the next one may begin.
    due: Option<Millis>,
    pub failures: u32,
    /// The peer has said that it lacks this node's secret.
    pub has_refused: bool,
    /// The result of the last call that was made for a change.
    pub confirmed: Option<Confirmation>,
}

/// A peer has stored a map of this node.
#[derive(Clone, Copy)]
pub(super) struct Confirmation {
    /// The round of the change in which the call began.
    pub round: u64,
    /// The digest of that map.
    pub digest: Digest,
}

struct Call {
    nonce: Nonce,
    /// The round of the change that it serves, if any.
    round: Option<u64>,
    awaited: Step,
    session: Option<Session>,
    /// The digest of this node's map when it last sent that digest or the map.
    sent: Digest,
    /// The peer's summary when the call began.
    announced: Summary,
    is_public: bool,
    /// The part of a sealed offer to the primary that is still to be sent.
    unsent: Vec<u8>,
}

impl Call {
    /// Begins to send an offer to a client port, if there is one.
    fn offer(&mut self, host: &mut dyn Host, to: Peer, offer: Option<Vec<u8>>) -> Option<Progress> {
        let Some(offer) = offer else { return Some(Progress::Done) };
        let sealed = self.session.as_ref()?.seal(Step::Offer, &offer);
        self.unsent = Message::decode(&sealed)?.content.to_vec();
        self.send_piece(host, to);
        Some(Progress::Continues)
    }

    fn send_piece(&mut self, host: &mut dyn Host, to: Peer) {
        let content: Vec<u8> = self.unsent.drain(..self.unsent.len().min(PIECE_BYTES)).collect();
        let step = if self.unsent.is_empty() { Step::Offer } else { Step::Piece };
        self.awaited = if self.unsent.is_empty() { Step::Stored } else { Step::Piece };
        host.send(to, Message { step, call: self.nonce, content: &content }.encode());
    }
}

impl Contact {
    fn wait_from(&mut self, now: Millis) {
        self.due = Some(now.saturating_add(STEP_MS << self.failures.min(3)));
    }
}

impl Machine {
    /// Takes a message from a peer.
    pub fn receive(&mut self, host: &mut dyn Host, from: Peer, bytes: &[u8]) {
        let Some(message) = Message::decode(bytes) else { return };
        match message.step {
            Step::Return => {}
            Step::Hello => self.challenge(host, from, &message),
            Step::Proof | Step::Offer => self.answer(host, from, &message),
            Step::Piece if from == Peer::Client => self.collect(host, &message),
            Step::Challenge | Step::Welcome | Step::Stored | Step::Refused | Step::Piece => {
                self.continue_call(host, from, &message);
            }
        }
    }

    /// Ends a call without backing off, because a primary that returns with old settings uses them until the next call.
    pub(super) fn call_soon(&mut self, peer: Peer) {
        if let Some(contact) = self.contacts.get_mut(&peer) {
            (contact.call, contact.due) = (None, Some(self.now.saturating_add(POLL_MS)));
        }
    }

    pub(super) fn forget_exchanges(&mut self) {
        self.contacts.clear();
        self.answering.clear();
    }

    /// Whether a member has settings that this node lacks and would take.
    pub(super) fn lacks_settings_of(&self, member: &Member) -> bool {
        let (own, theirs) = (self.stored.map.id(), member.summary());
        !self.contains(theirs)
            && (own.is_none()
                || own == theirs.id
                || self.hides_map()
                || self.prevailing_id == theirs.id)
    }

    /// The peers that this node has a reason to call.
    pub(super) fn wanted_peers(&self) -> Vec<Peer> {
        match &self.place {
            Place::Replica(_) if self.secret().is_some() => {
                self.succession.peers().chain([Peer::Primary]).collect()
            }
            Place::Primary(_) if self.secret().is_some() => self.succession.peers().collect(),
            Place::Loading { voters, .. } if self.secret().is_some() => {
                let unread = voters.iter().filter(|name| !self.read_voters.contains(*name));
                unread.copied().map(Peer::Listed).collect()
            }
            Place::Primary(_) | Place::Replica(_) | Place::Loading { .. } => Vec::new(),
            Place::Cluster(view) => {
                let is_wanted = |member: &&Member| {
                    matches!(member.heard, Heard::Summary(_))
                        && (self.lacks_settings_of(member) || self.awaits_confirmation(member))
                        && (self.secret().is_some() || self.calls_in_public(member))
                };
                view.others.iter().filter(is_wanted).map(|it| Peer::Member(it.name)).collect()
            }
        }
    }

    pub(super) fn start_calls(&mut self, host: &mut dyn Host) {
        let (now, round) = (self.now, self.changes.round());
        let mut wanted = self.wanted_peers();
        wanted.sort_unstable();
        self.contacts.retain(|peer, contact| {
            let is_due = contact.due.is_none_or(|due| due <= now);
            if is_due && contact.call.take().is_some() {
                contact.failures = contact.failures.saturating_add(1);
            }
            contact.call.is_some() || round.is_some() || wanted.binary_search(peer).is_ok()
        });
        // Peers that do not answer must not keep the others from their turn.
        wanted.sort_by_key(|peer| self.contacts.get(peer).map_or(0, |contact| contact.failures));
        let mut running = self.contacts.values().filter(|contact| contact.call.is_some()).count();
        for peer in wanted {
            let is_busy = self.contacts.get(&peer).is_some_and(|it| it.due > Some(now));
            if is_busy || (round.is_none() && running >= CATCH_UP_CALLS_MAX) {
                continue;
            }
            running += 1;
            let (nonce, sent) = (self.draw_nonce(), Digest::default());
            let mut members = self.view().into_iter().flat_map(|view| &view.others);
            let member = members.find(|member| Peer::Member(member.name) == peer);
            let announced = member.map(Member::summary).unwrap_or_default();
            let is_public = member.is_some_and(|member| self.calls_in_public(member));
            let (awaited, session) = (Step::Challenge, None);
            let contact = self.contacts.entry(peer).or_default();
            contact.call = Some(Call {
                nonce,
                round,
                awaited,
                session,
                sent,
                announced,
                is_public,
                unsent: Vec::new(),
            });
            contact.wait_from(now);
            let content = if is_public { IN_PUBLIC } else { &[] };
            host.send(peer, Message { step: Step::Hello, call: nonce, content }.encode());
        }
    }

    /// Lets the calls of a new round begin at once.
    pub(super) fn restart_calls(&mut self) {
        for contact in self.contacts.values_mut() {
            (contact.call, contact.due) = (None, None);
        }
    }

    fn continue_call(&mut self, host: &mut dyn Host, peer: Peer, message: &Message<'_>) {
        let is_awaited = |call: &mut Call| {
            call.nonce == message.call && [call.awaited, Step::Refused].contains(&message.step)
        };
        let Some(contact) = self.contacts.get_mut(&peer) else { return };
        let Some(mut call) = contact.call.take_if(is_awaited) else { return };
        // Whatever goes wrong from here on, the next call waits.
        contact.failures = contact.failures.saturating_add(1);
        let outcome = match message.step {
            // The peer has got a user or an option meanwhile, which its next summary will show.
            Step::Refused if call.is_public => return,
            Step::Refused => {
                // A primary that has lost its folder no longer holds what it reported on the last link.
                if peer == Peer::Primary
                    && message.content == HOLDS_NOTHING
                    && !self.stored.map.is_empty()
                {
                    self.primary_holds_settings(host, false);
                }
                return self.note_refusal(host, peer);
            }
            Step::Challenge => self.prove(host, peer, &mut call, message.content),
            Step::Piece => {
                call.send_piece(host, peer);
                Some(Progress::Continues)
            }
            _ => {
                let plain = call.session.as_ref().and_then(|session| session.open(message));
                plain.and_then(|plain| self.take_answer(host, peer, &mut call, &plain))
            }
        };
        let (Some(progress), Some(contact)) = (outcome, self.contacts.get_mut(&peer)) else {
            return;
        };
        match progress {
            Progress::Continues => {
                contact.failures -= 1;
                contact.wait_from(self.now);
                contact.call = Some(call);
            }
            Progress::Done => {
                let confirmed = call.round.map(|round| Confirmation { round, digest: call.sent });
                let due = call.round.is_none().then(|| self.now.saturating_add(POLL_MS));
                *contact = Contact { due, confirmed, ..Contact::default() };
            }
        }
    }

    fn note_refusal(&mut self, host: &mut dyn Host, peer: Peer) {
        self.contacts.entry(peer).or_default().has_refused = true;
        let subject = match peer {
            Peer::Member(name) | Peer::Listed(name) => format!("The node {}", name.escape_ascii()),
            Peer::Former(number) => {
                self.succession.forget(number);
                "The former primary".to_owned()
            }
            Peer::Primary | Peer::Client => {
                self.call_soon(Peer::Primary);
                self.comparing = None;
                "The primary".to_owned()
            }
        };
        let line = format!(
            "{subject} does not have this node's secret, so the two exchange no settings. Check cluster-secret on both"
        );
        self.warn_seldom(host, &line);
    }

    fn prove(
        &mut self,
        host: &mut dyn Host,
        peer: Peer,
        call: &mut Call,
        challenge: &[u8],
    ) -> Option<Progress> {
        let responder = if let Peer::Member(name) = peer { name } else { UNNAMED };
        let challenge = challenge.try_into().ok()?;
        let session = Session::new(&self.key(call.is_public)?, call.nonce, challenge, &responder);
        call.sent = self.stored.map.digest();
        host.send(peer, session.seal(Step::Proof, &call.sent.0));
        (call.session, call.awaited) = (Some(session), Step::Welcome);
        Some(Progress::Continues)
    }

    /// Handles the content of `Welcome` or `Stored`, which proves that the peer has the secret.
    fn take_answer(
        &mut self,
        host: &mut dyn Host,
        peer: Peer,
        call: &mut Call,
        plain: &[u8],
    ) -> Option<Progress> {
        if call.awaited == Step::Stored {
            return Some(Progress::Done);
        }
        // No content means that the peer has the map whose digest this node has sent.
        let theirs = if plain.is_empty() { None } else { Some(Map::decode(plain)?) };
        if peer == Peer::Primary {
            let offer = self.follow(host, theirs);
            return call.offer(host, peer, offer);
        } else if let Peer::Former(number) = peer {
            let offer = self.update_former(host, number, theirs);
            return call.offer(host, peer, offer);
        }
        if let Some(theirs) = &theirs {
            self.merge(host, theirs, call.is_public)?;
        }
        if let Peer::Listed(name) = peer {
            self.read_voters.insert(name);
        }
        let Some(theirs) = theirs else { return Some(Progress::Done) };
        // The peer's last summary may be that of an earlier map, which this one contains.
        if call.announced.id == theirs.id() {
            self.note_contained(call.announced);
        }
        call.sent = self.stored.map.digest();
        // Taking the cluster's map in place of this node's own has ended the round.
        call.round.take_if(|_| self.changes.round().is_none());
        if call.round.is_none() || call.sent == theirs.digest() {
            return Some(Progress::Done);
        }
        host.send(peer, call.session.as_ref()?.seal(Step::Offer, &self.stored.map.encode()));
        call.awaited = Step::Stored;
        Some(Progress::Continues)
    }

    /// A public exchange ends here if either map has more than indexes, so nothing else is read or written without the secret.
    pub(super) fn merge(
        &mut self,
        host: &mut dyn Host,
        theirs: &Map,
        is_public: bool,
    ) -> Option<()> {
        if is_public && !(self.is_public() && theirs.is_public()) {
            return None;
        }
        // A node that joins may come from a copy of this cluster, so none of its entries may stay.
        if !theirs.is_empty() && (self.hides_map() || self.prevailing_id == theirs.id()) {
            self.replace(host, theirs.clone());
        } else {
            self.extend(host, self.stored.map.merged(theirs)?);
        }
        self.note_contained(Summary::of(theirs));
        if !theirs.is_public() {
            self.change_notes(host, |notes| notes.is_missing = false);
        }
        Some(())
    }
}

/// How a call stands after a message that was in order.
enum Progress {
    Continues,
    Done,
}
