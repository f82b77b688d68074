//! Turns the arguments of SETTINGS CHANGE and CHECK into edits of the map, and refuses what this node could not apply. It changes
//! nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use larder_acl::{DEFAULT, Digest, User};
use larder_commands::{Args, CommandError};
use larder_diagnostics::timeline::{self, Event};
use larder_settings::map::ClusterId;
use larder_settings::{Edit, Key, Kind, Map};

use super::consequences;
use super::lockout::{self, Login, Setup};
use crate::config::options::{Kind as OptionKind, row};
use crate::control::config::check_here;
use crate::server::Server;
use crate::server::held_settings::{Caller, conflicts, databases, options, users};
use crate::server::users::defaults;
use crate::telemetry::change_log::shown_rules;
use crate::telemetry::commandlog::shortened_argument;

const SYNTAX: CommandError = CommandError::text(
    "ERR Each change is USER name count rule..., DELUSER name, UNSETUSER name, OPTION name value, UNSET name, LIMITS name text or DATABASE number mode",
);

/// One change of a request.
pub enum Change<'a> {
    User { name: &'a [u8], rules: &'a [&'a [u8]] },
    DeleteUser { name: &'a [u8] },
    UnsetUser { name: &'a [u8] },
    Option { name: &'a [u8], value: Option<&'a [u8]> },
    Limits { name: &'a [u8], text: &'a [u8] },
    Database { name: &'a [u8], mode: &'a [u8] },
}

impl Change<'_> {
    /// A valid change for the log, without its secrets.
    pub fn describe(&self) -> String {
        let shown = |value: &[u8]| shortened_argument(value).escape_ascii().to_string();
        match *self {
            Change::User { name, rules } => {
                format!("set {} to {}", Kind::USER.key(name), shown_rules(rules))
            }
            Change::DeleteUser { name } => format!("deleted {}", Kind::USER.key(name)),
            Change::UnsetUser { name } => format!("unset {}", Kind::USER.key(name)),
            Change::Option { name, value } => match (Kind::OPTION.key(name), value) {
                (key, None) => format!("unset {key}"),
                (key, Some(_)) if options::is_secret(&key) => format!("set {key}"),
                (key, Some(value)) => format!("set {key} to {}", shown(value)),
            },
            Change::Limits { name, text } => {
                format!("set {} to {}", Kind::LIMITS.key(name), shown(text))
            }
            Change::Database { name, mode } => {
                format!("made {} {}", Kind::DATABASE.key(name), shown(mode))
            }
        }
    }

    /// The change for the timeline, which holds no value and no rule.
    pub fn event(&self) -> Event {
        match *self {
            Change::User { name, .. } => Event::user("was set", name),
            Change::DeleteUser { name } => Event::user("was deleted", name),
            Change::UnsetUser { name } => Event::user("was reset to the nodes' files", name),
            Change::Limits { name, .. } => Event::user("got other limits", name),
            Change::Option { name, value } => {
                let found = crate::config::options::find(&String::from_utf8_lossy(name));
                let what = if value.is_some() { "was set" } else { "was unset" };
                Event::option(found.map_or("of another release", |(_, row, _)| row.name), what)
            }
            Change::Database { name, mode } => {
                let (name, mode) = (name.escape_ascii(), mode.to_ascii_lowercase());
                let text = format!("Database {name} was made {}.", mode.escape_ascii());
                Event::new(timeline::Kind::Options, text)
            }
        }
    }
}

/// A request that this node accepts.
pub struct Plan {
    pub edits: Vec<Edit>,
    /// What will not be in force here.
    pub warnings: Vec<String>,
}

/// Reads the changes of a request. An error quotes no argument, because that could be a password.
pub fn parse(args: Args<'_>) -> Result<Vec<Change<'_>>, CommandError> {
    let (mut changes, mut rest) = (Vec::new(), args.from(2));
    while !rest.is_empty() {
        let is = |word: &str| Args::new(rest).is(0, word);
        let (change, tail) = match rest {
            [_, name, count, tail @ ..] if is("USER") => {
                let count = str::from_utf8(count).ok().and_then(|count| count.parse().ok());
                let (rules, tail) = count.and_then(|it| tail.split_at_checked(it)).ok_or(SYNTAX)?;
                (Change::User { name, rules }, tail)
            }
            [_, name, tail @ ..] if is("DELUSER") => (Change::DeleteUser { name }, tail),
            [_, name, tail @ ..] if is("UNSETUSER") => (Change::UnsetUser { name }, tail),
            [_, name, value, tail @ ..] if is("OPTION") => {
                (Change::Option { name, value: Some(value) }, tail)
            }
            [_, name, tail @ ..] if is("UNSET") => (Change::Option { name, value: None }, tail),
            [_, name, text, tail @ ..] if is("LIMITS") => (Change::Limits { name, text }, tail),
            [_, name, mode, tail @ ..] if is("DATABASE") => (Change::Database { name, mode }, tail),
            _ => return Err(SYNTAX),
        };
        changes.push(change);
        rest = tail;
    }
    Ok(changes)
}

/// Computes the edits of a request on top of `map`, and checks the result.
pub fn plan(
    server: &Server,
    map: &Map,
    args: Args<'_>,
    caller: &Caller,
) -> Result<Plan, CommandError> {
    let refused = |reason: String| match reason.starts_with("TRYAGAIN ") {
        true => CommandError::new(reason),
        false => CommandError::new(format!("ERR {reason}")),
    };
    let before = setup_in_force(server, map);
    let mut draft = Draft { server, map, before: &before, values: BTreeMap::new() };
    for change in parse(args)? {
        draft.add(&change).map_err(refused)?;
    }
    let edits: Vec<Edit> =
        draft.values.into_iter().map(|(key, value)| Edit { key, value }).collect();
    let next = map.edited(edits.clone(), [0; 40], 0, ClusterId::MIN).in_force();
    let origins = server.held_settings().origins();
    // A restart brings back the command line's options, such as an old `masterauth`, and must lock nobody out either.
    let mut at_start = before.clone();
    for key in origins.pinned.iter().filter(|key| key.kind == Kind::OPTION) {
        let name = String::from_utf8_lossy(&key.name);
        at_start.config = at_start.config.with_value_of(&origins.files, &name);
    }
    let (mut after, mut restarted, mut warnings) = (before.clone(), at_start.clone(), Vec::new());
    // Options sort before users, which depend on `requirepass`.
    for key in next.differences(map).collect::<BTreeSet<_>>() {
        apply(server, &mut after, &next, key).map_err(refused)?;
        if !origins.pinned.contains(key) {
            apply(server, &mut restarted, &next, key).map_err(refused)?;
        } else if next.get(key).is_some_and(|it| it.value.is_some() || key.kind == Kind::USER)
            && conflicts::differs_from_start(server, &next, key)
        {
            warnings.push(conflicts::overridden(key));
        }
    }
    // A node that could not read its certificates would not start again.
    if edits.iter().any(|edit| options::is_of_tls(&edit.key)) {
        server
            .node
            .certificates
            .renewed(&after.config)
            .map_err(|reason| refused(format!("TLS would fail: {reason}")))?;
    }
    for (before, after) in [(&before, &after), (&at_start, &restarted)] {
        lockout::check(server, before, after, caller, args)
            .map_err(|reason| CommandError::new(format!("LOCKOUT {reason}")))?;
    }
    warnings.extend(consequences::check(server, map, &before, &after).map_err(refused)?);
    Ok(Plan { edits, warnings })
}

/// The users and options of this node. One that ignores its settings judges a change as the other nodes will apply it.
fn setup_in_force(server: &Server, map: &Map) -> Setup {
    let mut setup = Setup::of(server);
    for (key, _) in map.iter().filter(|_| server.held_settings().is_ignored()) {
        // An entry that this node refuses may be the very one that the operator has come to repair.
        let _ = apply(server, &mut setup, map, key);
    }
    setup
}

/// Applies one entry of `map` to a setup, unless this node would refuse it.
fn apply(server: &Server, setup: &mut Setup, map: &Map, key: &Key) -> Result<(), String> {
    let changed = options::with_entry(&setup.config, server.held_settings().origins(), map, key)?;
    let names: Vec<&str> = changed.options.iter().filter_map(|id| Some(row(*id)?.name)).collect();
    check_here(server, &changed.config, &names).map_err(options::explain)?;
    setup.config = changed.config;
    users::apply_entry(server, &mut setup.users, &setup.config, map, key)
}

/// The values that the changes so far have produced.
struct Draft<'d> {
    server: &'d Server,
    map: &'d Map,
    before: &'d Setup,
    values: BTreeMap<Key, Option<Vec<u8>>>,
}

impl Draft<'_> {
    /// The entry's value after the changes so far: `None` if there is no entry, and `Some(None)` if it is deleted.
    fn value(&self, key: &Key) -> Option<Option<&[u8]>> {
        self.values.get(key).or_else(|| Some(&self.map.get(key)?.value)).map(Option::as_deref)
    }

    fn add(&mut self, change: &Change<'_>) -> Result<(), String> {
        match *change {
            Change::User { name, rules } => {
                let user = self.set_user(name, rules)?;
                if let Some(user) = user.filter(|_| self.server.held_settings().is_ignored()) {
                    self.replace_lost_password(&user, rules);
                }
            }
            Change::UnsetUser { name } => {
                self.values.remove(&Kind::USER.key(name));
                self.values.remove(&Kind::LIMITS.key(name));
                self.values.insert(Kind::UNSET_USER.key(name), None);
            }
            Change::DeleteUser { name } if name == DEFAULT => {
                return Err("The 'default' user cannot be removed".to_owned());
            }
            Change::DeleteUser { name } => {
                self.values.insert(Kind::USER.key(name), None);
                let limits = Kind::LIMITS.key(name);
                if self.value(&limits).is_some()
                    || !self.server.node.config().user_limits.get(name).is_none()
                {
                    self.values.insert(limits, None);
                }
            }
            Change::Option { name, value } => self.set_option(name, value)?,
            Change::Database { name, mode } => {
                let (key, value) = databases::edit(self.server, self.map, name, mode)?;
                self.values.insert(key, value);
            }
            Change::Limits { name, text } => {
                let text = options::parse_limits(text)?.to_string().into_bytes();
                self.values.insert(Kind::LIMITS.key(name), Some(text).filter(|it| !it.is_empty()));
            }
        }
        Ok(())
    }

    /// An operator who is locked out cannot know which options hold the lost password, so they follow the user's new one.
    fn replace_lost_password(&mut self, user: &User, rules: &[&[u8]]) {
        let Some(new) = rules.iter().rev().find_map(|rule| rule.strip_prefix(b">")) else { return };
        let replication = Login::of_replication(&self.before.config);
        for (key, owner, old) in [
            (users::masterauth(), replication.user.as_bytes(), replication.password.as_str()),
            (users::requirepass(), DEFAULT, self.before.config.requirepass.reveal()),
        ] {
            if owner == user.name() && !old.is_empty() && !user.admits(&Digest::of(old.as_bytes()))
            {
                self.values.entry(key).or_insert_with(|| Some(new.to_vec()));
            }
        }
    }

    /// Returns the user as it will be.
    fn set_user(&mut self, name: &[u8], rules: &[&[u8]]) -> Result<Option<Arc<User>>, String> {
        let (catalog, key) = (self.server.users.catalog, Kind::USER.key(name));
        let mut all = self.before.users.clone();
        match self.value(&key) {
            // After a rule that this node does not know, only rules that begin with `reset` give a useful result.
            Some(Some(value)) => drop(users::define(&mut all, catalog, name, value)),
            Some(None) => drop(all.remove(name)),
            None => {}
        }
        let failed = |error| format!("The {key} is refused. {error}");
        all.set(catalog, defaults(&self.server.node.config()), name, rules).map_err(failed)?;
        let value = all.find(name).map(|user| user.describe(catalog));
        self.values.insert(key, value);
        Ok(all.find(name).cloned())
    }

    fn set_option(&mut self, name: &[u8], value: Option<&[u8]>) -> Result<(), String> {
        let row = options::shared_row(name)?;
        let key = Kind::OPTION.key(row.name.as_bytes());
        let whole = match value {
            // Classes of clients that the value does not name keep their limits, but an entry must hold all of them.
            Some(value) if row.kind == OptionKind::OutputLimits => {
                let earlier = self.value(&key).flatten().map(|it| [it, b" "].concat());
                let value = [&earlier.unwrap_or_default(), value].concat();
                let set = self.server.node.config().set(&[(&key.name, &value)]);
                Some(options::value_in(&set.map_err(options::explain)?.0, &key.name))
            }
            value => value.map(<[u8]>::to_vec),
        };
        // A stored default user would take the place of this password.
        if let Some(password) = value.filter(|_| key == users::requirepass())
            && self.value(&Kind::USER.key(DEFAULT)).is_some()
        {
            let rule =
                if password.is_empty() { b"nopass".to_vec() } else { [b">", password].concat() };
            self.set_user(DEFAULT, &[b"resetpass", &rule])?;
        }
        self.values.insert(key, whole);
        Ok(())
    }
}
