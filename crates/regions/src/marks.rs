//! How far the data of each slot is known to be complete. Marks belong to the data: they are saved, replicated and moved
//! with it, and they are reset when it is lost.
//!
//! `have` says up to which stamp a slot holds every region's writes, and `settled` up to which stamp every region does. Both
//! are reset before data is dropped, because they would make other regions drop it too.

use crate::bytes::{Malformed, Reader, put_word, require};
use crate::slot_map::{SlotMap, Slots};
use crate::stamp::Stamp;

const VERSION: u8 = 1;

/// The marks of one slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// Every write of any region up to this stamp has been merged here.
    pub have: Stamp,
    /// Every region has the writes up to this stamp, so their tombstones may be forgotten.
    pub settled: Stamp,
}

impl Mark {
    /// The marks of a stale slot after its repair by a region with this `settled` mark.
    #[must_use]
    pub fn raised_to(self, settled: Stamp) -> Mark {
        Mark { have: self.have.max(settled), settled: self.settled.max(settled) }
    }
}

/// The marks of all slots.
pub type Marks = SlotMap<Mark>;

/// New marks for some slots, in the form in which they are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarksUpdate {
    /// The [`Settings::identity`](crate::Settings::identity) of the region. Marks mean nothing in another region.
    pub identity: u64,
    /// The slots whose marks are replaced.
    pub slots: Slots,
    /// The new marks.
    pub marks: Marks,
}

impl MarksUpdate {
    /// Replaces the marks of the slots.
    pub fn apply(&self, marks: &mut Marks) {
        let new = self.marks.zip(&self.slots, |mark, chosen| chosen.then_some(mark));
        *marks = marks.zip(&new, |old, new| new.unwrap_or(old));
    }

    /// The stored form.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        put_word(&mut out, self.identity);
        self.slots.put(&mut out);
        self.marks.encode(&mut out, |out, mark| {
            // `decode` refuses such a mark, and with it the file or the stream that holds it.
            assert!(mark.settled <= mark.have, "a slot has all writes that have settled");
            put_word(out, mark.have.0);
            put_word(out, mark.settled.0);
        });
        out
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<MarksUpdate, Malformed> {
        let mut input = Reader(bytes);
        require(input.byte()? == VERSION)?;
        let (identity, slots) = (input.u64_le()?, Slots::read(&mut input)?);
        let marks = Marks::decode(&mut input, |input| {
            let mark = Mark { have: Stamp(input.u64_le()?), settled: Stamp(input.u64_le()?) };
            require(mark.settled <= mark.have).map(|()| mark)
        })?;
        input.finish(MarksUpdate { identity, slots, marks })
    }
}
