//! KEYHISTORY: what this node knows about the removal of one key. It is never redirected, because a former primary may know what the
//! present one does not. `larder why` and the key browser ask all nodes, and join their answers.

use larder_acl::User;
use larder_base::Slot;
use larder_base::time::Millis;
use larder_cluster::routing::{ClusterState, DownReason};
use larder_commands::cache::contents::Contents;
use larder_commands::rules::{Rules, Special};
use larder_commands::{Args, Command, CommandError, Flags, Group};
use larder_diagnostics::timeline::Sight;
use larder_engine::registry::Registry;
use larder_protocol::reply::Reply;
use larder_store::key_history::{Reason, Removal};
use larder_store::{DbIndex, ExpiryMode, Text, View};

use crate::dispatch::rights::{judge, note_missing_keys};
use crate::dispatch::runner::{Call, ControlCommand};
use crate::request::Request;
use crate::server::Server;

/// The most flushes and large invalidations in a reply.
const MASS_REMOVALS_MAX: usize = 3;
/// The head of a cache entry lies within so many bytes.
const ENTRY_START_BYTES: usize = 256;

/// The rows.
pub const COMMANDS: &[ControlCommand] = &[ControlCommand::new(
    Command {
        name: "keyhistory",
        arity: 3,
        since: "0.8.0",
        flags: Flags::NOSCRIPT.or(Flags::NO_MULTI).or(Flags::STALE),
        categories: &["@read"],
        complexity: "O(N) where N is the number of recorded removals.",
        tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
        summary: "Reports what this node knows about the removal of a key, for larder why.",
        usage: "db name",
        ..Command::control(Group::Generic).with(
            Rules::LOCAL.and(Special::NamesKeys).and(Special::Reveals).stands_for(&["exists"]),
        )
    },
    key_history,
)];

/// What this node is to a key's slot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    /// Its only primary.
    Owner,
    /// One end of a move that goes key by key.
    Moving,
    Other,
}

impl Part {
    fn of(server: &Server, slot: Slot) -> Part {
        if server.replication.is_replica() {
            return Part::Other;
        }
        if !server.cluster.is_on() {
            return Part::Owner;
        }
        let table = server.cluster.table();
        let is_moving = [&table.migrating, &table.importing].map(|it| it.contains_key(&slot.get()));
        match table.state {
            // A primary without its majority may have been replaced.
            ClusterState::Down(reason) if reason != DownReason::SlotsUncovered => Part::Other,
            _ if is_moving.contains(&true) => Part::Moving,
            _ if table.is_own(slot) => Part::Owner,
            _ => Part::Other,
        }
    }

    fn name(self) -> &'static [u8] {
        match self {
            Part::Owner => b"owner",
            Part::Moving => b"moving",
            Part::Other => b"other",
        }
    }
}

/// A key that is still stored, even if it is due.
struct Stored {
    deadline: Option<Millis>,
    /// Why a cache entry has no value.
    absence: Option<&'static str>,
}

impl Stored {
    fn of(view: &mut View<'_>, key: &[u8]) -> Option<Stored> {
        view.set_expiry_mode(ExpiryMode::Keep);
        let (deadline, is_cold) =
            view.stored_record(key).map(|it| (it.deadline(), it.is_cold()))?;
        let record = if is_cold { None } else { view.record(key) };
        let absence = match record.and_then(|record| record.text_value()) {
            Some(Text::Bytes(text)) => {
                let start = text.get(..ENTRY_START_BYTES).unwrap_or(text);
                Contents::of(start, 0).and_then(|entry| entry.absence)
            }
            _ => None,
        };
        Some(Stored { deadline, absence })
    }
}

fn key_history(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let (server, key) = (call.runner.server, args.at(2));
    let keyspace = &server.node.engine.keyspace;
    let db = u8::try_from(args.i64(1)?).ok().filter(|db| usize::from(*db) < keyspace.databases());
    let db = DbIndex(db.ok_or(CommandError::text("ERR DB index is out of range"))?);
    let (sight, reads_key) = check_rights(call, db, key)?;

    // The slot stays locked, so that the records belong to the state that is reported.
    let mut view = None;
    if !keyspace.is_empty(db) {
        let Some(locked) = call.lock([(db, keyspace.locate(key))]) else { return Ok(()) };
        view.insert(locked).select(db);
    }
    let (now, part) = (call.runner.now, Part::of(server, keyspace.routing_slot_of(db, key)));
    let stored = view.as_mut().filter(|_| part != Part::Other).and_then(|it| Stored::of(it, key));
    let mut answer = keyspace.history_of(db, key);
    drop(view);
    let due = stored.as_ref().and_then(|it| it.deadline).filter(|deadline| *deadline <= now);
    if let Some(time) = due {
        let (reason, is_in_script) = (Reason::Expired, false);
        answer.removal =
            Some(Removal { time, reason, command: None, is_in_script, client: None, port: 0 });
        (answer.is_last, answer.mass_removals) = (true, Vec::new());
    }

    let registry = &server.node.engine.registry;
    let databases = (0..=u8::MAX).take(keyspace.databases());
    let databases: Vec<u8> = databases.filter(|db| may_ask(call, DbIndex(*db), key)).collect();
    let mut reply = call.reply();
    reply.map(10);
    reply.bulk(b"role");
    reply.bulk(part.name());
    reply.bulk(b"now");
    reply.integer(now.0);
    reply.bulk(b"key");
    match stored.filter(|_| due.is_none()) {
        Some(Stored { deadline, absence }) => {
            reply.map(2);
            reply.bulk(b"ttl");
            reply.integer(deadline.map_or(-1, |deadline| deadline.since(now)));
            reply.bulk(b"note");
            reply.bulk(absence.filter(|_| reads_key).unwrap_or_default().as_bytes());
        }
        None => reply.null(),
    }
    reply.bulk(b"recording");
    reply.count(keyspace.history().is_on().into());
    reply.bulk(b"since");
    reply.integer(answer.since.0);
    reply.bulk(b"reach");
    reply.integer(answer.reach.0);
    reply.bulk(b"removal");
    match &answer.removal {
        Some(removal) => write_removal(&mut reply, removal, registry, sight),
        None => reply.null(),
    }
    reply.bulk(b"last");
    reply.count(answer.is_last.into());
    reply.bulk(b"mass-removals");
    answer.mass_removals.truncate(MASS_REMOVALS_MAX);
    reply.array(answer.mass_removals.len());
    answer.mass_removals.iter().for_each(|it| write_removal(&mut reply, it, registry, sight));
    reply.bulk(b"databases");
    reply.array(databases.len());
    databases.iter().for_each(|db| reply.count((*db).into()));
    Ok(())
}

/// Returns which parts of a client the caller may see, and whether it may read the key.
fn check_rights(
    call: &Call<'_, '_, '_>,
    db: DbIndex,
    key: &[u8],
) -> Result<(Sight, bool), CommandError> {
    let (server, users) = (call.runner.server, &call.runner.server.users);
    let Some(user) = &call.session.login.user else {
        return Ok((Sight { users: true, clients: true }, true));
    };
    if !may_ask(call, db, key) {
        note_missing_keys(server, call.client(), key, call.runner.now);
        return Err(CommandError::text("NOPERM No permissions to access a key"));
    }
    let sight = Sight { users: users.may_list_users(user), clients: users.may_list_clients(user) };
    Ok((sight, reads_key(server, user, db, key)))
}

fn may_ask(call: &Call<'_, '_, '_>, db: DbIndex, key: &[u8]) -> bool {
    let (server, user) = (call.runner.server, call.session.login.user.as_deref());
    user.is_none_or(|it| reads_key(server, it, db, key) || server.users.may_ask_about_any_key(it))
}

/// One selector must grant both the key and a command that shows as much.
fn reads_key(server: &Server, user: &User, db: DbIndex, key: &[u8]) -> bool {
    let (engine, words) = (&server.node.engine, [b"PTTL".as_slice(), key]);
    engine.registry.find_recorded(b"pttl").is_some_and(|entry| {
        let request = Request::resolve(&engine.keyspace, entry, Args::new(&words), None);
        judge(user, &request, db).is_ok()
    })
}

/// A text that is unknown, or that the caller may not see, is empty.
fn write_removal(reply: &mut Reply<'_>, removal: &Removal, registry: &Registry, sight: Sight) {
    let row = registry.rows().iter().find(|(_, number)| Some(*number) == removal.command);
    let user = removal.client.as_ref().filter(|_| sight.users).map(|client| &*client.user);
    let client = removal.client.as_ref().filter(|_| sight.clients);
    let address = client.map(|client| match removal.port {
        0 => client.host.to_vec(),
        port => [&*client.host, format!(":{port}").as_bytes()].concat(),
    });
    let texts = [
        ("reason", Some(removal.reason.name().as_bytes())),
        ("command", row.map(|(name, _)| name.as_bytes())),
        ("user", user),
        ("address", address.as_deref()),
        ("name", client.map(|client| &*client.name)),
    ];
    reply.map(texts.len() + 2);
    reply.bulk(b"time");
    reply.integer(removal.time.0);
    reply.bulk(b"script");
    reply.count(removal.is_in_script.into());
    for (field, text) in texts {
        reply.bulk(field.as_bytes());
        reply.bulk(text.unwrap_or_default());
    }
}
