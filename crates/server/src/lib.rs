//! The server: workers with their event loops, sessions, dispatch, control commands. The only crate
//! that meets the operating system for the data path, and the only one that reads configuration.

pub mod admission;
pub mod arguments;
pub mod background;
pub mod certificates;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod commandlog;
pub mod control;
pub mod daemon;
pub mod databases;
pub mod dispatch;
pub mod durability;
pub mod eviction;
pub mod functions;
pub mod input;
pub mod latency;
pub mod launcher;
pub mod listening;
pub mod log;
pub mod memory_limit;
pub mod monitor;
pub mod names;
pub mod observe;
pub mod oom_score;
pub mod recorder;
pub mod registry;
pub mod replication;
pub mod reply_budget;
mod script_flags;
pub mod server;
pub mod shutdown;
pub mod slot_stats;
pub mod slow_scripts;
pub mod startup;
pub mod stats;
pub mod supervisor;
pub mod thread_priority;
pub mod transactions;
pub mod users;
pub mod worker;
pub mod worker_messages;

pub use larder_config as config;
pub use larder_engine::{
    blocking, by_slot, events, execution, pubsub, request, tracking, versions,
};
pub use server::{AllocatorFigures, MemoryProbe, Server};

#[cfg(test)]
mod execution_tests;
