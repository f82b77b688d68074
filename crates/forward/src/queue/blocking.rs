//! What a client's queue does for a request that blocks on another node: its timeout, CLIENT UNBLOCK, and the end of the client's
//! connection. As on a lone server, only the client's first request counts as blocked.

use larder_base::time::Millis;
use larder_protocol::token::Framer;
use larder_protocol::{Value, Version, encode_command};

use super::{Network, Place, Progress, Queue, State, Ticket};
use crate::frame::error;
use crate::join::{Join, null_array};
use crate::part::{Kind, LinkId};
use crate::trunk::Unblock;

/// Only a stream says that a request has blocked. Over a plain link, one that is answered this late is taken to have blocked.
const BLOCKED_ON_PLAIN_MS_MIN: i64 = 50;

const LOST_POSITION: &str = "UNBLOCKED The stream's owner has changed, and the former one cannot say which entry $ meant. \
                             Repeat the command with the ID of the last entry that you have read";

/// CLIENT UNBLOCK cannot reach the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "ERR The client is blocked on a node that does not run Larder. Unblock its link on that node, or use CLIENT KILL"
)]
pub struct BlockedOnPlainLink;

/// A CLIENT UNBLOCK that has yet to take effect.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interrupt {
    how: Unblock,
    version: Version,
}

impl Queue {
    /// Whether the client waits in a blocking command.
    pub fn blocks(&self) -> bool {
        self.places.front().is_some_and(Place::blocks)
    }

    /// Moves the pushes that wait behind blocked requests to the output. They pass no other pending reply, and none that has
    /// arrived: a client would cache a value that came after its invalidation.
    pub(super) fn pass_pushes(&mut self, out: &mut Vec<u8>) {
        for place in self.places.iter_mut().take_while(|place| place.open > 0 && place.blocks()) {
            let mut len = 0;
            while let Some(rest @ [b'>', ..]) = place.after.get(len..)
                && let Ok(Some(push)) = Framer::default().next(rest)
            {
                len += push;
            }
            out.extend(place.after.drain(..len));
            self.bytes -= len;
            if !place.after.is_empty() {
                break;
            }
        }
        self.ordered = out.len();
    }

    /// Whether a blocked request is all that the client waits for.
    pub fn only_blocks(&self) -> bool {
        let is_bare = |place: &Place| place.blocks() && place.open > 0 && place.after.is_empty();
        self.places.len() == 1 && self.places.front().is_some_and(is_bare)
    }

    /// Drops that request, because its client is being closed. Returns false if an owner may have taken an element for it,
    /// and will say so when its stream ends.
    pub fn cancel_wait(&mut self) -> bool {
        let may_take = |one: &Progress| one.part.writes && one.link().is_some() && one.is_on_stream;
        let is_safe = !self.places.iter().flat_map(|place| &place.parts).any(may_take);
        if is_safe {
            self.cut_off(0);
        }
        is_safe
    }

    /// Asks for the blocked request to end. Returns false if there is none, or if that was asked before. The owner decides: if
    /// it has served the request meanwhile, the client gets that reply.
    ///
    /// # Errors
    /// The request waits on a node without streams.
    pub fn unblock(&mut self, how: Unblock, version: Version) -> Result<bool, BlockedOnPlainLink> {
        let blocks = self.blocks();
        let Some(place) = self.places.front_mut().filter(|_| blocks) else { return Ok(false) };
        if place.parts.iter().any(Progress::is_on_plain_link) {
            return Err(BlockedOnPlainLink);
        }
        let was_recalled = !std::mem::take(&mut self.recalled).is_empty();
        Ok(place.interrupt.replace(Interrupt { how, version }).is_none() || was_recalled)
    }

    /// Asks for the client's only request to end its wait, so that it can be repeated elsewhere. The owner decides, as for
    /// CLIENT UNBLOCK. Returns false if that is not possible now, or if the request has more than `bytes_max`.
    pub fn recall(&mut self, bytes_max: usize, now: Millis) -> bool {
        let is_ready = |it: &Progress| {
            !it.is_on_plain_link() && it.part.timeout.is_some_and(|timeout| !timeout.is_relative)
        };
        let is_free = |it: &Place| it.interrupt.is_none() && it.parts.iter().all(is_ready);
        if !self.only_blocks() || !self.places.iter().all(is_free) {
            return false;
        }
        self.keep_timeout(Ticket { place: self.first, part: 0 }, now);
        let Some(place) = self.places.front_mut() else { return false };
        let request = match (&place.join, place.parts.as_slice()) {
            (Join::Pop(pop), _) => pop.request(place.until.map(|until| until.since(now))),
            (Join::Only | Join::OrSplit(_), [only]) => only.part.bytes.clone(),
            _ => return false,
        };
        if request.len() > bytes_max {
            return false;
        }
        place.interrupt = Some(Interrupt { how: Unblock::Error, version: Version::Resp2 });
        (place.is_alone, self.recalled) = (true, request);
        true
    }

    /// Whether a reply only says that the recalled request has not run.
    #[inline]
    pub(super) fn ends_recall(&mut self, reply: &[u8]) -> bool {
        if !self.recalled.is_empty() && reply != error(Unblock::ERROR) {
            self.recalled = Vec::new();
        }
        !self.recalled.is_empty()
    }

    /// The recalled request, once its owner has given it up. It must be the client's next one.
    pub fn take_recalled(&mut self) -> Option<Vec<u8>> {
        let has_ended = !self.recalled.is_empty() && self.is_empty() && !self.is_cut_off;
        has_ended.then(|| std::mem::take(&mut self.recalled))
    }

    /// Passes CLIENT UNBLOCK on. That is repeated until the reply comes, because the request may not have blocked yet.
    pub(super) fn pass_interrupt(&mut self, network: &mut dyn Network) {
        let Some(place) = self.places.front() else { return };
        let Some(Interrupt { how, version }) = place.interrupt else { return };
        let mut unsent = None;
        for (part, progress) in place.parts.iter().enumerate() {
            match progress.state {
                _ if progress.part.kind != Kind::Blocking => {}
                State::Sent(link, _) => network.unblock(link, how),
                State::Unsent(_) => unsent = Some(Ticket { place: self.first, part }),
                State::Done => {}
            }
        }
        // Only its owners can give the count that WAIT answers.
        if let Some(ticket) = unsent.filter(|_| !matches!(place.join, Join::All(..))) {
            let reply = match how {
                Unblock::Timeout => null_array(version),
                Unblock::Error => error(Unblock::ERROR),
            };
            self.finish(ticket, &reply);
        }
    }

    /// Whether a blocking request may go on although its client has closed its side of the connection. As on a lone server, it
    /// gets one look at its keys. Any later one could take an element for a client that is gone.
    pub fn may_outlive_input(&self) -> bool {
        let is_first_look = |progress: &Progress| {
            // Once it is sent, its owner may have taken an element, which the client must still get.
            let is_late = progress.is_delayed && progress.link().is_none();
            progress.state == State::Done || !is_late && !progress.is_on_plain_link()
        };
        let place = self.places.front().filter(|_| self.blocks());
        place.is_none_or(|place| !place.is_race() && place.parts.iter().all(is_first_look))
    }

    /// The links over which parts are under way that may block.
    pub fn blocking_links(&self) -> impl Iterator<Item = LinkId> {
        let parts = self.places.front().into_iter().flat_map(|place| &place.parts);
        parts.filter(|progress| progress.part.kind == Kind::Blocking).filter_map(Progress::link)
    }

    /// The streams on which parts were sent by this moment and are unanswered, each with whether its part writes. There are none
    /// if the client has quiet requests, since it then leaves without having timed out.
    pub fn late_links(&self, sent_by: Millis) -> impl Iterator<Item = (LinkId, bool)> {
        let has_quiet = self.places.iter().any(|place| place.is_quiet);
        let parts = self.places.iter().filter(move |_| !has_quiet).flat_map(|place| &place.parts);
        parts.filter_map(move |it| match it.state {
            State::Sent(link, since) if it.is_on_stream && since <= sent_by => {
                Some((link, it.part.writes))
            }
            _ => None,
        })
    }

    /// Whether a client without quiet requests has waited for some part since this moment, be it for its owner or for its turn.
    pub fn has_waited_since(&self, moment: Millis) -> bool {
        let mut parts = self.places.iter().flat_map(|place| &place.parts);
        !self.places.iter().any(|place| place.is_quiet)
            && parts
                .any(|it| it.state != State::Done && it.begun.is_some_and(|begun| begun <= moment))
    }

    /// The client has timed out, and may have written newer values elsewhere. Only its quiet writes are still sent.
    pub fn give_up(&mut self) {
        self.is_given_up = true;
    }

    /// The owner has blocked a part, and has resolved `$` in `request`.
    pub fn note_blocked(&mut self, ticket: Ticket, request: &[u8]) {
        let Some(progress) = self.progress_mut(ticket).filter(|one| one.link().is_some()) else {
            return;
        };
        if let Some(timeout) = &mut progress.part.timeout {
            timeout.is_relative = false;
            self.replace_request(ticket, request.to_vec());
        }
    }

    /// Reduces the timeout of a part that is about to be sent by the time that its request has taken so far.
    pub(super) fn keep_timeout(&mut self, ticket: Ticket, now: Millis) -> Option<()> {
        let at = self.position(ticket)?;
        let place = self.places.get_mut(at)?;
        let part = &place.parts.get(ticket.part)?.part;
        let (timeout, millis) = (part.timeout?, part.timeout?.millis?);
        let left = place.until.get_or_insert(now.saturating_add(millis)).since(now);
        if left >= millis || part.kind != Kind::Blocking {
            return None;
        }
        let (Value::Array(values), _) = larder_protocol::parse(&part.bytes).ok()?? else {
            return None;
        };
        let mut words: Vec<Vec<u8>> =
            values.iter().filter_map(Value::as_bytes).map(Vec::from).collect();
        timeout.shorten(&mut words, left);
        let mut request = Vec::new();
        encode_command(&mut request, &words);
        self.replace_request(ticket, request);
        Some(())
    }

    fn replace_request(&mut self, ticket: Ticket, request: Vec<u8>) {
        let Some(progress) = self.progress_mut(ticket) else { return };
        let (added, old) = (request.len(), std::mem::replace(&mut progress.part.bytes, request));
        self.bytes = self.bytes + added - old.len();
    }

    /// The first reply ends a race. The other parts are given up, and their links must be closed.
    pub(super) fn end_race(&mut self) {
        let Some(place) = self.places.front_mut() else { return };
        for progress in place.parts.iter_mut().filter(|one| one.state != State::Done) {
            self.abandoned.extend(progress.link());
            self.unsent -= usize::from(progress.is_unsent());
            self.bytes -= std::mem::take(&mut progress.part.bytes).len();
            progress.state = State::Done;
        }
        place.open = 0;
    }
}

impl Place {
    fn blocks(&self) -> bool {
        let is_blocking = |progress: &Progress| progress.part.kind == Kind::Blocking;
        matches!(self.join, Join::Pop(_)) || self.parts.first().is_some_and(is_blocking)
    }

    /// Whether its parts wait for several keys, and take nothing.
    pub(super) fn is_race(&self) -> bool {
        matches!(&self.join, Join::Pop(pop) if pop.waits())
    }
}

impl Progress {
    fn is_on_plain_link(&self) -> bool {
        self.link().is_some() && !self.is_on_stream
    }

    /// The error for a part that must not be repeated, because it would skip the entries that were added since it was `sent`.
    pub(super) fn lost_position(&self, sent: Millis, now: Millis) -> Option<Vec<u8>> {
        let is_relative = self.part.timeout.is_some_and(|timeout| timeout.is_relative);
        (is_relative && !self.is_on_stream && now.since(sent) >= BLOCKED_ON_PLAIN_MS_MIN)
            .then(|| error(LOST_POSITION))
    }
}
