//! CLIENT IMPORT-GUARD, with which `larder import` makes sure that it overwrites nothing that clients have written.

use larder_commands::rules::Rules;
use larder_commands::{Args, Command, CommandError, Flags, Group};
use larder_engine::import_guards::{GuardState, Scope};
use larder_engine::request::Request;
use larder_store::DbIndex;

use crate::client::session::Via;
use crate::dispatch::rights;
use crate::dispatch::runner::Call;

/// Every write is matched against the patterns, so they are few and short.
const ARGUMENTS_MAX: usize = 128;
const ARGUMENT_BYTES_MAX: usize = 256;

/// The row of the subcommand.
pub const ROW: Command = Command {
    name: "import-guard",
    arity: -4,
    since: "0.3.0",
    flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE),
    summary: "For imports: refuses this connection's writes once another client has written.",
    usage: "<JOIN | ARM> name [DB index] [MATCH pattern] [EXCLUDE pattern]",
    ..Command::control(Group::Connection).with(Rules::LOCAL)
};

/// Joins or arms a guard, and replies with its state.
pub fn run(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if args.len() > ARGUMENTS_MAX || args.all().iter().any(|arg| arg.len() > ARGUMENT_BYTES_MAX) {
        return Err(CommandError::new(format!(
            "ERR CLIENT IMPORT-GUARD takes at most {ARGUMENTS_MAX} arguments of {ARGUMENT_BYTES_MAX} bytes"
        )));
    }
    let server = call.runner.server;
    if server.cluster.is_on() && call.session.via != Via::Direct {
        return Err(CommandError::text(
            "ERR CLIENT IMPORT-GUARD covers one node. Send it to the usual port of each primary",
        ));
    }
    let scope = match args.len() {
        4 if args.is(2, "JOIN") => None,
        len if args.is(2, "ARM") && len.is_multiple_of(2) => Some(parse_scope(call, args)?),
        _ => return Err(CommandError::SYNTAX),
    };
    if !has_rights(call, scope.as_ref()) {
        return Err(CommandError::text(
            "NOPERM CLIENT IMPORT-GUARD needs the rights to run CLIENT TRACKING, and WATCH on its keys",
        ));
    }
    let engine = &server.node.engine;
    let state =
        engine.import_guards.join(call.session.id, args.at(3), scope, &engine.restrictions)?;
    // The keys that arrive on other shards may have been built from this node's.
    engine.keyspace.tags().doubt_nesting();
    call.reply().simple(match state {
        GuardState::Idle => "idle",
        GuardState::Armed => "armed",
        GuardState::Tripped => "tripped",
    });
    Ok(())
}

fn parse_scope(call: &Call<'_, '_, '_>, args: Args<'_>) -> Result<Scope, CommandError> {
    let (mut scope, databases) =
        (Scope::default(), call.runner.server.node.engine.keyspace.databases());
    for at in (4..args.len()).step_by(2) {
        if args.is(at, "MATCH") {
            scope.matching.push(args.at(at + 1).to_vec());
        } else if args.is(at, "EXCLUDE") {
            scope.excluded.push(args.at(at + 1).to_vec());
        } else if args.is(at, "DB") {
            let db = u8::try_from(args.i64(at + 1)?).ok().filter(|db| usize::from(*db) < databases);
            scope.db = Some(DbIndex(db.ok_or(CommandError::text("ERR DB index is out of range"))?));
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    Ok(scope)
}

/// A guard learns of writes as broadcast tracking does, and acts on them as WATCH does. Each pattern stands for its keys.
fn has_rights(call: &Call<'_, '_, '_>, scope: Option<&Scope>) -> bool {
    let (engine, Some(user)) =
        (&call.runner.server.node.engine, call.session.login.user.as_deref())
    else {
        return true;
    };
    let allows = |words: &[&[u8]], db| {
        let args = Args::new(words);
        engine.registry.find_recorded(args.at(0)).is_some_and(|entry| {
            rights::judge(user, &Request::resolve(&engine.keyspace, entry, args, None), db).is_ok()
        })
    };
    let may_watch = |scope: &Scope| {
        let mut words: Vec<&[u8]> = vec![b"watch"];
        words.extend(scope.matching.iter().map(Vec::as_slice));
        words.extend(scope.matching.is_empty().then_some(b"*".as_slice()));
        let all = (0..=u8::MAX).take(engine.keyspace.databases()).map(DbIndex);
        all.filter(|db| scope.db.is_none_or(|only| only == *db)).all(|db| allows(&words, db))
    };
    allows(&[b"client", b"tracking", b"on", b"bcast"], call.session.db)
        && scope.is_none_or(may_watch)
}
