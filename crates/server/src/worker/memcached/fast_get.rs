//! Plain reads of memcached clients, answered without dispatch where a GET of RESP would be.

use larder_commands::{Args, items};
use larder_memcached::{Action, Options, Outcome, Request, Status, Verb};
use larder_store::keyspace::Located;
use larder_store::{FastRead, Note, Text};
use parking_lot::MutexGuard;

use crate::client::connection::Client;
use crate::dispatch::recorder::{CommandRecorder, CompletedCommand};
use crate::node::client_slots::WorkerState;
use crate::system::clock::Ticks;
use crate::worker::Worker;

/// Whether a request is a plain read of a client for which nothing else is going on.
#[inline]
pub(super) fn wants(request: &Request<'_>, is_at_ease: impl FnOnce() -> bool) -> bool {
    matches!(&request.action, Action::Item { operation, .. } if operation.is_plain_get())
        && is_at_ease()
}

impl Worker {
    /// Answers a plain read; false if there is more to it: then nothing has happened.
    #[inline]
    pub(super) fn try_fast_item(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        client: &mut Client,
        Request { action, form }: &Request<'_>,
        at: Option<Located>,
    ) -> bool {
        const NAME: &[u8] = Verb::Get.command().as_bytes();
        let (server, session) = (&self.server, &mut client.session);
        let (Action::Item { operation, key, .. }, Some(at), Some(entry)) =
            (action, at, server.registry.find(NAME))
        else {
            return false;
        };
        if !server.cluster.is_open(at.slot) || !server.cluster.is_before_deadline(self.now) {
            return false;
        }
        let (start, out) = (session.out.len(), &mut session.out);
        let see = |text: Text<'_>, note: Note| {
            let wants_cas = operation.options.has(Options::CAS);
            let cas =
                if wants_cas { items::cas_of(server.keyspace.hasher(), text, note) } else { 0 };
            let hit = Outcome { flags: note.flags, cas, ..Outcome::of(Status::Done) };
            text.with_bytes(|value| form.write_outcome(operation, &Outcome { value, ..hit }, out));
        };
        let WorkerState { stats, commands, .. } = &mut **state;
        match server.keyspace.try_fast_item(&server.settings, (session.db, at), key, self.now, see)
        {
            FastRead::Declined => return false,
            FastRead::Hit => {
                stats.hits += 1;
                stats.memcached.get_hits += 1;
            }
            FastRead::Miss => {
                form.write_outcome(operation, &Outcome::of(Status::Missing), &mut session.out);
                stats.misses += 1;
                stats.memcached.get_misses += 1;
            }
        }
        if server.durability.gate.is_closing() {
            server
                .durability
                .gate
                .depend(&mut session.delivery.depends, server.journal.end_of_slot(at.slot));
        }
        session.last_command = (entry.command.name, "");
        let ended = Ticks::now();
        let nanos = ended.nanos_since(std::mem::replace(&mut self.clock, ended));
        let (words, reply) = ([NAME, key, b"v"], session.out.get(start..).unwrap_or(&[]));
        let ran = CompletedCommand { entry, args: Args::new(&words), nanos, failed: false, reply };
        CommandRecorder { server, stats, commands, now: self.now }.enter(session, &ran);
        true
    }
}
