//! The fields of INFO and CLUSTER INFO.

use std::collections::BTreeMap;
use std::io;
use std::str::FromStr;

use crate::reply::Reply;

/// The `name:value` lines of one reply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Info(pub BTreeMap<String, String>);

impl Info {
    /// The value of a field, if the server has it.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Whether a field exists and has this value.
    pub fn has(&self, name: &str, value: &str) -> bool {
        self.get(name) == Some(value)
    }

    /// The value of a field that must exist, as a number or a string.
    pub fn parse<T: FromStr>(&self, name: &str) -> io::Result<T> {
        let value =
            self.get(name).ok_or_else(|| io::Error::other(format!("INFO has no field {name}")))?;
        value
            .parse()
            .map_err(|_| io::Error::other(format!("INFO has the unexpected value {name}:{value}")))
    }

    /// The values of numbered fields, such as `slave0` and `slave1` for the prefix `slave`.
    pub fn numbered(&self, prefix: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(move |(name, value)| {
            name.strip_prefix(prefix)?.parse::<usize>().is_ok().then_some(value.as_str())
        })
    }
}

impl From<Reply> for Info {
    fn from(reply: Reply) -> Info {
        let text = reply.text();
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Info(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }
}
