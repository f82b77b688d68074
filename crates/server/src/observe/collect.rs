//! Brings the reports up to date from the states of the workers and the applier, without the exclusive section.
//!
//! A reader locks one state at a time, between two of its loop turns. A state that stays locked keeps the report that its
//! own thread wrote last.
//!
//! Workers count in plain fields of their own state, so counting needs no atomic operation. They also report on their timer.
//! Any thread can sum the reports with `Snapshot::take`, and read typed rows from `observe::sections`; INFO only prints these
//! rows.

use std::time::Duration;

use parking_lot::MutexGuard;

use crate::node::client_slots::WorkerState;
use crate::server::Server;
use crate::system::clock::{Instant, now};
use crate::telemetry::reports::{Board, Clients, Lent, Update};

/// A read waits this long for a loop turn to end. It does not wait at all for a turn that is older.
const PATIENCE_MS: u32 = 100;
/// The longest wait for one lock. A worker that reads serves its other connections between two attempts.
const ATTEMPT: Duration = Duration::from_millis(1);

/// How much of a report is renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Counters and rates.
    Counters,
    /// Also the totals over the connections, which takes a look at those that have been active.
    All,
}

fn update(board: &mut Board, number: usize, state: &WorkerState, parts: Parts<'_>) {
    let WorkerState { stats, commands, recent_rates: rates, .. } = state;
    let (clients, lent) = parts;
    board.update(number, &Update { stats, commands, rates, clients, lent });
}

/// The totals of a state's connections, and the figures that are missing from the state.
type Parts<'a> = (Option<Clients>, &'a [&'a Lent]);

impl Server {
    fn clients_of(&self, number: usize, state: &WorkerState) -> Clients {
        let has_mail = self.node.workers.get(number).is_some_and(|it| !it.mailbox.is_empty());
        let mut clients = state.clients.totals(has_mail);
        state.away.iter().for_each(|away| clients.add(&away.counted));
        clients
    }

    /// The number under which the applier reports.
    pub fn applier_number(&self) -> usize {
        self.node.workers.len()
    }

    /// Renews the report of one worker or of the applier from its locked state.
    pub fn report(&self, number: usize, state: &WorkerState, scope: Scope) {
        let clients = (scope == Scope::All).then(|| self.clients_of(number, state));
        let stand_ins = self.node.workers.get(number).map(|worker| worker.stand_ins.lock().clone());
        let lent: Vec<&Lent> = stand_ins.iter().flatten().map(|one| &one.lent).collect();
        self.reports.change(|board| update(board, number, state, (clients, &lent)));
    }

    /// Renews the reports of two workers in one step, so that a connection which has moved between them counts once.
    pub fn report_together(&self, states: [(usize, &WorkerState); 2]) {
        self.reports.change(|board| {
            for (number, state) in states {
                update(board, number, state, (Some(self.clients_of(number, state)), &[]));
            }
        });
    }

    /// Renews all reports in one step, in the exclusive section. `running` is the worker whose command has the section.
    pub fn report_all(
        &self,
        states: &[MutexGuard<'_, WorkerState>],
        running: Option<(usize, &Lent)>,
    ) {
        self.reports.change(|board| {
            for (number, state) in states.iter().enumerate() {
                let lent = running.filter(|(worker, _)| *worker == number).map(|(_, lent)| lent);
                update(
                    board,
                    number,
                    state,
                    (Some(self.clients_of(number, state)), lent.as_slice()),
                );
            }
        });
    }

    /// Makes one attempt to renew every report that is older than `asked`. Returns false if another attempt is worth
    /// making. The caller must hold no state.
    pub fn try_collect(&self, asked: Instant) -> bool {
        let is_patient = asked.elapsed() < Duration::from_millis(PATIENCE_MS.into());
        let long_ago = now().saturating_add(-i64::from(PATIENCE_MS));
        let applies_long =
            self.node.scheduler.rules().running().iter().any(|it| it.work.client == 0);
        (0..=self.applier_number()).all(|number| {
            let is_busy =
                self.node.workers.get(number).is_some_and(|one| one.is_busy_since(long_ago));
            let waits =
                is_patient && !is_busy && !(applies_long && number == self.applier_number());
            self.reports.is_complete_since(number, asked)
                || self.try_report(number, if waits { ATTEMPT } else { Duration::ZERO })
                || !waits
        })
    }

    /// Renews one report if its state can be locked in time.
    fn try_report(&self, number: usize, wait: Duration) -> bool {
        let worker = self.node.workers.get(number);
        let latest_stand_in = || worker.and_then(|worker| worker.stand_ins.lock().last().cloned());
        let stand_in = latest_stand_in();
        let state = match (&stand_in, worker) {
            (Some(stand_in), _) => &stand_in.state,
            (None, Some(worker)) => &worker.state,
            (None, None) => &self.node.applier_state,
        };
        let Some(state) = state.try_lock_for(wait) else { return false };
        // A stand-in that has ended meanwhile leaves an empty state behind.
        let is_current = latest_stand_in().as_deref().map(std::ptr::from_ref)
            == stand_in.as_deref().map(std::ptr::from_ref);
        if is_current {
            self.report(number, &state, Scope::All);
        }
        is_current
    }
}
