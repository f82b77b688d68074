//! Refuses a change after which the operator could not change the settings again, or the nodes could not log in to each other.
//! Only a login that works before the change counts.

use larder_acl::{DEFAULT, Digest, User, Users};
use larder_commands::Args;
use larder_store::DbIndex;

use crate::config::Config;
use crate::dispatch::rights;
use crate::request::Request;
use crate::server::held_settings::Caller;
use crate::server::users::is_open;
use crate::server::{Server, protected_mode};

/// The options and users of this node, before or after a change.
#[derive(Clone)]
pub struct Setup {
    pub config: Config,
    pub users: Users,
}

/// What a node logs in to another with. The password is empty if it sends none.
#[derive(PartialEq, Eq)]
pub struct Login {
    pub user: String,
    pub password: String,
}

impl Login {
    fn new(user: Option<&str>, password: &str) -> Login {
        let user = user.filter(|_| !password.is_empty()).unwrap_or("default");
        Login { user: user.to_owned(), password: password.to_owned() }
    }

    pub fn of_replication(config: &Config) -> Login {
        Login::new(config.primaryuser.as_deref(), config.primaryauth.reveal())
    }

    pub fn of_forwarding(config: &Config) -> Login {
        match config.primaryauth.is_empty() {
            true => Login::new(None, config.requirepass.reveal()),
            false => Login::of_replication(config),
        }
    }

    pub fn of_region_links(config: &Config) -> Login {
        match config.region_auth.reveal() {
            "" => Login::of_replication(config),
            password => Login::new(config.region_user.as_deref(), password),
        }
    }
}

/// Checks a change. `request` is the caller's own.
pub fn check(
    server: &Server,
    before: &Setup,
    after: &Setup,
    caller: &Caller,
    request: Args<'_>,
) -> Result<(), String> {
    let breaks = |works: &dyn Fn(&Setup) -> bool| works(before) && !works(after);
    let again = [request.at(0), b"CHANGE", b"UNSET", b"maxmemory"];
    let is_usable = |user: &User| user.is_enabled() && may_run(server, user, &again);
    let has_login = |user: &User| user.needs_no_password() || !user.passwords().is_empty();
    if breaks(&|setup| setup.user(&caller.user).is_some_and(is_usable))
        || breaks(&|setup| setup.user(&caller.user).is_some_and(has_login))
    {
        return Err(format!(
            "The change would lock out the user '{}', who is making it. Make it as another administrator",
            caller.user.escape_ascii()
        ));
    }
    let replicas = server.replication.replicas.all();
    let is_locked_out = |peer| {
        breaks(&|it| {
            !is_open(it.users.default_user())
                || protected_mode::refusal(it.config.protected_mode, peer).is_none()
        })
    };
    let peers = replicas.iter().map(|replica| &replica.client.session.remote.address);
    if peers.chain([&caller.address]).any(is_locked_out) {
        return Err("Without a password for the default user, protected mode would refuse all other hosts. Keep a \
                    password, or set protected-mode no in the same change"
            .to_owned());
    }
    let may_replicate = |user: &User| {
        user.is_enabled()
            && may_run(server, user, &[b"PSYNC", b"?", b"-1"])
            && may_run(server, user, &[b"REPLCONF", b"capa", b"eof"])
    };
    let is_replicated = !replicas.is_empty()
        || server.replication.is_replica()
        || (server.cluster.is_on() && !before.config.primaryauth.is_empty());
    if is_replicated
        && breaks(&|setup| setup.admitted(Login::of_replication).is_some_and(may_replicate))
    {
        return Err("Replicas could no longer log in with masteruser and masterauth. Set those in the same change, and \
                    remove them from the command line if they are there"
            .to_owned());
    }
    let has_port = |it: &Setup| {
        0 != if it.config.tls_replication { it.config.tls_port } else { it.config.port }
    };
    if is_replicated && breaks(&has_port) {
        return Err(
            "Replicas could no longer connect, because no port matches tls-replication".to_owned()
        );
    }
    // A primary's own masteruser may differ from that of its replicas, which the change can give another one.
    let names = replicas.iter().map(|replica| replica.client.session.username());
    let mut names = names.filter(|_| before.config.primaryuser == after.config.primaryuser);
    let own = before.config.primaryuser.as_deref().map_or(DEFAULT, str::as_bytes);
    match names.find(|name| *name != own && breaks(&|it| it.user(name).is_some_and(may_replicate)))
    {
        Some(name) if !server.cluster.is_on() => Err(format!(
            "A replica is logged in as the user '{}', who could no longer replicate. Change its masteruser first",
            name.escape_ascii()
        )),
        Some(_) | None => Ok(()),
    }
}

impl Setup {
    pub fn of(server: &Server) -> Setup {
        Setup { config: (*server.node.config()).clone(), users: Users::clone(&server.users.all()) }
    }

    pub fn user(&self, name: &[u8]) -> Option<&User> {
        self.users.find(name).map(|user| &**user)
    }

    /// `requirepass`, if it logs in as a user that may read and set the secret.
    pub fn administrator_password(&self, server: &Server) -> Option<&str> {
        let user = self.admitted(|config| Login::new(None, config.requirepass.reveal()))?;
        let password = self.config.requirepass.reveal();
        (!password.is_empty() && server.users.may_handle_secret(user)).then_some(password)
    }

    /// The user as which a node with these options would log in to a node with these users.
    pub fn admitted(&self, login: fn(&Config) -> Login) -> Option<&User> {
        let Login { user, password } = login(&self.config);
        self.user(user.as_bytes()).filter(|user| match password.as_str() {
            "" => is_open(user),
            _ => user.admits(&Digest::of(password.as_bytes())),
        })
    }
}

/// A command that `rename-command` has taken away needs no right.
pub fn may_run(server: &Server, user: &User, words: &[&[u8]]) -> bool {
    let args = Args::new(words);
    server.node.engine.registry.find(args.at(0)).is_none_or(|entry| {
        let request = Request::resolve(&server.node.engine.keyspace, entry, args, None);
        rights::judge(user, &request, DbIndex(0)).is_ok()
    })
}
