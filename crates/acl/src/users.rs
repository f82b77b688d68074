//! All users of a server. There is always one called `default`: what a connection is before it logs in.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::catalog::Catalog;
use crate::error::RuleError;
use crate::selector::{Defaults, has_blank};
use crate::user::{User, join_selectors};

/// The user of connections that have not logged in.
pub const DEFAULT: &[u8] = b"default";

/// Why a user was not changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetError {
    /// The name is empty, or has a blank or a zero byte.
    Name,
    /// A parenthesis opens here and is not closed.
    Unclosed(Vec<u8>),
    /// A rule, and what is wrong with it.
    Rule(Vec<u8>, RuleError),
}

/// See the head of this file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Users {
    all: BTreeMap<Vec<u8>, Arc<User>>,
    default: Arc<User>,
}

impl Users {
    /// The user `default` alone, with all rights and without a password.
    pub fn new(catalog: &Catalog) -> Users {
        let mut default = User::new(DEFAULT, catalog, Defaults { all_channels: true });
        for rule in [b"on".as_slice(), b"nopass", b"sanitize-payload", b"~*", b"&*", b"+@all"] {
            let applied = default.apply(catalog, Defaults::default(), rule);
            debug_assert_eq!(applied, Ok(()), "these rules hold for every catalog");
        }
        let default = Arc::new(default);
        Users { all: BTreeMap::from([(DEFAULT.to_vec(), Arc::clone(&default))]), default }
    }

    /// The user `default`.
    pub fn default_user(&self) -> &Arc<User> {
        &self.default
    }

    /// A user by name.
    pub fn find(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.all.get(name)
    }

    /// All users, by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<User>> {
        self.all.values()
    }

    /// Applies rules to a user, which is made if it is not there. All of them hold, or none.
    ///
    /// # Errors
    /// For a bad name, or the first bad rule.
    pub fn set(
        &mut self,
        catalog: &Catalog,
        defaults: Defaults,
        name: &[u8],
        words: &[&[u8]],
    ) -> Result<(), SetError> {
        if name.is_empty() || has_blank(name) {
            return Err(SetError::Name);
        }
        let mut user = match self.all.get(name) {
            Some(user) => User::clone(user),
            None => User::new(name, catalog, defaults),
        };
        for rule in join_selectors(words).map_err(SetError::Unclosed)? {
            let applied = user.apply(catalog, defaults, &rule);
            applied.map_err(|error| SetError::Rule(rule, error))?;
        }
        self.put(user);
        Ok(())
    }

    /// Puts a user in the place of the one with its name.
    pub fn put(&mut self, user: User) {
        let user = Arc::new(user);
        if user.name() == DEFAULT {
            self.default = Arc::clone(&user);
        }
        self.all.insert(user.name().to_vec(), user);
    }

    /// Deletes a user; false if there is none, or it is `default`.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        name != DEFAULT && self.all.remove(name).is_some()
    }
}
