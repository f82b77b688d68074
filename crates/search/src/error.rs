//! The error line of a refused FT command. Clients match some of these texts, so those have Redis's wording and no error code.

use larder_base::limits::ERROR_ECHO_BYTES_MAX;
use larder_base::modules::Dialect;

/// Why a command, a query or an encoded form is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    text: String,
    /// The name of the index, if the reason is that there is none.
    missing_index: Option<String>,
}

impl Error {
    /// An error with this whole line.
    pub fn new(text: impl Into<String>) -> Error {
        Error { text: text.into(), missing_index: None }
    }

    /// The error for a missing index. Redis has another `text` for each command.
    pub fn missing_index(text: impl Into<String>, name: &[u8]) -> Error {
        Error { text: text.into(), missing_index: Some(shown(name)) }
    }

    /// The error as programs of this dialect recognise it.
    #[must_use]
    pub fn in_dialect(self, dialect: Dialect) -> Error {
        let Some(name) = &self.missing_index else { return self };
        let of_valkey = format!("Index with name '{name}' not found in database 0");
        match dialect {
            Dialect::Redis => self,
            Dialect::Mixed => Error::new(format!("{}. {of_valkey}", self.text)),
            Dialect::Valkey => Error::new(of_valkey),
        }
    }

    /// The error for syntax that Redis has and Larder lacks.
    pub(crate) fn unsupported(what: &str) -> Error {
        Error::new(format!("ERR Larder's search does not support {what}"))
    }

    /// The line to send to the client.
    pub fn as_bytes(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.text)
    }
}

impl std::error::Error for Error {}

/// The beginning of a user's bytes, for a message or a log line.
pub fn shown(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes.get(..ERROR_ECHO_BYTES_MAX).unwrap_or(bytes));
    text.replace(char::is_control, " ")
}
