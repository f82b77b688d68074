//! The lines of a configuration that cannot be used, and the message that names them.

use std::fmt;

use crate::meant;

/// The source of options that are arguments of the program.
pub(crate) const COMMAND_LINE: &str = "command line";
/// The message names no more lines, because a file with so many is no configuration at all.
const SHOWN_MAX: usize = 50;

/// A line that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadError {
    /// File, command line or standard input.
    pub source: String,
    /// From 1; 0 = the source as a whole.
    pub line: usize,
    /// The line itself.
    pub text: String,
    /// What is wrong with it.
    pub reason: String,
    /// The further lines that cannot be used.
    pub others: Vec<LoadError>,
}

impl LoadError {
    /// An error of a source as a whole.
    pub(crate) fn whole(source: &str, reason: String) -> LoadError {
        let source = source.to_owned();
        LoadError { source, line: 0, text: String::new(), reason, others: Vec::new() }
    }

    /// Joins errors into one, if there are any.
    pub(crate) fn join(errors: Vec<LoadError>) -> Result<(), LoadError> {
        let mut errors = errors.into_iter().flat_map(|mut error| {
            let others = std::mem::take(&mut error.others);
            std::iter::once(error).chain(others)
        });
        errors.next().map_or(Ok(()), |first| Err(LoadError { others: errors.collect(), ..first }))
    }

    /// This error and the others.
    pub fn all(&self) -> impl Iterator<Item = &LoadError> {
        std::iter::once(self).chain(&self.others)
    }

    fn describe(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.source.as_str(), self.line) {
            (COMMAND_LINE, _) => writeln!(f, "Reading the {COMMAND_LINE}")?,
            (source, 0) => writeln!(f, "Reading the configuration file {source}")?,
            (source, line) => {
                writeln!(f, "Reading the configuration file {source}, at line {line}")?
            }
        }
        if !self.text.is_empty() {
            writeln!(f, ">>> '{}'", shown(&self.text))?;
        }
        write!(f, "{}", self.reason)
    }
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\n*** FATAL CONFIG FILE ERROR (Larder {}) ***", env!("CARGO_PKG_VERSION"))?;
        for (at, error) in self.all().take(SHOWN_MAX).enumerate() {
            f.write_str(if at == 0 { "\n" } else { "\n\n" })?;
            error.describe(f)?;
        }
        match self.all().count().saturating_sub(SHOWN_MAX) {
            0 => Ok(()),
            more => write!(f, "\n\nFurther lines cannot be used either: {more}"),
        }
    }
}

impl std::error::Error for LoadError {}

/// The line without the secret that it may hold.
pub(crate) fn shown(text: &str) -> String {
    let name = text.split_whitespace().next().unwrap_or_default().trim_matches(['"', '\'']);
    if !meant::is_secret(name) {
        return text.to_owned();
    }
    format!("{} ****", name.split(['=', ':']).next().unwrap_or_default())
}
