//! Stamps order the writes of all regions. They come from a hybrid logical clock, which is given the time.

use std::sync::atomic::{AtomicU64, Ordering};

use larder_base::time::Millis;

/// How far the clocks of two regions may differ.
pub const CLOCK_OFFSET_MS_MAX: i64 = 5000;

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

    /// Whether the stamp is further ahead of `now` than a correct clock of another region can be.
    pub fn is_ahead_of(self, now: Millis) -> bool {
        self.time().since(now) > CLOCK_OFFSET_MS_MAX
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

/// Issues the stamps of one server. Each exceeds all that it has issued or observed, apart from those that a wrong
/// clock has put far ahead.
#[derive(Debug, Default)]
pub struct Clock(AtomicU64);

impl Clock {
    /// A new stamp, which also exceeds `above`. If `above` is far ahead, later stamps need not exceed this one, so a key
    /// that was written under a wrong clock does not move the stamps of all other keys.
    pub fn next(&self, now: Millis, region: RegionId, above: Stamp) -> Stamp {
        let after = |last: u64| {
            let counted = (last | REGION_MASK).saturating_add(1);
            counted.max(Stamp::at(now).0) & !REGION_MASK | u64::from(region.0)
        };
        let observed = if above.is_ahead_of(now) { 0 } else { above.0 };
        let advance = |last: u64| Some(after(last.max(observed)));
        let (Ok(last) | Err(last)) =
            self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, advance);
        Stamp(after(last.max(above.0)))
    }

    /// Returns to `now` from a time far ahead, but not below `have`, the highest mark. That is the state after a restart.
    /// Another region must have confirmed `now`, and no stamp may be issued meanwhile.
    pub fn rewind(&self, now: Millis, have: Stamp) {
        let wanted = Stamp::at(now).max(have);
        let last = Stamp(self.0.load(Ordering::Relaxed));
        if last.is_ahead_of(wanted.time().saturating_add(CLOCK_OFFSET_MS_MAX)) {
            self.0.store(wanted.0, Ordering::Relaxed);
        }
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

    #[test]
    fn a_key_that_is_far_ahead_moves_no_other_stamps() {
        let (clock, region, ahead) = (Clock::default(), RegionId(1), Stamp::at(Millis(900_000)));
        let first = clock.next(Millis(1000), region, ahead);
        assert!(first > ahead && first.region() == region);
        assert!(clock.next(Millis(1000), region, first) > first);
        assert_eq!(clock.next(Millis(1000), region, Stamp::NONE).time(), Millis(1000));
    }

    #[test]
    fn a_clock_rewinds_only_from_far_ahead_and_stays_above_the_marks() {
        let (clock, now) = (Clock::default(), Millis(1000));
        let next = || clock.next(now, RegionId(1), Stamp::NONE);
        clock.observe(Stamp::at(Millis(6000)));
        clock.rewind(now, Stamp::NONE);
        assert_eq!(next().time(), Millis(6000));
        clock.observe(Stamp::at(Millis(900_000)));
        let have = Stamp::at(Millis(500_000));
        clock.rewind(now, have);
        assert!(next() > have && next().time() == have.time());
        clock.rewind(now, Stamp::NONE);
        assert_eq!(next().time(), now);
    }
}
