//! Seeded runs against the four promises of `architecture/failover.md`, and against those of no-loss mode.
//!
//! A seed draws a cluster, its mode (votes, keepers or no-loss), and then rounds of overlapping faults. Every node runs the
//! production core. Unlike `sim::world`, this world has connections that keep their order and hold data back during a cut,
//! replication that takes time, files with unsynced tails, and processes that load. The promises are checked after every step,
//! and healing after every round.
//!
//! Steps of the time of day do not reach the core, so the tests of the program cover them.

mod acknowledgements;
mod audit;
mod bus;
mod checks;
mod clients;
mod diverging;
mod faults;
mod journal;
mod machine;
mod moves;
mod network;
mod no_loss_checks;
mod no_loss_disks;
mod no_loss_races;
mod no_loss_rounds;
mod pending;
mod restarts;
mod rounds;
mod setup;
mod slow_disks;
mod streams;
mod tests;
mod unresponsive;
mod variants;
mod votes;
mod without_aof;
mod world;
