//! A keeper that waits for nodes.conf to be saved still answers pings, so that a bad disk does not cost the primaries their majority.
//!
//! Its state stands still meanwhile, and it neither votes nor reports failures. An answer only promises not to help replace the
//! sender for a node timeout, which needs no disk. A ping that deserves an objection or a correction gets no answer until the save
//! is complete. A node with slots stays silent, because it has stopped serving and must be replaced.
//!
//! In no-loss mode such a node also answers the beats of its primary.

use larder_base::time::Millis;

use super::Deferred;
use crate::bus::{self, Body, Decoded, ExtensionSet, Header, Kind, Message, status};
use crate::membership::action::Action;
use crate::membership::core::Core;
use crate::membership::event::{Event, LinkId};
use crate::membership::keepers::roster_sends;
use crate::membership::node::NodeKey;
use crate::roster;

/// Messages beyond so many bytes are lost, as on a link that is too slow.
const DEFERRED_BYTES_MAX: usize = 8 << 20;

impl Core {
    /// Whether the runtime is to call [`Core::handle_unsaved`] while it waits for an [`Action::Persist`].
    #[must_use]
    pub fn answers_while_unsaved(&self) -> bool {
        let me = &self.members.me;
        me.keeper == Some(true)
            && !me.owns_slots()
            && self.election.next_step().is_none()
            && !self.election.manual().is_running()
    }

    /// Takes an event during that wait, and returns the actions that need not wait. Send [`Event::Saved`] at its end.
    pub fn handle_unsaved(&mut self, now: Millis, event: Event) -> Vec<Action> {
        match event {
            Event::Accepted { link, peer, local } => self.link_accepted(link, peer, local),
            Event::Closed(link @ LinkId::Inbound(_))
            | Event::Ended(link @ LinkId::Inbound(_))
            | Event::Overflowed(link @ LinkId::Inbound(_)) => self.link_closed(link),
            Event::Received { link, bytes } => {
                self.read_link(link, bytes, |core, message, len| {
                    core.answer_or_defer(now, link, message, len)
                });
            }
            Event::Saved => {}
            event => self.detection.deferred.events.push(event),
        }
        std::mem::take(&mut self.output.pending)
    }

    pub(in crate::membership) fn catch_up_after_save(&mut self) {
        let Deferred { events, messages, bytes, .. } = std::mem::take(&mut self.detection.deferred);
        self.detection.deferred.is_replaying = true;
        for (link, message) in messages {
            if self.links.get(link).is_some() {
                self.receive(link, message);
                self.settle();
            }
        }
        self.detection.deferred.is_replaying = false;
        for event in events {
            self.handle(self.now, event);
        }
        if bytes > DEFERRED_BYTES_MAX {
            // Later messages must not be read without those that were lost before them.
            self.links.find(|_| true).into_iter().for_each(|link| self.close_link(link));
        }
    }

    fn answer_or_defer(&mut self, now: Millis, link: LinkId, message: Decoded, len: usize) {
        if let Decoded::Full(Message { header, body }) = &message
            && let Body::Heartbeat { kind: Kind::Ping | Kind::Meet, extensions, .. } = body
            && let Some(sender) = self.unopposed_sender(header)
        {
            self.identify_link(link, sender);
            self.members.hear(sender, now);
            if !extensions.failover.is_some_and(|it| it.has_released_lease) {
                self.members.set_granted(sender, Some(now));
            }
            return self.send_bare_pong(link);
        }
        if let Decoded::Full(Message { header, body: Body::Roster(bytes) }) = &message {
            self.answer_beat(header, bytes);
        }
        self.detection.deferred.bytes =
            self.detection.deferred.bytes.saturating_add(len + size_of::<Decoded>());
        if self.detection.deferred.bytes <= DEFERRED_BYTES_MAX {
            self.detection.deferred.messages.push((link, message));
        }
    }

    fn answer_beat(&mut self, header: &Header, bytes: &[u8]) {
        let (agent, message) = (self.keepers.agent(), roster::Message::decode(bytes));
        let answer =
            message.and_then(|message| agent.answer_while_unsaved(header.sender, &message));
        let Some((echo, stamp)) = answer.filter(|(_, own)| own.founding == header.roster.founding)
        else {
            return;
        };
        let header_of_echo = Header { status: status::PRESENT, roster: stamp, ..self.header() };
        let links = self.roster_links(self.members.key_of(header.sender));
        self.output.pending.extend(roster_sends(header_of_echo, &links, &echo));
    }

    /// The member that has sent a ping, unless this node knows a reason why it should not serve.
    fn unopposed_sender(&self, header: &Header) -> Option<NodeKey> {
        let me = &self.members.me;
        let node = self.members.get(self.members.key_of(header.sender)?)?;
        // A restarted primary decides by the answers of its replicas which of them takes over.
        let compares_data =
            me.primary() == Some(node.key) && header.status & status::RECOVERING != 0;
        let is_opposed = node.owns_slots() && !node.is_ok()
            || self.keepers.agent().update_for(header.roster).is_some()
            || self.keepers.agent().deposes(node.id)
            || compares_data
            || self.withholds_answer(header);
        let is_member = node.key != me.key && !node.handshake;
        (is_member && (header.replica_of.is_some() || !is_opposed)).then_some(node.key)
    }

    /// Answers as a node that reports on no other, and is fit neither to be read nor to take over.
    fn send_bare_pong(&mut self, link: LinkId) {
        let mut body = self.heartbeat(Kind::Pong, None);
        if let Body::Heartbeat { gossip, extensions, .. } = &mut body {
            gossip.clear();
            extensions.forgotten.clear();
            if let Some(notice) = &mut extensions.services {
                (notice.serves_copy, notice.saw_crash) = (false, false);
                notice.intake = self.announced_intake();
                (notice.is_behind, notice.disk_works) = (true, Some(false));
            }
            if let Some(notice) = &mut extensions.failover {
                notice.can_vote = false;
            }
        }
        let header = Header { status: status::PRESENT, ..self.header() };
        let bytes = bus::encode(&Message { header, body }, ExtensionSet::Larder);
        self.send_frame(link, Kind::Pong, bytes.into());
    }
}
