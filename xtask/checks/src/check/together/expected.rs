//! The list of known faults, tests/together-expected-failures.txt. A failure that is listed is reported, but does not
//! fail the run.

use std::collections::BTreeMap;

use anyhow::{Context, Result};

use crate::foreign;

const PATH: &str = "tests/together-expected-failures.txt";

/// The known faults by name.
pub struct Expected {
    descriptions: BTreeMap<String, String>,
}

impl Expected {
    /// Reads the repository's list.
    pub fn load() -> Result<Expected> {
        let text = std::fs::read_to_string(foreign::root().join(PATH)).context(PATH)?;
        let mut descriptions = BTreeMap::new();
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (name, description) = line
                .split_once(": ")
                .with_context(|| format!("{PATH}: `{line}` is not `name: description`"))?;
            descriptions.insert(name.to_owned(), description.to_owned());
        }
        Ok(Expected { descriptions })
    }

    /// The description of the fault with this name, if it is listed.
    pub fn description(&self, name: &str) -> Option<&str> {
        self.descriptions.get(name).map(String::as_str)
    }
}
