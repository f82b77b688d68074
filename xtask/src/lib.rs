//! What the task runner shares with the checks and the measurements.

pub mod foreign;
