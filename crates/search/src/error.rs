//! The error line of a refused FT command. Clients match some of these texts, so those have Redis's wording and no error code.

use larder_base::limits::ERROR_ECHO_BYTES_MAX;

/// Why a command, a query or an encoded form is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(String);

impl Error {
    /// An error with this whole line.
    pub fn new(text: impl Into<String>) -> Error {
        Error(text.into())
    }

    /// The error for syntax that Redis has and Larder lacks.
    pub(crate) fn unsupported(what: &str) -> Error {
        Error(format!("ERR Larder's search does not support {what}"))
    }

    /// The line to send to the client.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

/// The beginning of a user's bytes, for a message or a log line.
pub fn shown(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes.get(..ERROR_ECHO_BYTES_MAX).unwrap_or(bytes));
    text.replace(char::is_control, " ")
}
