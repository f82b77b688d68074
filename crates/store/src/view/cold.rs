//! How a view reaches cold values. Before a command runs, the values of its keys take the place of their stubs, so handlers
//! see ordinary records. A value that was only read gets its stub back afterwards, which spares the disk a second write.

use larder_tier::Address;

use super::{EventClass, Impact, Spot, View, What, WrongType, locked};
use crate::cold::{self, Unreadable};
use crate::keyspace::DbIndex;
use crate::record::{Readable, Record, RecordRef};
use crate::value::Hash;

/// The stubs of the values that were brought into memory for one command.
#[must_use]
pub struct Lent {
    stubs: Vec<Record>,
    db: DbIndex,
    hits_before: u64,
}

impl View<'_> {
    /// Whether the value of a key is on disk, even if the key is due.
    pub fn is_cold(&mut self, key: &[u8]) -> bool {
        self.stored(key).and_then(|spot| self.at(spot)).is_some_and(RecordRef::is_cold)
    }

    /// Brings the values of these keys into memory. They stay there unless the result goes to [`View::give_back`].
    ///
    /// # Errors
    /// If one is not available. All values are where they were then.
    pub fn lend<'b>(&mut self, keys: impl Iterator<Item = &'b [u8]>) -> Result<Lent, Unreadable> {
        let mut lent = Lent { stubs: Vec::new(), db: self.db, hits_before: self.tally.hits };
        self.reset_impact();
        for key in keys {
            let Some(spot) = self.stored(key) else { continue };
            match self.thaw(spot) {
                Ok(stub) => lent.stubs.extend(stub),
                Err(reason) => {
                    self.give_back(lent);
                    return Err(reason);
                }
            }
        }
        Ok(lent)
    }

    /// Puts the stubs back, unless the command has changed something, or has read a value for the second time.
    pub fn give_back(&mut self, Lent { stubs, db, hits_before }: Lent) {
        if stubs.is_empty() {
            return;
        }
        let (source, count) = (cold::source(), stubs.len() as u64);
        let (home, mut returned) = (std::mem::replace(&mut self.db, db), 0);
        for mut stub in stubs {
            let Some(spot) = self.stored(stub.key()) else { continue };
            let Some(record) = self.at(spot).filter(|record| !record.is_cold()) else { continue };
            let was_read = stub.as_ref().stub().is_some_and(|stub| stub.was_read);
            if self.impact != Impact::Unchanged
                || record.deadline() != stub.deadline()
                || record.note().is_some() != stub.as_ref().note().is_some()
                || record.get::<Hash>().is_some_and(Hash::is_being_saved)
                || (was_read && !self.no_touch && source.has_room())
            {
                returned += 1;
                continue;
            }
            stub.as_mut().copy_bits(record);
            stub.as_mut().set_was_read(was_read || !self.no_touch);
            self.swap_record(spot, stub);
        }
        self.db = home;
        source.count_use(count.min(self.tally.hits - hits_before), returned);
    }

    /// Why a value was taken for absent, or for one of another type, since the last call. A caller that may meet a value
    /// which was not [lent](View::lend) must ask before it acts on what it has read.
    pub fn take_unreadable(&mut self) -> Option<Unreadable> {
        self.strayed &= self.unreadable.is_none() || self.has_refused_write;
        self.unreadable.take()
    }

    /// Takes back the hits and misses of a command that gave up for a cold value, because it will run again.
    pub fn forget_reads(&mut self) {
        (self.tally.hits, self.tally.misses) = (0, 0);
        if !self.events.is_nothing() {
            self.events
                .changes
                .retain(|it| !matches!(it.what, What::Event(EventClass::KeyMiss, _)));
        }
    }

    /// Deletes a key whose stub has this address, and reports that as it does an eviction. False if there is no such key.
    pub fn remove_damaged(&mut self, key: &[u8], address: Address) -> bool {
        let Some(spot) = self.stored(key) else { return false };
        if self.at(spot).and_then(RecordRef::cold_address) != Some(address) {
            return false;
        }
        self.remove_at(spot, key, crate::key_history::Reason::Damaged);
        self.tell_gone(key, false);
        self.signal(key, EventClass::Generic, "del");
        true
    }

    /// Makes sure that a value is in memory, for a key that the command has not declared.
    #[inline]
    pub(super) fn warm(&mut self, spot: Spot) -> Result<(), WrongType> {
        if self.at(spot).is_some_and(RecordRef::is_cold) { self.warm_now(spot) } else { Ok(()) }
    }

    #[cold]
    fn warm_now(&mut self, spot: Spot) -> Result<(), WrongType> {
        self.thaw(spot).map(drop).map_err(|reason| self.fail(reason))
    }

    /// Reads a cold value into the view's own copy.
    #[cold]
    pub(super) fn plain_copy(&mut self, spot: Spot) -> Option<Readable<'_>> {
        match self.at(spot)?.loaded() {
            Ok(record) => Some(record.into_readable(&mut self.decompressed)),
            Err(reason) => {
                self.fail(reason);
                None
            }
        }
    }

    fn fail(&mut self, reason: Unreadable) -> WrongType {
        // The execution of a command checks only the one flag.
        (self.unreadable, self.strayed) = (Some(reason), true);
        WrongType
    }

    /// Replaces a stub by its record, and returns the stub.
    fn thaw(&mut self, spot: Spot) -> Result<Option<Record>, Unreadable> {
        let Some(stub) = self.at(spot).filter(|record| record.is_cold()) else { return Ok(None) };
        let record = stub.loaded()?;
        Ok(Some(self.swap_record(spot, record)))
    }

    fn swap_record(&mut self, spot: Spot, record: Record) -> Record {
        let table = &mut locked(&mut self.guards, spot.guard).2.table;
        table.replace(spot.place, record, table.mark(spot.place))
    }

    /// Finds a record without deleting it if it is due.
    fn stored(&mut self, key: &[u8]) -> Option<Spot> {
        let at = self.locate(key);
        let guard = self.guard(at.slot)?;
        let place = self.guards.get(guard)?.2.table.find(at.hash, key)?;
        Some(Spot { guard, place, hash: at.hash })
    }
}
