//! The commands within a script or a transaction: either under the locks of all its slots, or one by one in the exclusive section.

use std::time::Duration;

use larder_base::rng::Rng;
use larder_commands::{CommandError, Flags, Run};
use larder_protocol::Reply;
use larder_store::View;

use crate::client::author::identity;
use crate::client::session::Session;
use crate::dispatch::listings;
use crate::dispatch::runner::Call;
use crate::dispatch::{routing, running, subcommands};
use crate::durability::record::Copies;
use crate::execution::{self, Execution, Origin};
use crate::node::disk_wait;
use crate::request::Request;
use crate::server::Server;

/// The locked slots of a script, or of a transaction with scripts or messages, and what it has done to them.
pub(super) struct Locked<'c> {
    pub execution: Execution<'c, 'c>,
    /// The server has stopped or was demoted in the middle of a script, so nothing is journaled.
    pub is_cut_off: bool,
}

impl<'c> Locked<'c> {
    /// Begins on the slots of a view. The reply of each data command replaces the contents of `said`.
    pub(super) fn begin<'w: 'c>(
        call: &mut Call<'_, 'w, '_>,
        origin: Origin<'c>,
        mut view: View<'c>,
        (said, rng): (&'c mut Vec<u8>, &'c mut Rng),
    ) -> Self {
        let server: &'w Server = call.runner.server;
        call.postponed = Some(Vec::new());
        view.no_touch = call.session.modes.no_touch;
        let caller = running::caller(server, call.session);
        let reply = Reply::new(said, call.session.version);
        let execution = Execution::begin(&server.node.engine, origin, caller, reply, rng, || view);
        Locked { execution, is_cut_off: false }
    }

    /// Locks the slots of a command's keys that the script did not declare; false if one is not to be had yet.
    pub(super) fn explore(&mut self, request: &Request<'_>) -> bool {
        const LOOK: Duration = Duration::from_micros(500);
        let has_all =
            request.keys.iter().all(|key| self.execution.keys().lock_further(key.at, LOOK));
        if !has_all {
            // The attempt fails at once if long work holds the slot.
            std::thread::sleep(LOOK / 2);
        }
        has_all
    }

    /// Runs a data command; whether it answered an error.
    pub(super) fn run(&mut self, call: &mut Call<'_, '_, '_>, request: &Request<'_>) -> bool {
        self.execution.reply().truncate(0);
        self.execution.keys().begin_command(request.keys.iter().map(|key| (key.name, key.at)));
        // A script cannot begin again, so it waits for the cold value of a key that it has not declared.
        let _excused = disk_wait::allow();
        self.execution.set_listable(listings::filter_for(
            call.runner.server,
            call.session,
            request,
        ));
        self.execution.call(request, call.runner.ready).is_err()
    }

    /// What was done goes to the journal as one, and to all who are to hear of it.
    pub(super) fn end(&mut self, call: &mut Call<'_, '_, '_>) {
        let Locked { execution, is_cut_off } = self;
        let server = call.runner.server;
        // Journaled here, since the messages that the script published must follow its writes.
        if let Some(unit) = execution.take_unit().filter(|_| !*is_cut_off) {
            unit.record(execution.keys().db());
        }
        for message in call.postponed.take().filter(|_| !*is_cut_off).into_iter().flatten() {
            server.node.engine.journal.append_stream_only(&message);
        }
        let (session, now) = (&*call.session, call.runner.now);
        let author = || identity!(session).author(&server.node.engine.keyspace, now);
        execution.commit_by(call.runner.stats, call.runner.ready, author);
        if *is_cut_off {
            // A blocked client must not get an element that no copy has.
            call.runner.ready.clear();
        }
    }
}

/// Begins the data commands of a client's transaction or script, whose replies go to the client's output.
fn begin<'e, 'a>(
    server: &'e Server,
    session: &'a mut Session,
    origin: Origin<'a>,
    mut keys: View<'a>,
    rng: &'a mut Rng,
) -> Execution<'e, 'a> {
    keys.no_touch = session.modes.no_touch;
    let caller = running::caller(server, session);
    Execution::begin(
        &server.node.engine,
        origin,
        caller,
        Reply::new(&mut session.out, session.version),
        rng,
        || keys,
    )
}

/// Where a command belongs that runs in the exclusive section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// To a script, whose writes go to these copies.
    OfScript(Copies),
    /// To a transaction with others.
    OfTransaction,
    /// It is all of a transaction.
    Whole,
}

/// One command of a transaction or a script in the exclusive section, whatever its kind; true if it answered an error. Its effects
/// go to the session's transaction.
pub fn run_alone(call: &mut Call<'_, '_, '_>, request: &Request<'_>, part: Part) -> bool {
    let server = call.runner.server;
    let (entry, start) = (request.entry, call.session.out.len());
    if let Run::Data(_) = entry.command.run {
        let session = &mut *call.session;
        let mut view =
            execution::view_for(&server.node.engine, session.db, request, call.runner.now);
        view.other_slots = routing::other_slots(server, session, request);
        let (origin, copies) = match part {
            Part::OfScript(copies) => (Origin::Script, copies),
            Part::OfTransaction | Part::Whole => (Origin::Transaction, Copies::All),
        };
        let listable = listings::filter_for(server, session, request);
        // The execution borrows the whole session, so it cannot be asked afterwards.
        let author = match entry.command.flags.has(Flags::WRITE) {
            true => identity!(session).author(&server.node.engine.keyspace, call.runner.now),
            false => Default::default(),
        };
        let mut execution = begin(server, session, origin, view, call.runner.rng);
        execution.set_copies(copies);
        execution.set_listable(listable);
        let failed = execution.call(request, call.runner.ready).is_err();
        if let (Some(unit), Some(whole)) = (execution.take_unit(), &mut call.transaction) {
            whole.add(unit, execution.keys().db());
        }
        execution.commit_by(call.runner.stats, call.runner.ready, || author);
        return failed;
    }
    let db = call.session.db;
    if let Some(whole) = &mut call.transaction {
        whole.make_way(entry.command.flags, db, part == Part::Whole);
    }
    let Some(control) = call.runner.controls.of(entry) else {
        unreachable!("every control command has a function");
    };
    let done = subcommands::run(call, control, request.args);
    write_failure(call, start, done)
}

/// Replaces the reply that begins at `start` by the command's error, if it failed. Returns whether it did.
pub(super) fn write_failure(
    call: &mut Call<'_, '_, '_>,
    start: usize,
    done: Result<(), CommandError>,
) -> bool {
    let Err(fault) = done else { return false };
    call.session.out.truncate(start);
    call.reply().error_bytes(fault.as_bytes());
    true
}
