//! The one harness that starts servers for tests: free ports, temporary folders, server processes, the Redis and
//! Valkey releases that Larder is tested against, and waiting for a condition. It must never signal a process that
//! it did not start.

mod folder;
mod peer;
mod ports;
mod relay;
mod server;
mod wait;

pub use folder::Folder;
pub use peer::{Peer, SKIPPED_VARIABLE, is_ci};
pub use ports::{free_port, free_ports};
pub use relay::Relay;
pub use server::{Probe, Server, probe};
pub use wait::{PATIENCE, TIMING_VARIABLE, checks_timing, until};
