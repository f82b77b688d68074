//! What can go wrong between a caller and a server. Every error names the server and the cause.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The code with which the forwarding port answers a write that may have run.
pub(crate) const UNCERTAIN: &str = "UNCERTAIN";

/// The result of everything that talks to a server.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a command did not get its reply.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The configuration contradicts itself or cannot be read.
    #[error("configuration: {0}")]
    Config(Arc<str>),
    /// No connection could be made: address, network, certificate or password.
    #[error("cannot connect to {address}: {cause}")]
    Connect {
        /// The server, as `host:port`.
        address: Arc<str>,
        /// What failed, in the words of the system or the server.
        cause: Arc<str>,
    },
    /// The server refused user or password, the user lacks a right that the driver needs, or a certificate is not
    /// accepted. Trying again does not help.
    #[error("{address} cannot be used: {cause}")]
    Login {
        /// The server, as `host:port`.
        address: Arc<str>,
        /// The refusal.
        cause: Arc<str>,
    },
    /// The connection ended while the command was on its way. `sent` tells whether the server may
    /// have run it. This is also how a primary in no-loss mode reports a write that it could not confirm,
    /// and how the forwarding port's `UNCERTAIN` is reported: that node has lost its own connection to the key's owner.
    #[error("lost the connection to {address}: {cause}{}", if *sent { "; the outcome is unknown" } else { "" })]
    Disconnected {
        /// The server, as `host:port`.
        address: Arc<str>,
        /// What ended it.
        cause: Arc<str>,
        /// Whether any byte of the command may have reached the server.
        sent: bool,
    },
    /// The deadline passed. The server may still run a command that was sent.
    #[error("no answer from {address} within {timeout:?}{}", Because(.cause))]
    Timeout {
        /// The server, as `host:port`.
        address: Arc<str>,
        /// How long the call was allowed to take.
        timeout: Duration,
        /// The last failure before the deadline, if there was one.
        cause: Option<Arc<str>>,
    },
    /// The server sent bytes that are no RESP3 reply; the connection is closed.
    #[error("{address} sent nonsense: {cause}")]
    Protocol {
        /// The server, as `host:port`.
        address: Arc<str>,
        /// What was wrong with the bytes.
        cause: Arc<str>,
    },
    /// More commands are waiting than [`Config::queue_max`](crate::Config::queue_max) allows.
    #[error("too many commands are waiting for {address}")]
    Overloaded {
        /// The server, as `host:port`.
        address: Arc<str>,
    },
    /// The server refused the command.
    #[error("{0}")]
    Server(ServerError),
    /// The reply, or a cached value, has another type than the caller asked for.
    #[error("expected {expected}, the server sent {got}")]
    Type {
        /// The type asked for.
        expected: &'static str,
        /// What came, shortened.
        got: Arc<str>,
    },
    /// The command cannot be sent this way; the text names the method that can.
    #[error("{0}")]
    Usage(Arc<str>),
}

impl Error {
    /// Whether the server refused the command with this code, such as `WRONGTYPE`.
    #[must_use]
    pub fn has_code(&self, code: &str) -> bool {
        matches!(self, Self::Server(error) if error.code() == code)
    }

    /// Whether the command surely had no effect, so that repeating it cannot do it twice.
    #[must_use]
    pub fn is_without_effect(&self) -> bool {
        match self {
            Self::Disconnected { sent, .. } => !sent,
            Self::Timeout { .. } | Self::Protocol { .. } | Self::Type { .. } => false,
            Self::Config(_)
            | Self::Connect { .. }
            | Self::Login { .. }
            | Self::Overloaded { .. }
            | Self::Server(_)
            | Self::Usage(_) => true,
        }
    }

    /// The error for an error reply. All but one of them are refusals.
    pub(crate) fn of_reply(error: ServerError) -> Self {
        match error.code() {
            UNCERTAIN => {
                Self::Disconnected { address: "the key's owner".into(), cause: error.0, sent: true }
            }
            _ => Self::Server(error),
        }
    }

    pub(crate) fn config(text: impl fmt::Display) -> Self {
        Self::Config(text.to_string().into())
    }

    pub(crate) fn usage(text: impl fmt::Display) -> Self {
        Self::Usage(text.to_string().into())
    }

    /// The user may not run a command that the driver itself sends; `right` is the ACL rule that permits it.
    pub(crate) fn missing_right(address: &Arc<str>, right: &str, refusal: &ServerError) -> Self {
        let cause = format!("the user needs the right {right} ({refusal})");
        Self::Login { address: address.clone(), cause: cause.into() }
    }

    pub(crate) fn connect(address: &Arc<str>, cause: impl fmt::Display) -> Self {
        Self::Connect { address: address.clone(), cause: cause.to_string().into() }
    }
}

/// A server's refusal: a code word and a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerError(Arc<str>);

impl ServerError {
    pub(crate) fn new(text: &[u8]) -> Self {
        Self(String::from_utf8_lossy(text).into())
    }

    /// The code word, such as `ERR` or `MOVED`.
    #[must_use]
    pub fn code(&self) -> &str {
        self.0.split(' ').next().unwrap_or_default()
    }

    /// The whole text as the server sent it.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Prints the cause of a time-out, where one is known.
struct Because<'a>(&'a Option<Arc<str>>);

impl fmt::Display for Because<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(cause) => write!(f, "; last failure: {cause}"),
            None => Ok(()),
        }
    }
}
