//! A simulated cluster: the production state machines on a network, clocks and disks that follow from one seed. A run that fails
//! is repeated to the bit by its seed.
//!
//! - `LARDER_SIM_SEEDS=5000 cargo test -p larder-cluster --release sim` tries more seeds than the ordinary test does, from
//!   `LARDER_SIM_FIRST` on.
//! - `LARDER_SIM_SEED=17 cargo test -p larder-cluster sim -- --nocapture` repeats one and prints its log.

mod account;
mod checks;
mod crashes;
mod data;
mod faults;
mod fencing;
mod gossip;
mod imports;
mod joining;
mod keepers;
mod large;
mod node;
mod promises;
mod replication;
mod restarts;
mod scenarios;
mod services;
mod sickness;
mod stories;
mod succession;
mod upkeep;
mod world;
