//! Talks to running nodes: discovery, plans, backup and restore. It must never know the server's internals or the terminal.
//!
//! - [`Connection`] and [`Pool`]: blocking connections with login, TLS and timeouts.
//! - [`Survey`]: the state of a whole cluster, found from any one address by [`Pool::survey`].

mod connection;
mod discovery;
mod info;
mod pool;
pub mod replies;
mod report;
mod standalone;
mod survey;

pub use connection::{Access, Cause, Connection, Error};
pub use info::Info;
pub use larder_cluster::layout::Address;
pub use larder_protocol::response::Value;
pub use pool::Pool;
pub use survey::{NodeState, Survey};
