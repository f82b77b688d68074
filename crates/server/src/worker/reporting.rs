//! Runs a request that reads metrics, such as INFO, after collecting the reports of all workers. It knows no command.

use larder_commands::Args;
use parking_lot::MutexGuard;

use super::Worker;
use super::execution::answer;
use super::serving::Ran;
use super::waits::parked;
use crate::client::connection::Client;
use crate::client::flow::Wait;
use crate::dispatch::outcome::Retry;
use crate::node::client_slots::WorkerState;
use crate::observe::collect::Scope;
use crate::system::clock::{Instant, Ticks};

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
    ) -> Option<(Box<Client>, Ran)> {
        let (asked, scope) = match &client.connection.flow.parked {
            Some(earlier) if earlier.wait == Wait::Background => (earlier.since, Scope::Counters),
            _ => (Instant::now(), Scope::All),
        };
        state.put_back(token, client);
        // The client must see its own earlier commands, whichever thread takes the state next.
        self.server.report(self.number, state, scope);
        let is_collected = MutexGuard::unlocked(state, || self.server.try_collect(asked));
        // An exclusive section may have run meanwhile.
        self.take_time();
        self.clock = Ticks::now();
        let mut client = state.take(token)?;
        if client.session.is_closing() {
            return Some((client, Ran::Here));
        }
        if !is_collected {
            parked(&mut client.connection.flow, Wait::Background).since = asked;
            return Some((client, Ran::Held(Wait::Background)));
        }
        let mut runner = self.runner(state, &mut client.connection);
        let outcome = runner.resume(&mut client.session, token, args, None);
        let ran = match answer(&mut client.session, outcome) {
            None => Ran::Here,
            Some(Retry::After(wait)) => Ran::Held(wait),
            Some(_) => Ran::Held(Wait::Turn),
        };
        Some((client, ran))
    }
}
