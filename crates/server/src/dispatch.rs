//! From a session and a request to a typed [`outcome::Outcome`]: the gates, then the command, then its statistics.
//! [`runner::CommandRunner::run`] is the entry. Dispatch reads no socket, and imports neither `worker` nor `control`.

pub mod admission;
pub mod audit;
pub mod databases;
pub mod fetching;
pub mod forwarding;
pub mod gates;
pub mod health;
pub mod limits;
pub mod listings;
pub mod long;
mod lookups;
pub mod multi_slot;
pub mod order;
pub mod outcome;
mod ports;
pub mod queue;
pub mod recorder;
pub mod rights;
pub mod routing;
pub mod runner;
pub mod running;
pub mod simple;
pub mod subcommands;

#[cfg(test)]
pub(crate) mod tests;
