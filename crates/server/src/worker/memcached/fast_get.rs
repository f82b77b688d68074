//! Plain reads of memcached clients, answered without dispatch where a GET of RESP would be.

use larder_base::time::Millis;
use larder_commands::{Args, items};
use larder_memcached::{Action, Form, Operation, Options, Outcome, Request, Status, Verb};
use larder_store::keyspace::Located;
use larder_store::{DbIndex, FastRead, Note, Text};

use crate::client::connection::Client;
use crate::client::memcached::{Expected, translate};
use crate::dispatch::admission::{OneKey, Pass};
use crate::dispatch::audit::Audit;
use crate::dispatch::recorder::{CommandRecorder, CompletedCommand};
use crate::node::client_slots::WorkerState;
use crate::server::Server;
use crate::system::clock::Ticks;
use crate::worker::short_paths::pass_of;
use crate::worker::{Worker, gating};

const NAME: &[u8] = Verb::Get.command().as_bytes();

/// A request that only reads one item.
struct PlainRead<'r> {
    operation: &'r Operation,
    form: &'r Form<'r>,
    key: &'r [u8],
    db: DbIndex,
    at: Located,
}

impl PlainRead<'_> {
    /// Writes the reply, unless the store declines.
    #[inline(always)]
    fn answer(&self, server: &Server, now: Millis, out: &mut Vec<u8>) -> FastRead {
        let PlainRead { operation, form, key, db, at } = *self;
        let see = |text: Text<'_>, note: Note| {
            let wants_cas = operation.options.has(Options::CAS);
            let cas = if wants_cas {
                items::cas_of(server.node.engine.keyspace.hasher(), text, note)
            } else {
                0
            };
            let hit = Outcome { flags: note.flags, cas, ..Outcome::of(Status::Done) };
            text.with_bytes(|value| form.write_outcome(operation, &Outcome { value, ..hit }, out));
        };
        let found = server.node.engine.keyspace.try_fast_item(
            &server.node.engine.settings,
            (db, at),
            key,
            now,
            see,
        );
        if found == FastRead::Miss {
            form.write_outcome(operation, &Outcome::of(Status::Missing), out);
        }
        found
    }

    /// Compares an answer with what the internal command and its translation give.
    fn check(&self, audit: Audit<'_>, answer: &[u8]) {
        let mut parameters = Vec::new();
        self.operation.write(&mut parameters);
        let words = [NAME, self.key, &parameters];
        let translated = |reply: Vec<u8>| {
            let (expected, mut out) = (Expected::Item(*self.operation), Vec::new());
            translate(self.form, expected, &reply, &mut Default::default(), &mut out);
            out
        };
        let read_again = || {
            let mut out = Vec::new();
            (self.answer(audit.server, audit.now, &mut out) != FastRead::Declined).then_some(out)
        };
        let request = OneKey { args: Args::new(&words), ..audit.request };
        Audit { request, ..audit }.check_read(answer, translated, read_again);
    }
}

impl Worker {
    /// Answers a plain read. Returns false if there is more to the request: then nothing has happened. `pass` caches the verdict
    /// of the gates.
    #[inline]
    pub(super) fn try_fast_item(
        &mut self,
        state: &mut WorkerState,
        client: &mut Client,
        Request { action, form }: &Request<'_>,
        at: Option<Located>,
        pass: &mut Option<Pass>,
    ) -> bool {
        let (server, now) = (&*self.server, self.now);
        let (Action::Item { operation, key, .. }, Some(at)) = (action, at) else { return false };
        if !operation.is_plain_get() {
            return false;
        }
        let (Some(pass), Some(entry)) =
            (pass_of(server, client, pass), server.node.engine.registry.find(NAME))
        else {
            return false;
        };
        let mut parameters = Vec::new();
        if client.session.login.is_limited {
            // Only the check of a user's rights reads them.
            operation.write(&mut parameters);
        }
        let words = [NAME, key, &parameters];
        if !pass.admits(server, &client.session, OneKey { entry, args: Args::new(&words), at }, now)
        {
            return false;
        }
        let session = &mut client.session;
        let (read, start) =
            (PlainRead { operation, form, key, db: session.db, at }, session.out.len());
        let WorkerState { stats, commands, .. } = state;
        match read.answer(server, now, &mut session.out) {
            FastRead::Declined => return false,
            FastRead::Hit => {
                stats.hits += 1;
                stats.memcached.get_hits += 1;
            }
            FastRead::Miss => {
                stats.misses += 1;
                stats.memcached.get_misses += 1;
            }
        }
        gating::note_read(server, session, at);
        session.last_command = (entry.command.name, "");
        let (words, reply) = ([NAME, key, b"v"], session.out.get(start..).unwrap_or(&[]));
        let args = Args::new(&words);
        if cfg!(debug_assertions) {
            read.check(Audit { server, session, request: OneKey { entry, args, at }, now }, reply);
        }
        let ended = Ticks::now();
        let nanos = ended.nanos_since(std::mem::replace(&mut self.clock, ended));
        let ran = CompletedCommand { entry, args, nanos, failed: false, reply, omitted: 0 };
        CommandRecorder { server, stats, commands, now }.enter(session, &ran);
        true
    }
}
