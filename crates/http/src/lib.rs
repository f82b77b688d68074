//! The HTTP port: metrics for Prometheus, health probes and the status page.
//!
//! The crate runs on a thread of its own and knows nothing of the server's internals. [`Host`] and [`Viewer`] state what it
//! needs from the server.

mod access;
mod host;
mod listening;
pub mod metrics;
mod routes;

pub use host::{Credentials, Host, Login, Policy, Viewer};
pub use listening::start;
