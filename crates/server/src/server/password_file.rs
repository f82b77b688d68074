//! memcached's password file (`-Y`): one `user:password` line for each login. Its users become ACL users, and SIGHUP reloads them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_acl::Users;

use super::Server;
use super::users::{defaults, is_open};
use crate::config::text;
use crate::system::log::{notice, warning};

/// The passwords of each user. Several lines may name one user, as they do while a password is rotated.
type Logins = BTreeMap<String, Vec<String>>;

/// A password file as it was last read.
pub struct PasswordFile {
    path: PathBuf,
    /// The ACL rules that each new user gets.
    rights: Vec<&'static str>,
    logins: Logins,
}

impl PasswordFile {
    /// Reads the file for the first time.
    ///
    /// # Errors
    /// If it cannot be read, has a bad line or names no user.
    pub fn open(path: &Path, rights: Vec<&'static str>) -> Result<PasswordFile, String> {
        let logins = read(path)?;
        if logins.is_empty() {
            return Err(format!("{} names no user", path.display()));
        }
        // The server changes its directory.
        let path =
            std::path::absolute(path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(PasswordFile { path, rights, logins })
    }

    /// The name of each user, with the ACL rules that give it its passwords.
    pub fn users(&self) -> impl Iterator<Item = (&str, Vec<String>)> {
        self.logins.iter().map(|(name, passwords)| (name.as_str(), login_rules(passwords)))
    }

    /// Reads the file again. A file that cannot be used changes nothing.
    pub fn reload(&mut self, server: &Server) {
        let reloaded = read(&self.path).and_then(|logins| {
            let applied = server
                .node
                .exclusively_unless(&server.node.stopping, |_| self.apply(server, &logins));
            applied.ok_or("The server is shutting down")?.map(|()| logins)
        });
        match reloaded {
            Ok(logins) => {
                notice(&format!("{} users are loaded from {}", logins.len(), self.path.display()));
                self.logins = logins;
            }
            Err(reason) => {
                warning(&format!("SIGHUP: the former passwords stay in force. {reason}"))
            }
        }
    }

    /// As in memcached, clients that have logged in stay. A user who has left the file is therefore switched off, not deleted. No
    /// existing user's rights change, so the sessions need not be visited.
    fn apply(&self, server: &Server, logins: &Logins) -> Result<(), String> {
        let (mut users, defaults) =
            (Users::clone(&server.users.all()), defaults(&server.node.config()));
        let left = self.logins.keys().filter(|name| !logins.contains_key(*name));
        let left = left.map(|name| (name, vec!["off".to_owned(), "resetpass".to_owned()]));
        let named = logins.iter().map(|(name, passwords)| (name, login_rules(passwords)));
        for (name, rules) in left.chain(named) {
            let mut rules: Vec<&[u8]> = rules.iter().map(String::as_bytes).collect();
            if users.find(name.as_bytes()).is_none() {
                rules.extend(self.rights.iter().map(|rule| rule.as_bytes()));
            }
            users
                .set(server.users.catalog, defaults, name.as_bytes(), &rules)
                .map_err(|error| format!("{}: {error}", self.path.display()))?;
        }
        let users = super::held_settings::users::over_files(server, users);
        server.protected.store(!is_open(users.default_user()), Ordering::Release);
        server.users.set(Arc::new(users));
        Ok(())
    }
}

fn login_rules(passwords: &[String]) -> Vec<String> {
    let passwords = passwords.iter().map(|password| format!(">{password}"));
    ["on", "resetpass"].map(str::to_owned).into_iter().chain(passwords).collect()
}

fn read(path: &Path) -> Result<Logins, String> {
    let failed =
        |reason: &dyn std::fmt::Display| format!("Can't read {}: {reason}", path.display());
    let file = std::fs::read(path).map_err(|error| failed(&error))?;
    let file = text::decode_string(&file).map_err(|reason| failed(&reason))?;
    let mut logins = Logins::new();
    for (at, line) in file.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
        let (name, password) = line
            .split_once(':')
            .ok_or_else(|| format!("Line {} of {} is not user:password", at + 1, path.display()))?;
        logins.entry(name.to_owned()).or_default().push(password.to_owned());
    }
    Ok(logins)
}
