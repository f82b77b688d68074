//! What a reply does to its part: the part is done, repeated, or split by slot.

use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_protocol::{Value, encode_command};

use super::{Answered, BYTES_WANTED, Directory, Progress, Queue, State, Ticket, WINDOW_MAX};
use crate::frame::OVERTAKEN;
use crate::frame::{error, is_error};
use crate::join::Join;
use crate::part::{Kind, Watched};
use crate::plan::with_source;
use crate::refusal::Refusal;
use crate::sequence::SKIPPED;

/// The longest pause before a part is repeated.
const PAUSE_MS_MAX: i64 = 100;
/// A blocking command that is refused after this long had been waiting, and gets a new deadline.
const BLOCKED_MS_MIN: i64 = 500;

impl Queue {
    /// The next reply to this part is its result, even if it reads like a refusal.
    pub fn note_final(&mut self, ticket: Ticket) {
        if let Some(progress) = self.progress_mut(ticket) {
            progress.is_final = true;
        }
    }

    /// The node on which a part that changes data is under way.
    pub fn writer_of(&self, ticket: Ticket) -> Option<NodeId> {
        self.progress(ticket).filter(|it| it.part.writes && it.part.kind != Kind::Message)?.node
    }

    /// Takes the reply to a part. A blocked command that is refused gets `patience_ms` again.
    pub fn answer(
        &mut self,
        ticket: Ticket,
        reply: &[u8],
        directory: &dyn Directory,
        (now, patience_ms): (Millis, i64),
    ) -> Answered {
        let Some(progress) = self.progress_mut(ticket) else { return Answered::Done };
        let State::Sent(link, since) = progress.state else { return Answered::Done };
        if reply == SKIPPED && progress.is_on_stream && !progress.is_final {
            self.repeat_skipped(ticket, now);
            return Answered::Repeats;
        }
        let (asks, request_len) = (progress.asks, progress.part.bytes.len());
        let refusal = Refusal::of(reply, progress.part.kind == Kind::Script);
        let refusal = refusal.filter(|_| !progress.is_final);
        if refusal.is_some() && progress.is_for_node() {
            let failure = progress.failure();
            self.finish(ticket, &failure);
            return Answered::Done;
        }
        let lacks_owner = refusal.is_some_and(|refusal| refusal.concerns_slot(reply));
        // The script's source follows at once, so that request keeps its turn.
        if !lacks_owner && refusal != Some(Refusal::NoScript) {
            progress.standing.note_answer(now);
        }
        if refusal == Some(Refusal::CrossSlot) && progress.part.may_split {
            self.lacks_owner = false;
            self.split(ticket);
            return Answered::Repeats;
        }
        if refusal.is_some_and(|refusal| progress.follow(refusal, directory)) {
            if let Some(failure) = progress.lost_position(since, now) {
                self.finish(ticket, &failure);
                return Answered::Done;
            }
            progress.refusal = Some(reply.into());
            progress.repeat(since, now, patience_ms);
            let grown = progress.part.bytes.len();
            self.bytes = self.bytes + grown - request_len;
            self.unsent += 1;
            self.lacks_owner = lacks_owner;
            if lacks_owner {
                self.await_owner(ticket, now);
            }
            return Answered::Repeats;
        }
        let answered = match progress.part.kind {
            Kind::Watch if !is_error(reply) => Answered::Watches(Watched { link, asks }),
            _ if asks && progress.part.caching == Some(true) => Answered::Untracked,
            _ => Answered::Done,
        };
        let (writes, script) = (progress.part.writes, progress.part.script);
        self.has_written |= writes;
        self.lacks_owner = false;
        if let Some(script) = script.filter(|_| !is_error(reply)) {
            self.note_loaded(link, script);
        }
        if self.unsent > 0 {
            self.give_up_overtaken(ticket);
        }
        let fitting = (BYTES_WANTED / reply.len().max(1)).clamp(1, WINDOW_MAX);
        self.largest = self.largest.max(reply.len());
        self.window = fitting.min(self.window() + 1);
        self.finish(ticket, reply);
        answered
    }

    /// The part follows the refused one as soon as that is sent again.
    fn repeat_skipped(&mut self, ticket: Ticket, now: Millis) {
        let lacks_owner = self.lacks_owner;
        let Some(progress) = self.progress_mut(ticket) else { return };
        (progress.state, progress.was_skipped) = (State::Unsent(Millis(0)), true);
        (progress.is_delayed, progress.is_queued) = (lacks_owner, !lacks_owner);
        self.unsent += 1;
        if lacks_owner {
            self.await_owner(ticket, now);
        }
    }

    /// The cluster has grown, so a request is split once all earlier ones are answered.
    fn split(&mut self, ticket: Ticket) {
        let Some(place) = self.position(ticket).and_then(|at| self.places.get_mut(at)) else {
            return;
        };
        let (Join::OrSplit(splitter), [only]) = (&place.join, place.parts.as_slice()) else {
            unreachable!("such a part is the whole request")
        };
        match splitter.plan_encoded(&only.part.bytes) {
            Ok(plan) => {
                (place.join, place.is_alone) = (Join::Instead(Box::new(plan)), true);
                self.finish(ticket, b"");
            }
            Err(fault) => self.finish(ticket, &error(&String::from_utf8_lossy(fault.as_bytes()))),
        }
    }

    /// A part may have run. Earlier ones for its keys that wait to be repeated would now run out of order, so they fail instead.
    pub(super) fn give_up_overtaken(&mut self, ticket: Ticket) {
        let Some((own, at)) = self.progress(ticket).zip(self.position(ticket)) else { return };
        let mut overtaken = Vec::new();
        for (place, number) in self.places.range(..at).zip(self.first..) {
            for (part, earlier) in place.unfinished(own.part.scope()) {
                if earlier.is_unsent() && earlier.part.conflicts_with(&own.part) {
                    overtaken.push((Ticket { place: number, part }, earlier.refusal_or(OVERTAKEN)));
                }
            }
        }
        for (ticket, reply) in overtaken {
            self.finish(ticket, &reply);
        }
    }
}

impl Progress {
    /// Changes the part as a refusal demands; false if the refusal is final.
    fn follow(&mut self, refusal: Refusal<'_>, directory: &dyn Directory) -> bool {
        let Some(own_slot) = self.part.slot() else { return false };
        match refusal {
            Refusal::Redirect { slot, .. }
                if slot != own_slot && self.part.kind == Kind::Script =>
            {
                return false;
            }
            Refusal::Redirect { host, port, asks, .. } => {
                // A link logs in, so it is opened only to members of the cluster.
                self.node = directory.node_at(host, port);
                self.is_redirected = self.node.is_some();
                self.asks = asks && self.is_redirected;
            }
            Refusal::Later => (self.is_redirected, self.asks) = (false, false),
            Refusal::NoScript => return self.add_source(directory).is_some(),
            Refusal::CrossSlot => return false,
        }
        true
    }

    /// Turns EVALSHA into EVAL, if the entry node knows the script.
    fn add_source(&mut self, directory: &dyn Directory) -> Option<()> {
        let (Value::Array(values), _) = larder_protocol::parse(&self.part.bytes).ok()?? else {
            return None;
        };
        let mut words: Vec<&[u8]> = values.iter().filter_map(Value::as_bytes).collect();
        let [name, script, ..] = words.as_mut_slice() else { return None };
        let (other_name, source) = (with_source(name)?, directory.source(script)?);
        (*name, *script) = (other_name, &source);
        self.part.bytes.clear();
        encode_command(&mut self.part.bytes, &words);
        Some(())
    }

    /// The first repetition follows at once, and later ones after growing pauses.
    pub(super) fn repeat(&mut self, sent: Millis, now: Millis, patience_ms: i64) {
        if self.part.kind == Kind::Blocking && now.since(sent) >= BLOCKED_MS_MIN {
            (self.deadline, self.failures) = (now.saturating_add(patience_ms), 0);
        }
        let pause = ((1 << self.failures.min(8)) - 1).min(PAUSE_MS_MAX);
        self.failures = self.failures.saturating_add(1);
        (self.is_delayed, self.is_queued, self.is_final) = (true, false, false);
        self.state = State::Unsent(now.saturating_add(pause));
    }
}
