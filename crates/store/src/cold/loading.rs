//! Turns stubs into readable records, one at a time or in bulk. The stubs stay where they are.

use std::cmp::Reverse;
use std::sync::Arc;

use super::{SORTED_TOGETHER, Unreadable, source};
use crate::record::{Readable, Record, RecordRef};

/// Shows the values of many records in any order. It puts the cold ones off, and reads them in bulk.
#[derive(Default)]
pub struct BulkReader {
    stubs: Vec<StubCopy>,
    failure: Option<Unreadable>,
}

impl BulkReader {
    /// Shows a record, now or in a later call.
    pub fn add(&mut self, record: RecordRef<'_>, see: &mut dyn FnMut(Readable<'_>)) {
        if !record.is_cold() {
            return record.with_resident(see);
        }
        self.stubs.push(StubCopy::new(record.copy_as(record.key())));
        if self.stubs.len() >= SORTED_TOGETHER {
            self.flush(see);
        }
    }

    /// Shows the rest.
    ///
    /// # Errors
    /// If a value was left out because it is not available.
    pub fn finish(mut self, see: &mut dyn FnMut(Readable<'_>)) -> Result<(), Unreadable> {
        self.flush(see);
        self.failure.map_or(Ok(()), Err)
    }

    fn flush(&mut self, see: &mut dyn FnMut(Readable<'_>)) {
        self.stubs.sort_by_cached_key(|stub| Reverse(stub.as_ref().cold_address()));
        while !self.stubs.is_empty() {
            let part = take_part(&mut self.stubs, usize::MAX, StubCopy::as_ref);
            load_sorted(part.iter().map(StubCopy::as_ref), |_, loaded| match loaded {
                Ok(record) => see(record),
                Err(reason) => self.failure = Some(reason),
            });
        }
    }
}

/// The copy of a stub whose value is about to be read. If it counted like a key, a snapshot could make the tier look full.
#[derive(Debug)]
pub(crate) struct StubCopy(Record);

impl StubCopy {
    pub fn new(copy: Record) -> StubCopy {
        let copy = StubCopy(copy);
        copy.count(true);
        copy
    }

    pub fn as_ref(&self) -> RecordRef<'_> {
        self.0.as_ref()
    }

    pub fn key(&self) -> &[u8] {
        self.0.key()
    }

    fn count(&self, is_copy: bool) {
        let Some(address) = self.as_ref().cold_address() else { unreachable!("it is a stub") };
        source().count_as_copy(address, self.as_ref().footprint(), is_copy);
    }
}

impl Drop for StubCopy {
    fn drop(&mut self) {
        self.count(false);
    }
}

/// Takes stubs from the end of a list, as many as are read in one go.
pub(crate) fn take_part<T>(
    stubs: &mut Vec<T>,
    count_max: usize,
    stub_of: fn(&T) -> RecordRef<'_>,
) -> Vec<T> {
    const PART_BYTES: usize = 2 << 20;
    let (mut part, mut bytes) = (Vec::new(), 0);
    while bytes < PART_BYTES
        && part.len() < count_max
        && let Some(next) = stubs.pop()
    {
        bytes += stub_of(&next).total_usage();
        part.push(next);
    }
    part
}

/// Reads the values of stubs that are sorted by address, and shows each with its position.
pub(crate) fn load_sorted<'a>(
    records: impl Iterator<Item = RecordRef<'a>>,
    mut see: impl FnMut(usize, Result<Readable<'_>, Unreadable>),
) {
    let with_stub = |record: RecordRef<'a>| {
        (record, record.stub().unwrap_or_else(|| unreachable!("only stubs are put off")))
    };
    let stubs: Vec<_> = records.map(with_stub).collect();
    if stubs.is_empty() {
        return;
    }
    let entries: Vec<_> = stubs.iter().map(|(record, stub)| (record.key(), stub.address)).collect();
    let values = source().read_sorted(&entries);
    assert_eq!(values.len(), stubs.len(), "no key is left out");
    for (at, ((record, stub), value)) in stubs.into_iter().zip(values).enumerate() {
        match value.and_then(|bytes| record.thawed(stub, &Arc::new(bytes))) {
            Ok(record) => record.as_ref().with_resident(|plain| see(at, Ok(plain))),
            Err(reason) => see(at, Err(reason)),
        }
    }
}

impl RecordRef<'_> {
    /// A copy of the record with its value in memory.
    #[cold]
    pub(crate) fn loaded(self) -> Result<Record, Unreadable> {
        let Some(stub) = self.stub() else { unreachable!("only a stub is loaded") };
        let mut record = Err(Unreadable::Disk);
        source().read(self.key(), stub.address, &mut |it| record = self.thawed(stub, it))?;
        record
    }
}
