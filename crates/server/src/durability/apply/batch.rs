//! The applier's short path. The next requests of a stream are parsed once, and their memory is prefetched together.
//! Consecutive commands on one key then share one [`Execution`].
//!
//! Each command still locks its slot and enters the journal by itself, so readers see only prefixes of the stream.

use std::ops::Range;

use larder_commands::cost::LONG_NANOS;
use larder_commands::rules::Replay;
use larder_commands::{Args, Flags, Run};
use larder_engine::Engine;
use larder_engine::registry::Entry;
use larder_protocol::reply::{Reply, Version};
use larder_protocol::request::{self, ArgRange, RequestLimits, RequestParser, Step};
use larder_store::DbIndex;
use larder_store::keyspace::Located;

use super::{Applier, ApplyError, OUT_KEPT_BYTES, failure, replay_settings};
use crate::execution::{Caller, Execution, Origin};
use crate::node::client_slots::WorkerState;
use crate::request::Request;
use crate::system::clock::{Ticks, now};

/// The requests of a batch. Their cache misses overlap.
const REQUESTS_MAX: usize = 32;
/// The bytes of a batch, which bounds the parsing of requests that turn out to need the usual path.
const BYTES_MAX: usize = 32 << 10;
/// The short path returns after this time, so that its caller can let other threads have its state.
const NANOS_MAX: u64 = 250_000;

/// The next whole requests of a stream.
#[derive(Default)]
pub struct Batch<'b> {
    requests: Vec<Parsed<'b>>,
    /// The first request that has not been applied.
    next: usize,
    words: Vec<&'b [u8]>,
    ranges: Vec<ArgRange>,
}

struct Parsed<'b> {
    raw: &'b [u8],
    words: Range<usize>,
    /// Its data command, and where its first argument lies if that is a key.
    target: Option<(Entry, Located)>,
}

impl<'b> Batch<'b> {
    /// Replaces the batch with the first requests of `stream`, and prefetches their keys. It takes none if the first is
    /// incomplete, malformed or large.
    pub fn read(&mut self, engine: &Engine, db: DbIndex, stream: &'b [u8]) {
        let Batch { requests, next, words, ranges } = self;
        let (slots, limits) = (engine.keyspace.ahead(db), RequestLimits::default());
        let mut rest = stream.get(..BYTES_MAX).unwrap_or(stream);
        *next = 0;
        requests.clear();
        words.clear();
        while requests.len() < REQUESTS_MAX
            && let Some(len) = parse(rest, &limits, ranges)
        {
            let (first, raw);
            (first, (raw, rest)) = (words.len(), rest.split_at(len));
            words.extend(ranges.iter().map(|range| range.of(raw)));
            let target =
                target_of(engine, words.split_at(first).1).inspect(|(_, at)| slots.slot(*at));
            requests.push(Parsed { raw, words: first..words.len(), target });
        }
        if requests.len() < 2 {
            return;
        }
        let targets = || requests.iter().filter_map(|it| Some((it.target?, it.words.len())));
        targets().for_each(|((_, at), _)| slots.bucket(at));
        targets().for_each(|((_, at), _)| slots.record(at));
        for ((entry, at), words) in targets() {
            match entry.collection {
                true => slots.value(at),
                // It may bring a deadline.
                false if words > 3 => slots.calendar(at),
                false => {}
            }
        }
    }

    /// Whether all its requests have been applied.
    pub fn is_done(&self) -> bool {
        self.next >= self.requests.len()
    }

    /// Passes over a request that the usual path has applied.
    pub fn skip(&mut self) {
        self.next += 1;
    }

    /// Its data commands.
    pub fn commands(&self) -> impl Iterator<Item = (Entry, Args<'_>)> {
        self.requests.iter().filter_map(|parsed| Some((parsed.target?.0, self.args(parsed)?)))
    }

    #[inline(always)]
    fn args(&self, parsed: &Parsed<'_>) -> Option<Args<'_>> {
        self.words.get(parsed.words.clone()).map(Args::new)
    }

    /// The next request, if it may take the short path. That includes the DEL of one key, by which a primary evicts.
    #[inline(always)]
    fn next_short(&self) -> Option<(&Parsed<'b>, Entry, Located)> {
        let parsed = self.requests.get(self.next)?;
        let (entry, at) = parsed.target?;
        let is_short = entry.is_simple
            || (parsed.words.len() == 2 && !entry.command.flags.has(Flags::WHOLE_KEYSPACE));
        is_short.then_some((parsed, entry, at))
    }
}

/// Finds the arguments of the first request, and returns its length.
#[inline(always)]
fn parse(stream: &[u8], limits: &RequestLimits, ranges: &mut Vec<ArgRange>) -> Option<usize> {
    ranges.clear();
    request::ordinary(stream, 0, limits, ranges).or_else(|| {
        match RequestParser::default().next(stream, limits, ranges) {
            Ok(Step::Request { consumed }) => Some(consumed),
            _ => None,
        }
    })
}

#[inline(always)]
fn target_of(engine: &Engine, words: &[&[u8]]) -> Option<(Entry, Located)> {
    let [name, key, ..] = words else { return None };
    let entry = engine.registry.find_recorded(name)?;
    let command = entry.command;
    let is_data = matches!(command.run, Run::Data(_)) && command.rules.replay == Replay::Handler;
    (is_data && command.fits(words.len())).then(|| (entry, engine.keyspace.locate(key)))
}

impl Applier<'_> {
    /// Applies the next requests of a batch for as long as they can take the short path. Returns their length in the stream,
    /// which may be 0, and the result of the last one as [`Applier::apply`] would.
    pub fn apply_short(
        &mut self,
        state: &mut WorkerState,
        batch: &mut Batch<'_>,
    ) -> (usize, Result<(), ApplyError>) {
        if self.queue.is_some()
            || batch.next_short().is_none()
            || self.server.tier().get().is_some()
        {
            return (0, Ok(()));
        }
        let (records, node) = (self.records(), self.server.node());
        let Applier { db, generation, rng, out, ready, .. } = self;
        let (engine, settings) = (&node.engine, replay_settings(&node.engine));
        let view = || engine.keyspace.view_none(&settings, *db, now());
        let reply = Reply::new(out, Version::Resp2);
        let mut execution =
            Execution::begin(engine, Origin::Replay, Caller::NONE, reply, rng, view);
        let (mut len, mut result, tracks) = (0, Ok(()), node.latency.is_tracking());
        let (mut clock, mut took) = (Ticks::now(), 0);
        while result.is_ok()
            && ready.is_empty()
            && took < NANOS_MAX
            && let Some((parsed, entry, at)) = batch.next_short()
            && let Some(args) = batch.args(parsed)
        {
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
                let end = engine.journal.append_raw(*db, parsed.raw);
                super::note_keys(&engine.changed, end, &request);
            }
            execution.commit(&mut state.stats, ready);
            let ended = Ticks::now();
            let nanos = ended.nanos_since(std::mem::replace(&mut clock, ended));
            state.count(entry.number(args), nanos, result.is_err(), tracks);
            (len, took) = (len + parsed.raw.len(), took + nanos);
            drop(request);
            batch.next += 1;
        }
        drop(execution);
        out.shrink_to(OUT_KEPT_BYTES);
        self.serve(state);
        (len, result)
    }
}
