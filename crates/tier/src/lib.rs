//! The bookkeeping of the storage tier: values in append-only segment files, the bytes that are still in use, compaction
//! plans, and the reads that requests wait for. It knows no record, no thread, no clock and no real file.
//!
//! Nothing is ever synced, and no file is read after a restart: RDB files and the AOF remain the durable copies.

pub mod disk;
pub mod entry;
mod pins;
mod reads;
mod storage;
#[cfg(test)]
mod tests;

pub use entry::{Address, Batch, Entry};
pub use pins::Pins;
pub use reads::{Claim, Read, Reads, Waiter};
pub use storage::{Compaction, Location, Placed, ReadError, Storage, Usage, WriteError};
