//! When a part may be sent: after its own client's earlier parts for the slot, and after those of other clients that wait in the
//! node's line.

use std::sync::Arc;

use larder_base::time::Millis;

use super::{Place, Progress, Queue, State, Ticket};
use crate::line::{Caller, Line, Member, Spot};
use crate::part::{Kind, Lane, LinkId, Part};

/// A part holds up other clients for at most this long once its turn has come. Its client may not be reading its replies.
const TURN_MS_MAX: i64 = 1000;
/// An owner that has refused requests or ignored connections for this long counts as failed. A planned change is quicker.
const FAILING_MS_MIN: i64 = 1000;
/// The most scripts that a queue remembers as loaded.
const LOADED_MAX: usize = 16;

/// A part's relation to the line.
#[derive(Default)]
pub(super) struct Standing {
    arrival: u64,
    spot: Option<Spot>,
    /// When its turn came. It does not join the line again unless an attempt fails.
    turn: Option<Millis>,
    /// Its owner has failed since it arrived.
    pub has_lost_owner: bool,
}

impl Standing {
    pub(super) fn new(arrival: u64) -> Standing {
        Standing { arrival, ..Standing::default() }
    }

    /// The owner has answered the part.
    pub(super) fn note_answer(&mut self, now: Millis) {
        self.spot.iter().for_each(|spot| spot.note_answer(now));
        self.succeed();
    }

    fn succeed(&mut self) {
        if let Some(spot) = self.spot.take() {
            spot.succeed();
        }
    }

    /// Whether other clients may be waiting for the part.
    pub(super) fn has_turn(&self) -> bool {
        self.spot.is_some() && self.turn.is_some()
    }

    /// Takes note of the time that has passed.
    pub(super) fn review(&mut self, now: Millis) {
        let Some(spot) = &self.spot else { return };
        if self.turn.is_some_and(|turn| now.since(turn).abs() >= TURN_MS_MAX) {
            self.succeed();
        } else if !self.has_lost_owner {
            self.has_lost_owner = spot.failing_for(now) >= FAILING_MS_MIN;
        }
    }

    /// The part was sent. The reply to one that blocks may depend on the requests behind it.
    pub(super) fn note_sent(&mut self, part: &Part) {
        self.spot.take_if(|spot| part.kind == Kind::Blocking || !spot.is_strict());
    }
}

impl Queue {
    /// Orders the client's further requests with those of the other clients of this line.
    pub fn share_line(&mut self, line: &Arc<Line>, caller: Caller) {
        if self.is_empty() && self.member.as_ref().is_none_or(|member| member.caller != caller) {
            self.member = Some(Arc::new(Member { line: Arc::clone(line), caller }));
        }
    }

    /// Whether some part stands in the line.
    pub(super) fn is_in_line(&self) -> bool {
        self.member.as_ref().is_some_and(|member| Arc::strong_count(member) > 1)
    }

    /// Whether a part that is unsent only waits for its turn while the line advances. A crowd may need longer than
    /// `forward-timeout` to pass one by one, so the part's deadline does not apply then.
    pub(super) fn is_advancing(&self, progress: &Progress, now: Millis) -> bool {
        progress.is_queued && self.member.as_ref().is_some_and(|member| member.line.advances(now))
    }

    /// A part has found no owner, and waits in the line.
    pub(super) fn await_owner(&mut self, ticket: Ticket, now: Millis) {
        self.join_line(ticket, true);
        if let Some(Progress { standing, .. }) = self.progress_mut(ticket) {
            standing.turn = None;
            standing.spot.iter().for_each(|spot| spot.note_failure(now));
        }
    }

    /// Whether no request of another client must go before a part whose owner can be reached.
    pub(super) fn has_turn(&mut self, ticket: Ticket, now: Millis) -> bool {
        if self.member.as_ref().is_none_or(|member| member.line.is_empty()) {
            return true;
        }
        self.join_line(ticket, false);
        // Its time must not run while it is held behind a request of its own client that waits in another slot's line.
        if self.follows_waiter(ticket) {
            if let Some(progress) = self.progress_mut(ticket) {
                progress.standing.turn = None;
            }
            return false;
        }
        let Some(Progress { standing, .. }) = self.progress_mut(ticket) else { return true };
        let Some(spot) = &standing.spot else { return true };
        standing.turn = spot.ask_turn().then(|| standing.turn.unwrap_or(now));
        standing.turn.is_some()
    }

    fn follows_waiter(&self, ticket: Ticket) -> bool {
        let Some((own, at)) = self.progress(ticket).zip(self.position(ticket)) else {
            return false;
        };
        let mut earlier =
            self.places.range(..at).flat_map(|place| place.unfinished(own.part.scope()));
        earlier.any(|(_, it)| {
            it.is_unsent() && it.standing.spot.is_some() && it.standing.turn.is_none()
        })
    }

    /// Only a part that `has_failed` begins a line.
    fn join_line(&mut self, ticket: Ticket, has_failed: bool) -> Option<()> {
        let (member, Progress { part, standing, .. }) =
            (self.member.as_ref()?, self.progress(ticket)?);
        let slot = part.slot().filter(|_| standing.spot.is_none() && part.lane != Lane::Urgent)?;
        let is_ordered = part.writes || !part.keys.is_empty() && !member.caller.reads_pass;
        if is_ordered && (has_failed || standing.turn.is_none() && member.line.holds(slot)) {
            let spot = Spot::take(member, slot, standing.arrival, part.writes);
            self.progress_mut(ticket)?.standing.spot = spot;
        }
        Some(())
    }

    /// Whether a part can go over `link` without changing the order of its client's requests for the slot.
    pub(super) fn is_in_turn(&self, ticket: Ticket, own: &Progress, link: LinkId) -> bool {
        if matches!(own.part.lane, Lane::Subscriptions | Lane::Census) {
            return true;
        }
        let slot = own.part.scope();
        let at = self.position(ticket).unwrap_or(0);
        let is_ahead = |earlier: &Progress| {
            matches!(earlier.state, State::Sent(other, _) if other == link)
                && !self.may_overtake(own, earlier, link)
        };
        let is_passed =
            |place: &Place| !place.is_alone && place.unfinished(slot).all(|(_, it)| is_ahead(it));
        // A later part that is still under way may yet run on the node that refused this one.
        let later = self.places.range(at + 1..).take_while(|_| own.failures > 0 || own.was_skipped);
        self.places.range(..at).all(is_passed)
            && later.flat_map(|place| place.unfinished(slot)).all(|(_, it)| it.is_unsent())
    }

    /// Whether a client could notice that `later` has run although `earlier`, which is under way on its link, was refused.
    fn may_overtake(&self, later: &Progress, earlier: &Progress, link: LinkId) -> bool {
        let (first, second) = (&earlier.part, &later.part);
        if earlier.halts {
            // It could not. But with many missing scripts, the rest of a pipeline would be sent again for each.
            return later.was_skipped && self.may_lack_script(first, link);
        }
        second.has_keyless && (first.kind != Kind::Message || second.kind != Kind::Message)
            || first.may_split && (first.writes || second.writes)
            || (first.has_keyless || self.may_be_refused_alone(earlier, second, link))
                && first.conflicts_with(second)
    }

    fn may_lack_script(&self, part: &Part, link: LinkId) -> bool {
        part.script.is_some_and(|script| !self.loaded.contains(&(link, script)))
    }

    /// Whether a healthy node may refuse `earlier`, with NOSCRIPT or TRYAGAIN, and then run `later`.
    fn may_be_refused_alone(&self, earlier: &Progress, later: &Part, link: LinkId) -> bool {
        // Keys only leave the source of a migration. Once it lacks one, it refuses every later request that names that key.
        earlier.part.keys.len() > 1
            && !earlier.part.has_several_slots
            && (earlier.asks || !later.has_keys_of(&earlier.part))
            || self.may_lack_script(&earlier.part, link)
    }

    /// The node of a link has run a script, so further calls of it can be pipelined.
    pub(super) fn note_loaded(&mut self, link: LinkId, script: u32) {
        if !self.loaded.contains(&(link, script)) {
            if self.loaded.len() == LOADED_MAX {
                self.loaded.remove(0);
            }
            self.loaded.push((link, script));
        }
    }
}
