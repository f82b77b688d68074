//! The rules of `larder follow`: it turns PostgreSQL's commits into tags, and decides what to tell the cache. It must never know
//! sockets, the clock or randomness, so that a simulator runs the same code.

pub mod catalog;
mod follower;
pub mod names;
pub mod pgoutput;
mod snapshot;
mod tag_set;
mod translator;

pub use catalog::Catalog;
pub use follower::{Follower, Request, Start};
pub use snapshot::Snapshot;
pub use translator::MESSAGE_PREFIX;

#[cfg(test)]
mod simulation;
