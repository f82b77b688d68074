//! What a client gets when a link is lost with its parts under way.
//!
//! A write that was sent and not answered is never repeated. If it is the client's only such request, the client is closed, as
//! a lone server would do by dying. But many clients repeat a whole pipeline after that. So where other writes have run, the
//! connection stays, and only the unanswered write gets an error. A read is repeated, unless the client has a part of its reply.

use larder_base::time::Millis;

use super::{Passed, Place, Progress, Queue, State, Ticket};
use crate::frame::{UNCERTAIN, error};
use crate::part::LinkId;

/// What became of a part whose link was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lost {
    /// It has not written. It is repeated if that is possible.
    Harmless,
    /// It may have written, and its reply says so.
    Uncertain,
    /// It may have written, or its reply has begun. The client gets only replies before it, and must be closed.
    CutOff,
}

impl Queue {
    /// The link of a sent part is lost. With `always_closes`, no write is answered as uncertain.
    pub fn lose(
        &mut self,
        ticket: Ticket,
        out: &mut Vec<u8>,
        (now, patience_ms): (Millis, i64),
        always_closes: bool,
    ) -> Lost {
        if matches!(self.passed, Some(Passed::Whole)) && ticket.place == self.first {
            self.hold_back(out);
            self.cut_off(0);
            return Lost::CutOff;
        }
        let Some(progress) = self.progress_mut(ticket) else { return Lost::Harmless };
        let State::Sent(link, since) = progress.state else { return Lost::Harmless };
        if let Some(failure) = progress.lost_position(since, now) {
            self.finish(ticket, &failure);
            return Lost::Harmless;
        }
        if !progress.part.writes {
            (progress.is_redirected, progress.asks) = (false, false);
            progress.repeat(since, now, patience_ms);
            self.unsent += 1;
            self.await_owner(ticket, now);
            return Lost::Harmless;
        }
        if !always_closes && !self.is_cut_off && self.has_writes_beside(link) {
            self.has_written = true;
            self.give_up_overtaken(ticket);
            self.finish(ticket, &error(UNCERTAIN));
            return Lost::Uncertain;
        }
        self.hold_back(out);
        self.cut_off(self.position(ticket).unwrap_or(0));
        Lost::CutOff
    }

    /// A write of the client has run on the entry node, in one pipeline with the pending requests.
    pub fn note_write(&mut self) {
        self.has_written = true;
    }

    /// All requests that the client has sent are answered, so it will repeat none of them.
    pub fn end_pipeline(&mut self) {
        self.has_written = false;
    }

    /// Whether closing the client could double a write that is not under way on this link, or would drop a quiet one.
    fn has_writes_beside(&self, lost: LinkId) -> bool {
        let is_at_stake = |place: &Place| {
            let mut writes = place.parts.iter().filter(|progress| progress.part.writes);
            writes.any(|write| match write.state {
                State::Sent(link, _) => link != lost,
                State::Unsent(_) => place.is_quiet,
                State::Done => false,
            })
        };
        self.has_written || self.places.iter().any(is_at_stake)
    }

    /// Drops the replies from this position on, and those of earlier requests that could now only be repeated out of order.
    pub(super) fn cut_off(&mut self, mut position: usize) {
        self.is_cut_off = true;
        while self.places.len() > position
            && let Some(place) = self.places.pop_back()
        {
            self.unsent -= place.parts.iter().filter(|progress| progress.is_unsent()).count();
            self.bytes -= place.bytes();
            for dropped in place.parts.iter().filter(|progress| !progress.is_unsent()) {
                let conflicts = |earlier: &Progress| earlier.part.conflicts_with(&dropped.part);
                let is_overtaken = |earlier: &Place| {
                    earlier.unfinished(dropped.part.scope()).any(|(_, it)| conflicts(it))
                };
                position = self.places.range(..position).position(is_overtaken).unwrap_or(position);
            }
        }
        self.passed.take_if(|_| self.places.is_empty());
        // The end of its connection makes the client drop its cache.
        self.copies = Vec::new();
    }
}
