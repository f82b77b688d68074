//! The HTTP port: metrics for Prometheus, health probes and the status page.
//!
//! The crate runs on a thread of its own and knows nothing of the server's internals. [`Host`] and [`Viewer`] state what it
//! needs from the server.
//!
//! The crate lies below `server`, so a change to the server does not compile the asynchronous code again.

mod access;
pub mod headers;
mod host;
mod keys;
mod listening;
pub mod metrics;
mod page;
pub mod probes;
pub mod query;
mod routes;
mod status;

pub use host::{Credentials, Duty, Host, Login, Policy, Proof, Viewer};
pub use listening::start;
