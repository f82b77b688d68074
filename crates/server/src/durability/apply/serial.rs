//! Applies a few requests of a batch on the calling thread. Their memory is prefetched together, and consecutive commands on one
//! key share one [`Execution`].
//!
//! Each command locks its slot and enters the journal by itself, so readers see only prefixes of the stream.

use std::ops::Range;

use larder_base::bytes::Exactly;
use larder_commands::cost::LONG_NANOS;
use larder_commands::rules::Replay;
use larder_commands::{Args, Flags, Run};
use larder_engine::registry::Entry;
use larder_protocol::reply::{Reply, Version};
use larder_store::keyspace::Located;
use larder_tier::Claim;
use smallvec::SmallVec;

use super::batch::{Batch, Parsed, WINDOW, journaled_part};
use super::{Applied, Applier, ApplierGuard, ApplyError, OUT_KEPT_BYTES, failure, replay_settings};
use crate::execution::{Caller, Execution, Origin};
use crate::node::client_slots::WorkerState;
use crate::request::Request;
use crate::system::clock::{Ticks, now};

/// The short path returns after this time, so that its caller can let other threads have its state.
const NANOS_MAX: u64 = 250_000;

/// The next requests of a batch, whose memory is on its way.
#[derive(Default)]
pub(super) struct Window {
    /// Their numbers in the batch. The first one is applied next.
    pub requests: Range<usize>,
    /// For each, last first: its data command, and where its first argument lies if that is a key.
    targets: SmallVec<[Option<(Entry, Located)>; WINDOW]>,
    /// Holds their cold values.
    _values: Option<Claim>,
}

impl Window {
    fn advance(&mut self) {
        self.requests.start += 1;
        self.targets.pop();
    }

    /// The next request, if it may take the short path. That includes the DEL of one key, by which a primary evicts.
    #[inline(always)]
    fn next_short<'b>(&self, batch: &'b Batch) -> Option<(&'b Parsed, Entry, Located)> {
        let (entry, at) = (*self.targets.last()?)?;
        let parsed = batch.requests.get(self.requests.start)?;
        let is_short = entry.is_simple
            || (batch.ranges(parsed).len() == 2 && !entry.command.flags.has(Flags::WHOLE_KEYSPACE));
        is_short.then_some((parsed, entry, at))
    }
}

impl Applier<'_> {
    /// Prefetches the keys of the requests from `first` on, and starts the reads of their cold values.
    pub(super) fn open_window(&self, batch: &Batch, input: &[u8], first: usize) -> Window {
        let requests = first..batch.requests.len().min(first + WINDOW);
        let parsed = batch.requests.exactly(requests.clone());
        let engine = self.server.engine();
        let slots = engine.keyspace.ahead(self.db);
        let target_of = |request: &Parsed| {
            let (entry, words) = (request.entry?, batch.ranges(request));
            let (command, key) = (entry.command, words.get(1)?.of(input));
            let is_data =
                matches!(command.run, Run::Data(_)) && command.rules.replay == Replay::Handler;
            let at = (is_data && command.fits(words.len())).then(|| engine.keyspace.locate(key))?;
            slots.slot(at);
            Some((entry, at))
        };
        let targets: SmallVec<[_; WINDOW]> = parsed.iter().rev().map(target_of).collect();
        let commands = || {
            parsed
                .iter()
                .zip(targets.iter().rev())
                .filter_map(|(it, target)| Some((it, (*target)?)))
        };
        if parsed.len() > 1 {
            commands().for_each(|(_, (_, at))| slots.bucket(at));
            commands().for_each(|(_, (_, at))| slots.record(at));
            for (request, (entry, at)) in commands() {
                match entry.collection {
                    true => slots.value(at),
                    // It may bring a deadline.
                    false if batch.ranges(request).len() > 3 => slots.calendar(at),
                    false => {}
                }
            }
        }
        let values = self.server.tier().get().map(|tier| {
            let mut claim = Claim::new(&tier.reads);
            for (request, (entry, _)) in commands() {
                let words = batch.words(request, input);
                let request = Request::resolve(&engine.keyspace, entry, Args::new(&words), None);
                let keys = request.keys_with_values(engine).map(|key| (self.db, key.name));
                tier.claim_all(&mut claim, &engine.keyspace, keys);
            }
            claim
        });
        Window { requests, targets, _values: values }
    }

    /// Applies at least the first request of a window. Returns the result of the last one that it has taken off the window.
    /// `journaled` is the input, or nothing if its bytes are not to be recorded.
    pub(super) fn apply_serially(
        &mut self,
        state: &mut ApplierGuard<'_>,
        (batch, window): (&Batch, &mut Window),
        [input, journaled]: [&[u8]; 2],
    ) -> Result<Applied, ApplyError> {
        let first = window.requests.start;
        if self.queue.is_none()
            && window.next_short(batch).is_some()
            && self.server.tier().get().is_none()
        {
            self.apply_short(state, (batch, window), [input, journaled])?;
        }
        let Some(parsed) = batch.requests.get(first).filter(|_| window.requests.start == first)
        else {
            return Ok(Applied::Done);
        };
        window.advance();
        let raw = journaled_part(journaled, parsed.bytes.clone());
        self.apply(state, Args::new(&batch.words(parsed, input)), raw)
    }

    /// Applies requests for as long as they can take the short path, which may be none.
    fn apply_short(
        &mut self,
        state: &mut WorkerState,
        (batch, window): (&Batch, &mut Window),
        [input, journaled]: [&[u8]; 2],
    ) -> Result<(), ApplyError> {
        let (records, node) = (self.records(), self.server.node());
        let Applier { db, generation, rng, out, ready, .. } = self;
        let (engine, settings) = (&node.engine, replay_settings(&node.engine));
        let view = || engine.keyspace.view_none(&settings, *db, now());
        let reply = Reply::new(out, Version::Resp2);
        let mut execution =
            Execution::begin(engine, Origin::Replay, Caller::NONE, reply, rng, view);
        let (mut result, tracks) = (Ok(()), node.latency.is_tracking());
        let (mut clock, mut took) = (Ticks::now(), 0);
        while result.is_ok()
            && ready.is_empty()
            && took < NANOS_MAX
            && let Some((parsed, entry, at)) = window.next_short(batch)
        {
            let words = batch.words(parsed, input);
            let args = Args::new(&words);
            let request = Request::resolve(&engine.keyspace, entry, args, Some(at));
            if request.keys.len() != 1 || !execution.try_begin_again(args.at(1), at) {
                break;
            }
            if request.depends_on_values()
                && request.estimate_values(execution.keys()).nanos >= LONG_NANOS
            {
                break;
            }
            if let Err(fault) = execution.call_in_memory(&request, ready) {
                result = Err(failure(node, *generation, entry, &fault));
            }
            execution.reply().truncate(0);
            if records && super::goes_on(&result) {
                let raw = journaled_part(journaled, parsed.bytes.clone());
                super::note_keys(&engine.changed, engine.journal.append_raw(*db, raw), &request);
            }
            execution.commit(&mut state.stats, ready);
            let ended = Ticks::now();
            let nanos = ended.nanos_since(std::mem::replace(&mut clock, ended));
            state.count(entry.number(args), nanos, result.is_err(), tracks);
            took += nanos;
            window.advance();
        }
        drop(execution);
        out.shrink_to(OUT_KEPT_BYTES);
        self.serve(state);
        result
    }
}
