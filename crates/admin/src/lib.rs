//! Talks to running nodes: discovery, plans, backup and restore. It must never know the server's internals or the terminal.
//!
//! - [`Connection`] and [`Pool`]: blocking connections with login, TLS and timeouts.
//! - [`Survey`]: the state of a whole cluster, found from any one address by [`Pool::survey`].
//! - [`plan`]: the steps that lead from one layout to another, without I/O.
//! - [`operation`]: the commands that confirm and take such steps.
//! - [`apply`]: the command that brings a cluster to a declared state.
//! - [`backup`] and [`restore`]: the two commands that move all data between a cluster and a folder or a bucket.
//! - [`concerns`]: which options follow a cache to other servers.
//! - [`indexes`]: the search indexes of a server, for backups and imports.
//! - [`keys`]: what fills a cache, by key prefix.
//! - [`why`] and [`misses`]: what became of a key, and why reads miss.
//! - [`database_advice`]: which databases to leave unsharded.
//! - [`regions`]: the commands that join servers and clusters into active-active regions.

pub mod apply;
pub mod backup;
pub mod concerns;
pub mod database_advice;
mod definitions;
mod discovery;
pub mod eviction_rules;
pub mod incomplete;
pub mod indexes;
mod info;
mod kept;
pub mod keys;
mod memory;
pub mod misses;
mod module_types;
pub mod observers;
pub mod operation;
pub mod plan;
mod pool;
mod proxies;
pub mod regions;
pub mod replies;
mod report;
pub mod restore;
pub mod saving;
pub mod slow_log;
mod standalone;
pub mod storage;
mod survey;
mod traffic;
pub mod why;

pub use definitions::is_secret_option;
pub use info::Info;
pub use kept::KeptFigures;
pub use larder_cluster::layout::Address;
pub use larder_protocol::response::Value;
pub use larder_remote::{Access, Cause, Connection, Error};
pub use pool::Pool;
pub use survey::{NodeState, Survey};
