//! Decides which worker serves which connection; `moving` carries that out. Nothing here is done per command.
//!
//! While one core is enough, the first worker serves all connections. Commands then run in their order of arrival, and no
//! thread wakes another. Ten times a second, at a *beat*, each worker measures its load in thousandths of its time:
//!
//! - The number of serving workers, the *width*, doubles when they are saturated. It is halved while half of them are enough.
//! - A worker with much more load than another gives busy connections to the least loaded workers.
//! - A worker beyond the width gives all its connections away.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::MutexGuard;

use super::Worker;
use super::moving::Moves;
use crate::node::client_slots::WorkerState;
use crate::system::clock::{Instant, Ticks, thread_ran_and_waited_nanos};

/// A worker with this load is saturated.
const SATURATED: usize = 900;
/// The first worker must be saturated at so many beats in a row, because spreading gives up the order of arrival. Later
/// doublings need one beat.
const SATURATED_BEATS: u32 = 3;
/// Below this mean load, a saturated worker is relieved without further workers.
const CROWDED: usize = 750;
/// Fewer workers serve if their mean load would have stayed below this,
const CALM: usize = 600;
/// for so many beats.
const CALM_BEATS: usize = 10;
/// A worker gives connections away if its load exceeds that of another by this much,
const UNEVEN: usize = 250;
/// at so many beats in a row. The workers' beats are not aligned, so a short burst on all of them looks uneven for a moment. A saturated
/// beat counts twice.
const UNEVEN_BEATS: u32 = 4;

/// What a thread has done so far, in nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
struct Done {
    /// Turns of its event loop took so long.
    worked: u64,
    /// It had a core for so long.
    ran: u64,
    /// It was ready to run, and others had the cores.
    waited: u64,
}

impl Done {
    /// `worked` is known already; the rest the kernel tells, if only a part of it on some machines.
    fn with(worked: u64) -> Done {
        let (ran, waited) = thread_ran_and_waited_nanos();
        Done { worked, ran, waited }
    }
}

/// Whether so much work in this time is too little to matter. A worker that serves alone must only find out when it is saturated.
fn is_idle(passed: Duration, worked: u64, is_alone: bool) -> bool {
    u128::from(worked) * if is_alone { 3 } else { 100 } < passed.as_nanos()
}

/// What a worker knows of its load, and what it is about to move.
#[derive(Default)]
pub(super) struct Placement {
    /// The last beat, and what the thread had done by then.
    last: Option<(Instant, Done)>,
    saturated_beats: u32,
    uneven_beats: u32,
    /// The load of all workers at the last beats. Only the first worker keeps it.
    totals: [usize; CALM_BEATS],
    /// The width that its connections were last placed for.
    width: usize,
    pub(super) moves: Moves,
    /// Nanoseconds since the last beat in which the thread waited for the work of a stand-in.
    stood_in: u64,
    /// The worker does not ask for the exclusive section before this moment, for purposes of its own.
    pub(super) put_off: Option<Instant>,
}

impl Placement {
    /// Thousandths of the time since the last beat that were spent on work. Beside busy neighbours turns take long because others
    /// have the cores, often since a reply woke its reader: only the time that the thread could have had counts. And while it
    /// looks for the next request instead of sleeping it runs, but does not work.
    fn share_worked(&mut self, now: Instant, done: Done) -> usize {
        let Some((then, before)) = self.last.replace((now, done)) else { return 0 };
        let passed = now.saturating_duration_since(then).as_nanos();
        let passed = u64::try_from(passed).unwrap_or(u64::MAX);
        let could_run = passed.saturating_sub(done.waited.saturating_sub(before.waited));
        // CONFIG RESETSTAT sets the count back.
        let worked = done.worked.saturating_sub(before.worked).saturating_mul(1000) / passed.max(1);
        let ran =
            done.ran.saturating_sub(before.ran).saturating_add(std::mem::take(&mut self.stood_in));
        let ran = ran.saturating_mul(1000) / could_run.max(1);
        usize::try_from(worked.min(ran)).unwrap_or(usize::MAX).min(1000)
    }

    /// What the thread has done until now. The kernel is asked only if the load matters, because its answer costs more than all the rest
    /// of a tick.
    fn look(&self, now: Instant, worked: u64, is_alone: bool) -> Done {
        match self.last {
            Some((then, before))
                if is_idle(now - then, worked.saturating_sub(before.worked), is_alone) =>
            {
                Done { worked, ..before }
            }
            _ => Done::with(worked),
        }
    }

    /// A stand-in worked for so long while the thread itself did not.
    pub(super) fn note_stand_in(&mut self, time: Duration) {
        self.stood_in += u64::try_from(time.as_nanos()).unwrap_or(0);
    }

    /// Whether the last beat was so long ago.
    pub(super) fn is_older_than(&self, time: Duration) -> bool {
        self.last.is_none_or(|(then, _)| then.elapsed() >= time)
    }

    /// Whether more connections can move at once.
    pub(super) fn is_moving(&self) -> bool {
        self.moves.has_more
    }
}

impl Worker {
    /// Looks at the load, ten times a second, and plans what is to be moved.
    pub(super) fn place_connections(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let server = Arc::clone(&self.server);
        let count = server.node.workers.len();
        let worked = state.stats.turn_nanos + Ticks::now().nanos_since(self.begun);
        let now = Instant::now();
        let done = self.placement.look(now, worked, server.spread.width() == 1);
        let share = self.placement.share_worked(now, done);
        if count < 2 {
            return;
        }
        let mut loads = server.spread.report(self.number, share);
        let is_divisible = note_activity(state) > 1;
        if self.number == 0 {
            self.judge_calm(loads.iter().sum());
        }
        self.judge_saturation(share >= SATURATED && is_divisible, &loads);
        let width = server.spread.width();
        loads.resize(width, 0);
        let placement = &mut self.placement;
        let is_uneven = is_divisible && loads.iter().any(|other| other + UNEVEN <= share);
        let urgency = if share >= SATURATED { 2 } else { 1 };
        placement.uneven_beats = if is_uneven { placement.uneven_beats + urgency } else { 0 };
        let is_wider = std::mem::replace(&mut placement.width, width) < width;
        if self.number >= width {
            let all = state.with_tokens().filter(|(token, it)| self.may_move_soon(*token, it));
            let moves = all.map(|(token, _)| (token, self.number % width)).collect();
            self.plan_moves(state, moves);
        } else if placement.uneven_beats >= if is_wider { 1 } else { UNEVEN_BEATS } {
            placement.uneven_beats = 0;
            self.shed_load(state, share, &mut loads);
        } else if server.node.config().shuffle_connections {
            self.shuffle(state, width);
        } else {
            self.drop_overdue_moves(state);
        }
    }

    /// Doubles the width if this worker is saturated and the others have little room.
    fn judge_saturation(&mut self, is_saturated: bool, loads: &[usize]) {
        let (spread, beats) = (&self.server.spread, &mut self.placement.saturated_beats);
        *beats = if is_saturated { beats.saturating_add(1) } else { 0 };
        let width = spread.width();
        let needed = if width == 1 { SATURATED_BEATS } else { 1 };
        if *beats >= needed && loads.iter().take(width).sum::<usize>() >= CROWDED * width {
            spread.change(width, (2 * width).min(self.server.node.workers.len()));
        }
    }

    /// Reduces the width as far as the load of the last second allows.
    fn judge_calm(&mut self, total: usize) {
        let (server, totals) = (&self.server, &mut self.placement.totals);
        totals.rotate_right(1);
        totals[0] = total;
        if server.node.config().spread_connections {
            return server.spread.set(server.node.workers.len());
        }
        let width = server.spread.width();
        server.spread.change(width, narrowed(width, totals.iter().copied().max().unwrap_or(0)));
    }

    /// Gives connections to less loaded workers. A connection's part of `share` is estimated from its number of commands.
    fn shed_load(&mut self, state: &mut WorkerState, share: usize, loads: &mut [usize]) {
        let commands: u64 = state.with_tokens().map(|(_, it)| it.session.totals.recent).sum();
        let busy = state.with_tokens().filter(|(_, it)| it.session.totals.recent > 0);
        let movable = busy.filter(|(token, it)| self.may_move_soon(*token, it));
        let weights = movable.map(|(token, it)| {
            let weight = it.session.totals.recent * (share * FINE) as u64 / commands;
            (token, usize::try_from(weight).unwrap_or(0))
        });
        let moves = balance(self.number, weights.collect(), loads);
        let targets = moves.iter().filter_map(|(_, to)| Some((*to, *loads.get(*to)?)));
        self.server.spread.expect(targets);
        // A dormant worker would keep the expected load for ever if the moves fail.
        moves
            .iter()
            .filter_map(|(_, to)| self.server.node.workers.get(*to))
            .for_each(|it| it.mailbox.wake());
        self.server.spread.report(self.number, loads.get(self.number).copied().unwrap_or(share));
        self.plan_moves(state, moves);
    }

    /// Moves a quarter of the connections to random workers, for tests.
    fn shuffle(&mut self, state: &mut WorkerState, width: usize) {
        let mut moves = Vec::new();
        for (token, client) in state.with_tokens() {
            let to = self.rng.below_usize(4 * width);
            if to < width && to != self.number && self.may_move_soon(token, client) {
                moves.push((token, to));
            }
        }
        self.plan_moves(state, moves);
    }

    /// Whether the exclusive section, which this worker wants for itself, was not to be had a moment ago: each try holds its connections up.
    pub(super) fn is_put_off(&self) -> bool {
        self.placement.put_off.is_some_and(|until| Instant::now() < until)
    }

    /// Whether it was to be had.
    pub(super) fn note_exclusive(&mut self, was_free: bool) {
        const REST: Duration = Duration::from_millis(100);
        self.placement.put_off = (!was_free).then(|| Instant::now() + REST);
    }
}

/// The width that is left after halving it for as long as the workers would stay calm under this total load.
fn narrowed(mut width: usize, total: usize) -> usize {
    while width > 1 && total < CALM * width.div_ceil(2) {
        width = width.div_ceil(2);
    }
    width
}

/// The weights of connections are this much finer than loads, because a worker may have thousands.
const FINE: usize = 1000;

/// Chooses connections of the worker `own` and their new workers, until its load is near the mean. `weights` has pairs of token
/// and weight. `loads` becomes what is expected after the moves.
fn balance(own: usize, mut weights: Vec<(u64, usize)>, loads: &mut [usize]) -> Vec<(u64, usize)> {
    loads.iter_mut().for_each(|load| *load *= FINE);
    let (width, mut moves) = (loads.len(), Vec::new());
    let mean = loads.iter().sum::<usize>() / width;
    weights.sort_unstable_by_key(|(_, weight)| Reverse(*weight));
    for (token, weight) in weights {
        // Workers that plan at the same moment break ties differently.
        let others = (0..width).map(|at| (own + width / 2 + at) % width);
        let to = others.min_by_key(|at| loads.get(*at).copied()).unwrap_or(own);
        let Ok([source, target]) = loads.get_disjoint_mut([own, to]) else { break };
        // A move that only exchanges the roles of the two would be undone at the next beat.
        if *source > mean + weight / 2 && *source >= *target + weight * 5 / 4 {
            (*source, *target) = (*source - weight, *target + weight);
            moves.push((token, to));
        }
    }
    loads.iter_mut().for_each(|load| *load /= FINE);
    moves
}

/// Counts for each connection what it ran since the last beat; how many ran anything.
fn note_activity(state: &mut WorkerState) -> usize {
    let mut active = 0;
    for client in state.clients.iter_mut().filter_map(|client_slot| client_slot.client.as_mut()) {
        let recent = client.session.totals.commands - client.session.totals.counted;
        // What did not change is not written: most connections are idle.
        if recent != client.session.totals.recent {
            client.session.totals.recent = recent;
        }
        if recent > 0 {
            client.session.totals.counted = client.session.totals.commands;
            active += 1;
        }
    }
    active
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The shares at beats of 100 ms, of which the thread worked, ran and waited for so many.
    fn shares(beats: &[[u64; 3]]) -> Vec<usize> {
        let (mut placement, mut now) = (Placement::default(), Instant::now());
        let mut done = Done::default();
        placement.share_worked(now, done);
        let mut beat = |[worked, ran, waited]: &[u64; 3]| {
            now += Duration::from_millis(100);
            done.worked += worked * 1_000_000;
            done.ran += ran * 1_000_000;
            done.waited += waited * 1_000_000;
            placement.share_worked(now, done)
        };
        beats.iter().map(&mut beat).collect()
    }

    #[test]
    fn a_thread_is_busy_when_it_works_whenever_it_can() {
        assert_eq!(shares(&[[45, 45, 0], [100, 100, 0], [0, 0, 0]]), [450, 1000, 0]);
        // Beside busy neighbours: under full load, and with turns that others make long.
        assert_eq!(shares(&[[100, 20, 80], [95, 10, 70]]), [1000, 333]);
        // It looks for the next request instead of sleeping.
        assert_eq!(shares(&[[30, 100, 0]]), [300]);
    }

    /// The loads after the first worker has given away some of these connections.
    fn balanced<const N: usize>(mut loads: [usize; N], weights: &[usize]) -> [usize; N] {
        balance(0, (0..).zip(weights.iter().map(|weight| weight * FINE)).collect(), &mut loads);
        loads
    }

    #[test]
    fn connections_go_to_the_least_loaded_workers() {
        assert_eq!(balanced([1000, 0], &[100; 10]), [500, 500]);
        assert_eq!(balanced([1000, 0, 0, 0], &[50; 20]), [250; 4]);
        assert_eq!(balanced([1000, 600, 600, 200], &[100; 10]), [600; 4]);
        assert_eq!(balanced([1000, 0], &[900, 50, 50]), [900, 100]);
        assert_eq!(balanced([800, 400], &[400, 400]), [800, 400]);
    }

    #[test]
    fn the_width_shrinks_by_halves() {
        assert_eq!([30_000, 19_000, 2000, 700, 500].map(|it| narrowed(64, it)), [64, 32, 4, 2, 1]);
        assert_eq!([1500, 1000, 0].map(|it| narrowed(6, it)), [3, 2, 1]);
    }

    #[test]
    fn a_thread_knows_what_it_did() {
        let (begun, before) = (Instant::now(), Done::with(0));
        while begun.elapsed() < Duration::from_millis(50) {}
        let after = Done::with(7);
        let had = after.ran + after.waited - before.ran - before.waited;
        assert!(after.worked == 7 && had > 20_000_000, "{before:?} {after:?}");
    }
}
