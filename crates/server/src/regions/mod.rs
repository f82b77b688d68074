//! This server as a region. The crate `regions` has the rules, and the engine keeps the states of keys. This runtime adds the
//! threads, the sockets and the settings file:
//!
//! - [`host`]: the runtime's state;
//! - `primary`: the data as links see it;
//! - `timekeeper`: the thread that advances the marks and collects tombstones;
//! - `evictions`: reports of reads, and dropping the tombstones of evictions;
//! - [`invalidations`]: invalidations by tag or pattern, and flushes;
//! - `time`: steps of the wall clock;
//! - `access`, `dialer`, `outgoing`, [`incoming`], `wire`: finding the servers of other regions, and both ends of a link;
//! - `file`: regions.conf;
//! - [`claim`]: whether this server is the region that its files name;
//! - [`setup`]: changes of the settings;
//! - [`status`]: the figures for INFO.

mod access;
pub mod claim;
mod dialer;
mod evictions;
mod file;
pub mod host;
pub mod incoming;
pub mod invalidations;
mod outgoing;
mod primary;
pub mod setup;
pub mod status;
mod time;
mod timekeeper;
mod wire;

pub use self::claim::begin;
pub use self::file::save;
pub use self::setup::tick;
