//! The command that each kind of memcached request becomes.

use larder_base::number;
use larder_commands::{Args, items};
use larder_memcached::{Action, DumpFormat, Failure, Form, Operation, Options, Request, Verb};
use larder_store::keyspace::Located;
use parking_lot::MutexGuard;
use smallvec::SmallVec;

use crate::client::connection::Client;
use crate::client::flow::Wait;
use crate::client::memcached::{Expected, content_of, translate};
use crate::control::memcached::{FLUSH, NODES, STATS};
use crate::node::client_slots::WorkerState;
use crate::observe::memcached::log_level_of;
use crate::worker::Worker;
use crate::worker::batch::{Batch, Parsed};
use crate::worker::serving::Ran;

/// What became of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It is answered, or its reply will come.
    Done,
    /// It is answered with an error.
    Failed,
    /// It has not begun, and must wait.
    Held(Wait),
    /// A part of its reply is written, and it runs again for the next part.
    Unfinished,
}

/// What a request needs of its worker's loop turn.
pub struct Lent<'l, 'g> {
    pub state: &'l mut MutexGuard<'g, WorkerState>,
    pub batch: &'l Batch,
    pub token: u64,
}

/// The connection, unless it was closed, and what became of its request.
type Tried = Option<(Box<Client>, Progress)>;

impl Worker {
    /// Runs one request. `at` is where its key is.
    #[inline]
    pub(super) fn run_action(
        &mut self,
        lent: Lent<'_, '_>,
        client: Box<Client>,
        request: &Request<'_>,
        at: Option<Located>,
    ) -> Tried {
        match &request.action {
            Action::Item { operation, key, value } => self.run_item(
                lent,
                client,
                (operation, key, value, at),
                (&request.form, Expected::Item(*operation)),
            ),
            _ => self.run_other(lent, client, request),
        }
    }

    #[inline]
    fn run_item(
        &mut self,
        lent: Lent<'_, '_>,
        mut client: Box<Client>,
        (operation, key, value, at): (&Operation, &[u8], &[u8], Option<Located>),
        answer: (&Form<'_>, Expected),
    ) -> Tried {
        let mut parameters = std::mem::take(&mut client.connection.codec.memcached().parameters);
        parameters.clear();
        operation.write(&mut parameters);
        let words = [operation.verb.command().as_bytes(), key, &parameters, value];
        let words = words.get(..if operation.verb.has_value() { 4 } else { 3 })?;
        let (mut client, progress) = self.run_translated(lent, client, (words, at), answer)?;
        client.connection.codec.memcached().parameters = parameters;
        Some((client, progress))
    }

    fn run_other(
        &mut self,
        lent: Lent<'_, '_>,
        mut client: Box<Client>,
        request: &Request<'_>,
    ) -> Tried {
        let form = &request.form;
        let text: String;
        let (words, expected): (&[&[u8]], _) = match &request.action {
            Action::Item { .. } | Action::Answer | Action::Close => {
                form.write_done(&mut client.session.out);
                if request.action == Action::Close {
                    client.session.close();
                }
                return Some((client, Progress::Done));
            }
            Action::TooLarge(Some(key)) => {
                let deletion = Operation::new(Verb::Delete, Options::NONE);
                return self.run_item(
                    lent,
                    client,
                    (&deletion, key, b"", None),
                    (form, Expected::TooLarge),
                );
            }
            Action::TooLarge(None) => {
                translate(
                    form,
                    Expected::TooLarge,
                    b"",
                    &mut lent.state.stats.memcached,
                    &mut client.session.out,
                );
                return Some((client, Progress::Failed));
            }
            Action::Shutdown if !self.server.node.config().memcached_enable_shutdown => {
                form.write_failure(Failure::NoShutdown, &mut client.session.out);
                return Some((client, Progress::Failed));
            }
            Action::Dump(format, most) => {
                return self.run_listing(lent, client, form, (*format, *most));
            }
            // memcached serves a client that is configured with a password although none is set.
            Action::Login { user, .. }
                if client.session.login.authenticated && self.server.users.ignores_login(user) =>
            {
                lent.state.stats.memcached.auth_cmds += 1;
                form.write_done(&mut client.session.out);
                return Some((client, Progress::Done));
            }
            Action::Login { user, password } => (&[b"auth", user, password], Expected::Login),
            Action::Flush(exptime) => {
                text = exptime.to_string();
                (&[FLUSH.as_bytes(), text.as_bytes()], Expected::Flush)
            }
            Action::Stats(report) => {
                (&[STATS.as_bytes(), report.name().as_bytes()], Expected::Stats)
            }
            Action::ResetStats => (&[b"config", b"resetstat"], Expected::Done),
            Action::Discover => (&[NODES.as_bytes()], Expected::Nodes),
            Action::LimitMemory(mib) => {
                text = format!("{mib}mb");
                (&[b"config", b"set", b"maxmemory", text.as_bytes()], Expected::Done)
            }
            Action::SetVerbosity(count) => {
                text = log_level_of(*count).name().to_owned();
                (&[b"config", b"set", b"loglevel", text.as_bytes()], Expected::Wish)
            }
            Action::ReloadCertificates => {
                text = self.server.node.config().tls_cert_file.clone();
                (&[b"config", b"set", b"tls-cert-file", text.as_bytes()], Expected::Done)
            }
            Action::Shutdown => (&[b"shutdown"], Expected::Done),
        };
        self.run_translated(lent, client, (words, None), (form, expected))
    }

    /// Writes the next part of a listing. The client reads it before the listing goes on, so it holds little memory.
    fn run_listing(
        &mut self,
        mut lent: Lent<'_, '_>,
        mut client: Box<Client>,
        form: &Form<'_>,
        (format, most): (DumpFormat, u64),
    ) -> Tried {
        let (cursor, written) = client.connection.codec.memcached().listing;
        let [cursor, wanted] = [cursor, most - written].map(number::decimal);
        let words = [
            items::LIST.as_bytes(),
            format.name().as_bytes(),
            cursor.as_bytes(),
            wanted.as_bytes(),
        ];
        let start = client.session.out.len();
        let (mut client, ran) = self.dispatch(&mut lent, client, &words, None)?;
        debug_assert_ne!(ran, Ran::Forwarded, "a listing covers this node only");
        if let Ran::Held(wait) = ran {
            return Some((client, Progress::Held(wait)));
        }
        let (out, codec) = (&mut client.session.out, client.connection.codec.memcached());
        let reply = out.split_off(start.min(out.len()));
        let part = content_of(&reply).and_then(|content| {
            let (cursor, rest) = content.split_first_chunk()?;
            let (count, lines) = rest.split_first_chunk()?;
            Some((u64::from_le_bytes(*cursor), written + u64::from_le_bytes(*count), lines))
        });
        if let Some((cursor, written, lines)) = part {
            out.extend_from_slice(lines);
            if cursor != 0 && written < most {
                codec.listing = (cursor, written);
                return Some((client, Progress::Unfinished));
            }
        }
        codec.listing = (0, 0);
        translate(form, Expected::Done, &reply, &mut lent.state.stats.memcached, out);
        Some((client, Progress::Done))
    }

    /// Runs a command, and replaces its reply by that of the memcached request.
    #[inline]
    fn run_translated(
        &mut self,
        mut lent: Lent<'_, '_>,
        client: Box<Client>,
        (words, at): (&[&[u8]], Option<Located>),
        (form, expected): (&Form<'_>, Expected),
    ) -> Tried {
        let start = client.session.out.len();
        let (mut client, ran) = self.dispatch(&mut lent, client, words, at)?;
        match ran {
            Ran::Here => {}
            Ran::Long => unreachable!("only a RESP request is allowed to leave the event loop"),
            Ran::Held(wait) => return Some((client, Progress::Held(wait))),
            Ran::Forwarded => {
                client.connection.codec.memcached().await_forwarded(form, expected);
                if form.is_quiet() {
                    client.connection.replies.note_quiet();
                }
                return Some((client, Progress::Done));
            }
        }
        if client.session.waiting.is_some() {
            client.connection.codec.memcached().await_served(form, expected);
            return Some((client, Progress::Done));
        }
        let out = &mut client.session.out;
        // A command that ends the session leaves no reply.
        let Some(reply) = out.get(start..).filter(|reply| !reply.is_empty()) else {
            return Some((client, Progress::Done));
        };
        let reply = SmallVec::<[u8; 512]>::from_slice(reply);
        out.truncate(start);
        let is_done = translate(form, expected, &reply, &mut lent.state.stats.memcached, out);
        Some((client, if is_done { Progress::Done } else { Progress::Failed }))
    }

    #[inline]
    fn dispatch(
        &mut self,
        lent: &mut Lent<'_, '_>,
        client: Box<Client>,
        words: &[&[u8]],
        at: Option<Located>,
    ) -> Option<(Box<Client>, Ran)> {
        let args = Args::new(words);
        let parsed = Parsed::internal(
            self.server.node.engine.registry.find(args.at(0)),
            client.session.db,
            at,
        );
        self.run_one(lent.state, client, lent.token, (&parsed, lent.batch), args)
    }
}
