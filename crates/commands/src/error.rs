//! What a handler answers when it refuses: an error line in Redis's words. Knows no reply encoding.

use std::borrow::Cow;

use larder_base::limits::ERROR_TEXT_BYTES_MAX;
use larder_store::WrongType;

/// An error reply, its code word included; the reply writer keeps line breaks out of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandError(Cow<'static, [u8]>);

impl CommandError {
    /// Options that do not fit together, or are unknown.
    pub const SYNTAX: CommandError = CommandError::text("ERR syntax error");
    /// An argument is no 64-bit integer.
    pub const NOT_INTEGER: CommandError =
        CommandError::text("ERR value is not an integer or out of range");
    /// An argument is no float.
    pub const NOT_FLOAT: CommandError = CommandError::text("ERR value is not a valid float");
    /// The key holds another type.
    pub const WRONG_TYPE: CommandError =
        CommandError::text("WRONGTYPE Operation against a key holding the wrong kind of value");
    /// The key must exist and does not.
    pub const NO_SUCH_KEY: CommandError = CommandError::text("ERR no such key");
    /// An index beyond the collection.
    pub const OUT_OF_RANGE: CommandError = CommandError::text("ERR index out of range");
    /// A number that must not be negative.
    pub const NOT_POSITIVE: CommandError =
        CommandError::text("ERR value is out of range, must be positive");
    /// The result of an addition does not fit.
    pub const OVERFLOW: CommandError =
        CommandError::text("ERR increment or decrement would overflow");
    /// Memory is short, and the command would take more.
    pub const OUT_OF_MEMORY: CommandError =
        CommandError::text("OOM command not allowed when used memory > 'maxmemory'.");

    /// A fixed text.
    pub const fn text(text: &'static str) -> CommandError {
        CommandError(Cow::Borrowed(text.as_bytes()))
    }

    /// A composed text.
    pub fn new(text: String) -> CommandError {
        CommandError::quoting(text.into_bytes())
    }

    /// A text that quotes bytes of any kind.
    pub fn quoting(mut text: Vec<u8>) -> CommandError {
        text.truncate(ERROR_TEXT_BYTES_MAX);
        CommandError(Cow::Owned(text))
    }

    /// A text that is not cut: scripts pass data in their errors, and their memory is its bound.
    pub fn whole(text: Vec<u8>) -> CommandError {
        CommandError(Cow::Owned(text))
    }

    /// The wrong number of arguments for a command, named as COMMAND names it ("config|get").
    pub fn arity(name: &str) -> CommandError {
        CommandError::new(format!("ERR wrong number of arguments for '{name}' command"))
    }

    /// `invalid expire time in 'set' command`.
    pub fn expire_time(name: &str) -> CommandError {
        CommandError::new(format!("ERR invalid expire time in '{name}' command"))
    }

    /// The text.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl From<WrongType> for CommandError {
    fn from(_: WrongType) -> CommandError {
        CommandError::WRONG_TYPE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_that_quotes_very_much_is_cut() {
        let text = format!("ERR no such user '{}'", "n".repeat(100_000));
        assert_eq!(CommandError::new(text).as_bytes().len(), ERROR_TEXT_BYTES_MAX);
    }
}
