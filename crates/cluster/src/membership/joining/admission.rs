//! Keeps strangers out under `cluster-require-secret`. The PING or MEET of an unknown node is held back, while this node calls the
//! sender's bus port and runs the handshake of [`Introduction`].
//!
//! Members are not asked, so the secret can change node by node. Only TLS protects against a forged member ID.

use super::seeds::{CALL_MS, CALLS_MAX};
use super::state::{Applicant, Inquiry};
use crate::bus::{Body, Decoded, Header, Introduction, Kind, Message, Nonces};
use crate::membership::action::Action;
use crate::membership::core::Core;
use crate::membership::event::LinkId;

impl Core {
    /// Whether a message must wait for its sender's proof. Other kinds of message from unknown nodes have no effect anyway.
    pub(in crate::membership) fn needs_proof(
        &self,
        link: LinkId,
        Message { header, body }: &Message,
    ) -> bool {
        if !self.settings.upkeep.requires_secret
            || !matches!(body, Body::Heartbeat { kind: Kind::Ping | Kind::Meet, .. })
            || self.members.key_of(header.sender).is_some()
        {
            return false;
        }
        let applicant = self.applicant(link, header);
        // Without a secret, a new node could not recognise the cluster that invites it.
        let is_open = self.settings.upkeep.secret.is_none()
            && self.members.me.slots.is_empty()
            && self.members.others().all(|node| node.handshake);
        !is_open
            && !self.is_greeting(applicant.host, applicant.bus_port)
            && self.joining.admission.proven.get(&link) != Some(&applicant)
    }

    fn applicant(&self, link: LinkId, header: &Header) -> Applicant {
        Applicant {
            id: header.sender,
            host: self.peer_host(link, header),
            bus_port: header.bus_port,
        }
    }

    /// Asks the sender of a greeting for its proof. A sender whose link is closed instead connects again.
    pub(in crate::membership) fn inquire(&mut self, greeted_on: LinkId, greeting: Message) {
        let applicant = self.applicant(greeted_on, &greeting.header);
        let inquiries = &self.joining.admission.inquiries;
        if inquiries.len() >= CALLS_MAX || inquiries.values().any(|it| it.greeted_on == greeted_on)
        {
            return self.close_link(greeted_on);
        }
        if self.settings.upkeep.secret.is_none() || applicant.host.is_empty() {
            return self.turn_away(greeted_on, applicant);
        }
        let link = self.links.add_call(self.now);
        let inquiry = Inquiry { applicant, greeting, greeted_on, nonces: None };
        self.joining.admission.inquiries.insert(link, inquiry);
        let (host, port) = (applicant.host.as_str().to_owned(), applicant.bus_port);
        self.push(Action::Connect { link, host, port });
    }

    /// Handles a frame if its link belongs to an inquiry, and returns whether it did.
    pub(in crate::membership) fn take_proof(&mut self, link: LinkId, frame: &Decoded) -> bool {
        let Some(inquiry) = self.joining.admission.inquiries.get_mut(&link) else { return false };
        match (frame, inquiry.nonces, &self.settings.upkeep.secret) {
            (Decoded::Introduction(Introduction::Challenge(seed)), None, Some(secret)) => {
                let nonces = Nonces { seed: *seed, caller: self.joining.seeds.draw_nonce() };
                inquiry.nonces = Some(nonces);
                let tag = secret.sign(&nonces, None);
                self.send_introduction(link, Introduction::Proof { nonce: nonces.caller, tag });
            }
            (
                Decoded::Introduction(Introduction::Welcome { identity, tag }),
                Some(nonces),
                Some(secret),
            ) => {
                // The address is compared too, so a host gains nothing by relaying the handshake to a real node.
                let signer =
                    Applicant { id: identity.id, host: identity.host, bus_port: identity.bus_port };
                let is_proven =
                    signer == inquiry.applicant && secret.verifies(&nonces, Some(identity), tag);
                self.end_inquiry(link, is_proven);
            }
            _ => self.end_inquiry(link, false),
        }
        true
    }

    fn end_inquiry(&mut self, link: LinkId, is_proven: bool) {
        self.close_link(link);
        let inquiry = self.joining.admission.inquiries.remove(&link);
        let Some(Inquiry { applicant, greeting, greeted_on, .. }) = inquiry else { return };
        if self.links.get(greeted_on).is_none() {
            return;
        }
        if self.members.key_of(applicant.id).is_some() {
            // The sender has become a member meanwhile, so newer messages may have overtaken its greeting.
            self.send_pong(greeted_on);
        } else if is_proven {
            self.joining.admission.proven.insert(greeted_on, applicant);
            self.receive_full(greeted_on, &greeting.header, greeting.body);
        } else {
            self.turn_away(greeted_on, applicant);
        }
    }

    fn turn_away(&mut self, link: LinkId, Applicant { host, bus_port, .. }: Applicant) {
        self.close_link(link);
        self.warn_of_secret(&format!(
            "The unknown node at {}:{bus_port} cannot be reached there or",
            host.as_str()
        ));
    }

    pub(super) fn end_old_inquiries(&mut self) {
        let (admission, links) = (&mut self.joining.admission, &self.links);
        admission.proven.retain(|id, _| links.get(*id).is_some());
        let is_over =
            |id: &LinkId| links.get(*id).is_none_or(|link| self.now.since(link.created) > CALL_MS);
        for id in admission.inquiries.keys().copied().filter(is_over).collect::<Vec<_>>() {
            self.end_inquiry(id, false);
        }
    }
}
