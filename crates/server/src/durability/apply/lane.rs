//! Applies one lane of a batch, on slots that the applier has reserved. It neither journals nor wakes anybody.

use std::ops::Range;
use std::sync::Arc;

use larder_base::rng::Rng;
use larder_cluster::replication::Offset;
use larder_commands::Args;
use larder_engine::record::note_keys;
use larder_engine::reporting::Ready;
use larder_protocol::reply::{Reply, Version};
use larder_store::Keyspace;
use larder_store::keyspace::Located;
use larder_store::view::{DeferredCounts, Depth};
use smallvec::SmallVec;

use super::batch::{Batch, Step, WINDOW};
use super::{ApplyError, failure, replay_settings};
use crate::execution::{Caller, Execution, Origin};
use crate::node::Node;
use crate::node::client_slots::WorkerState;
use crate::request::Request;
use crate::system::clock::{Ticks, now};
use crate::telemetry::stats::{CommandStats, Stats};

/// Some requests of a batch, which several threads apply.
#[derive(Clone)]
pub(super) struct Job {
    pub input: Arc<Vec<u8>>,
    pub batch: Arc<Batch>,
    pub requests: Range<usize>,
    /// The generation of the link, or `None` for an AOF.
    pub generation: Option<u64>,
    /// Where the journal will end after the requests, if they are recorded.
    pub journal_end: Option<Offset>,
}

/// What one lane has done.
#[derive(Default)]
pub(super) struct Outcome {
    stats: Stats,
    /// The counts of the few commands that it has run, by the registry's numbers.
    commands: Vec<(usize, CommandStats)>,
    pub counts: DeferredCounts,
    pub ready: Vec<Ready>,
    /// The commands that failed, by the numbers of their requests. The lane has ended at the first that is not passed over.
    pub errors: Vec<(usize, ApplyError)>,
    /// The time that it took.
    pub nanos: u64,
}

impl Outcome {
    /// Adds its counts to the applier's.
    pub fn count_into(&self, state: &mut WorkerState) {
        state.stats.add(&self.stats);
        self.commands.iter().for_each(|(number, counts)| state.add_command_counts(*number, counts));
    }

    #[inline]
    fn counts_of(&mut self, number: usize) -> &mut CommandStats {
        let position = self.commands.iter().position(|(other, _)| *other == number);
        let position = position.unwrap_or_else(|| {
            self.commands.push((number, CommandStats::default()));
            self.commands.len() - 1
        });
        let Some((_, counts)) = self.commands.get_mut(position) else {
            unreachable!("it is listed")
        };
        counts
    }
}

impl Job {
    /// The steps of a lane.
    pub fn steps(&self, lane: usize) -> &[Step] {
        self.batch.lanes.get(lane).map_or(&[], |steps| Batch::within(steps, &self.requests))
    }

    /// Applies a lane.
    pub fn run(&self, node: &Node, lane: usize, rng: &mut Rng) -> Outcome {
        let (engine, settings, begun) = (&node.engine, replay_settings(&node.engine), Ticks::now());
        let (mut outcome, mut out) = (Outcome::default(), Vec::new());
        let view = || engine.keyspace.view_none(&settings, Default::default(), now());
        let reply = Reply::new(&mut out, Version::Resp2);
        let mut execution =
            Execution::begin(engine, Origin::Replay, Caller::NONE, reply, rng, view);
        let (tracks, mut clock) = (node.latency.is_tracking(), begun);
        'lane: for window in self.steps(lane).chunks(WINDOW) {
            for (step, at) in window.iter().zip(self.prefetch(&engine.keyspace, window)) {
                let (parsed, entry) = self.batch.request_of(*step);
                let words = self.batch.words_of(*step, &self.input);
                let request = Request::resolve(&engine.keyspace, entry, Args::new(&words), at);
                execution.begin_reserved((parsed.db, step.slot), &request);
                let fault = execution.call(&request, &mut outcome.ready).err();
                execution.reply().truncate(0);
                if let Some(end) = self.journal_end {
                    note_keys(&engine.changed, end, &request);
                }
                execution.commit_reserved(
                    &mut outcome.stats,
                    &mut outcome.ready,
                    &mut outcome.counts,
                );
                let ended = Ticks::now();
                let nanos = ended.nanos_since(std::mem::replace(&mut clock, ended));
                // A command that is split counts once.
                let is_first = step.key <= 1;
                outcome.stats.commands += u64::from(is_first);
                match outcome.counts_of(entry.number(request.args)) {
                    counts if is_first => counts.note(nanos, fault.is_some(), tracks),
                    counts => counts.nanos += nanos,
                }
                if let Some(fault) = fault {
                    let error = failure(node, self.generation, entry, &fault);
                    let is_passed_over = matches!(error, ApplyError::PassedOver { .. });
                    outcome.errors.push((step.request as usize, error));
                    if !is_passed_over {
                        break 'lane;
                    }
                }
            }
        }
        outcome.nanos = clock.nanos_since(begun);
        outcome
    }

    /// Prefetches the memory of some steps, so that their cache misses overlap. Returns where their keys lie, for those that
    /// begin with one.
    fn prefetch(&self, keyspace: &Keyspace, steps: &[Step]) -> SmallVec<[Option<Located>; WINDOW]> {
        let batch = &*self.batch;
        // The applier has written the requests on another core. These short loops wait for many of its cache lines at once.
        let ends = steps.iter().filter_map(|step| batch.ranges(batch.request_of(*step).0).last());
        std::hint::black_box(ends.map(|it| it.of(&self.input).len()).fold(0, |all, len| all ^ len));
        let bytes =
            steps.iter().filter_map(|step| self.input.get(batch.request_of(*step).0.bytes.clone()));
        let lines = bytes.flat_map(|bytes| bytes.iter().step_by(64).take(4));
        std::hint::black_box(lines.fold(0, |all, byte| all ^ byte));
        let locate = |step: &Step| {
            let (request, entry) = batch.request_of(*step);
            keyspace.prefetch_head(request.db, step.slot);
            let key = if entry.one_key { 1 } else { usize::from(step.key) };
            let key = batch.ranges(request).get(key).filter(|_| key > 0)?.of(&self.input);
            Some(Located { slot: step.slot, hash: keyspace.hasher().hash(key) })
        };
        let places: SmallVec<[_; WINDOW]> = steps.iter().map(locate).collect();
        let keys = || {
            steps
                .iter()
                .zip(&places)
                .filter_map(|(step, at)| Some((batch.request_of(*step), (*at)?)))
        };
        for ((request, entry), at) in keys() {
            let may_expire = !entry.collection && batch.ranges(request).len() > 3;
            keyspace.prefetch_reserved(request.db, at, Depth::Bucket(may_expire));
        }
        keys().for_each(|((it, _), at)| keyspace.prefetch_reserved(it.db, at, Depth::Record));
        for ((request, _), at) in keys().filter(|((_, entry), _)| entry.collection) {
            keyspace.prefetch_reserved(request.db, at, Depth::Value);
        }
        places
    }
}
