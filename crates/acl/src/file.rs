//! ACL files: a line `user NAME RULE ...` for each user. A file with one bad line is refused as a whole.

use std::fmt;

use crate::catalog::Catalog;
use crate::selector::Defaults;
use crate::user::User;
use crate::users::{DEFAULT, SetError, Users};

/// A line that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileError {
    /// From 1.
    pub line: usize,
    /// What is wrong with it; no password is quoted.
    pub reason: String,
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.line, self.reason)
    }
}

impl fmt::Display for SetError {
    /// For operators: no password is quoted.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SetError::Name => f.write_str("Usernames can't contain spaces or null characters"),
            SetError::Unclosed(word) => {
                let word = String::from_utf8_lossy(word);
                write!(f, "Unmatched parenthesis in acl selector starting at '{word}'")
            }
            SetError::Rule(rule, error) => {
                write!(f, "Error in applying operation '{}': {error}", shown(rule))
            }
        }
    }
}

impl std::error::Error for SetError {}

/// A rule without the password that it may hold.
fn shown(rule: &[u8]) -> String {
    match rule {
        [sign @ (b'>' | b'<' | b'#' | b'!'), ..] => format!("{}****", char::from(*sign)),
        _ => String::from_utf8_lossy(rule).into_owned(),
    }
}

/// Reads the text of a file. A user `default` that it does not name stays what it is in `fallback`.
///
/// # Errors
/// All lines that cannot be used.
pub fn read_file(
    catalog: &Catalog,
    defaults: Defaults,
    fallback: &User,
    text: &[u8],
) -> Result<Users, Vec<FileError>> {
    let mut users = Users::new(catalog);
    let mut names: Vec<&[u8]> = Vec::new();
    let mut errors = Vec::new();
    for (at, line) in text.split(|byte| *byte == b'\n').enumerate() {
        let line = line.trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let mut fault = |reason: String| errors.push(FileError { line: at + 1, reason });
        let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        let (Some(b"user"), Some(name)) = (words.next(), words.next()) else {
            fault("should start with user keyword followed by the username".to_owned());
            continue;
        };
        if names.contains(&name) {
            fault(format!("Duplicate user '{}' found", String::from_utf8_lossy(name)));
            continue;
        }
        names.push(name);
        let rules: Vec<&[u8]> = words.collect();
        if let Err(error) = declare(&mut users, catalog, defaults, name, &rules) {
            fault(error.to_string());
        }
    }
    if !names.contains(&DEFAULT) {
        users.put(fallback.clone());
    }
    if errors.is_empty() { Ok(users) } else { Err(errors) }
}

/// Makes a user from nothing but these rules.
///
/// # Errors
/// As [`Users::set`].
pub fn declare(
    users: &mut Users,
    catalog: &Catalog,
    defaults: Defaults,
    name: &[u8],
    rules: &[&[u8]],
) -> Result<(), SetError> {
    users.put(User::declared(name, catalog, defaults));
    users.set(catalog, defaults, name, rules)
}

/// The text of a file with all users.
pub fn write_file(catalog: &Catalog, users: &Users) -> Vec<u8> {
    let mut text = Vec::new();
    for user in users.iter() {
        text.extend_from_slice(&[b"user ", user.name(), b" ", &user.describe(catalog)].concat());
        text.push(b'\n');
    }
    text
}
