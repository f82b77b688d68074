//! The server, in layers that import downwards only; ARCHITECTURE.md has their order.

pub mod client;
pub mod cluster;
pub mod control;
pub mod dispatch;
pub mod durability;
pub mod forwarding;
mod http;
pub mod node;
pub mod observe;
pub mod regions;
pub mod replication;
pub mod scheduler;
pub mod search;
pub mod server;
pub mod startup;
pub mod system;
pub mod telemetry;
pub mod tier;
pub mod worker;
pub mod working_memory;

pub use crate::node::memory::{AllocatorFigures, MemoryProbe};
pub use larder_config as config;
pub use larder_engine::{
    blocking, by_slot, events, execution, pubsub, request, tracking, versions,
};
pub use larder_store::keyspace::spare_slot_bytes;
pub use server::Server;

#[cfg(test)]
mod change_tests;
#[cfg(test)]
mod execution_tests;
