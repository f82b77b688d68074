//! Invalidations by tag or pattern. They concern every slot, so they cannot travel as the tombstone of one key. Each region keeps a
//! log of them beside its marks: for each origin and selector, the stamp of the newest one in each slot.
//!
//! A receiver runs an entry only in the slots in which it is newer than the log. So the regions may have any shards, slots may
//! move, and a new link repeats nothing. An entry is forgotten once it has settled.

use std::collections::BTreeMap;

use crate::bytes::{Malformed, Reader, put_bytes, put_list, put_word, require};
use crate::marks::Marks;
use crate::slot_map::{SlotMap, Slots};
use crate::stamp::{RegionId, Stamp};
use crate::variant::Variant;

/// The `invalidate` keys that an invalidation deletes. The bytes are a [name](crate::name_of), which holds their database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Selector {
    /// Those whose names match this glob pattern.
    Pattern(Vec<u8>),
    /// The cache entries with this tag.
    Tag(Vec<u8>),
}

/// A log of invalidations, or a part of one. No entry is without a stamp.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Invalidations(BTreeMap<(RegionId, Selector), SlotMap<Stamp>>);

impl Invalidations {
    /// The entry for an invalidation that has run in these slots. `stamp` issues a stamp above that of the entry it replaces.
    #[must_use]
    pub fn entry(
        &self,
        (own, selector): (RegionId, Selector),
        slots: &Slots,
        stamp: impl FnOnce(Stamp) -> Stamp,
    ) -> Invalidations {
        let name = (own, selector);
        let earlier = self.0.get(&name).and_then(|stamps| stamps.runs().map(|run| run.1).max());
        let mut stamps = SlotMap::default();
        stamps.set(slots, stamp(earlier.unwrap_or_default()));
        Invalidations::of([(name, stamps)])
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The selector of each entry, and its slots.
    pub fn iter(&self) -> impl Iterator<Item = (&Selector, Slots)> {
        self.0.iter().map(|((_, selector), stamps)| (selector, stamps.map(|it| it != Stamp::NONE)))
    }

    /// The slots of all entries.
    pub fn slots(&self) -> Slots {
        self.iter().fold(Slots::default(), |all, (_, slots)| all.zip(&slots, |a, b| a || b))
    }

    /// The newest stamp.
    pub fn newest(&self) -> Stamp {
        self.0.values().flat_map(SlotMap::runs).map(|run| run.1).max().unwrap_or_default()
    }

    /// Adds the entries of another log.
    pub fn merge(&mut self, other: &Invalidations) {
        for (name, stamps) in &other.0 {
            let known = self.0.entry(name.clone()).or_default();
            *known = known.zip(stamps, Stamp::max);
        }
    }

    /// The part that concerns these slots.
    #[must_use]
    pub fn within(&self, slots: &Slots) -> Invalidations {
        let inside = |stamp, is_inside| if is_inside { stamp } else { Stamp::NONE };
        Invalidations::of(self.0.iter().map(|(name, it)| (name.clone(), it.zip(slots, inside))))
    }

    /// The part that began in one region.
    #[must_use]
    pub fn of_region(&self, region: RegionId) -> Invalidations {
        let entries = self.0.iter().filter(|(name, _)| name.0 == region);
        Invalidations::of(entries.map(|(name, stamps)| (name.clone(), stamps.clone())))
    }

    /// The part of `incoming` that has not run where this is the log and these are the marks.
    #[must_use]
    pub fn news(&self, incoming: Invalidations, marks: &Marks) -> Invalidations {
        let mut news = Invalidations::of(incoming.0.into_iter().map(|(name, stamps)| {
            let known = self.0.get(&name).filter(|_| !Variant::RepeatInvalidations.is_on());
            let new = known.map(|known| stamps.zip(known, above)).unwrap_or(stamps);
            (name, new)
        }));
        news.forget(marks);
        news
    }

    /// Forgets what has settled.
    pub fn forget(&mut self, marks: &Marks) {
        self.0.retain(|_, stamps| {
            *stamps = stamps.zip(marks, |stamp, mark| above(stamp, mark.settled));
            has_stamp(stamps)
        });
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let entries: Vec<_> = self.0.iter().collect();
        put_list(out, &entries, |out, ((region, selector), stamps)| {
            let (Selector::Pattern(bytes) | Selector::Tag(bytes)) = selector;
            out.extend([region.get(), u8::from(matches!(selector, Selector::Tag(_)))]);
            put_bytes(out, bytes);
            stamps.encode(out, |out, stamp| put_word(out, stamp.0));
        });
    }

    pub(crate) fn read(input: &mut Reader<'_>) -> Result<Invalidations, Malformed> {
        let entries = input.list(|input| {
            let region = RegionId::new(input.byte()?).ok_or(Malformed)?;
            let selector = match (input.byte()?, input.bytes()?.to_vec()) {
                (0, pattern) => Selector::Pattern(pattern),
                (1, tag) => Selector::Tag(tag),
                _ => return Err(Malformed),
            };
            let stamps = SlotMap::decode(input, |input| input.u64_le().map(Stamp))?;
            require(has_stamp(&stamps)).map(|()| ((region, selector), stamps))
        })?;
        Ok(Invalidations::of(entries))
    }

    fn of(entries: impl IntoIterator<Item = ((RegionId, Selector), SlotMap<Stamp>)>) -> Self {
        Invalidations(entries.into_iter().filter(|(_, stamps)| has_stamp(stamps)).collect())
    }
}

fn above(stamp: Stamp, limit: Stamp) -> Stamp {
    if stamp > limit { stamp } else { Stamp::NONE }
}

fn has_stamp(stamps: &SlotMap<Stamp>) -> bool {
    stamps.runs().any(|(_, stamp)| stamp != Stamp::NONE)
}
