//! What the checks share with the measurements of `larder-measure`: common options, and presets of the test kit.

pub mod memcached;
mod options;
pub mod postgres;
pub mod reference;
pub mod servers;
pub mod transport;

pub use options::{Subject, is_chosen, positive};
