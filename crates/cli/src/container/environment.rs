//! The variables of a container. No error shows a value, because that may be a password.

use std::collections::BTreeMap;
use std::ffi::OsString;

/// The variables that are not empty.
pub struct Environment(BTreeMap<OsString, OsString>);

impl Environment {
    pub fn of_process() -> Environment {
        Environment::new(std::env::vars_os())
    }

    pub fn new(variables: impl Iterator<Item = (OsString, OsString)>) -> Environment {
        Environment(variables.filter(|(_, value)| !value.is_empty()).collect())
    }

    pub fn value(&self, name: &str) -> Result<Option<&str>, String> {
        let value = self.0.get(&OsString::from(name));
        value.map(|it| it.to_str().ok_or_else(|| format!("{name} is not valid UTF-8."))).transpose()
    }

    /// `None` if the variable is not set.
    pub fn switch(&self, name: &str) -> Option<bool> {
        let value = self.0.get(&OsString::from(name))?;
        Some(!["no", "false", "0"].iter().any(|word| value.eq_ignore_ascii_case(word)))
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.switch(name) == Some(true)
    }
}
