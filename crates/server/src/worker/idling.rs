//! What a worker does without work: whether it polls before it sleeps, and whether it needs its timer. A worker without
//! connections is *dormant* and sleeps until it is woken, so an idle server costs the same on any number of cores.

use super::Worker;
use crate::node::client_slots::WorkerState;
use crate::observe::collect::Scope;
use crate::system::clock::Instant;

/// After so many vain attempts in a row, a worker sleeps without polling first.
const VAIN_POLLS_MAX: u32 = 4;
/// It then tries again once in so many turns.
const POLL_AGAIN_EVERY: u32 = 32;
/// Spinning goes on while four of five spins find work.
const SPIN_COST: u32 = 4;
const DEBT_MAX: u32 = 8 * SPIN_COST;
/// Otherwise the worker spins once in so many waits.
const SPIN_AGAIN_EVERY: u32 = 128;

/// How a worker waits.
#[derive(Default)]
pub(super) struct Idling {
    /// The next wait has no timeout. After it, the worker ticks until it is found idle again.
    pub is_dormant: bool,
    /// The node was calm when the next tick was planned.
    pub awaits_beat: bool,
    /// The waits since polling last found work.
    vain_polls: u32,
    pub load: Load,
}

impl Idling {
    /// Whether to poll before this sleep.
    #[inline]
    pub fn begin_polling(&mut self) -> bool {
        self.vain_polls = self.vain_polls.wrapping_add(1);
        self.vain_polls <= VAIN_POLLS_MAX || self.vain_polls.is_multiple_of(POLL_AGAIN_EVERY)
    }

    /// Polling has found work.
    #[inline]
    pub fn note_polling_paid(&mut self) {
        self.vain_polls = 0;
    }
}

impl Worker {
    /// The time of the next tick.
    pub(super) fn plan_tick(&mut self) -> Instant {
        let (period, calm) = (self.period(), &self.server.node.calm);
        self.idling.awaits_beat = calm.is_calm();
        Instant::now() + if self.idling.awaits_beat { calm.pause(period) } else { period }
    }

    /// Whether its ticks have work that no request announces.
    pub(super) fn needs_ticks(&self, state: &mut WorkerState) -> bool {
        let (node, queues) = (&self.server.node, &self.queues);
        state.clients.totals(false).blocked > 0
            || !(state.away.is_empty() && queues.stalled.is_empty() && queues.above_soft.is_empty())
            || queues.memory.is_awaited()
            || queues.evict_again.is_some()
            || queues.draining_since.is_some()
            || queues.blocked_since.is_some()
            || self.doubt.is_some()
            || self.waits.has_restricted()
            || self.accepting.accept_again.is_some()
            || self.forwarder.has_waiting()
            || node.ledger.is_short()
    }

    /// Decides after a beat whether the worker becomes dormant. The first worker never does.
    pub(super) fn review_idling(&mut self, state: &mut WorkerState) {
        if self.number == 0 {
            // A thread that has posted a message without waking its recipient must not leave it there for ever.
            return self.server.node.wake_all();
        }
        self.idling.is_dormant = state.with_tokens().next().is_none()
            && state.away.is_empty()
            && self.queues.evict_again.is_none()
            && self.trunks.is_empty()
            && self.forwarder.is_idle()
            && !self.sweeper.holds(self.number)
            && self.server.spread.is_unloaded(self.number)
            && state.recent_rates.come_to_rest();
        if self.idling.is_dormant {
            self.drop_spare_buffers();
            self.charge_buffers();
            self.server.spread.report(self.number, 0);
            self.server.report(self.number, state, Scope::All);
        }
    }
}

/// Whether one connection alone keeps this worker busy: only then it pays to look before sleeping.
#[derive(Default)]
pub(super) struct Load {
    last: u64,
    reads: u32,
    switches: u32,
    lone: bool,
    /// It rises with each spin, and falls further with each that finds a request.
    debt: u32,
    skipped: u32,
}

impl Load {
    /// Whether to spin before this sleep. A client whose requests mostly come later, as from behind a proxy, is not worth it.
    #[inline]
    pub fn begin_spinning(&mut self) -> bool {
        if !self.lone {
            return false;
        }
        self.skipped = self.skipped.wrapping_add(1);
        let spins = self.debt < DEBT_MAX || self.skipped.is_multiple_of(SPIN_AGAIN_EVERY);
        if spins {
            self.debt = DEBT_MAX.min(self.debt + SPIN_COST);
        }
        spins
    }

    /// Spinning has found work.
    #[inline]
    pub fn note_spinning_paid(&mut self) {
        self.debt = self.debt.saturating_sub(SPIN_COST + 1);
    }

    pub fn note(&mut self, token: u64) {
        self.reads = self.reads.saturating_add(1);
        if token != self.last {
            self.last = token;
            self.switches = self.switches.saturating_add(1);
        }
    }

    /// Looking instead of sleeping would cost a forwarded request its whole round trip, on both nodes.
    pub fn note_forwarding(&mut self) {
        self.switches = self.switches.saturating_add(1);
    }

    pub fn judge(&mut self) {
        self.lone = self.reads > 20 && self.switches < self.reads / 8;
        (self.reads, self.switches) = (0, 0);
    }
}
