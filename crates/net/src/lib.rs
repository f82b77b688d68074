//! Sockets and waiting: bytes and tokens only. This crate knows no protocol, no command and no policy;
//! what a connection means is the server's business. Only io_uring, the event source of macOS and `appending` need `unsafe`.

mod appending;
pub mod descriptors;
pub mod listener;
mod low_water;
pub mod mailbox;
mod outcome;
pub mod reactor;
#[cfg_attr(not(target_os = "linux"), path = "ring/absent.rs")]
mod ring;
mod socket;
pub mod stream;
pub mod tls;

pub use descriptors::{SpareDescriptor, raise_descriptor_limit};
pub use listener::{AcceptError, Listener, lacks_protocol};
pub use mailbox::Mailbox;
pub use outcome::{ReadOutcome, WriteOutcome};
pub use reactor::{Event, Interest, Reactor, Token, Wait, Waker};
pub use ring::Ring;
pub use stream::{PeerAddr, Stream, Until};
pub use tls::{
    CertificateExpiry, CertificateField, ClientCertificates, Expiries, KeyFile, SessionLimits,
    TlsConfig, TlsFiles, Trust,
};
