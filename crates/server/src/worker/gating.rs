//! Connections whose output waits at the commit gate: what their commands saw or did is not yet as safe as the
//! configuration promises. They are neither read nor run meanwhile. It knows no files.
//!
//! The replies to writes also wait here while this primary may have been replaced, because a failover would undo those writes.

use larder_cluster::replication::Offset;
use larder_commands::rules::Commit;
use larder_commands::{Args, Flags, Run};
use larder_engine::Engine;
use larder_engine::journal::Scope;
use larder_engine::request::Request;
use larder_store::keyspace::Located;
use parking_lot::MutexGuard;

use super::Worker;
use super::batch::Parsed;
use crate::client::connection::Client;
use crate::client::depends::Depends;
use crate::client::flow::{Output, Peer};
use crate::client::session::Session;
use crate::dispatch::admission::OneKey;
use crate::durability::gate::Passage;
use crate::node::client_slots::{self, WorkerState};
use crate::server::Server;
use crate::system::clock::Ticks;

/// The waiting ones of a worker.
#[derive(Default)]
pub(super) struct AwaitingCommit {
    /// Each with the moment when it began to wait.
    tokens: Vec<(u64, Ticks)>,
    /// How often the gate had turned when they were looked at.
    turns: u32,
    /// Some wait for the role of this node to be confirmed.
    has_doubt: bool,
}

/// The state before a command. Its worker may let go of its own state while it runs, and the gate may fail meanwhile.
#[derive(Clone, Copy)]
pub(super) struct Before {
    end: Offset,
    failures: u32,
}

impl Before {
    #[inline]
    pub(super) fn now(server: &Server) -> Before {
        let gate = &server.durability.gate;
        // Other workers keep taking the cache line of the end. If the gate closes meanwhile, the command seems to have written.
        let end = if gate.is_closing() { server.node.engine.journal.end() } else { Offset(0) };
        Before { end, failures: gate.failures() }
    }
}

/// What the replies of consecutive simple commands depend on. They leave together, so the journal's end is read once for all.
pub(super) struct OfStreak {
    before: Before,
    may_have_written: bool,
    /// A command depends on the whole journal, and not only on its slot.
    sees_all: bool,
}

impl OfStreak {
    #[inline(always)]
    pub(super) fn begin(server: &Server) -> OfStreak {
        OfStreak { before: Before::now(server), may_have_written: false, sees_all: false }
    }

    /// Adds a command that has just run.
    #[inline(always)]
    pub(super) fn add(&mut self, server: &Server, session: &mut Session, request: OneKey<'_>) {
        let flags = request.entry.command.flags;
        self.may_have_written |= flags.has(Flags::WRITE);
        if !server.durability.gate.is_closing() {
            return;
        }
        if flags.has(Flags::WRITE) && !flags.has(Flags::HIT_ONLY_READS) {
            self.sees_all = true;
        } else {
            let seen = server.node.engine.journal.end_of_slot(request.at.slot);
            session.delivery.depends.add(seen, self.before.failures);
        }
    }

    /// Notes the journal's end for the commit gate and for WAIT.
    #[inline(always)]
    pub(super) fn end(self, server: &Server, session: &mut Session) {
        if !self.may_have_written {
            return;
        }
        let journal = &server.node.engine.journal;
        let end = journal.end();
        if journal.records_effects() {
            session.replication.last_write_end = end;
        }
        if self.sees_all {
            session.delivery.depends.add(end, self.before.failures);
        }
        if server.durability.gate.is_closing() && end != self.before.end {
            session.delivery.depends.wrote = end;
        }
    }
}

/// Notes what the reply of a command depends on that has waited. `is_served`: it got what it waited for.
pub(super) fn note_served(server: &Server, session: &mut Session, is_served: bool) {
    // MIGRATE and CLUSTER FLUSHSLOT change data in a thread. A redirect or the answer of the cluster bus shows none.
    let has_written = session.waiting.as_ref().is_some_and(|waiter| {
        let command = waiter.entry.command;
        let words = [0, 1].map(|at| waiter.args.get(at).map_or(&[][..], Vec::as_slice));
        waiter.keys.is_empty() && command.flags.has(Flags::WRITE)
            || command.row(Args::new(&words)).rules.commit == Commit::Background
    });
    if server.durability.gate.is_closing() && (is_served || has_written) {
        let end = server.node.engine.journal.end();
        server.durability.gate.depend(&mut session.delivery.depends, end);
        session.delivery.depends.wrote = end;
    }
}

/// Notes what the reply of a read on a short path depends on.
#[inline(always)]
pub(super) fn note_read(server: &Server, session: &mut Session, at: Located) {
    if server.durability.gate.is_closing() {
        let seen = server.node.engine.journal.end_of_slot(at.slot);
        server.durability.gate.depend(&mut session.delivery.depends, seen);
    }
}

/// Notes what the output of a command depends on that has just run.
#[inline(always)]
pub(super) fn note(
    server: &Server,
    client: &mut Client,
    parsed: &Parsed,
    args: Args<'_>,
    before: Before,
) {
    if server.durability.gate.is_closing() {
        note_dependency(&server.node.engine, client, parsed, args, before);
    }
}

fn note_dependency(
    engine: &Engine,
    client: &mut Client,
    parsed: &Parsed,
    args: Args<'_>,
    before: Before,
) {
    let Some(entry) = parsed.entry else { return };
    let flags = entry.command.flags;
    // Scripts may write, or at least see data.
    let writes = flags.has(Flags::WRITE) || flags.has(Flags::MAY_REPLICATE) || entry.is_exec;
    let is_data = matches!(entry.command.run, Run::Data(_)) || flags.has(Flags::READONLY);
    if !is_data && !writes {
        return;
    }
    let end = engine.journal.end();
    // Scripts and transactions can reach keys that the request does not name.
    let reads_named_keys = (!writes || flags.has(Flags::HIT_ONLY_READS))
        && matches!(entry.command.run, Run::Data(_))
        && entry.command.fits(args.len());
    let seen = match reads_named_keys {
        true => engine.journal.end_of(&Scope::of(&Request::resolve(
            &engine.keyspace,
            entry,
            args,
            parsed.at,
        ))),
        false => end,
    };
    client.session.delivery.depends.add(seen, before.failures);
    // Where nothing was recorded, nothing was changed: a refusal above all is not held back.
    if writes && end != before.end {
        client.session.delivery.depends.wrote = end;
    }
}

impl Worker {
    /// Whether the output of a connection must wait; it is entered among those who do, then.
    #[inline]
    pub(super) fn must_wait(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        token: u64,
    ) -> bool {
        let server = &self.server;
        if !server.durability.gate.is_closing() && self.queues.awaiting_commit.tokens.is_empty() {
            return false;
        }
        let WorkerState { clients, .. } = &mut **state;
        let Some(client) = client_slots::find(clients, token) else { return true };
        if client.connection.flow.awaits_commit() {
            return true;
        }
        if client.session.unsent() == 0 {
            return false;
        }
        let mut passage = server.durability.gate.passage(client.session.delivery.depends, self.now);
        if passage == Passage::Wait {
            server.durability.gate.note_worker(self.number, true);
            server.durability.gate.park();
            // Once more: a thread that moves a watermark from now on sees that a connection waits.
            passage = server.durability.gate.passage(client.session.delivery.depends, self.now);
            if passage != Passage::Wait {
                server.durability.gate.unpark();
            }
        }
        match passage {
            // A blocked command may have been served already, so a failure from now on concerns it.
            Passage::Open if client.session.waiting.is_some() => {}
            Passage::Open => client.session.delivery.depends = Depends::default(),
            Passage::Wait => self.enter_at_gate(client, token),
            Passage::Failed => self.close(state, token),
        }
        passage != Passage::Open
    }

    fn enter_at_gate(&mut self, client: &mut Client, token: u64) {
        client.connection.flow.output = Output::Commit;
        if client.connection.flow.peer() != Peer::Present && !client.connection.flow.is_running() {
            self.review_departure(client, token);
        }
        self.queues.awaiting_commit.tokens.push((token, Ticks::now()));
    }

    /// Holds the reply to a write until the other nodes have confirmed this primary.
    #[cold]
    pub(super) fn hold_in_doubt(&mut self, client: &mut Client, token: u64) {
        self.queues.awaiting_commit.has_doubt = true;
        if !client.connection.flow.awaits_commit() {
            self.server.durability.gate.note_worker(self.number, true);
            self.server.durability.gate.park();
            self.enter_at_gate(client, token);
        }
    }

    /// Closes the clients whose writes have been in doubt for `forward-timeout`.
    pub(super) fn give_up_doubtful_writes(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let (config, now) = (self.server.node.config(), Ticks::now());
        let patience_ms = crate::cluster::settings::forward_timeout_ms(&config);
        for (token, since) in self.queues.awaiting_commit.tokens.clone() {
            if now.nanos_since(since) / 1_000_000 >= patience_ms
                && state.client(token).is_some_and(|it| it.session.delivery.wrote)
            {
                state.stats.dropped += 1;
                self.close(state, token);
            }
        }
    }

    /// Lets those pass for whom the gate has opened.
    pub(super) fn pass_gate(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let waiting = &mut self.queues.awaiting_commit;
        if waiting.tokens.is_empty() {
            return;
        }
        let is_confirmed = self.server.cluster.is_before_deadline(self.now);
        if waiting.turns == self.server.durability.gate.turns()
            && !(waiting.has_doubt && is_confirmed)
        {
            return;
        }
        waiting.has_doubt = !is_confirmed;
        self.queues.awaiting_commit.turns = self.server.durability.gate.turns();
        let mut tokens = std::mem::take(&mut self.queues.awaiting_commit.tokens);
        let (now, mut passed, mut nanos) = (Ticks::now(), 0, 0);
        tokens.retain(|(token, since)| {
            let WorkerState { clients, .. } = &mut **state;
            let client = client_slots::find(clients, *token)
                .filter(|client| client.connection.flow.awaits_commit());
            let Some(client) = client else { return false };
            let delivery = &client.session.delivery;
            let passage = match delivery.wrote {
                // This node has been replaced: see `cluster::slots::reroute`.
                true if delivery.overflown => Passage::Failed,
                true if !is_confirmed => Passage::Wait,
                _ => self.server.durability.gate.passage(delivery.depends, self.now),
            };
            match passage {
                Passage::Open => {}
                Passage::Wait => return true,
                Passage::Failed => {
                    self.close(state, *token);
                    return false;
                }
            }
            (passed, nanos) = (passed + 1, nanos + now.nanos_since(*since));
            client.connection.flow.output = Output::Flowing;
            self.server.durability.gate.unpark();
            self.queues.dirty.push(*token);
            self.resume_input(client, *token);
            false
        });
        self.server.durability.gate.count_waits(passed, nanos);
        if tokens.is_empty() {
            self.server.durability.gate.note_worker(self.number, false);
        }
        self.queues.awaiting_commit.tokens = tokens;
    }

    /// Takes over a connection that began to wait on another worker.
    pub(super) fn adopt_at_gate(&mut self, state: &mut MutexGuard<'_, WorkerState>, token: u64) {
        let (gate, waiting) = (&self.server.durability.gate, &mut self.queues.awaiting_commit);
        gate.note_worker(self.number, true);
        waiting.tokens.push((token, Ticks::now()));
        // The gate may have opened during the move.
        waiting.turns = gate.turns().wrapping_sub(1);
        self.pass_gate(state);
    }

    /// A connection that waits has sent more: its socket would be ready all the time.
    pub(super) fn look_away(&mut self, state: &mut MutexGuard<'_, WorkerState>, token: u64) {
        let WorkerState { clients, .. } = &mut **state;
        let Some(client) = client_slots::find(clients, token) else { return };
        let wanted = client.connection.flow.interest(true, false);
        if client.connection.interest != wanted
            && client.connection.set_interest(&self.reactor, token, wanted).is_err()
        {
            self.close(state, token);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;
    use std::sync::Arc;

    use larder_engine::journal::Mode;
    use larder_net::{Mailbox, Reactor};
    use larder_testing::{Folder, PATIENCE, until};

    use super::*;
    use crate::config::Config;
    use crate::durability::apply::tests::server;
    use crate::durability::gate::{Promise, Watermark};
    use crate::node::listening::BoundListeners;
    use crate::node::worker_messages::WorkerHandle;
    use crate::worker::own_appends::Bench;

    /// Runs a test beside a worker whose replies wait for a watermark that only the test moves.
    fn beside_worker(test: impl FnOnce(&Server, &dyn Fn(&str) -> UnixStream)) {
        let (mut server, reactor, folder) =
            (server(), Reactor::new().unwrap(), Folder::new("gate"));
        let mut config = Config::default();
        (config.port, config.unixsocket) = (0, Some(folder.path("socket").display().to_string()));
        server.listeners = BoundListeners::open(&config, None).unwrap();
        server.node.set_workers(vec![WorkerHandle::new(Mailbox::new(reactor.waker()))]);
        server.set_journal(Mode::Own, Some(Offset(0)));
        server.node.engine.journal.keep_slot_ends();
        server.durability.gate.promise(Watermark::Replicas, Promise::All);
        let server = Arc::new(server);
        let own = Arc::clone(&server);
        let worker = std::thread::spawn(move || {
            Box::new(Worker::new(own, 0, reactor, 1)).run(&Bench::default())
        });
        test(&server, &|line| {
            let mut stream = UnixStream::connect(folder.path("socket")).unwrap();
            stream.set_read_timeout(Some(PATIENCE)).unwrap();
            stream.write_all(format!("{line}\r\n").as_bytes()).unwrap();
            stream
        });
        server.node.stop();
        worker.join().unwrap().unwrap();
    }

    fn reply(mut stream: UnixStream) -> String {
        let mut bytes = [0; 64];
        let len = stream.read(&mut bytes).unwrap();
        String::from_utf8_lossy(&bytes[..len]).replace("\r\n", " ")
    }

    fn catch_up(server: &Server, waiting: u32) {
        until("they wait", || server.durability.gate.waiting() == waiting);
        server.durability.gate.reach(Watermark::Replicas, server.node.engine.journal.end());
        server.node.wake_all();
    }

    #[test]
    fn a_read_waits_for_writes_to_its_own_slots_only() {
        beside_worker(|server, send| {
            let first = send("SET old 1");
            catch_up(server, 1);
            assert_eq!(reply(first), "+OK ");
            let write = send("SET new 2");
            until("the write waits", || server.durability.gate.waiting() == 1);
            assert_eq!(reply(send("GET old")), "$1 1 ");
            assert_eq!(reply(send("EXISTS old absent")), ":1 ");
            let reads = ["GET new", "EXISTS old new", "DBSIZE"].map(send);
            catch_up(server, 4);
            assert_eq!(reply(write), "+OK ");
            assert_eq!(reads.map(reply), ["$1 2 ", ":2 ", ":2 "]);
        });
    }

    #[test]
    fn a_failed_wait_closes_the_connection_without_a_reply() {
        beside_worker(|server, send| {
            let write = send("SET key 1");
            until("the write waits", || server.durability.gate.waiting() == 1);
            server.durability.gate.fail_waits();
            assert_eq!(reply(write), "");
            until("it is not counted any more", || server.durability.gate.waiting() == 0);
            assert_eq!(reply(send("PING")), "+PONG ");
        });
    }
}
