//! Keeps a loop turn short beside deep pipelines. Requests that have just arrived run first, in their order. Connections with
//! requests left over take turns in the remaining time.

use std::collections::VecDeque;

use larder_commands::Flags;
use larder_engine::registry::Entry;
use parking_lot::MutexGuard;

use super::{HEAVY_MAX, Worker};
use crate::node::client_slots::WorkerState;
use crate::system::clock::{Ticks, thread_cpu_nanos};

/// A connection may always run for this long.
const SHARE_NANOS: u64 = 100_000;
/// It may go on until the turn has used this much more CPU time. The wall clock would not do: a worker that has merely lost its core
/// must still run a short pipeline before a later request of another connection.
pub(super) const TURN_NANOS: u64 = 300_000;

/// The connections that have had their share, and how far the turn is.
#[derive(Default)]
pub(super) struct Shares {
    /// Connections with requests left over, in the order in which they go on.
    pub left_over: VecDeque<u64>,
    /// The thread's CPU time when a connection first exceeded its share in this turn.
    cpu_nanos: Option<u64>,
    is_turn_spent: bool,
}

impl Shares {
    /// A new turn begins.
    #[inline]
    pub(super) fn begin_turn(&mut self) {
        (self.cpu_nanos, self.is_turn_spent) = (None, false);
    }
}

/// The number of such requests that a connection runs in one turn bounds their time well enough.
fn takes_constant_time(entry: Entry) -> bool {
    entry.has_fast_path
        || (entry.cost.words_min > 0 && (entry.is_simple || entry.command.flags.has(Flags::FAST)))
}

impl Worker {
    /// Whether a connection must let others run, after a command of this row. `since` is when it began, or was last allowed to go on.
    #[inline]
    pub(super) fn has_had_share(
        &mut self,
        since: &mut Ticks,
        last: impl FnOnce() -> Option<Entry>,
    ) -> bool {
        self.clock.nanos_since(*since) >= SHARE_NANOS && self.review_share(since, last())
    }

    #[cold]
    fn review_share(&mut self, since: &mut Ticks, last: Option<Entry>) -> bool {
        if !self.server.node.scheduler.reorders() || last.is_none_or(takes_constant_time) {
            return false;
        }
        let shares = &mut self.queues.shares;
        if !shares.is_turn_spent {
            let now = thread_cpu_nanos();
            shares.is_turn_spent =
                now.saturating_sub(*shares.cpu_nanos.get_or_insert(now)) >= TURN_NANOS;
        }
        *since = self.clock;
        shares.is_turn_spent
    }

    /// Lets a connection go on in a later turn.
    pub(super) fn leave_over(&mut self, token: u64) {
        match self.server.node.scheduler.reorders() {
            true => self.queues.shares.left_over.push_back(token),
            false => self.queues.again.push(token),
        }
    }

    /// Serves up to so many connections with requests left over. They get at least as much time as the turn has taken so far.
    pub(super) fn serve_left_over(&mut self, state: &mut MutexGuard<'_, WorkerState>, most: usize) {
        let begun = Ticks::now();
        let nanos = begun.nanos_since(self.begun).max(TURN_NANOS);
        for _ in 0..most {
            let Some(token) = self.queues.shares.left_over.pop_front() else { return };
            self.on_again(state, [token]);
            self.execute(state);
            if self.heavy >= HEAVY_MAX || Ticks::now().nanos_since(begun) >= nanos {
                return;
            }
        }
    }
}
