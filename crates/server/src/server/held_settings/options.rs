//! The configuration that results from the entries for options and for the limits of users. It changes no server.

use larder_settings::{Key, Kind, Map};

use super::Origins;
use crate::config::options::{self, Change, Row};
use crate::config::user_limits::{self, UserLimits};
use crate::config::{Config, OptionId, SetError};

/// A configuration after one entry.
pub struct Changed {
    /// All options.
    pub config: Config,
    /// Those that the system may have to agree to.
    pub options: Vec<OptionId>,
}

/// The row of an option that a cluster can hold.
///
/// # Errors
/// Why it cannot, and what to do instead.
pub fn shared_row(name: &[u8]) -> Result<&'static Row, String> {
    let found = str::from_utf8(name).ok().and_then(options::find);
    let (_, row, _) = found.ok_or_else(|| format!("Unknown option '{}'", name.escape_ascii()))?;
    // A port that is taken on one machine would keep that node from starting, and the secret cannot guard itself.
    let is_own = options::is_per_node(row.name)
        || row.name.ends_with("-port")
        || row.name == "cluster-secret";
    let reason = match row.change {
        _ if is_own || row.change == Change::Protected => {
            "belongs to each node. Set it in the node's own configuration"
        }
        _ if row.name == user_limits::OPTION => {
            "is set for each user, with 'larder cluster user set'"
        }
        _ if row.name == "tls-cluster" => {
            "must change on all nodes at once. Set it in each node's configuration, and run 'larder cluster shutdown'"
        }
        Change::Immutable | Change::Protected => {
            "is read only at the start. Set it in each node's configuration, and restart the nodes"
        }
        Change::Mutable => return Ok(row),
    };
    Err(format!("The option '{}' {reason}", row.name))
}

/// Whether an entry's value is a password.
pub fn is_secret(key: &Key) -> bool {
    // An option of a later release may be one.
    let is_plain = |row: &Row| row.kind != options::Kind::Secret;
    key.kind == Kind::OPTION && !shared_row(&key.name).is_ok_and(is_plain)
}

/// The sentence for a refused option, without its value.
pub fn explain(error: SetError) -> String {
    match error {
        SetError::Unknown(name) => format!("Unknown option '{name}'"),
        SetError::Refused(name, reason) => format!("The option '{name}' is refused: {reason}"),
    }
}

/// Reads the value of an entry for limits.
///
/// # Errors
/// What is wrong with it.
pub fn parse_limits(value: &[u8]) -> Result<UserLimits, String> {
    UserLimits::parse(&String::from_utf8_lossy(value))
}

/// The value of an option, as CONFIG GET shows it.
pub fn value_in(config: &Config, name: &[u8]) -> Vec<u8> {
    config.get(&[name]).pop().map(|(_, value)| value.into_bytes()).unwrap_or_default()
}

/// Applies what `map` says about one key to `config`, whether or not the command line overrides it. An option that is unset
/// returns to its value in the files. Other kinds change nothing here.
///
/// # Errors
/// Why this node refuses the entry.
pub fn with_entry(
    config: &Config,
    origins: &Origins,
    map: &Map,
    key: &Key,
) -> Result<Changed, String> {
    if key.kind == Kind::LIMITS {
        let limits = match map.get(key) {
            Some(entry) => parse_limits(entry.value.as_deref().unwrap_or_default())?,
            None => origins.files.user_limits.get(&key.name),
        };
        return Ok(Changed {
            config: config.with_user_limits(&key.name, limits),
            options: Vec::new(),
        });
    }
    let value = match map.value(key) {
        Some(value) if key.kind == Kind::OPTION => shared_row(&key.name).map(|_| value.to_vec())?,
        None if key.kind == Kind::OPTION && shared_row(&key.name).is_ok() => {
            value_in(&origins.files, &key.name)
        }
        Some(_) | None => return Ok(Changed { config: config.clone(), options: Vec::new() }),
    };
    let (config, mut changed) = config.set(&[(&key.name, &value)]).map_err(explain)?;
    // Files may have changed under the same name: naming one again reads it again, as with CONFIG SET.
    if changed.is_empty() && is_of_tls(key) {
        changed.extend(options::find(&String::from_utf8_lossy(&key.name)).map(|(id, ..)| id));
    }
    Ok(Changed { config, options: changed })
}

/// Whether an entry is an option of TLS.
pub fn is_of_tls(key: &Key) -> bool {
    key.kind == Kind::OPTION && key.name.starts_with(b"tls-")
}

/// Whether an entry concerns the configuration.
pub fn is_option(key: &Key) -> bool {
    key.kind == Kind::OPTION || key.kind == Kind::LIMITS
}
