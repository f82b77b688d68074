//! EVAL and its like, and SCRIPT; FCALL runs its code here, too. What scripts ask of the server goes through `ScriptHost`.
//!
//! A script's effects are one unit: they reach the journal, watchers and waiters before its slots are unlocked.

pub mod busy_replies;
mod host;
mod interpreter;
mod memory;
mod reach;

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_base::limits::KIB;
use larder_base::number::parse_i64;
use larder_base::rng::Rng;
use larder_commands::cost::Cost;
use larder_commands::rules::{Forwarding, Merge, Route, Rules, ScriptForm, Special};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group, scripts};
use larder_protocol::Reply;
use larder_script::{
    Arguments, Cause, Extent, FunctionInfo, Library, Reach, Script, ScriptDigest, ScriptFlags,
};

use super::named;
use super::nested::Locked;
use crate::client::codec;
use crate::client::flow::Wait;
use crate::client::session::PortRole;
use crate::dispatch::gates::out_of_memory;
use crate::dispatch::outcome::Retry;
use crate::dispatch::routing;
use crate::dispatch::runner::{Call, ControlCommand};
use crate::execution::Origin;
use crate::node::functions::fault;
use crate::node::slot_wait;
use crate::scheduler::queues::Resource;
use crate::server::Server;
use host::ScriptHost;
pub use interpreter::forget_old_libraries;
use interpreter::interpret;
use reach::extent_of;
pub use reach::may_need_several_nodes;

/// Room that a worker keeps for what commands say to scripts. It is in no account, and so takes the place of data.
const SAID_BYTES_KEPT: usize = 4 * KIB;

const NO_SCRIPT: CommandError = CommandError::text("NOSCRIPT No matching script. Please use EVAL.");

/// The rows.
pub const COMMANDS: &[ControlCommand] = &[
    ControlCommand::new(scripts::EVAL, eval),
    ControlCommand::new(scripts::EVAL_RO, eval),
    ControlCommand::new(scripts::EVALSHA, eval),
    ControlCommand::new(scripts::EVALSHA_RO, eval),
    ControlCommand::new(
        Command {
            name: "script",
            arity: -2,
            since: "2.6.0",
            complexity: "Depends on subcommand.",
            summary: "Groups the subcommands that manage the cache of Lua scripts.",
            subcommands: SCRIPT,
            ..Command::control(Group::Scripting).with(Rules::PRIMARY)
        },
        script,
    ),
];

const SUB: Draft =
    Command { since: "2.6.0", flags: Flags::NOSCRIPT, ..Command::control(Group::Scripting) };

const SCRIPT: &[Command] = &[
    Command {
        name: "debug",
        arity: 3,
        since: "3.2.0",
        summary: "Chooses the debug mode of scripts. Larder has no script debugger.",
        usage: "<YES | SYNC | NO>",
        ..SUB.with(Rules::PRIMARY)
    },
    Command {
        name: "exists",
        arity: -3,
        complexity: "O(N) with N being the number of scripts to check (so checking a single script is an O(1) operation).",
        summary: "Checks which of the given scripts are cached.",
        usage: "sha1 [sha1 ...]",
        tips: &["request_policy:all_shards", "response_policy:agg_logical_and"],
        ..SUB.with(Rules::on_shards(Merge::Min).forwarding(Forwarding::KnownScripts))
    },
    Command {
        name: "flush",
        arity: -2,
        complexity: "O(N) with N being the number of scripts in cache",
        summary: "Empties the script cache.",
        usage: "[ASYNC | SYNC]",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..SUB.with(Rules::at(Route::All { merge: Merge::AllSucceeded, replicas: true }))
    },
    Command {
        rules: Rules::PRIMARY.and(Special::Help),
        ..Command::help(Group::Scripting, "5.0.0")
    },
    Command {
        name: "kill",
        arity: 2,
        flags: Flags::NOSCRIPT.or(Flags::ALLOW_BUSY),
        summary: "Stops the running script, unless it has written.",
        tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
        ..SUB.with(Rules::on_shards(Merge::OneSucceeded).and(Special::BesideScript))
    },
    Command {
        name: "show",
        arity: 3,
        since: "8.0.0",
        complexity: "O(1).",
        summary: "Returns the source code of a cached script.",
        usage: "sha1",
        ..SUB.with(Rules::PRIMARY)
    },
    Command {
        name: "load",
        arity: 3,
        flags: Flags::NOSCRIPT.or(Flags::STALE),
        complexity: "O(N) with N being the length in bytes of the script body.",
        summary: "Caches a script for EVALSHA, and returns its SHA-1 digest.",
        usage: "script",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..SUB.with(
            Rules::at(Route::All { merge: Merge::AllSucceeded, replicas: true })
                .and(Special::CachesScript),
        )
    },
];

thread_local! {
    /// Room for the replies of the commands that scripts run.
    static SAID: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// EVAL, FCALL and their related commands. The code runs under the locks of its keys' slots if it touches nothing but keys, or else in
/// the exclusive section.
pub fn eval(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    let invocation = Invocation::find(server, args);
    let extent = match &invocation {
        Ok(invocation) if call.others.is_none() => invocation.extent(server),
        _ => return run_within(call, args, invocation, None),
    };
    if extent == Extent::Everything {
        call.retry = Some(Retry::Exclusive);
        return Ok(());
    }
    let invocation = admit(call, args, invocation)?;
    let Some(_explorer) = explore(call, extent) else { return Ok(()) };
    let (mut said, mut rng);
    let (db, keyspace) = (call.session.db, &server.node.engine.keyspace);
    let places = args.span(3, invocation.keys).iter().map(|key| (db, keyspace.locate(key)));
    let Some(mut view) = call.lock(places) else { return Ok(()) };
    let estimate = call.estimate_by_history(invocation.kind());
    if call.leaves(&mut view, |_| estimate.plus(Cost::ARGUMENTS.of_arguments(args))) {
        return Ok(());
    }
    (said, rng) = (SAID.take(), Rng::new(call.runner.rng.next_u64()));
    let mut locked = Locked::begin(call, Origin::Script, view, (&mut said, &mut rng));
    let done = run(call, args, &invocation, Some(&mut locked));
    locked.end(call);
    drop(locked);
    if said.capacity() <= SAID_BYTES_KEPT {
        SAID.set(said);
    }
    done
}

/// Runs a script on the slots that its transaction has locked, or without them in the exclusive section.
pub(super) fn run_within(
    call: &mut Call<'_, '_, '_>,
    args: Args<'_>,
    invocation: Result<Invocation, CommandError>,
    locked: Option<&mut Locked<'_>>,
) -> Result<(), CommandError> {
    let invocation = admit(call, args, invocation)?;
    run(call, args, &invocation, locked)
}

/// Takes the right to lock undeclared keys, if code of this extent needs it. `None` if the request has to wait for that right.
pub(super) fn explore<'w>(
    call: &mut Call<'_, 'w, '_>,
    extent: Extent,
) -> Option<Option<impl Drop + use<'w>>> {
    if extent != Extent::Named {
        return Some(None);
    }
    let server: &'w Server = call.runner.server;
    let right = server.node.engine.keyspace.explore(Some(slot_wait::patience()));
    if right.is_none() {
        call.retry = Some(Retry::After(slot_wait::give_up(Resource::Explorer)));
    }
    right.map(Some)
}

/// The code that a request names.
pub(super) struct Invocation {
    code: Code,
    /// How many of its arguments are keys.
    keys: usize,
    is_read_only: bool,
}

impl Invocation {
    pub(super) fn find(server: &Server, args: Args<'_>) -> Result<Invocation, CommandError> {
        let command = server.node.engine.registry.find(args.at(0)).map(|entry| entry.command);
        let Some((command, form)) = command.and_then(|it| Some((it, it.rules.script?))) else {
            unreachable!("the request runs a script")
        };
        let (known, name) = (&server.node.scripts.known, args.at(1));
        let (keys, code) = match form {
            ScriptForm::Source => {
                let keys = count_keys(args, CommandError::NOT_INTEGER)?;
                (keys, Code::Script(known.eval(name).map_err(|error| fault(&error))?))
            }
            ScriptForm::Digest => {
                let digest = ScriptDigest::parse(name).ok_or(NO_SCRIPT)?;
                let keys = count_keys(args, CommandError::NOT_INTEGER)?;
                (keys, Code::Script(known.find(&digest).ok_or(NO_SCRIPT)?))
            }
            ScriptForm::Function => {
                let found = server.node.functions.find(name);
                let (library, function) =
                    found.ok_or(CommandError::text("ERR Function not found"))?;
                let keys = count_keys(args, CommandError::text("ERR Bad number of keys provided"))?;
                (keys, Code::Function(library, function))
            }
        };
        Ok(Invocation { code, keys, is_read_only: command.flags.has(Flags::READONLY) })
    }

    /// What the code can touch.
    pub(super) fn extent(&self, server: &Server) -> Extent {
        self.code.extent(server)
    }

    /// The code's number in the scheduler's history.
    pub(super) fn kind(&self) -> u64 {
        std::ptr::from_ref(self.code.reach()).addr() as u64
    }
}

/// MONITOR shows a script before the commands that it runs, and also when it is refused. A request that has to be tried
/// again is shown only once.
fn show_to_monitors(call: &Call<'_, '_, '_>, args: Args<'_>) {
    let server = call.runner.server;
    if !server.node.monitors.is_idle()
        && let Some(entry) = server.node.engine.registry.find(args.at(0))
    {
        server.node.monitors.show(&server.node.engine, call.session, entry.command, args);
    }
}

fn count_keys(args: Args<'_>, not_integer: CommandError) -> Result<usize, CommandError> {
    let count = parse_i64(args.at(2)).ok_or(not_integer)?;
    let given = args.len().saturating_sub(3);
    match usize::try_from(count) {
        Err(_) => Err(CommandError::text("ERR Number of keys can't be negative")),
        Ok(count) if count > given => {
            Err(CommandError::text("ERR Number of keys can't be greater than number of args"))
        }
        Ok(count) => Ok(count),
    }
}

/// What is to be run.
pub enum Code {
    /// A script.
    Script(Arc<Script>),
    /// A function of a library.
    Function(Arc<Library>, Arc<FunctionInfo>),
}

impl Code {
    fn extent(&self, server: &Server) -> Extent {
        self.reach().extent(|call| extent_of(&server.node.engine.registry, call))
    }

    fn flags(&self) -> ScriptFlags {
        match self {
            Code::Script(script) => script.flags(),
            Code::Function(_, function) => function.flags,
        }
    }

    /// The commands that it can run.
    pub fn reach(&self) -> &Reach {
        match self {
            Code::Script(script) => script.reach(),
            Code::Function(_, function) => &function.reach,
        }
    }
}

/// Refuses code that was not found, or that may not run now.
fn admit(
    call: &mut Call<'_, '_, '_>,
    args: Args<'_>,
    invocation: Result<Invocation, CommandError>,
) -> Result<Invocation, CommandError> {
    let invocation = invocation.inspect_err(|_| show_to_monitors(call, args))?;
    let flags = invocation.code.flags();
    let declares_writes = !flags.has(ScriptFlags::COMPATIBLE) && !flags.has(ScriptFlags::NO_WRITES);
    if declares_writes && call.session.port == PortRole::Reader {
        // An entry node must pass this error on, and not try another node.
        call.session.running.has_run_script = true;
        return Err(crate::replication::READ_ONLY_FAULT);
    }
    check(call, flags, invocation.is_read_only, args.span(3, invocation.keys))
        .inspect_err(|_| show_to_monitors(call, args))?;
    Ok(invocation)
}

fn run(
    call: &mut Call<'_, '_, '_>,
    args: Args<'_>,
    &Invocation { ref code, keys, is_read_only }: &Invocation,
    locked: Option<&mut Locked<'_>>,
) -> Result<(), CommandError> {
    let server = call.runner.server;
    let (keys, values) = args.from(3).split_at(keys);
    show_to_monitors(call, args);
    let (db, version) = (call.session.db, call.session.version);
    let was_in_exec = std::mem::replace(&mut call.in_exec, true);
    // The reply is written behind what the client is owed already.
    let mut out = std::mem::take(&mut call.session.out);
    let mut host = ScriptHost::new(call, locked, (code, args), is_read_only);
    let mut reply = Reply::new(&mut out, version);
    let done = interpret(server, code, Arguments { keys, values }, &mut host, &mut reply);
    host.end();
    call.in_exec = was_in_exec;
    // A script chooses databases for itself alone.
    call.session.db = db;
    call.session.out = out;
    done.map_err(|error| {
        let is_counted = error.cause() == Cause::Command;
        call.session.running.error_is_counted.store(is_counted, Ordering::Relaxed);
        fault(&error)
    })
}

/// Whether a script may run now: one with a shebang is judged by what that says, others by their commands.
fn check(
    call: &Call<'_, '_, '_>,
    flags: ScriptFlags,
    is_read_only: bool,
    keys: &[&[u8]],
) -> Result<(), CommandError> {
    let server = call.runner.server;
    if flags.has(ScriptFlags::COMPATIBLE) {
        return server.replication.admit(true, false);
    }
    let writes = !flags.has(ScriptFlags::NO_WRITES);
    if writes && let Some(key) = keys.first() {
        routing::of_writing_script(server, call.session, key)
            .map_err(|rejection| codec::error_of(rejection, &call.session.remote))?;
    }
    if writes && !flags.has(ScriptFlags::ALLOW_OOM) && call.session.running.lacks_memory {
        return Err(out_of_memory(server));
    }
    server.replication.admit(!flags.has(ScriptFlags::ALLOW_STALE), writes)?;
    if flags.has(ScriptFlags::NO_CLUSTER) && server.cluster.is_on() {
        return Err(CommandError::text(
            "ERR Can not run script on cluster, 'no-cluster' flag is set.",
        ));
    }
    if writes && is_read_only {
        return Err(CommandError::text(
            "ERR Can not execute a script with write flag using *_ro command.",
        ));
    }
    Ok(())
}

/// SCRIPT KILL or FUNCTION KILL. As in Redis, it waits for a script that has not reached `busy-reply-threshold` yet.
pub fn kill(call: &mut Call<'_, '_, '_>, functions: bool) -> Result<(), CommandError> {
    let scripts = &call.runner.server.node.scripts;
    let scheduler = &call.runner.server.node.scheduler;
    let is_running = scheduler.rules().running().iter().any(|it| it.work.is_script);
    if is_running && scripts.slow.busy().is_none() && !call.in_exec {
        call.retry = Some(Retry::After(Wait::Background));
        return Ok(());
    }
    scripts.slow.kill(functions)?;
    call.reply().ok();
    Ok(())
}

fn script(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    match named(args, SCRIPT) {
        "load" => {
            let script =
                server.node.scripts.known.load(args.at(2)).map_err(|error| fault(&error))?;
            call.reply().bulk(script.digest().as_bytes());
        }
        "show" => {
            let digest = ScriptDigest::parse(args.at(2)).ok_or(NO_SCRIPT)?;
            let script = server.node.scripts.known.find(&digest).ok_or(NO_SCRIPT)?;
            call.reply().bulk(script.source());
        }
        "exists" => {
            let known: Vec<bool> = args
                .from(2)
                .iter()
                .map(|text| ScriptDigest::parse(text))
                .map(|digest| {
                    digest.is_some_and(|digest| server.node.scripts.known.contains(&digest))
                })
                .collect();
            let mut reply = call.reply();
            reply.array(known.len());
            known.into_iter().for_each(|known| reply.integer(i64::from(known)));
        }
        "flush" => {
            let is_mode = args.len() == 2 || args.is(2, "SYNC") || args.is(2, "ASYNC");
            if !is_mode || args.len() > 3 {
                return Err(CommandError::text("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
            }
            server.node.scripts.known.flush();
            call.session.modes.owes_script_flush |= call.in_exec;
            call.reply().ok();
        }
        "kill" => kill(call, false)?,
        "debug" if args.is(2, "NO") => call.reply().ok(),
        "debug" if args.is(2, "YES") || args.is(2, "SYNC") => {
            return Err(CommandError::text("ERR Larder has no debugger for scripts"));
        }
        _ => return Err(CommandError::text("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
    }
    Ok(())
}
