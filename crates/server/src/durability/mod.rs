//! What survives, and what others follow: the journal of effects, and who reads it. It knows no command
//! and no layout of values.

pub mod aof;
pub mod aof_base;
pub mod aof_files;
pub mod aof_lending;
pub mod aof_load;
pub(crate) mod aof_log;
pub mod aof_state;
pub mod apply;
pub mod cut;
pub mod data_folder;
pub mod databases;
pub mod definitions;
pub mod files;
pub mod folder_state;
pub mod fsync;
pub mod gate;
pub mod host;
pub mod incomplete;
pub mod last_backup;
pub mod leftovers;
pub mod marks;
mod pace;
pub mod point;
mod predecessor;
pub mod progress;
pub mod rdb_file;
pub mod received;
pub mod region_state;
mod rewrite;
pub mod save;
pub mod save_state;
mod staged;

pub use larder_engine::{changed, journal, record};
