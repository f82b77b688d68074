//! No-loss mode, simulated. Each node runs the production agent, ledger and permit, and both ends of the production replication
//! link. Messages and streams are in flight, disks have an unsynced tail, and clock rates differ. The bus and the membership
//! state machine are left out, which makes a run cheap; `sim::keepers` runs those.
//!
//! `LARDER_SIM_SEEDS=10000 cargo test --release -p larder-cluster no_loss_survives` tries more seeds, and `LARDER_SIM_SEED`
//! repeats one with its log. `LARDER_SIM_FLAWS` names the broken variants that `every_broken_variant_is_caught` is to try.

mod clients;
mod disks;
mod faults;
mod machine;
mod moves;
mod streams;
mod tests;
mod world;
