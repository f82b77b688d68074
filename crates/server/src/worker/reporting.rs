//! Runs a request that reads metrics, such as INFO, after collecting the reports of all workers. It knows no command.

use std::time::{Duration, Instant};

use larder_commands::Args;
use parking_lot::MutexGuard;

use super::Worker;
use super::execution::answer;
use crate::client::connection::Client;
use crate::dispatch::runner::CommandRunner;
use crate::node::client_slots::WorkerState;
use crate::observe::collect::Scope;
use crate::system::clock::Ticks;

/// A request that has not come back after this time belongs to a closed connection.
const FORGOTTEN: Duration = Duration::from_secs(10);

impl Worker {
    /// Returns the connection, unless it was closed, and whether the request ran. While another worker is in the middle of
    /// a turn, the request lets the other connections go first.
    #[cold]
    pub(super) fn run_with_reports(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        client: Box<Client>,
        token: u64,
        args: Args<'_>,
    ) -> Option<(Box<Client>, bool)> {
        let waiting = &mut self.queues.barred.for_reports;
        let earlier =
            waiting.iter().find(|(other, _)| *other == token && client.connection.is_barred());
        let (asked, scope) = match earlier {
            Some((_, asked)) => (*asked, Scope::Counters),
            None => (Instant::now(), Scope::All),
        };
        waiting.retain(|(other, asked)| *other != token && asked.elapsed() < FORGOTTEN);
        state.put_back(token, client);
        // The client must see its own earlier commands, whichever thread takes the state next.
        self.server.report(self.number, state, scope);
        let is_collected = MutexGuard::unlocked(state, || self.server.try_collect(asked));
        // An exclusive section may have run meanwhile.
        self.take_time();
        self.clock = Ticks::now();
        let mut client = state.take(token)?;
        if client.session.is_closing() {
            return Some((client, true));
        }
        if !is_collected {
            self.queues.barred.for_reports.push((token, asked));
            self.queues.barred.is_last = true;
            return Some((client, false));
        }
        let WorkerState { stats, commands, .. } = &mut **state;
        let mut runner = CommandRunner {
            server: &self.server,
            worker: self.number,
            now: self.now,
            rng: &mut self.rng,
            stats,
            commands,
            ready: &mut self.ready,
            clock: &mut self.clock,
            neighbours: None,
            read_ahead: None,
            connection: Some(&mut client.connection),
            controls: self.controls,
        };
        let outcome = runner.resume(&mut client.session, token, args, None);
        let ran = answer(&mut client.session, outcome).is_none();
        Some((client, ran))
    }
}
