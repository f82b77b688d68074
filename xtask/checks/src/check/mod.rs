//! Checks of the real program: beside real servers and clients, under load, after crashes and on failing disks.

pub mod aof_matrix;
pub mod bad_input;
pub mod caching;
pub mod cities;
pub mod clients;
pub mod conformance;
pub mod crash;
pub mod crash_points;
pub mod differential;
pub mod endure;
pub mod faults;
pub mod field_ttl;
pub mod flips;
pub mod forwarding;
pub mod installed;
pub mod manifests;
pub mod memcached;
pub mod monitoring;
pub mod operate;
pub mod propagation;
pub mod rdb_matrix;
pub mod replication;
pub mod restarts;
pub mod sentinel;
pub mod slot_moves;
