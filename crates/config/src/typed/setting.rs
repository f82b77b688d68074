//! CONFIG SET as a pure function: it checks all values, and returns a new configuration or an error.

use std::fmt;

use super::{Config, accept, parse_for};
use crate::options::{self, Change, Kind, OptionId, Row};
use crate::values::{Permission, Reason, Value};

/// Why CONFIG SET changed nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SetError {
    /// No such option.
    Unknown(String),
    /// The option refuses; its name and the reason.
    Refused(String, Reason),
}

impl fmt::Display for SetError {
    /// The error reply, with its code word.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SetError::Unknown(name) => {
                write!(f, "ERR Unknown option or number of arguments for CONFIG SET - '{name}'")
            }
            SetError::Refused(name, reason) => write!(
                f,
                "ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"
            ),
        }
    }
}

impl std::error::Error for SetError {}

impl Config {
    /// CONFIG SET: the new configuration and the options whose values differ, or an error and no change at all.
    ///
    /// # Errors
    /// For the first pair that is unknown, may not be set, comes twice or has a bad value.
    pub fn set(&self, pairs: &[(&[u8], &[u8])]) -> Result<(Config, Vec<OptionId>), SetError> {
        self.set_from(pairs, false)
    }

    /// As [`Config::set`], for a client of which is known whether it sits on the own host.
    ///
    /// # Errors
    /// As [`Config::set`].
    pub fn set_from(
        &self,
        pairs: &[(&[u8], &[u8])],
        local: bool,
    ) -> Result<(Config, Vec<OptionId>), SetError> {
        let mut meant: Vec<(OptionId, &Row, &str)> = Vec::new();
        for (name, _) in pairs {
            let typed = String::from_utf8_lossy(name);
            let Some((id, row, name)) = options::find(&typed) else {
                return Err(SetError::Unknown(typed.into_owned()));
            };
            // Redis names an option as it was typed here, and by its own name where a value is bad.
            let refuse = |reason: &'static str| SetError::Refused(typed.to_string(), reason.into());
            match row.change {
                Change::Immutable => return Err(refuse("can't set immutable config")),
                Change::Protected if !self.allows_protected(local) => {
                    return Err(refuse("can't set protected config"));
                }
                Change::Protected | Change::Mutable => {}
            }
            if meant.iter().any(|(_, _, earlier)| *earlier == name) {
                return Err(refuse("duplicate parameter"));
            }
            meant.push((id, row, name));
        }
        let mut values = self.values.clone();
        for ((id, row, name), (_, text)) in meant.iter().zip(pairs) {
            let value = self.read(*id, row, text);
            let value = value.map_err(|reason| SetError::Refused((*name).to_owned(), reason))?;
            if let Some(slot) = values.get_mut(id.0) {
                *slot = value;
            }
        }
        let differs = |id: &OptionId| values.get(id.0) != self.values.get(id.0);
        let mut changed: Vec<OptionId> =
            meant.iter().map(|(id, _, _)| *id).filter(differs).collect();
        changed.sort();
        changed.dedup();
        let renamed = self.renamed_commands.clone();
        let config = Config::from_values(values, renamed).ok_or_else(|| {
            SetError::Unknown("a field of another type than its option".to_owned())
        })?;
        if let Some((name, reason)) = config.conflict() {
            return Err(SetError::Refused(name.to_owned(), reason.into()));
        }
        Ok((config, changed))
    }

    fn allows_protected(&self, local: bool) -> bool {
        match self.enable_protected_configs {
            Permission::No => false,
            Permission::Yes => true,
            Permission::Local => local,
        }
    }

    pub(super) fn read(&self, id: OptionId, row: &Row, text: &[u8]) -> Result<Value, Reason> {
        let text = std::str::from_utf8(text).map_err(|_| "argument must be valid UTF-8")?;
        let words: Vec<&str> = match row.takes_words() {
            true if text.is_empty() && matches!(row.kind, Kind::Words(_)) => Vec::new(),
            true => text.split(' ').collect(),
            false => vec![text],
        };
        // Classes that are not named keep their limits; save points are replaced as a whole.
        let base = match row.kind {
            Kind::OutputLimits => self.values.get(id.0).cloned(),
            _ => None,
        };
        let value = parse_for(row, base, &words)?;
        accept(row, value)
    }
}
