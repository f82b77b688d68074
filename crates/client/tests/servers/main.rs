//! The client against real servers (alone, with replicas, as a cluster) and against mocks that misbehave. The servers
//! are Larder's, unless the variable `SERVER` names another program.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    reason = "tests, helpers included"
)]

mod api;
mod cache;
mod cluster;
mod dead_letters;
mod driver;
mod endure;
mod larder_only;
mod leases;
mod logins;
mod mock;
mod near;
mod outages;
mod queue;
mod races;
mod regions;
mod released;
mod reshard;
mod sentinel;
mod shards;
mod support;
mod tags;
#[cfg(feature = "tls")]
mod tls;
mod values;
mod wait;
mod zones;
