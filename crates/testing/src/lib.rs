//! What the tests of several crates share: free ports, and the Redis and Valkey programs that Larder is tested against.

mod peer;
mod ports;

pub use peer::Peer;
pub use ports::{free_port, free_ports};
