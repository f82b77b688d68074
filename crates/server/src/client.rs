//! The state of one client, in two parts. A [`session::Session`] is what commands see and change, and needs no socket. A
//! [`connection::Connection`] carries a session's requests and replies. Neither runs a command.

pub mod author;
pub mod codec;
pub mod connection;
pub mod depends;
pub mod dialect;
pub mod flow;
pub mod forwarding;
pub mod holding;
pub mod input;
pub mod memcached;
pub mod names;
pub mod output;
pub mod queued;
pub mod rejection;
pub mod relay;
pub mod reserve;
pub mod session;
pub mod trunk;
pub mod usage;
pub mod view;
