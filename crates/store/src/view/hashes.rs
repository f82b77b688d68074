//! Changing a hash in place, while the database keeps count of the hashes that have fields with a deadline.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicI64, Ordering};

use super::{Edit, View, WrongType};
use crate::record::RecordRef;
use crate::value::Hash;

/// A hash that is being changed. Dropping it updates the database's count.
pub struct HashMut<'v> {
    hash: Edit<'v, Hash>,
    had_deadlines: bool,
    count: Option<&'v AtomicI64>,
}

impl<'v> HashMut<'v> {
    #[inline]
    pub(super) fn new(hash: Edit<'v, Hash>, count: Option<&'v AtomicI64>) -> HashMut<'v> {
        HashMut { had_deadlines: hash.earliest_expiry().is_some(), hash, count }
    }

    /// As [`Edit::unchanged_if`].
    #[inline]
    pub fn unchanged_if(&mut self, is_unchanged: bool) {
        self.hash.unchanged_if(is_unchanged);
    }
}

impl Deref for HashMut<'_> {
    type Target = Hash;

    #[inline]
    fn deref(&self) -> &Hash {
        &self.hash
    }
}

impl DerefMut for HashMut<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Hash {
        &mut self.hash
    }
}

impl Drop for HashMut<'_> {
    #[inline]
    fn drop(&mut self) {
        let has_deadlines = self.hash.earliest_expiry().is_some();
        if let Some(count) = self.count.filter(|_| has_deadlines != self.had_deadlines) {
            count.fetch_add(if has_deadlines { 1 } else { -1 }, Ordering::Relaxed);
        }
    }
}

impl View<'_> {
    /// Like `write`, for a hash. Commands change hashes only through this and `write_or_create_hash`.
    ///
    /// # Errors
    /// `WrongType` if the key holds another type.
    #[inline]
    pub fn write_hash<'v>(&'v mut self, key: &'v [u8]) -> Result<Option<HashMut<'v>>, WrongType> {
        let count = self.keyspace.expiring_hashes_counter(self.db);
        Ok(self.write(key)?.map(|hash| HashMut::new(hash, count)))
    }

    /// Like `write_or_create`, for a hash.
    ///
    /// # Errors
    /// `WrongType` if the key holds another type.
    #[inline]
    pub fn write_or_create_hash<'v>(&'v mut self, key: &'v [u8]) -> Result<HashMut<'v>, WrongType> {
        let count = self.keyspace.expiring_hashes_counter(self.db);
        Ok(HashMut::new(self.write_or_create(key)?, count))
    }

    /// Counts a record that enters the database (`change` is 1) or leaves it (-1).
    #[inline]
    pub(super) fn count_hash(&self, record: RecordRef<'_>, change: i64) {
        if record.get::<Hash>().is_some_and(|hash| hash.earliest_expiry().is_some())
            && let Some(count) = self.keyspace.expiring_hashes_counter(self.db)
        {
            count.fetch_add(change, Ordering::Relaxed);
        }
    }
}
