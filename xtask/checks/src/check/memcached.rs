//! The checks of the memcached port.

pub mod clients;
pub mod differential;
pub mod generator;
