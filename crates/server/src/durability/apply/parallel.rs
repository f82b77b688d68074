//! Applies the divided requests of a batch on the threads of a crew.
//!
//! The applier reserves all slots of the batch, and journals its bytes before it releases them. So readers see the batch as a
//! whole, and the journal is the same as after applying one request at a time. Cold values are fetched beforehand, and a long
//! command is left to the serial path.

use std::ops::Range;
use std::sync::Arc;

use larder_base::bytes::Exactly;
use larder_commands::Args;
use larder_commands::cost::LONG_NANOS;
use larder_engine::restrictions::Restriction;
use larder_store::view::DeferredCounts;
use larder_tier::Claim;
use parking_lot::MutexGuard;

use super::batch::{Batch, Role, WINDOW, journaled_part};
use super::crew::{Crew, WEIGHT_MIN};
use super::lane::{Job, Outcome};
use super::{Applied, Applier, ApplierGuard, ApplyError, replay_settings};
use crate::node::slot_wait::PATIENCE;
use crate::request::Request;
use crate::system::clock::{Ticks, now};

/// The journal gets pieces of about this size, because it takes a much larger block for one huge command.
const JOURNALED_BYTES: usize = 16 << 10;

/// What became of an attempt.
pub(super) enum Attempt {
    /// Nothing was applied. The next attempt is worthwhile from this request on.
    Declined(usize),
    /// The requests before `end` were applied, unless an error is more than passed over. The errors are in the stream's order.
    Applied { end: usize, errors: Vec<(usize, ApplyError)>, is_asked: bool },
}

/// Whether some divided requests are worth other threads. They are not if one hot key has most of them.
fn is_worthwhile(batch: &Batch, requests: &Range<usize>, lanes: usize) -> bool {
    let steps = batch.lanes.iter().take(lanes).map(|lane| Batch::within(lane, requests).len());
    let (all, most) = steps.fold((0, 0), |(all, most), len| (all + len, len.max(most)));
    weight_of(batch, requests) >= WEIGHT_MIN && 4 * most <= 3 * all
}

fn weight_of(batch: &Batch, requests: &Range<usize>) -> usize {
    batch.weight * requests.len() / batch.divided.max(1)
}

impl Applier<'_> {
    /// Tries to apply the divided requests from `first` on, outside of a transaction. `values` gets their cold values, which the serial path needs if the
    /// attempt is declined. `meanwhile` runs while the crew works, if that takes the batch's last request.
    pub(super) fn apply_in_parallel(
        &mut self,
        (state, crew): (&mut ApplierGuard<'_>, &mut Crew<'_>),
        (batch, first): (&Arc<Batch>, usize),
        (input, journaled): (&Arc<Vec<u8>>, &[u8]),
        values: &mut Option<Claim>,
        meanwhile: impl FnOnce(&Self, &mut Crew<'_>),
    ) -> Result<Attempt, ApplyError> {
        let (node, mut requests) = (self.server.node(), first..batch.divided);
        if !is_worthwhile(batch, &requests, crew.size()) {
            return Ok(Attempt::Declined(usize::MAX));
        }
        if !crew.is_ready() {
            return Ok(Attempt::Declined(first + WINDOW));
        }
        requests.end = self.fetch_for_batch(state, (batch, input), requests.clone(), values)?;
        if !is_worthwhile(batch, &requests, crew.size()) {
            return Ok(Attempt::Declined(requests.end.max(first + WINDOW)));
        }
        let (keyspace, begun) = (&node.engine.keyspace, Ticks::now());
        batch.list_slots(&mut crew.slots);
        let Some(slots) = keyspace.reserve(&node.engine.settings, &crew.slots, || PATIENCE) else {
            return Ok(Attempt::Declined(usize::MAX));
        };
        requests.end = self.end_before_long(batch, input, &requests, crew.size());
        if !is_worthwhile(batch, &requests, crew.size()) {
            slots.release(&DeferredCounts::default());
            return Ok(Attempt::Declined(requests.end + WINDOW));
        }
        let job = self.job_for(batch, input, requests.clone());
        crew.start(&job);
        drop(job);
        if requests.end == batch.requests.len() {
            meanwhile(self, crew);
        }
        let (mut counts, mut errors, mut slowest) = (DeferredCounts::default(), Vec::new(), 0);
        for outcome in crew.wait() {
            outcome.count_into(state);
            let Outcome { counts: own, ready, errors: failed, nanos, .. } = outcome;
            counts.add(own);
            self.ready.extend(ready);
            errors.extend(failed);
            slowest = slowest.max(nanos);
        }
        errors.sort_by_key(|(request, _)| *request);
        let has_failed = errors.iter().any(|(_, it)| !matches!(it, ApplyError::PassedOver { .. }));
        match has_failed {
            true => self.withhold_data(),
            false => self.record_batch(batch, journaled, requests.clone()),
        }
        let was_awaited = slots.release(&counts);
        let took = was_awaited.then(|| Ticks::now().nanos_since(begun));
        crew.note(weight_of(batch, &requests), slowest, took);
        let is_asked = !has_failed && self.finish_batch(state, batch, input, requests.clone())?;
        Ok(Attempt::Applied { end: requests.end, errors, is_asked })
    }

    fn job_for(&self, batch: &Arc<Batch>, input: &Arc<Vec<u8>>, requests: Range<usize>) -> Job {
        let parsed = batch.requests.exactly(requests.clone());
        let len = parsed.first().zip(parsed.last()).map_or(0, |(a, b)| b.bytes.end - a.bytes.start);
        let journal = &self.server.engine().journal;
        Job {
            input: Arc::clone(input),
            batch: Arc::clone(batch),
            requests,
            generation: self.generation,
            journal_end: self.records().then(|| journal.end().plus(len as u64)),
        }
    }

    /// Reads the cold values of the first of these requests, as many as the serial path would at once. Returns the end of those
    /// that have their values.
    fn fetch_for_batch(
        &self,
        state: &mut ApplierGuard<'_>,
        (batch, input): (&Batch, &[u8]),
        requests: Range<usize>,
        values: &mut Option<Claim>,
    ) -> Result<usize, ApplyError> {
        let (engine, Some(tier)) = (self.server.engine(), self.server.tier().get()) else {
            return Ok(requests.end);
        };
        let (claim, mut reads, mut end) =
            (values.insert(Claim::new(&tier.reads)), Vec::new(), requests.start);
        while let Some(parsed) =
            batch.requests.get(end).filter(|_| end < requests.end && reads.len() < WINDOW)
        {
            if let Some(entry) = parsed.entry.filter(|entry| entry.control.is_none()) {
                let words = batch.words(parsed, input);
                let request = Request::resolve(&engine.keyspace, entry, Args::new(&words), None);
                let keys = request.keys_with_values(engine).map(|key| (parsed.db, key.name));
                reads.extend(tier.claim_all(claim, &engine.keyspace, keys));
            }
            end += 1;
        }
        match self.generation.filter(|_| !reads.is_empty()) {
            Some(generation) => {
                MutexGuard::unlocked(state, || tier.wait_for(&reads));
                if generation != self.server.primary_generation() {
                    return Err(ApplyError::Outdated);
                }
            }
            None => tier.wait_for(&reads),
        }
        // The serial path reports a value that cannot be read, and applies nothing behind it.
        Ok(if claim.failure().is_some() { requests.start } else { batch.unit_of(end) })
    }

    /// The end of those requests that keep the batch short. Their slots are reserved.
    fn end_before_long(
        &self,
        batch: &Batch,
        input: &[u8],
        requests: &Range<usize>,
        lanes: usize,
    ) -> usize {
        let (engine, mut nanos) = (self.server.engine(), 0);
        let settings = replay_settings(engine);
        let mut view = engine.keyspace.view_none(&settings, self.db, now());
        let mut unchanged = DeferredCounts::default();
        let long = Batch::within(&batch.uncertain, requests).iter().find(|step| {
            let (parsed, entry) = batch.request_of(**step);
            let words = batch.words(parsed, input);
            let request = Request::resolve(&engine.keyspace, entry, Args::new(&words), None);
            view.begin_reserved((parsed.db, step.slot), std::iter::empty());
            let own = request.estimate(&view).nanos;
            view.end_reserved(&mut unchanged);
            nanos += own.min(LONG_NANOS);
            own >= LONG_NANOS || nanos > 4 * LONG_NANOS * lanes
        });
        long.map_or(requests.end, |step| batch.unit_of(step.request as usize))
    }

    /// Journals requests as the serial path would.
    fn record_batch(&mut self, batch: &Batch, journaled: &[u8], requests: Range<usize>) {
        let parsed = batch.requests.exactly(requests);
        let bytes = |range| journaled_part(journaled, range);
        let (mut start, mut is_unit_start) = (None, true);
        for request in parsed {
            if is_unit_start && request.role != Role::Plain {
                start.take().inspect(|start| self.record(bytes(*start..request.bytes.start)));
                self.record_stream_only(bytes(request.bytes.clone()));
                continue;
            }
            (self.db, is_unit_start) = (request.db, !request.is_in_transaction);
            let piece = *start.get_or_insert(request.bytes.start)..request.bytes.end;
            if is_unit_start && piece.len() >= JOURNALED_BYTES {
                self.record(bytes(piece));
                start = None;
            }
        }
        if let Some((start, last)) = start.zip(parsed.last()) {
            self.record(bytes(start..last.bytes.end));
        }
    }

    /// Publishes the messages of requests that are visible now, and serves blocked clients. Returns whether the primary asks for
    /// an acknowledgement.
    fn finish_batch(
        &mut self,
        state: &mut ApplierGuard<'_>,
        batch: &Batch,
        input: &[u8],
        requests: Range<usize>,
    ) -> Result<bool, ApplyError> {
        let mut is_asked = false;
        for request in batch.requests.exactly(requests) {
            match (request.role, request.entry) {
                #[cfg(test)]
                (Role::Message, Some(entry)) if entry.control.is_none() => {
                    self.run_late(state, request.db, entry, &batch.words(request, input));
                }
                (Role::Message, Some(entry)) => {
                    self.control(
                        state,
                        request.db,
                        entry,
                        Args::new(&batch.words(request, input)),
                    )?;
                }
                (role, _) => is_asked |= role == Role::Link(Applied::GetAck),
            }
        }
        self.serve(state);
        Ok(is_asked)
    }

    /// A write has failed, and other lanes may have applied later ones. A load ends anyway, and a replica waits for a full sync.
    #[cold]
    fn withhold_data(&self) {
        if self.generation.is_some() {
            self.server.engine().restrictions.set(Restriction::Inconsistent, true);
            // Requests that wait for these slots give up meanwhile, and are refused when they come again.
            std::thread::sleep(5 * PATIENCE);
        }
    }
}
