//! Cold values: those that lie in the storage tier, while their keys stay in memory as stubs (`record::stub`). The store
//! reaches the disk only through the process's [`Source`].
//!
//! Moving a value changes no key, so neither snapshots, the journal nor subscribers learn of it. Every way to a value reads a
//! cold one through the source, so a reader that did not fetch it ahead is slow but gets the right bytes, or an error.

mod loading;
mod moving;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};

use larder_base::hash::KeyHasher;
use larder_tier::Address;

pub use self::loading::BulkReader;
pub(crate) use self::loading::{StubCopy, load_sorted, take_part};
pub use self::moving::{Admission, Presence, Sweep};

/// Stubs that a reader of many values sorts together. The more there are, the more of them are neighbours on disk.
pub(crate) const SORTED_TOGETHER: usize = 32 << 10;

/// From this size on, a string goes to disk and comes back without a copy.
pub const SHARED_BYTES_MIN: usize = 1 << 20;

static SOURCE: OnceLock<Arc<dyn Source>> = OnceLock::new();

/// Why a cold value is not available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// The disk has failed, or did not answer.
    Disk,
    /// The bytes on disk are not those that were written.
    Damaged,
}

impl std::fmt::Display for Unreadable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Unreadable::Disk => {
                "The value cannot be read from the storage tier. Check the disk of 'storage-provider', and try again"
            }
            Unreadable::Damaged => {
                "The value is damaged in the storage tier, and its key will be deleted"
            }
        })
    }
}

impl std::error::Error for Unreadable {}

/// The sizes of one cold key.
#[derive(Clone, Copy, Debug)]
pub struct Footprint {
    /// Its record in memory.
    pub stub_bytes: usize,
    /// Its value, uncompressed.
    pub value_bytes: usize,
}

/// The storage tier, as stubs need it.
pub trait Source: Send + Sync {
    /// A stub with this address was created or copied.
    fn retain(&self, address: Address, footprint: Footprint);

    /// Such a stub was dropped.
    fn release(&self, address: Address, footprint: Footprint);

    /// A stub that was retained is only a reader's copy, or ends being one. Such a copy keeps its entry on disk, but is no
    /// further key and takes no further room.
    fn count_as_copy(&self, address: Address, footprint: Footprint, is_copy: bool);

    /// Lends the value of an entry. It waits for the disk unless the value was fetched ahead.
    ///
    /// # Errors
    /// If the value is not available. `take` is not called then.
    fn read(
        &self,
        key: &[u8],
        address: Address,
        take: &mut dyn FnMut(&Arc<Vec<u8>>),
    ) -> Result<(), Unreadable>;

    /// Reads the values of many entries, which are sorted by address, and returns a result for each.
    fn read_sorted(&self, entries: &[(&[u8], Address)]) -> Vec<Result<Vec<u8>, Unreadable>>;

    /// The hasher with which a hash that is not packed is built again.
    fn hasher(&self) -> KeyHasher;

    /// Whether a value that is read for the second time should stay in memory.
    fn has_room(&self) -> bool;

    /// Counts the cold values that a command has used: those that were hits of reads, and those that stay in memory.
    fn count_use(&self, hits: u64, returned: u64);
}

/// Sets the source for all keyspaces of the process. False if there is one already.
pub fn install(source: Arc<dyn Source>) -> bool {
    SOURCE.set(source).is_ok()
}

pub(crate) fn source() -> &'static dyn Source {
    &**SOURCE.get().unwrap_or_else(|| unreachable!("there is no stub without a source"))
}
