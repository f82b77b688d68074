//! Judges resolved requests by the rights of the connection's user: what was resolved is what is judged, locked and touched.

use larder_acl::{Call, ChannelUse, CommandId, Databases, Denial, KeyUse, User};
use larder_base::number;
use larder_base::time::Millis;
use larder_commands::rules::{Forwarding, Route, Special, Touches};
use larder_commands::{Access, Args, CommandError, Flags, sort};
use larder_engine::Engine;
use larder_engine::registry::Entry;
use larder_script::ScriptDigest;
use larder_store::DbIndex;
use smallvec::SmallVec;

use crate::client::session::{Session, Via};
use crate::client::view::ClientView;
use crate::request::Request;
use crate::server::Server;
use crate::server::users::log;

/// Where ACL LOG says that something was refused.
const TOP_LEVEL: &str = "toplevel";
const MULTI: &str = "multi";
const SCRIPT: &str = "lua";

/// Why a user may not do what it asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The kind of right that is missing.
    denial: Denial,
    /// The command, key, channel or database.
    object: Vec<u8>,
}

impl Refusal {
    /// What is missing. Keys, channels and databases are named only if `in_detail`.
    fn reason(&self, user: &User, in_detail: bool) -> Vec<u8> {
        let (head, tail): (&[u8], &[u8]) = match (self.denial, in_detail) {
            (Denial::Command, _) => (b"run the '", b"' command"),
            (Denial::Database, true) => (b"access database ", b""),
            (Denial::Key(_), true) => (b"access the '", b"' key"),
            (Denial::Channel(_), true) => (b"access the '", b"' channel"),
            (Denial::Database, false) => return b"No permissions to access database".to_vec(),
            (Denial::Key(_), false) => return b"No permissions to access a key".to_vec(),
            (Denial::Channel(_), false) => return b"No permissions to access a channel".to_vec(),
        };
        [b"User ", user.name(), b" has no permissions to ", head, &self.object, tail].concat()
    }

    /// The error reply to a request.
    pub(crate) fn fault(&self, user: &User) -> CommandError {
        CommandError::quoting([b"NOPERM ", &*self.reason(user, false)].concat())
    }

    /// The error reply within the reply of EXEC, for a request that was allowed when it was queued.
    fn fault_in_exec(&self) -> CommandError {
        let reason = match self.denial {
            Denial::Database => "no permission to access the database",
            Denial::Command => "no permission to execute the command or subcommand",
            Denial::Key(_) => "no permission to touch the specified keys",
            Denial::Channel(_) => "no permission to access one of the channels used as arguments",
        };
        CommandError::new(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. \
             This command is no longer allowed for the following reason: {reason}"
        ))
    }

    /// The error that a script gets.
    fn fault_in_script(&self, user: &User) -> CommandError {
        CommandError::quoting([b"ERR ACL failure in script: ", &*self.reason(user, false)].concat())
    }

    /// The answer of ACL DRYRUN.
    pub fn explain(&self, user: &User) -> Vec<u8> {
        self.reason(user, true)
    }
}

/// Judges a request that a client has just sent: it will run at once, or be queued.
///
/// # Errors
/// The reply, if the user has not all the rights that the request needs. ACL LOG has it then, too.
#[inline]
pub fn check_request(
    server: &Server,
    client: ClientView<'_>,
    request: &Request<'_>,
    now: Millis,
) -> Result<(), CommandError> {
    match &client.session.login.user {
        Some(user) if client.session.login.is_limited => {
            if client.session.via == Via::Link
                && request.entry.command.row(request.args).rules.has(Special::Auxiliary)
            {
                return Ok(());
            }
            let queued = client.session.multi.as_ref();
            let has_conditions = request.entry.is_exec && !request.keys.is_empty();
            let is_inspection = queued.is_some_and(|multi| multi.is_inspection);
            if request.entry.is_exec && is_inspection && !has_conditions {
                return Ok(());
            }
            // Conditions are checked before any queued SELECT has run.
            let selected = queued.and_then(|multi| multi.selected).filter(|_| !has_conditions);
            let db = selected.unwrap_or(client.session.db);
            let judged = judge_sent(&server.node.engine, client, user, request, db);
            if judged.is_err() && is_urgent_for_node(server, user, request) {
                return Ok(());
            }
            judged.map_err(|refusal| {
                let context = if queued.is_some() { MULTI } else { TOP_LEVEL };
                note(server, client, user, &refusal, context, now);
                refusal.fault(user)
            })?;
            if queued.is_none() { check_patterns(user, request, db) } else { Ok(()) }
        }
        _ => Ok(()),
    }
}

/// Whether [`check_request`] would certainly let a request pass outside a transaction. It logs nothing.
pub fn allows(session: &Session, request: &Request<'_>) -> bool {
    session.login.user.as_deref().is_none_or(|user| {
        judge(user, request, session.db).is_ok()
            && check_patterns(user, request, session.db).is_ok()
    })
}

/// Judges a request that was queued, by the rights that its user has at EXEC.
///
/// # Errors
/// The reply in its place.
pub fn check_queued(
    server: &Server,
    client: ClientView<'_>,
    request: &Request<'_>,
    now: Millis,
) -> Result<(), CommandError> {
    match &client.session.login.user {
        Some(user) if client.session.login.is_limited => {
            judge_sent(&server.node.engine, client, user, request, client.session.db).map_err(
                |refusal| {
                    note(server, client, user, &refusal, MULTI, now);
                    refusal.fault_in_exec()
                },
            )?;
            check_patterns(user, request, client.session.db)
        }
        _ => Ok(()),
    }
}

/// Judges a call of a script, by the rights that the script's caller has now.
///
/// # Errors
/// What the script is told.
pub fn check_script_call(
    server: &Server,
    client: ClientView<'_>,
    request: &Request<'_>,
    now: Millis,
) -> Result<(), CommandError> {
    match &client.session.login.user {
        Some(user) if client.session.login.is_limited => {
            judge(user, request, client.session.db).map_err(|refusal| {
                note(server, client, user, &refusal, SCRIPT, now);
                refusal.fault_in_script(user)
            })?;
            check_patterns(user, request, client.session.db)
        }
        _ => Ok(()),
    }
}

/// Whether another node passes on a command such as SCRIPT KILL. Its link cannot act as the client's user, because a node with a slow
/// script accepts only a login. The link's own user gains nothing by this, since it may act as any other.
#[cold]
fn is_urgent_for_node(server: &Server, user: &User, request: &Request<'_>) -> bool {
    let row = request.entry.command.row(request.args);
    row.flags.has(Flags::ALLOW_BUSY)
        && matches!(row.rules.route, Route::All { .. } | Route::Primary)
        && server.cluster.is_on()
        && server.users.may_forward(user)
}

/// Like [`judge`], for a request that came over a connection. A link's EVAL may stand for its client's EVALSHA, so the rights to
/// either command suffice. The entry node has checked the command that the client sent.
fn judge_sent(
    engine: &Engine,
    client: ClientView<'_>,
    user: &User,
    request: &Request<'_>,
    db: DbIndex,
) -> Result<(), Refusal> {
    judge(user, request, db).or_else(|refusal| {
        let by_digest = match request.entry.command.rules.forwarding {
            Forwarding::SuppliesSourceFor(name) if client.session.via == Via::Link => {
                engine.registry.find_recorded(name.as_bytes())
            }
            _ => None,
        };
        let Some(entry) = by_digest else { return Err(refusal) };
        // A rule such as `+evalsha|<digest>` allows single scripts.
        let digest = ScriptDigest::of(request.args.at(1));
        let words =
            [&[entry.command.name.as_bytes(), digest.as_bytes()], request.args.from(2)].concat();
        let original = Request::resolve(&engine.keyspace, entry, Args::new(&words), None);
        judge(user, &original, db).map_err(|_| refusal)
    })
}

/// Whether a user may run a request in a database.
///
/// # Errors
/// What it has no right to.
pub fn judge(user: &User, request: &Request<'_>, db: DbIndex) -> Result<(), Refusal> {
    if user.is_unlimited() {
        return Ok(());
    }
    let needs = Needs::of(request, db);
    user.judge(&needs.call(request.entry, request.args)).map_err(|denial| {
        // No rule can name an internal command, such as those of the memcached port.
        let command = || match request.entry.rights_of {
            Some(public) => public.into(),
            None => full_name(request.entry, request.args).into(),
        };
        let object = match denial {
            Denial::Database => {
                let is_denied = |number: &&u32| {
                    let databases = Databases::These(std::slice::from_ref(number));
                    user.judge(&Call { databases, ..needs.call(request.entry, request.args) })
                        .is_err()
                };
                let denied = needs.databases.iter().find(is_denied);
                denied.map_or_else(command, |number| number.to_string().into_bytes())
            }
            Denial::Command => command(),
            Denial::Key(at) => needs.keys.get(at).map_or(&b""[..], |key| key.name).to_vec(),
            Denial::Channel(at) => needs.channels.get(at).map_or(&b""[..], |of| of.name).to_vec(),
        };
        Refusal { denial, object }
    })
}

/// SORT reads keys that only its elements name: nobody may let it who may not read all.
fn check_patterns(user: &User, request: &Request<'_>, db: DbIndex) -> Result<(), CommandError> {
    let command = request.entry.command;
    let Touches::KeysByPatterns = command.rules.touches else { return Ok(()) };
    let needs = Needs::of(request, db);
    match user.reads_all_keys(&needs.call(request.entry, request.args)) {
        true => Ok(()),
        false => sort::check_patterns(request.args, command.flags.has(Flags::READONLY)),
    }
}

/// Logs that a command was refused because its user may not use all keys of a pattern.
pub fn note_missing_keys(server: &Server, client: ClientView<'_>, pattern: &[u8], now: Millis) {
    if let Some(user) = &client.session.login.user {
        let refusal = Refusal { denial: Denial::Key(0), object: pattern.to_vec() };
        note(server, client, user, &refusal, TOP_LEVEL, now);
    }
}

/// What a request touches.
struct Needs<'b> {
    keys: SmallVec<[KeyUse<'b>; 4]>,
    channels: SmallVec<[ChannelUse<'b>; 4]>,
    databases: SmallVec<[u32; 4]>,
    all_databases: bool,
}

impl<'b> Needs<'b> {
    fn of(request: &Request<'b>, db: DbIndex) -> Needs<'b> {
        let (command, args) = (request.entry.command, request.args);
        let mut keys = SmallVec::new();
        // A request that announces more keys than it has is refused by the command itself, which says what is wrong with it.
        let is_whole = command.keys.iter().all(|spec| spec.has_all_keys(args));
        for key in request.keys.iter().filter(|_| is_whole) {
            let access = command.access(key.access, args);
            let (reads, writes) = (access.has(Access::READ), access.has(Access::WRITE));
            keys.push(KeyUse { name: key.name, reads, writes });
        }
        let touches = command.row(args).rules.touches;
        let names = match touches {
            Touches::Channels | Touches::ShardChannels | Touches::ChannelPatterns => args.from(1),
            Touches::Channel | Touches::ShardChannel => args.from(1).get(..1).unwrap_or_default(),
            _ => &[],
        };
        let is_pattern = matches!(touches, Touches::ChannelPatterns);
        let flags = command.flags;
        let uses_selected = match touches {
            Touches::Database | Touches::SlotOfCursor => true,
            Touches::TwoDatabases | Touches::AllDatabases => false,
            _ => !keys.is_empty() || flags.has(Flags::READONLY) || flags.has(Flags::WRITE),
        };
        let mut databases = named_databases(touches, args);
        if uses_selected {
            databases.push(u32::from(db.0));
        }
        Needs {
            keys,
            channels: names.iter().map(|name| ChannelUse { name, is_pattern }).collect(),
            databases,
            all_databases: matches!(touches, Touches::AllDatabases),
        }
    }

    fn call<'a>(&'a self, entry: Entry, args: Args<'a>) -> Call<'a> {
        Call {
            command: CommandId(entry.number(args)),
            is_free: entry.command.row(args).flags.has(Flags::NO_AUTH)
                || entry.command.rules.has(Special::NeedsNoRight),
            argument: match entry.command.subcommand(args) {
                Some(_) => args.get(2).filter(|_| args.len() == 3),
                None => args.get(1),
            },
            keys: &self.keys,
            channels: &self.channels,
            databases: match self.all_databases {
                true => Databases::All,
                false => Databases::These(&self.databases),
            },
        }
    }
}

/// The databases that a request names. What is no number the command refuses itself.
fn named_databases(touches: Touches, args: Args<'_>) -> SmallVec<[u32; 4]> {
    let number = |at: usize| {
        let number = args.get(at).and_then(number::parse_i64)?;
        u32::try_from(number).ok()
    };
    match touches {
        Touches::NextDatabase => number(1).into_iter().collect(),
        Touches::TwoDatabases => [number(1), number(2)].into_iter().flatten().collect(),
        Touches::TargetDatabase => number(2).into_iter().collect(),
        Touches::OptionalDatabase => (3..args.len())
            .filter(|at| args.is(*at, "DB"))
            .filter_map(|at| number(at + 1))
            .collect(),
        _ => SmallVec::new(),
    }
}

/// Enters a refusal into ACL LOG.
#[cold]
fn note(
    server: &Server,
    client: ClientView<'_>,
    user: &User,
    refusal: &Refusal,
    context: &'static str,
    now: Millis,
) {
    let reason = match refusal.denial {
        Denial::Database => "database",
        Denial::Command => "command",
        Denial::Key(_) => "key",
        Denial::Channel(_) => "channel",
    };
    let (object, username) = (refusal.object.clone(), user.name().to_vec());
    let client = client.describe(now);
    let entry = log::Entry { reason, context, object, username, at: now, client };
    server.users.log.add(entry, server.node.config().acllog_max_len);
}

/// Enters into ACL LOG that somebody could not log in by this command.
pub fn note_wrong_password(
    server: &Server,
    client: ClientView<'_>,
    command: &[u8],
    username: &[u8],
    now: Millis,
) {
    server.users.note_failed_login(username, &client.session.remote.address, now);
    let entry = log::Entry {
        reason: "auth",
        context: if client.session.multi.is_some() { MULTI } else { TOP_LEVEL },
        object: command.to_vec(),
        username: username.to_vec(),
        at: now,
        client: client.describe(now),
    };
    server.users.log.add(entry, server.node.config().acllog_max_len);
}

/// `config|get` or `get`: the name of a request's command as ACL rules and error messages give it.
pub fn full_name(entry: Entry, args: Args<'_>) -> String {
    match entry.command.subcommand(args) {
        Some((_, sub)) => format!("{}|{}", entry.command.name, sub.name),
        None => entry.command.name.to_owned(),
    }
}
