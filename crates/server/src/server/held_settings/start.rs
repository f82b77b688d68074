//! Reads the settings file at the start, and applies it after the node's own files, before any client can connect.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_acl::Users;
use larder_base::DatabaseSet;
use larder_engine::restrictions::Restriction;
use larder_settings::{Access, Key, Kind, Map, Policy, Secret, Standing, Stored};

use super::{OPEN, Origins, State, conflicts, databases, indexes, options, users};
use crate::config::rewrite::replace_file;
use crate::config::{self, Config, RawConfig, StoredSettings};
use crate::server::Server;
use crate::server::users::is_open;
use crate::system::log::{notice, warning};

const FILE_NAME: &str = "settings.larder";

/// The stored settings of a server that is not open yet.
pub struct Starting {
    origins: Origins,
    stored: Stored,
    state: State,
    config: Config,
}

/// Reads the file in the working directory, if there is one, and applies its options to those of `files`.
///
/// # Errors
/// If the file cannot be used: without it the node would accept deleted users and old passwords.
pub fn read(raw: &RawConfig, files: Config) -> Result<Starting, String> {
    let path = file_of(&files);
    let is_ignored = files.stored_settings == StoredSettings::Ignore;
    let content = match std::fs::read(&path) {
        Ok(bytes) => Stored::decode(&bytes).map_err(|error| error.to_string()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Stored::default()),
        // A server whose folder is closed to it has never stored anything there.
        Err(_) if std::fs::read_dir(".").is_err() && !path.exists() => Ok(Stored::default()),
        Err(error) => Err(error.to_string()),
    };
    let stored = match content {
        Ok(stored) => stored,
        Err(reason) if is_ignored => {
            warning(&format!("The settings file {} cannot be used: {reason}", path.display()));
            Stored::default()
        }
        Err(reason) => {
            return Err(format!(
                "The settings file {} cannot be used: {reason}. It holds users and options that override the \
                 configuration, so the server does not start without it. Replace it by a copy of that file from another \
                 node of this cluster or from a replica. If there is none, start with --stored-settings ignore, and set the \
                 users and options again",
                Path::new(&files.dir).join(&path).display()
            ));
        }
    };
    let origins = Origins { path, pinned: pinned(raw, &files), files };
    let in_force = Stored { map: stored.map.in_force(), ..stored.clone() };
    let (mut config, mut state) =
        (origins.files.clone(), State { stored: in_force, ..State::default() });
    let map = &state.stored.map;
    for (key, _) in map.iter().filter(|(key, _)| options::is_option(key) && !is_ignored) {
        match options::with_entry(&config, &origins, map, key) {
            Ok(_) if origins.pinned.contains(key) => {}
            Ok(changed) => config = changed.config,
            Err(reason) => drop(state.refused.insert(key.clone(), reason)),
        }
    }
    Ok(Starting { origins, stored, state, config })
}

/// What all nodes of a new cluster have before they start.
pub struct FirstSettings {
    secret: Option<Secret>,
    map: Map,
}

impl FirstSettings {
    /// The cluster's secret, and its unsharded databases.
    #[must_use]
    pub fn new(secret: &[u8], unsharded: DatabaseSet) -> FirstSettings {
        FirstSettings { secret: Secret::new(secret), map: databases::first_map(unsharded) }
    }

    /// Writes the settings file of a node. It holds the secret only if none is configured.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn store(&self, config: &Config) -> Result<(), String> {
        let secret = self.secret.clone().filter(|_| config.cluster_secret.is_empty());
        let stored = Stored { secret, map: self.map.clone(), ..Stored::default() };
        if stored == Stored::default() {
            return Ok(());
        }
        let path = Path::new(&config.dir).join(file_of(config));
        replace_file(&path, |_| Ok(stored.encode()))
            .map_err(|error| format!("Can't write {}: {error}", path.display()))
    }
}

/// The cluster's secret in the settings file of a node, if it has one.
#[must_use]
pub fn stored_secret(config: &Config) -> Option<String> {
    let bytes = std::fs::read(Path::new(&config.dir).join(file_of(config))).ok()?;
    String::from_utf8(Stored::decode(&bytes).ok()?.secret?.reveal().to_vec()).ok()
}

/// Nodes that share a folder have different cluster configuration files, and need different settings files too.
pub fn file_of(config: &Config) -> PathBuf {
    match &config.settings_file {
        Some(path) => path.into(),
        None if config.cluster_enabled && config.cluster_config_file != "nodes.conf" => {
            format!("{}.{FILE_NAME}", config.cluster_config_file).into()
        }
        None => FILE_NAME.into(),
    }
}

/// The entries that the command line overrides.
fn pinned(raw: &RawConfig, files: &Config) -> BTreeSet<Key> {
    let key_of = |words: &[String]| match words {
        [directive, name, ..] if directive.eq_ignore_ascii_case("user") => {
            Some(Kind::USER.key(name.as_bytes()))
        }
        _ => Some(Kind::OPTION.key(config::options::find(words.first()?)?.1.name.as_bytes())),
    };
    let mut pinned: BTreeSet<Key> = raw.command_line().filter_map(key_of).collect();
    // A stored default user overrides `--requirepass`. The same password in `--masterauth` must follow, or it could never change.
    if files.primaryuser.is_none() && files.primaryauth == files.requirepass {
        pinned.remove(&users::masterauth());
    }
    if pinned.contains(&Kind::OPTION.key(config::user_limits::OPTION.as_bytes())) {
        pinned.extend(files.user_limits.iter().map(|(name, _)| Kind::LIMITS.key(name)));
    }
    pinned
}

impl Starting {
    /// The options with which the server opens.
    pub fn config(&self) -> Config {
        self.config.clone()
    }

    /// The options of the files and the command line alone.
    pub fn files(&self) -> &Config {
        &self.origins.files
    }

    /// Applies the users to a server that has loaded those of its files, and keeps clients out if newer settings may exist.
    pub fn install(self, server: &Server) {
        let Starting { origins, stored, mut state, config } = self;
        let (held, file_users) = (server.held_settings(), server.users.all());
        let origins = held.origins.get_or_init(|| origins);
        held.note_file_users(&file_users);
        let (map, path) = (&state.stored.map, origins.path.display());
        if held.is_ignored() {
            warning(&format!(
                "WARNING: the users and options in {path} are ignored. Restart without --stored-settings ignore soon"
            ));
        } else if !map.is_empty() {
            let mut users = Users::clone(&file_users);
            for (key, _) in map.iter().filter(|(key, _)| !origins.pinned.contains(key)) {
                if let Err(reason) = users::apply_entry(server, &mut users, &config, map, key) {
                    state.refused.insert(key.clone(), reason);
                }
            }
            server.protected.store(!is_open(users.default_user()), Ordering::Release);
            server.users.set(Arc::new(users));
            let keys =
                map.iter().filter(|(key, entry)| entry.value.is_some() || key.kind == Kind::USER);
            let names = names_for_log(keys.map(|(key, _)| key));
            notice(&format!("The settings in {path} override the configuration files: {names}"));
        }
        let has_others = config.cluster_enabled || config.replicaof.is_some();
        if has_others
            && held.policy() != Policy::Trust
            && (!map.is_empty() || stored.notes.is_missing)
        {
            let restrictions = &server.node.engine.restrictions;
            restrictions.set(Restriction::Unelectable, stored.notes.is_missing);
            held.inbox.lock().enact(
                restrictions,
                Access {
                    standing: Standing::Comparing,
                    waits: true,
                    accepts_logins: false,
                    ..OPEN
                },
            );
        }
        *held.first.lock() = stored;
        indexes::install(server, &mut state);
        databases::install_at_start(server, &mut state);
        held.set_state(state);
        conflicts::log(server, |_| true);
    }
}

/// The names of the first entries, never their values.
pub fn names_for_log<'k>(mut keys: impl Iterator<Item = &'k Key>) -> String {
    const NAMES_MAX: usize = 20;
    let names: Vec<String> = keys.by_ref().take(NAMES_MAX).map(Key::to_string).collect();
    match keys.count() {
        0 if names.is_empty() => "none".to_owned(),
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}
