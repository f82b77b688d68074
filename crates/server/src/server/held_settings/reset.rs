//! Gives a user a new password in a node's settings file, for an operator who cannot log in. The entry is newer than any that the
//! node has, so it spreads to the other nodes once this one starts. It must never change another entry.

use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use larder_acl::{Catalog, DEFAULT, Users};
use larder_settings::map::ClusterId;
use larder_settings::{Edit, Kind, Stored};

use super::start::file_of;
use super::users::define;
use crate::config::Config;
use crate::config::rewrite::replace_file;
use crate::system::clock::now;

/// What a reset has done.
pub struct Reset {
    /// The file that it has changed.
    pub path: PathBuf,
    /// The nodes log in to each other as this user, so its former passwords stay.
    pub keeps_old: bool,
}

/// Sets the `password` of a user. `users` are those of the node's own files.
///
/// # Errors
/// There is no such user, or the settings file cannot be used.
pub fn reset_password(
    config: &Config,
    (mut users, catalog): (Users, &Catalog),
    name: &str,
    password: &str,
) -> Result<Reset, String> {
    let path = Path::new(&config.dir).join(file_of(config));
    let failed = |reason: &dyn std::fmt::Display| format!("Can't use {}: {reason}", path.display());
    let mut stored = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Stored::default(),
        bytes => Stored::decode(&bytes.map_err(|it| failed(&it))?).map_err(|it| failed(&it))?,
    };
    let (key, in_force) = (Kind::USER.key(name.as_bytes()), stored.map.in_force());
    let rules = match in_force.get(&key) {
        Some(entry) => entry.value.clone(),
        None => users.find(name.as_bytes()).map(|user| user.describe(catalog)),
    };
    let rules = rules.ok_or_else(|| format!("This node has no user {name}."))?;
    let stored_user = in_force.value(&Kind::OPTION.key(b"masteruser")).filter(|it| !it.is_empty());
    let own_user =
        stored_user.or(config.primaryuser.as_deref().map(str::as_bytes)).unwrap_or(DEFAULT);
    let has_login =
        !config.primaryauth.is_empty() || in_force.value(&super::users::masterauth()).is_some();
    let keeps_old = has_login && own_user == name.as_bytes();
    // A stored definition of the default user takes the place of a stored `requirepass`.
    let required =
        in_force.value(&super::users::requirepass()).filter(|_| in_force.get(&key).is_none());
    let old = match required.filter(|it| !it.is_empty()) {
        Some(old) if keeps_old && own_user == DEFAULT => [b" >", old].concat(),
        _ if keeps_old => Vec::new(),
        _ => b" resetpass".to_vec(),
    };
    let rules = [&rules[..], b" on", &old, b" >", password.as_bytes()].concat();
    users.remove(name.as_bytes());
    define(&mut users, catalog, name.as_bytes(), &rules)
        .map_err(|_| format!("The rules of the user {name} cannot be read."))?;
    let value = users.find(name.as_bytes()).map(|user| user.describe(catalog));
    let id = u32::try_from(RandomState::new().hash_one(0) >> 32).ok().and_then(ClusterId::new);
    stored.map = stored.map.edited(
        vec![Edit { key, value }],
        [b'0'; 40],
        now().0,
        id.unwrap_or(ClusterId::MIN),
    );
    replace_file(&path, |_| Ok(stored.encode())).map_err(|it| failed(&it))?;
    Ok(Reset { path, keeps_old })
}
