//! The responder's side of the exchange.

use super::calls::{HOLDS_NOTHING, IN_PUBLIC, UNNAMED};
use super::{Host, Machine, Peer};
use crate::exchange::{Message, Nonce, Session, Step};
use crate::map::{MAP_BYTES_MAX, Map};

/// The most exchanges that this node answers at one time. The oldest one gives way.
const ANSWERING_MAX: usize = 2048;
/// The most bytes of unfinished offers. Beyond that, all others give way.
const PIECES_BYTES_MAX: usize = 4 * MAP_BYTES_MAX;

/// An exchange that another node has begun.
pub(super) struct Answering {
    from: Peer,
    call: Nonce,
    awaited: Step,
    session: Session,
    is_public: bool,
    /// The beginning of the sealed offer.
    pieces: Vec<u8>,
}

impl Machine {
    pub(super) fn challenge(&mut self, host: &mut dyn Host, from: Peer, hello: &Message<'_>) {
        let call = hello.call;
        let is_public = hello.content == IN_PUBLIC && from != Peer::Client;
        // A replica that is about to compare has nothing to vouch for yet.
        if self.is_replica() && self.is_starting() {
            return;
        }
        let nonce = self.draw_nonce();
        let Some(secret) = self.key(is_public) else { return self.refuse(host, from, call) };
        let me = self.view().filter(|_| from != Peer::Client).map_or(UNNAMED, |view| view.me);
        let session = Session::new(&secret, call, &nonce, &me);
        self.answering.truncate(ANSWERING_MAX - 1);
        let (awaited, pieces) = (Step::Proof, Vec::new());
        self.answering.push_front(Answering { from, call, awaited, session, is_public, pieces });
        host.send(from, Message { step: Step::Challenge, call, content: &nonce }.encode());
    }

    /// Takes a part of an offer from a caller that has proved the secret.
    pub(super) fn collect(&mut self, host: &mut dyn Host, piece: &Message<'_>) {
        let Some(mut answering) = self.take_answering(Peer::Client, piece.call, Step::Offer) else {
            return;
        };
        answering.pieces.extend(piece.content);
        let others: usize = self.answering.iter().map(|it| it.pieces.len()).sum();
        if others + answering.pieces.len() > PIECES_BYTES_MAX {
            self.answering.retain(|it| it.pieces.is_empty());
        }
        if answering.pieces.len() <= PIECES_BYTES_MAX {
            self.answering.push_front(answering);
            host.send(Peer::Client, Message { content: &[], ..*piece }.encode());
        }
    }

    /// Handles `Proof` and `Offer`.
    pub(super) fn answer(&mut self, host: &mut dyn Host, from: Peer, message: &Message<'_>) {
        let Some(answering) = self.take_answering(from, message.call, message.step) else { return };
        let (is_public, content) =
            (answering.is_public, [&answering.pieces, message.content].concat());
        let plain = answering.session.open(&Message { content: &content, ..*message });
        let Some(plain) = plain.filter(|_| !is_public || self.is_public()) else {
            return self.refuse(host, from, message.call);
        };
        if message.step == Step::Offer {
            if self.take_offer(host, from, Map::decode(&plain), is_public) {
                host.send(from, answering.session.seal(Step::Stored, &[]));
            }
            return;
        }
        let empty = Map::default();
        let map =
            if self.is_clustered() { self.shown_map().unwrap_or(&empty) } else { &self.stored.map };
        let content = if plain == map.digest().0 { Vec::new() } else { map.encode() };
        host.send(from, answering.session.seal(Step::Welcome, &content));
        // In a cluster, a caller on the client port can only read.
        if !content.is_empty() && (from != Peer::Client || !self.is_clustered()) {
            self.answering.push_front(Answering { awaited: Step::Offer, ..answering });
        }
    }

    /// Returns whether the offer gets a confirmation.
    fn take_offer(
        &mut self,
        host: &mut dyn Host,
        from: Peer,
        theirs: Option<Map>,
        is_public: bool,
    ) -> bool {
        if from == Peer::Client {
            self.take_back(host, theirs);
            return true;
        }
        theirs.and_then(|theirs| self.merge(host, &theirs, is_public)).is_some()
            && self.unstored.is_none()
    }

    fn take_answering(&mut self, from: Peer, call: Nonce, step: Step) -> Option<Answering> {
        let is_it = |it: &Answering| it.call == call && it.from == from && it.awaited == step;
        self.answering.remove(self.answering.iter().position(is_it)?)
    }

    fn refuse(&self, host: &mut dyn Host, to: Peer, call: Nonce) {
        let content = if self.stored.map.is_empty() { HOLDS_NOTHING } else { &[] };
        host.send(to, Message { step: Step::Refused, call, content }.encode());
    }
}
