//! Reads runs of neighbouring buckets, for eviction. In a run, the first bucket follows the last.

use std::ops::Range;

use super::{ADDRESS, Place, Table, mark_of, prefetch};
use crate::record::RecordRef;

/// Finds a record again after its table was unlocked, without its key. It may find a newer record in the same memory instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    bucket: usize,
    word: u64,
}

/// The marks from one to another, inclusive.
#[derive(Clone, Copy)]
pub(crate) struct Marks(pub u8, pub u8);

impl Marks {
    pub const ALL: Marks = Marks(0, u8::MAX);

    #[inline]
    fn has(self, mark: u8) -> bool {
        mark.wrapping_sub(self.0) <= self.1 - self.0
    }
}

impl Table {
    fn run(&self, buckets: Range<usize>) -> impl Iterator<Item = usize> + use<> {
        let all = self.buckets();
        buckets.take(all).map(move |index| if index < all { index } else { index % all })
    }

    /// Asks the processor to fetch a run of buckets.
    #[inline]
    pub(crate) fn prefetch_buckets(&self, buckets: Range<usize>) {
        for index in self.run(buckets) {
            prefetch(std::ptr::from_ref(self.bucket(index)).cast());
        }
    }

    /// Asks the processor to fetch the heads of the records in a run that have one of these marks.
    #[inline]
    pub(crate) fn prefetch_heads(&self, buckets: Range<usize>, marks: Marks) {
        for index in self.run(buckets) {
            self.bucket(index).iter().for_each(|word| {
                if marks.has(mark_of(word)) {
                    let at = std::ptr::with_exposed_provenance::<u8>((word & ADDRESS) as usize);
                    prefetch(at);
                    // The deadline may lie in the next cache line.
                    prefetch(at.wrapping_add(19));
                }
            });
        }
    }

    /// Visits the records in a run that have one of these marks. Returns how many others have one of the `counted` marks.
    #[inline]
    pub(crate) fn sample(
        &self,
        buckets: Range<usize>,
        [marks, counted]: [Marks; 2],
        mut visit: impl FnMut(RecordRef<'_>, Place, Identity),
    ) -> usize {
        let mut others = 0;
        for bucket in self.run(buckets) {
            self.bucket(bucket).iter().enumerate().for_each(|(at, word)| {
                if marks.has(mark_of(word)) {
                    let place = Place { bucket, word: at };
                    visit(self.at(place), place, Identity { bucket, word });
                } else {
                    others += usize::from(counted.has(mark_of(word)));
                }
            });
        }
        others
    }

    /// The record at a place, and the means to find it again.
    pub(crate) fn identify(&self, place: Place) -> Option<(RecordRef<'_>, Identity)> {
        let word = self.bucket(place.bucket).iter().nth(place.word)?;
        Some((self.at(place), Identity { bucket: place.bucket, word }))
    }

    /// The record, unless it has gone or moved since.
    #[inline]
    pub(crate) fn recognize(&self, Identity { bucket, word }: Identity) -> Option<RecordRef<'_>> {
        if bucket >= self.buckets() {
            return None;
        }
        let (at, _) = self.bucket(bucket).find(word >> 56, |other| other == word)?;
        Some(self.at(Place { bucket, word: at }))
    }
}
