//! The form in which marks and invalidations are saved, replicated and moved with their slots.

use crate::bytes::{Malformed, Reader, put_word, require};
use crate::invalidations::Invalidations;
use crate::marks::{Evicted, Mark, Marks};
use crate::slot_map::Slots;
use crate::stamp::Stamp;

const VERSION: u8 = 1;
/// The version with eviction marks and invalidations, which only the third rules produce.
const VERSION_THIRD: u8 = 2;

/// New marks for some slots, in the form in which they are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarksUpdate {
    /// The [`Settings::identity`](crate::Settings::identity) of the region. Marks mean nothing in another region.
    pub identity: u64,
    /// The slots whose marks are replaced.
    pub slots: Slots,
    /// The new marks.
    pub marks: Marks,
    /// Invalidations to add to the known ones, in any slots.
    pub invalidations: Invalidations,
}

impl MarksUpdate {
    /// Replaces the marks of the slots.
    pub fn apply(&self, marks: &mut Marks) {
        let new = self.marks.zip(&self.slots, |mark, chosen| chosen.then_some(mark));
        *marks = marks.zip(&new, |old, new| new.unwrap_or(old));
    }

    /// The stored form.
    pub fn encode(&self) -> Vec<u8> {
        let is_third = !self.invalidations.is_empty()
            || self.marks.runs().any(|(_, mark)| mark.evicted != Evicted::default());
        let mut out = vec![if is_third { VERSION_THIRD } else { VERSION }];
        put_word(&mut out, self.identity);
        self.slots.put(&mut out);
        self.marks.encode(&mut out, |out, mark| {
            // `decode` refuses such a mark, and with it the file or the stream that holds it.
            assert!(mark.settled <= mark.have, "a slot has all writes that have settled");
            put_word(out, mark.have.0);
            put_word(out, mark.settled.0);
            if is_third {
                put_word(out, mark.evicted.with_ttl.0);
                put_word(out, mark.evicted.without_ttl.0);
            }
        });
        if is_third {
            self.invalidations.encode(&mut out);
        }
        out
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<MarksUpdate, Malformed> {
        let mut input = Reader(bytes);
        let version = input.byte()?;
        require(matches!(version, VERSION | VERSION_THIRD))?;
        let is_third = version == VERSION_THIRD;
        let (identity, slots) = (input.u64_le()?, Slots::read(&mut input)?);
        let marks = Marks::decode(&mut input, |input| {
            let mut stamp = || input.u64_le().map(Stamp);
            let mut mark = Mark { have: stamp()?, settled: stamp()?, ..Mark::default() };
            if is_third {
                mark.evicted = Evicted { with_ttl: stamp()?, without_ttl: stamp()? };
            }
            require(mark.settled <= mark.have).map(|()| mark)
        })?;
        let invalidations = is_third.then(|| Invalidations::read(&mut input)).transpose()?;
        let invalidations = invalidations.unwrap_or_default();
        input.finish(MarksUpdate { identity, slots, marks, invalidations })
    }
}
