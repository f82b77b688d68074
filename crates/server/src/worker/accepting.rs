//! New connections: the first worker accepts them and assigns them to the serving workers in turn. A TLS connection reaches
//! its worker after the handshake (`server::handshakes`).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use larder_net::{AcceptError, Interest, SpareDescriptor, Stream, Token};
use parking_lot::MutexGuard;

use super::{LISTENERS, Worker};
use crate::client::connection::Admitted;
use crate::node::client_slots::WorkerState;
use crate::node::listening::BoundListener;
use crate::system::clock::Instant;
use crate::system::log::warning;

/// How long a worker without descriptors does not look for connections.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The connections that one turn takes from a listener. Each costs about 20 µs, during which no command runs.
const ACCEPTS_MAX: usize = 32;
/// More than a listener's queue holds.
const QUEUED_MAX: usize = 1 << 16;

/// What the first worker needs to accept connections.
pub(super) struct Accepting {
    spare: SpareDescriptor,
    /// Listeners are looked at again then: there were no descriptors or no memory left.
    pub accept_again: Option<Instant>,
    next_worker: usize,
}

impl Accepting {
    pub fn new() -> Accepting {
        Accepting { spare: SpareDescriptor::new(), accept_again: None, next_worker: 0 }
    }
}

impl Worker {
    /// Looks for connections from now on, wherever the first worker does not yet.
    pub(super) fn watch_listeners(&self) -> io::Result<()> {
        if self.number > 0 {
            return Ok(());
        }
        for bound in self.server.listeners.all().iter_mut().filter(|bound| !bound.watched) {
            let token = Token(LISTENERS + bound.number);
            self.reactor.register(&bound.listener, token, Interest::Read)?;
            bound.watched = true;
        }
        Ok(())
    }

    /// The same; what the system refuses is tried again soon, since everybody else is served all the same.
    pub(super) fn watch_listeners_or_later(&mut self) {
        self.accepting.accept_again = self.watch_listeners().err().map(|error| {
            warning(&format!("Addresses cannot be watched for now: {error}"));
            Instant::now() + ACCEPT_PAUSE
        });
    }

    /// Empties the queues of the ports that forward, after a standstill.
    pub(super) fn accept_overdue(&mut self) {
        if self.number > 0 {
            return;
        }
        let forwards = |bound: &mut BoundListener| bound.service.forwards().then_some(bound.number);
        let numbers: Vec<u64> =
            self.server.listeners.all().iter_mut().filter_map(forwards).collect();
        numbers.into_iter().for_each(|number| self.accept(number, true));
    }

    pub(super) fn accept(&mut self, number: u64, is_overdue: bool) {
        let server = Arc::clone(&self.server);
        let mut listeners = server.listeners.all();
        for _ in 0..if is_overdue { QUEUED_MAX } else { ACCEPTS_MAX } {
            // It may have been closed by CONFIG SET.
            let Some(BoundListener { listener, service, .. }) = listeners.find(number) else {
                return;
            };
            let stream = match listener.accept() {
                Ok(stream) => stream,
                Err(AcceptError::WouldBlock) => return,
                Err(AcceptError::Failed(error)) => {
                    warning(&format!("A connection failed before it was accepted: {error}"));
                    return;
                }
                Err(AcceptError::OutOfDescriptors) => {
                    if !self.accepting.spare.turn_away(listener) {
                        // A listener that stays readable would keep the loop turning: look away.
                        warning("No descriptors left to accept connections");
                        for bound in listeners.iter_mut().filter(|bound| bound.watched) {
                            self.reactor.deregister(&bound.listener);
                            bound.watched = false;
                        }
                        self.accepting.accept_again = Some(Instant::now() + ACCEPT_PAUSE);
                    }
                    return;
                }
            };
            let Some(mut admitted) = self.server.admit(&stream, *service) else { continue };
            admitted.has_given_up = is_overdue && stream.has_hung_up();
            self.accepting.next_worker =
                (self.accepting.next_worker + 1) % self.server.spread.width();
            server.assign(stream, admitted, self.accepting.next_worker);
        }
    }

    /// A connection that was let in is served from now on.
    pub(super) fn begin_serving(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        stream: Stream,
        admitted: Admitted,
    ) {
        state.stats.connections += 1;
        self.server.reports.note_arrived(self.number);
        let mut client = self.server.client_of(stream, admitted, self.now);
        client.charge(&self.server.node.ledger);
        self.make_counts(state);
        // The first request may have been read with the end of the handshake, and no event reports it.
        let holds_input = client.connection.holds_input();
        let token = state.add_client(Box::new(client));
        if let Some(client) = state.client(token)
            && client.connection.register(&self.reactor, token).is_err()
        {
            self.close(state, token);
        } else if holds_input {
            self.queues.unfinished.push((token, true));
        }
    }
}
