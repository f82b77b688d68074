//! Server commands: INFO, DBSIZE, FLUSHDB, FLUSHALL, SWAPDB, TIME, LOLWUT,
//! SHUTDOWN.

use std::time::Duration;

use larder_commands::rules::{Forwarding, Merge, Replay, Rules, Special, Touches};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group};
use larder_diagnostics::timeline::{Event, Kind};
use larder_store::DbIndex;
use larder_store::key_history::Reason;

use super::config::config;
use crate::client::author::identity;
use crate::client::session::{PortRole, Via};
use crate::config::REDIS_VERSION;
use crate::dispatch::runner::{Call, ControlCommand};
use crate::durability::save_state::SaveError;
use crate::durability::{databases, record, save};
use crate::observe::{self, info};
use crate::regions::invalidations;
use crate::regions::setup::refuse_in_region;
use crate::server::shutdown;
use crate::server::shutdown_state::ShutdownOptions;
use crate::telemetry::change_log;

const BASE: Draft = Command { ..Command::control(Group::Server) };
const OPEN: Flags = Flags::LOADING.or(Flags::STALE);
const FLUSH: Draft = Command {
    arity: -1,
    flags: Flags::WRITE,
    categories: &["@keyspace", "@dangerous"],
    complexity: "O(N) where N is the number of keys",
    usage: "[ASYNC | SYNC]",
    ..BASE
};

/// The rows.
pub const COMMANDS: &[ControlCommand] = &[
    ControlCommand::new(
        Command {
            name: "dbsize",
            tips: &["request_policy:all_shards", "response_policy:agg_sum"],
            flags: Flags::READONLY.or(Flags::FAST),
            categories: &["@keyspace"],
            summary: "Counts the keys in the selected database.",
            ..BASE.with(Rules::on_database(Merge::Sum))
        },
        dbsize,
    ),
    ControlCommand::exclusive(
        Command {
            name: "flushdb",
            tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
            summary: "Deletes every key in the selected database.",
            ..FLUSH.with(
                Rules::on_database(Merge::AllSucceeded)
                    .replay(Replay::FlushDatabase)
                    .and(Special::Logged),
            )
        },
        |call, args| flush(call, args, false),
    ),
    ControlCommand::exclusive(
        Command {
            name: "flushall",
            tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
            summary: "Deletes every key in every database.",
            ..FLUSH.with(
                Rules::on_shards(Merge::AllSucceeded)
                    .touches(Touches::AllDatabases)
                    .replay(Replay::FlushAll)
                    .and(Special::Logged),
            )
        },
        |call, args| flush(call, args, true),
    ),
    ControlCommand::exclusive(
        Command {
            name: "swapdb",
            arity: 3,
            since: "4.0.0",
            flags: Flags::WRITE.or(Flags::FAST),
            categories: &["@keyspace", "@dangerous"],
            complexity: "O(N) where N is the count of clients watching or blocking on keys from both databases.",
            summary: "Exchanges the contents of two databases.",
            usage: "index1 index2",
            ..BASE.with(
                Rules::PRIMARY
                    .touches(Touches::TwoDatabases)
                    .replay(Replay::Swap)
                    .and(Special::Logged),
            )
        },
        swapdb,
    ),
    ControlCommand::new(
        Command {
            name: "time",
            tips: &["nondeterministic_output"],
            since: "2.6.0",
            flags: OPEN.or(Flags::FAST),
            summary: "Returns the server's clock, as Unix seconds and microseconds.",
            ..BASE.with(Rules::LOCAL.and(Special::SelfContained))
        },
        time,
    ),
    ControlCommand::new(
        Command {
            name: "lolwut",
            arity: -1,
            since: "5.0.0",
            flags: Flags::READONLY.or(Flags::FAST),
            summary: "Prints a picture and the server's version.",
            usage: "[VERSION version]",
            ..BASE.with(Rules::PRIMARY)
        },
        |call, _| {
            let version = env!("CARGO_PKG_VERSION");
            // Clients tell the server by the last line.
            let text = format!(
                "  ____\n |    |  Larder {version}\n |____|\n\nRedis ver. {REDIS_VERSION}\n"
            );
            call.reply().verbatim(text.as_bytes());
            Ok(())
        },
    ),
    ControlCommand::reading_metrics(
        Command {
            name: "info",
            tips: &[
                "nondeterministic_output",
                "request_policy:all_shards",
                "response_policy:special",
            ],
            arity: -1,
            flags: OPEN,
            categories: &["@dangerous"],
            summary: "Reports the server's state and statistics, in sections.",
            usage: "[section [section ...]]",
            ..BASE
                .with(Rules::LOCAL.and(Special::OnSentinelPort).forwarding(Forwarding::SumKeyspace))
        },
        info,
        |_| true,
    ),
    ControlCommand::sometimes_exclusive(
        Command {
            name: "config",
            arity: -2,
            since: "2.0.0",
            complexity: "Depends on subcommand.",
            summary: "Groups the subcommands that read and change options.",
            subcommands: super::config::SUBCOMMANDS,
            ..BASE.with(Rules::LOCAL.forwarding(Forwarding::SpreadEvents))
        },
        config,
        // GET keeps no other client waiting, and a rewrite waits for the disk.
        |args| args.is(1, "SET") || args.is(1, "RESETSTAT"),
    ),
    ControlCommand::exclusive(
        Command {
            name: "shutdown",
            arity: -1,
            flags: Flags::ADMIN
                .or(Flags::NOSCRIPT)
                .or(OPEN)
                .or(Flags::NO_MULTI)
                .or(Flags::ALLOW_BUSY),
            summary: "Shuts the server down, and can save a snapshot first.",
            usage: "[NOSAVE | SAVE] [NOW] [FORCE] [SAFE] [FAILOVER] [ABORT]",
            ..BASE.with(
                Rules::LOCAL.one_node("Use 'larder cluster shutdown'").and(Special::ShutsDown),
            )
        },
        shutdown,
    ),
];

fn dbsize(call: &mut Call<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    let count = call.runner.server.node.engine.keyspace.visible_len(call.session.db).0;
    call.reply().count(count);
    Ok(())
}

pub(super) fn flush(
    call: &mut Call<'_, '_, '_>,
    args: Args<'_>,
    all: bool,
) -> Result<(), CommandError> {
    if args.len() > 2 || (args.len() == 2 && !args.is(1, "ASYNC") && !args.is(1, "SYNC")) {
        return Err(CommandError::SYNTAX);
    }
    let server = call.runner.server;
    let has_first = all || call.session.db == DbIndex(0);
    let flushed: Vec<DbIndex> = match all {
        true => (0..=u8::MAX).take(server.node.engine.keyspace.databases()).map(DbIndex).collect(),
        false => vec![call.session.db],
    };
    flushed
        .iter()
        .try_for_each(|db| invalidations::check_flush(&server.node, *db, call.in_exec))?;
    // A replayed FLUSHALL would also drop the stamps of a region.
    let records_each = all && server.node.engine.regions.is_on();
    // As Redis with lazyfree-lazy-user-flush yes, the default of Valkey 8.
    let at_once = args.is(1, "SYNC");
    let mut removed = 0;
    for &db in &flushed {
        let keys = databases::flush_unshared(server, db, call.runner.now, at_once);
        if keys > 0 {
            record_mass_removal(call, db, Reason::Flushed);
        }
        removed += keys;
        if records_each {
            record::record_request(server.node.engine.effect_log(), db, Args::new(&[b"FLUSHDB"]));
        }
        server.node.engine.import_guards.note_write(db, None);
        // Consumers of a stream that went hear of it.
        call.runner.ready.extend(server.node.engine.blocked.waited_for(db));
    }
    call.runner.stats.dirty += removed;
    let event = Event::flush((!all).then_some(call.session.db.0), removed);
    server.note_event(event.by(change_log::cause(call.session)));
    databases::tell_flushed(&server.node.engine);
    // First of all: the file names the place in the history that its data is.
    if !records_each {
        record::record_request(server.node.engine.effect_log(), call.session.db, args);
    }
    for db in flushed.into_iter().filter(|_| server.node.engine.regions.is_on()) {
        invalidations::record_flush(server, db, call.runner.now);
    }
    if all {
        // The old file must not bring back what was thrown away, nor one that is being written.
        if call.in_exec {
            server.durability.saves.give_up();
        } else {
            // All clients wait: should it take longer, the save comes later.
            server.durability.saves.give_up_running(Duration::from_millis(50));
        }
        if !server.node.config().save.is_empty() {
            save_flushed(call);
        }
    }
    match has_first && databases::has_shared_keys(&server.node.engine, DbIndex(0)) {
        true => call.reply().simple("OK, but shared keys were left alone. Delete them with UNLINK"),
        false => call.reply().ok(),
    }
    Ok(())
}

/// Tells the history of keys that the client has removed the keys of a database.
fn record_mass_removal(call: &Call<'_, '_, '_>, db: DbIndex, reason: Reason) {
    let (keyspace, now) = (&call.runner.server.node.engine.keyspace, call.runner.now);
    keyspace.history().record_mass(db, reason, identity!(call.session).author(keyspace, now), now);
}

/// Saves at once if that can be: a transaction must be over before, and others that take snapshots leave room.
fn save_flushed(call: &mut Call<'_, '_, '_>) {
    let (server, dirty) = (call.runner.server, super::persistence::modifications(call));
    if call.in_exec || matches!(save::save_now(server, dirty), Err(SaveError::Busy)) {
        server.durability.saves.schedule();
    }
}

fn swapdb(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    if server.cluster.is_on() {
        return Err(CommandError::text("ERR SWAPDB is not allowed in cluster mode"));
    }
    let number = |at: usize, which: &'static str| -> Result<i32, CommandError> {
        args.i32(at).map_err(|_| CommandError::new(format!("ERR invalid {which} DB index")))
    };
    let (a, b) = (number(1, "first")?, number(2, "second")?);
    let index = |number: i32| -> Result<DbIndex, CommandError> {
        let index = u8::try_from(number)
            .ok()
            .filter(|db| usize::from(*db) < server.node.engine.keyspace.databases());
        index.map(DbIndex).ok_or(CommandError::text("ERR DB index is out of range"))
    };
    let (a, b) = (index(a)?, index(b)?);
    let linked = server.node.engine.regions.settings.linked_databases();
    if let Some(DbIndex(db)) = [a, b].into_iter().find(|db| linked.contains(db.0)) {
        refuse_in_region(
            &server.node,
            &format!("SWAPDB with database {db}"),
            "its keys are tied to other regions",
        )?;
    }
    [a, b].into_iter().for_each(|db| server.node.engine.import_guards.note_write(db, None));
    databases::swap(&server.node.engine, a, b, call.runner.now, call.runner.ready);
    if a != b {
        [a, b].into_iter().for_each(|db| record_mass_removal(call, db, Reason::Swapped));
    }
    call.runner.stats.dirty += 1;
    let event = Event::new(Kind::Flush, format!("Databases {} and {} were swapped.", a.0, b.0));
    server.note_event(event.by(change_log::cause(call.session)));
    record::record_request(server.node.engine.effect_log(), call.session.db, args);
    call.reply().ok();
    Ok(())
}

fn time(call: &mut Call<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    let since = crate::system::clock::time_of_day()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap_or(Duration::ZERO);
    let mut reply = call.reply();
    reply.array(2);
    reply.bulk(since.as_secs().to_string().as_bytes());
    reply.bulk(since.subsec_micros().to_string().as_bytes());
    Ok(())
}

fn shutdown(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    const WORDS: [&str; 7] = ["NOSAVE", "SAVE", "NOW", "FORCE", "SAFE", "FAILOVER", "ABORT"];
    let asked = |word: &str| (1..args.len()).any(|at| args.is(at, word));
    let known = (1..args.len()).all(|at| WORDS.iter().any(|word| args.is(at, word)));
    let abort = asked("ABORT");
    let others = (1..args.len()).any(|at| !args.is(at, "ABORT"));
    if !known || (abort && others) || (asked("SAVE") && asked("NOSAVE")) {
        return Err(CommandError::SYNTAX);
    }
    let (server, dirty) = (call.runner.server, super::persistence::modifications(call));
    if abort {
        if !shutdown::abort(server) {
            return Err(CommandError::text("ERR No shutdown in progress."));
        }
        call.reply().ok();
        return Ok(());
    }
    crate::system::log::notice("User requested shutdown...");
    let mut options = ShutdownOptions::of(asked);
    options.by_operator = call.session.modes.operator.is_some();
    shutdown::ask(server, options, dirty).map_err(|_| CommandError::text(shutdown::REFUSAL))?;
    match server.node.engine.registry.find(args.at(0)) {
        Some(entry) if server.shutdown.is_wanted() && !server.node.is_stopping() => {
            let waiter = super::waiter(call, entry, args, None);
            server.shutdown.join(waiter);
        }
        _ => call.session.close(),
    }
    Ok(())
}

fn info(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if call.session.port == PortRole::Sentinel {
        super::sentinel::info(call, args);
        return Ok(());
    }
    let mut text = info::text(&observe::snapshot(call), args);
    observe::past::append(&mut text, call.runner.server, call.session, args);
    if call.session.via == Via::Forwarding {
        text = super::lone_primary::info(call, &text);
    }
    if call.session.port == PortRole::Reader {
        text = super::reader::as_replica(call, &text);
    }
    call.reply().verbatim(text.as_bytes());
    Ok(())
}
