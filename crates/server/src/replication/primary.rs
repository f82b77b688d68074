//! The primary that a replica follows, and the state of the link to it.

/// The primary that is followed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Primary {
    /// Its host.
    pub host: String,
    /// Its port.
    pub port: u16,
}

/// How the link to the primary is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// Not begun, or to be begun again.
    Connect,
    /// Being connected.
    Connecting,
    /// Introducing itself, or waiting for what the primary says to that.
    Handshake,
    /// Taking over a snapshot.
    Sync,
    /// Following the stream.
    Connected,
}

impl LinkState {
    /// The word for it in ROLE.
    pub fn name(self) -> &'static str {
        match self {
            LinkState::Connect => "connect",
            LinkState::Connecting => "connecting",
            LinkState::Handshake => "handshake",
            LinkState::Sync => "sync",
            LinkState::Connected => "connected",
        }
    }
}

/// Whether a replica may have received writes that it has not applied yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intake {
    /// It has not.
    Idle,
    /// The stream is open, or a pause holds its end back.
    Open,
    /// A promotion has closed the link, and waits until the rest of the stream is applied.
    Draining,
}
