//! Seeded runs against the four promises of `architecture/failover.md`.
//!
//! A seed draws a cluster with keepers and AOFs, and then rounds of overlapping faults. Unlike `sim::world`, this world has
//! connections that keep their order and hold data back during a cut, replication that takes time, files with unsynced tails, and
//! processes that load. The promises are checked after every step, and healing after every round.
//!
//! Steps of the time of day do not reach the core, so the tests of the program cover them. No-loss mode has `sim::no_loss`.

mod audit;
mod bus;
mod checks;
mod faults;
mod machine;
mod network;
mod restarts;
mod rounds;
mod slow_disks;
mod streams;
mod tests;
mod world;
