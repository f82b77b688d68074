//! Which users administer the server, and which stand for other nodes. Their rights show it; no ACL rule is added for it.

use larder_acl::{Call, DEFAULT, Databases, User};

use super::{Accounts, is_open, may_see_all_keys};
use crate::config::Config;

/// The right to one of these commands makes a user an administrator.
const OF_ADMINISTRATORS: [&str; 3] = ["config|set", "acl|setuser", "cluster|failover"];
/// Other servers open their links with these commands.
const OF_NODES: [&str; 3] = ["psync", "cluster|syncslots", "region|link"];

impl Accounts {
    /// Whether a user is an administrator, or may open the links between servers.
    pub fn is_privileged(&self, user: &User) -> bool {
        self.may_run_any(user, &OF_ADMINISTRATORS) || self.may_run_any(user, &OF_NODES)
    }

    /// Whether a login shows that a client is privileged. Anybody can be a default user that needs no password.
    pub fn proves_privilege(&self, user: &User) -> bool {
        self.is_privileged(user) && !(user.name() == DEFAULT && is_open(user))
    }

    /// Whether anybody could log in as a privileged user.
    pub fn has_privileged_login(&self) -> bool {
        self.all().iter().any(|user| user.is_enabled() && self.proves_privilege(user))
    }

    /// Whether other nodes may be logging in as this user, so that its `max-connections` must not refuse the login itself.
    pub fn may_be_node(&self, user: &User, config: &Config) -> bool {
        let is_named = |name: &Option<String>| {
            name.as_ref().is_some_and(|name| name.as_bytes() == user.name())
        };
        user.name() == DEFAULT
            || is_named(&config.primaryuser)
            || is_named(&config.region_user)
            || (self.may_run_any(user, &OF_NODES) && !self.may_run_any(user, &OF_ADMINISTRATORS))
    }

    /// Whether a user may read and set the cluster's secret, whose holder can change all users.
    pub fn may_handle_secret(&self, user: &User) -> bool {
        self.may_run_any(user, &["settings|secret"])
    }

    /// Whether a user may act as any other on a forwarding link. A category is not enough for that, unless the user can read every
    /// key and give itself every right anyway.
    pub fn may_forward(&self, user: &User) -> bool {
        let rules = || user.root().describe_commands(self.catalog);
        user.is_unlimited()
            || rules().split(|byte| *byte == b' ').any(|rule| rule == b"+client|forwarding")
            || (self.may_run_any(user, &["client|forwarding"])
                && self.may_run_any(user, &["acl|setuser"])
                && self.has_acl_command
                && may_see_all_keys(user, None))
    }

    /// Whether a user gets masks for the names of keys that it may not read. Only the rule `+keystats|masked` itself grants that,
    /// so no user of a category learns more of other users' keys than before.
    pub fn sees_masks(&self, user: &User) -> bool {
        self.catalog.find(b"keystats").is_some_and(|id| user.root().names_argument(id, b"masked"))
    }

    /// Whether a user may ask what became of a key that it may not read. Only the rule `+keyhistory|any` itself grants that.
    pub fn may_ask_about_any_key(&self, user: &User) -> bool {
        self.catalog.find(b"keyhistory").is_some_and(|id| user.root().names_argument(id, b"any"))
    }

    /// Whether the user may see the addresses and names of clients.
    pub fn may_list_clients(&self, user: &User) -> bool {
        self.may_run_any(user, &["client|list"])
    }

    /// Whether the user may see the names of users.
    pub fn may_list_users(&self, user: &User) -> bool {
        self.may_run_any(user, &["acl|users", "acl|list"])
    }

    /// Whether the user may run one of these commands, whatever their arguments.
    pub fn may_run_any(&self, user: &User, commands: &[&str]) -> bool {
        commands.iter().filter_map(|name| self.catalog.find(name.as_bytes())).any(|command| {
            let databases = Databases::These(&[]);
            let call = Call {
                command,
                is_free: false,
                argument: None,
                keys: &[],
                channels: &[],
                databases,
            };
            user.judge(&call).is_ok()
        })
    }
}
