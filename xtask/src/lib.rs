//! What the task runner shares with the checks and measurements of `larder-checks`.

pub mod foreign;
