//! What a handler answers when it refuses: an error line in Redis's words. Knows no reply encoding.

use larder_base::limits::ERROR_TEXT_BYTES_MAX;
use larder_store::WrongType;

/// An error reply, its code word included; the reply writer keeps line breaks out of it.
#[derive(Clone, Debug)]
pub struct CommandError(Text);

/// Each variant holds the cause, so that the error stays three words long: every handler returns room for one.
#[derive(Clone, Debug)]
enum Text {
    Fixed(&'static [u8], Cause, Option<ValkeyCode>),
    Composed(Box<[u8]>, Cause, Option<ValkeyCode>),
}

/// The error codes of Valkey's JSON module.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ValkeyCode {
    Limit,
    Nonexistent,
    OutOfBoundaries,
    Syntax,
    WrongType,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// The request is one that this server does not run.
    Request,
    /// The request is valid, and does not fit what its keys hold.
    Data,
}

impl PartialEq for CommandError {
    fn eq(&self, other: &CommandError) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for CommandError {}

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
        CommandError::data("WRONGTYPE Operation against a key holding the wrong kind of value");
    /// The key must exist and does not.
    pub const NO_SUCH_KEY: CommandError = CommandError::data("ERR no such key");
    /// An index beyond the collection.
    pub const OUT_OF_RANGE: CommandError = CommandError::data("ERR index out of range");
    /// A number that must not be negative.
    pub const NOT_POSITIVE: CommandError =
        CommandError::text("ERR value is out of range, must be positive");
    /// The result of an addition does not fit.
    pub const OVERFLOW: CommandError =
        CommandError::data("ERR increment or decrement would overflow");
    /// Memory is short, and the command would take more.
    pub const OUT_OF_MEMORY: CommandError =
        CommandError::text("OOM command not allowed when used memory > 'maxmemory'.");

    /// A fixed text.
    pub const fn text(text: &'static str) -> CommandError {
        CommandError(Text::Fixed(text.as_bytes(), Cause::Request, None))
    }

    /// A fixed text for a valid write that does not fit what its keys hold.
    pub const fn data(text: &'static str) -> CommandError {
        CommandError(Text::Fixed(text.as_bytes(), Cause::Data, None))
    }

    /// The same text, for a valid write that does not fit what its keys hold.
    #[must_use]
    pub fn of_data(mut self) -> CommandError {
        let (Text::Fixed(_, cause, _) | Text::Composed(_, cause, _)) = &mut self.0;
        *cause = Cause::Data;
        self
    }

    /// Whether any server would refuse the write on the same data. A replay may go on after such an error; every other
    /// error means that this server cannot do what the writer did.
    pub fn is_of_data(&self) -> bool {
        matches!(self.0, Text::Fixed(_, Cause::Data, _) | Text::Composed(_, Cause::Data, _))
    }

    /// The same error, which has this code in Valkey's dialect.
    pub(crate) const fn in_valkey(mut self, code: ValkeyCode) -> CommandError {
        let (Text::Fixed(.., own) | Text::Composed(.., own)) = &mut self.0;
        *own = Some(code);
        self
    }

    /// Gives the text the code that it has in Valkey's dialect, if that is another.
    #[cold]
    pub(crate) fn use_valkey_code(&mut self) {
        let (Text::Fixed(_, cause, Some(code)) | Text::Composed(_, cause, Some(code))) = self.0
        else {
            return;
        };
        let code: &[u8] = match code {
            ValkeyCode::Limit => b"LIMIT ",
            ValkeyCode::Nonexistent => b"NONEXISTENT ",
            ValkeyCode::OutOfBoundaries => b"OUTOFBOUNDARIES ",
            ValkeyCode::Syntax => b"SYNTAXERR ",
            ValkeyCode::WrongType => b"WRONGTYPE ",
        };
        let text = self.as_bytes();
        let text = [code, text.strip_prefix(b"ERR ").unwrap_or(text)].concat();
        self.0 = Text::Composed(text.into(), cause, None);
    }

    /// A composed text.
    pub fn new(text: String) -> CommandError {
        CommandError::quoting(text.into_bytes())
    }

    /// A text that quotes bytes of any kind.
    pub fn quoting(mut text: Vec<u8>) -> CommandError {
        text.truncate(ERROR_TEXT_BYTES_MAX);
        CommandError::whole(text)
    }

    /// A text that is not cut: scripts pass data in their errors, and their memory is its bound.
    pub fn whole(text: Vec<u8>) -> CommandError {
        CommandError(Text::Composed(text.into(), Cause::Request, None))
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
        match &self.0 {
            Text::Fixed(text, ..) => text,
            Text::Composed(text, ..) => text,
        }
    }
}

impl From<larder_store::Unreadable> for CommandError {
    fn from(reason: larder_store::Unreadable) -> CommandError {
        CommandError::new(format!("IOERR {reason}"))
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
