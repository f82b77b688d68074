//! Users in files: lines `user` of the configuration, or an ACL file. Whatever has one bad line is not taken at all.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_acl::{Catalog, DEFAULT, Digest, User, Users, declare, read_file, write_file};

use super::users::{defaults, with_default_password};
use crate::config::split::quote;
use crate::config::{Config, LoadError, RawConfig, rewrite, text};
use crate::server::Server;
use crate::system::log::{notice, warning};

/// The users that the lines of the configuration declare, beside the default user with the password of `requirepass`.
///
/// # Errors
/// For the bad lines, and for all if there is an ACL file as well.
pub fn check_lines(
    catalog: &Catalog,
    raw: &RawConfig,
    config: &Config,
) -> Result<Users, LoadError> {
    let mut users = with_default_password(Users::new(catalog), catalog, config);
    let mut names: Vec<String> = Vec::new();
    raw.each_user(|name, rules| {
        if config.aclfile.is_some() {
            return Err("users are declared either here or in the file that 'aclfile' names, not in both".to_owned());
        }
        if names.iter().any(|known| known == name) {
            return Err(format!(
                "Error in user declaration '{name}': Duplicate user found. A user can only be defined once in config files"
            ));
        }
        names.push(name.to_owned());
        let rules: Vec<&[u8]> = rules.iter().map(|rule| rule.as_bytes()).collect();
        declare(&mut users, catalog, defaults(config), name.as_bytes(), &rules)
            .map_err(|error| format!("Error in user declaration '{name}': {error}"))
    })?;
    Ok(users)
}

/// The users of the configuration or of the ACL file, before anybody connects. `config` is that of the files, without the settings.
///
/// # Errors
/// A text that says which line cannot be used, or why the file cannot be read.
pub fn load_at_start(server: &Server, raw: &RawConfig, config: &Config) -> Result<(), String> {
    let catalog = server.users.catalog;
    let mut users = check_lines(catalog, raw, config).map_err(|error| error.to_string())?;
    if let Some(path) = &config.aclfile {
        users = read(catalog, config, path, users.default_user())
            .map_err(|reason| format!("The ACL file cannot be used. {reason}"))?;
        notice(&format!("{} users are loaded from {path}", users.iter().count()));
    }
    if let Some(line) = overridden_password(config, &users) {
        warning(&line);
    }
    server.protected.store(!super::users::is_open(users.default_user()), Ordering::Release);
    server.users.set(Arc::new(users));
    Ok(())
}

/// A warning if `requirepass` is set and the declaration of the default user takes its place, as it does in Redis.
pub fn overridden_password(config: &Config, users: &Users) -> Option<String> {
    let default = users.default_user();
    let password = Digest::of(config.requirepass.reveal().as_bytes());
    if config.requirepass.is_empty() || default.passwords().contains(&password) {
        return None;
    }
    let place = config.aclfile.as_deref().unwrap_or("the configuration");
    let result = match super::users::is_open(default) {
        true => "clients need NO password",
        false => "its password does not log in",
    };
    Some(format!(
        "WARNING: 'requirepass' is overridden by the line 'user default' in {place}, so {result}. Set the password in that line, \
         or remove the line"
    ))
}

/// Reads an ACL file. A default user that it does not name stays as it is: a file without it must not open the server.
///
/// # Errors
/// Every bad line with its number and what is wrong with it.
pub fn read(
    catalog: &Catalog,
    config: &Config,
    path: &str,
    default: &User,
) -> Result<Users, String> {
    let text = std::fs::read(path)
        .map_err(|error| format!("Error loading ACLs, opening file '{path}': {error}"))?;
    let text = text::decode(&text).map_err(|reason| format!("{path}: {reason}"))?;
    read_file(catalog, defaults(config), default, &text).map_err(|errors| {
        let lines: Vec<String> = errors.iter().map(|error| format!("{path}:{error}. ")).collect();
        format!(
            "{}WARNING: ACL errors detected, no change to the previously active ACL rules was performed",
            lines.concat()
        )
    })
}

/// Writes all users into the ACL file, in one step.
///
/// # Errors
/// Those of the file system; the old file is then untouched.
pub fn save(server: &Server, path: &str) -> io::Result<()> {
    let catalog = server.users.catalog;
    rewrite::replace_file(Path::new(path), |_| Ok(write_file(catalog, &server.users.all())))
}

/// A user that an included file, the standard input or the command line declares. A second declaration in the main file would
/// keep the server from starting.
pub struct OutsideUser {
    /// Its name.
    pub name: String,
    /// Where it is declared.
    pub source: String,
    /// A command has changed or deleted it, and a restart would undo that.
    pub has_changed: bool,
}

/// The users that CONFIG REWRITE must leave to other sources. Files that cannot be used now count as they were at the start.
pub fn declared_outside(server: &Server) -> Vec<OutsideUser> {
    let (catalog, running) = (server.users.catalog, server.users.all());
    let declared = |raw: &RawConfig| check_lines(catalog, raw, &raw.parse().ok()?).ok();
    let again = server.sources.read_again().ok();
    let (at_start, now) = (declared(&server.sources), again.as_ref().and_then(declared));
    let outside = again.as_ref().unwrap_or(&server.sources).users_outside_main_file();
    let user = |(name, source): (&str, &str)| {
        let rules = |users: &Users| users.find(name.as_bytes()).map(|user| user.describe(catalog));
        let is_declared = at_start.iter().chain(&now).any(|users| rules(users) == rules(&running));
        OutsideUser { name: name.to_owned(), source: source.to_owned(), has_changed: !is_declared }
    };
    outside.map(user).collect()
}

/// The lines `user` of the configuration file, for CONFIG REWRITE. None where an ACL file has them, nor for the users `outside`,
/// nor for a default user who has all rights, and whose password `requirepass` tells.
///
/// # Errors
/// If a name or pattern is no UTF-8: the configuration is, and what was put in its place would be another right.
pub fn lines_for_config(
    server: &Server,
    config: &Config,
    outside: &[OutsideUser],
) -> io::Result<Vec<String>> {
    let catalog = server.users.catalog;
    if config.aclfile.is_some() {
        return Ok(Vec::new());
    }
    let usual = with_default_password(Users::new(catalog), catalog, config);
    let usual = usual.default_user().describe(catalog);
    let users = server.users.all();
    let told =
        users.iter().filter(|user| user.name() != DEFAULT || user.describe(catalog) != usual);
    let told = told.filter(|user| outside.iter().all(|it| it.name.as_bytes() != user.name()));
    let line = |user: &Arc<User>| {
        let text = [user.name(), b" ", &user.describe(catalog)].concat();
        let text = String::from_utf8(text).map_err(|error| {
            let name = String::from_utf8_lossy(user.name());
            let reason = format!("the user '{name}' has bytes that are no UTF-8, which only an ACL file can hold: {error}");
            io::Error::new(io::ErrorKind::InvalidData, reason)
        })?;
        let word = |word: &str| match word.contains(['"', '\'', '\\']) {
            true => quote(word),
            false => word.to_owned(),
        };
        Ok(format!("user {}", text.split(' ').map(word).collect::<Vec<_>>().join(" ")))
    };
    told.map(line).collect()
}
