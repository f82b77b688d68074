//! Stamps order the writes of all regions. They come from a hybrid logical clock, which is given the time.

use std::sync::atomic::{AtomicU64, Ordering};

use larder_base::time::Millis;

const REGION_BITS: u32 = 3;
const REGION_MASK: u64 = (1 << REGION_BITS) - 1;
/// The bits below the milliseconds: a counter and the region.
const LOW_BITS: u32 = 20;

/// The number of a region within its group, from 0 to 7.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RegionId(u8);

impl RegionId {
    /// The region with this number, if a stamp has room for it.
    pub fn new(number: u8) -> Option<RegionId> {
        (u64::from(number) <= REGION_MASK).then_some(RegionId(number))
    }

    /// The number.
    pub fn get(self) -> u8 {
        self.0
    }
}

/// The moment of a write: 44 bits of milliseconds, 17 of a counter and 3 of the region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp(pub u64);

impl Stamp {
    /// No write.
    pub const NONE: Stamp = Stamp(0);
    /// The stamp of data that was written before the server became a region.
    pub const OLDEST: Stamp = Stamp(1);

    /// The lowest stamp of a millisecond.
    pub fn at(time: Millis) -> Stamp {
        Stamp(u64::try_from(time.0).unwrap_or(0).min(u64::MAX >> LOW_BITS) << LOW_BITS)
    }

    /// The millisecond of the write.
    pub fn time(self) -> Millis {
        Millis((self.0 >> LOW_BITS).cast_signed())
    }

    /// The region that wrote.
    pub fn region(self) -> RegionId {
        let [low, ..] = (self.0 & REGION_MASK).to_le_bytes();
        RegionId(low)
    }

    /// The lowest stamp above this one.
    #[must_use]
    pub fn successor(self) -> Stamp {
        Stamp(self.0.saturating_add(1))
    }

    /// The stamp that is so many milliseconds older.
    #[must_use]
    pub fn earlier_by(self, ms: u32) -> Stamp {
        Stamp(self.0.saturating_sub(u64::from(ms) << LOW_BITS))
    }
}

/// Issues the stamps of one server. Each exceeds all that it has issued or observed.
#[derive(Debug, Default)]
pub struct Clock(AtomicU64);

impl Clock {
    /// A new stamp, which also exceeds `above`.
    pub fn next(&self, now: Millis, region: RegionId, above: Stamp) -> Stamp {
        let after = |last: u64| {
            let counted = (last.max(above.0) | REGION_MASK).saturating_add(1);
            counted.max(Stamp::at(now).0) & !REGION_MASK | u64::from(region.0)
        };
        let (Ok(last) | Err(last)) =
            self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |last| Some(after(last)));
        Stamp(after(last))
    }

    /// Takes note of a stamp from elsewhere.
    pub fn observe(&self, stamp: Stamp) {
        self.0.fetch_max(stamp.0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_rise_when_the_clock_falls() {
        let (clock, region) = (Clock::default(), RegionId(5));
        let first = clock.next(Millis(1000), region, Stamp::NONE);
        assert_eq!((first.time(), first.region()), (Millis(1000), region));
        let second = clock.next(Millis(900), region, Stamp::NONE);
        assert!(second > first && second.region() == region);
        let foreign = Stamp(Stamp::at(Millis(2000)).0 | 7);
        assert!(clock.next(Millis(900), region, foreign) > foreign);
        clock.observe(Stamp::at(Millis(3000)));
        assert_eq!(clock.next(Millis(900), region, Stamp::NONE).time(), Millis(3000));
    }
}
