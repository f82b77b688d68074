//! The users of the server and what they may do. Rules and judgements are those of the crate `larder-acl`; here they meet
//! the configuration. `dispatch::rights` checks requests, and `control::user_changes` applies changes.
//!
//! Each connection holds the user as which it logged in. Users change in the exclusive section only, which gives every
//! connection its user anew: so a right that was taken away is gone at once, and a request asks no lock.

pub mod log;
mod roles;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use larder_acl::PasswordMark;
use larder_acl::{
    Call, Catalog, CommandId, DEFAULT, Databases, Defaults, Digest, KeyUse, User, Users,
};
use larder_base::time::Millis;
use larder_net::PeerAddr;
use larder_store::DbIndex;
use parking_lot::{Mutex, RwLock};

use super::held_settings::HeldSettings;
use crate::client::usage::Usage;
use crate::config::user_limits::LimitsByUser;
use crate::config::{Config, PubsubDefault};
use crate::telemetry::change_log::FailedLogins;
use crate::telemetry::commandlog::ARG_BYTES_MAX;
use crate::telemetry::logins::RecentLogins;
use crate::telemetry::troubles::Troubles;

/// The limits of the configuration, and the usage of the users that have limits or have had a connection.
#[derive(Default)]
struct Usages {
    limits: LimitsByUser,
    by_name: BTreeMap<Vec<u8>, Arc<Usage>>,
}

impl Usages {
    fn of(&mut self, name: &[u8]) -> Arc<Usage> {
        let usage = self.by_name.entry(name.to_vec()).or_default();
        usage.set_limits(self.limits.get(name));
        Arc::clone(usage)
    }
}

/// The users of the server, with their limits and figures.
pub struct Accounts {
    users: RwLock<Arc<Users>>,
    /// The lock is a leaf.
    usages: Mutex<Usages>,
    /// The commands that rules refer to.
    pub catalog: &'static Catalog,
    /// ACL LOG.
    pub log: log::AclLog,
    failed_logins: FailedLogins,
    /// The passwords that are in use.
    pub logins: RecentLogins,
    /// Those whose logins are refused.
    pub refused: Troubles,
    /// Those who get errors.
    pub failing: Troubles,
    /// `rename-command` has left ACL alone.
    has_acl_command: bool,
    /// The settings that the cluster holds, which override the users of the files.
    pub(super) held: HeldSettings,
}

impl Accounts {
    /// The user `default` alone, with the password of the configuration.
    pub fn new(config: &Config, catalog: &'static Catalog) -> Accounts {
        let users = with_default_password(Users::new(catalog), catalog, config);
        let (log, held) = (log::AclLog::default(), HeldSettings::default());
        let users = RwLock::new(Arc::new(users));
        let is_acl = |name: &str| catalog.find(name.as_bytes()) == catalog.find(b"acl");
        let has_acl_command = !config.renamed_commands.iter().any(|(from, _)| is_acl(from));
        Accounts {
            users,
            usages: Mutex::default(),
            catalog,
            log,
            failed_logins: FailedLogins::default(),
            logins: RecentLogins::default(),
            refused: Troubles::of_logins(),
            failing: Troubles::of_errors(),
            has_acl_command,
            held,
        }
    }

    /// The users now.
    pub fn all(&self) -> Arc<Users> {
        Arc::clone(&self.users.read())
    }

    /// The user of connections that have not logged in.
    pub fn default_user(&self) -> Arc<User> {
        Arc::clone(self.users.read().default_user())
    }

    /// The user who has this name and password, if it may log in.
    pub fn log_in(&self, name: &[u8], password: &[u8]) -> Option<Arc<User>> {
        // Computed for unknown names, too: how long it takes must not tell which names there are.
        let digest = Digest::of(password);
        self.users.read().find(name).filter(|user| user.admits(&digest)).cloned()
    }

    /// Remembers a successful login, and returns the mark of its password if the user needs one.
    pub fn note_login(
        &self,
        user: &User,
        password: &[u8],
        host: Option<IpAddr>,
        now: Millis,
    ) -> Option<PasswordMark> {
        let mark = (!user.needs_no_password()).then(|| Digest::of(password).mark(user.name()))?;
        self.logins.note(mark, host, now);
        Some(mark)
    }

    /// Counts a failed login, and writes it to the server's log.
    pub fn note_failed_login(&self, name: &[u8], address: &PeerAddr, now: Millis) {
        let users = self.all();
        let name = users.find(name).map(|user| user.name());
        self.failed_logins.record(name, address, now);
        self.refused.note((name.map(<[u8]>::to_vec), address.host()), now);
    }

    /// Forgets the logins and failures that are no longer recent.
    pub fn expire(&self, now: Millis) {
        self.logins.expire(now);
        self.refused.expire(now);
        self.failing.expire(now);
    }

    /// Whether a login under this name has nothing to be checked against: there is no such user, and no user has a password.
    pub fn ignores_login(&self, name: &[u8]) -> bool {
        let users = self.users.read();
        users.find(name).is_none() && users.iter().all(|user| user.passwords().is_empty())
    }

    /// The first user with one of these names who may log in.
    pub fn first_enabled(&self, names: &[String]) -> Option<Arc<User>> {
        let users = self.users.read();
        let mut named = names.iter().filter_map(|name| users.find(name.as_bytes()));
        named.find(|user| user.is_enabled()).cloned()
    }

    /// Changes the users in place, because a copy takes as long as there are users. The connections have yet to get them.
    pub(crate) fn edit<T>(&self, change: impl FnOnce(&mut Users) -> T) -> T {
        change(Arc::make_mut(&mut self.users.write()))
    }

    pub(crate) fn set(&self, users: Arc<Users>) {
        self.usages.lock().by_name.retain(|name, _| users.find(name).is_some());
        *self.users.write() = users;
    }

    /// Puts the limits of the configuration in force. Workers notice the new configuration and review their sessions.
    pub(crate) fn set_limits(&self, limits: &LimitsByUser) {
        let mut usages = self.usages.lock();
        usages.by_name.iter().for_each(|(name, usage)| usage.set_limits(limits.get(name)));
        usages.limits.clone_from(limits);
    }

    /// What all connections of a user share.
    pub fn usage_of(&self, name: &[u8]) -> Arc<Usage> {
        self.usages.lock().of(name)
    }

    /// The users that have limits or have had a connection, by name.
    pub fn usages(&self) -> Vec<(Vec<u8>, Arc<Usage>)> {
        let (users, mut usages) = (self.all(), self.usages.lock());
        let names = users.iter().map(|user| user.name());
        let listed = |name: &[u8]| {
            let is_listed = usages.by_name.contains_key(name) || !usages.limits.get(name).is_none();
            is_listed.then(|| (name.to_vec(), usages.of(name)))
        };
        names.filter_map(listed).collect()
    }
}

/// Whether everybody who connects may go on as this user.
pub fn is_open(default: &User) -> bool {
    default.is_enabled() && default.needs_no_password()
}

/// Whether a user may see a key's name in statistics: only if the user may read the key. `None` stands for an unknown database.
pub fn may_see_key(user: &User, db: Option<DbIndex>, name: &[u8]) -> bool {
    // A pattern cannot be checked against a name that was shortened.
    if name.len() > ARG_BYTES_MAX {
        return may_see_all_keys(user, db);
    }
    may_read_key(user, db, name)
}

/// Whether a user may read a key with some command.
pub fn may_read_key(user: &User, db: Option<DbIndex>, name: &[u8]) -> bool {
    judge_reading(db, &[KeyUse { name, reads: true, writes: false }], |call| {
        user.judge(call).is_ok()
    })
}

/// Whether a user may read every key of a database. `None` stands for all databases.
pub fn may_see_all_keys(user: &User, db: Option<DbIndex>) -> bool {
    judge_reading(db, &[], |call| user.reads_all_keys(call))
}

/// Judges a read of keys by whatever command.
fn judge_reading(
    db: Option<DbIndex>,
    keys: &[KeyUse<'_>],
    judge: impl Fn(&Call<'_>) -> bool,
) -> bool {
    let number = db.map(|db| [u32::from(db.0)]);
    let databases = number.as_ref().map_or(Databases::All, |number| Databases::These(number));
    judge(&Call {
        command: CommandId(0),
        is_free: true,
        argument: None,
        keys,
        channels: &[],
        databases,
    })
}

/// What a new set of rights begins with.
pub fn defaults(config: &Config) -> Defaults {
    Defaults { all_channels: config.acl_pubsub_default == PubsubDefault::AllChannels }
}

/// Gives the default user the password of `requirepass`; without one it needs none.
pub(crate) fn with_default_password(mut users: Users, catalog: &Catalog, config: &Config) -> Users {
    let password = [b">", config.requirepass.reveal().as_bytes()].concat();
    let rules: [&[u8]; 2] = match config.requirepass.is_empty() {
        true => [b"resetpass", b"nopass"],
        false => [b"resetpass", &password],
    };
    let set = users.set(catalog, defaults(config), DEFAULT, &rules);
    debug_assert_eq!(set, Ok(()), "no password is a bad rule");
    users
}

#[cfg(test)]
mod tests;
