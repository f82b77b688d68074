//! The time that stamps are made from. It is the wall clock, but once another region has confirmed that clock, a large step
//! of it is ignored until a region confirms it again. Stamps and marks never fall, so one wrong reading would last.

use std::sync::atomic::{AtomicI64, Ordering};

use larder_base::time::Millis;

use crate::stamp::CLOCK_OFFSET_MS_MAX;

const UNCONFIRMED: i64 = i64::MIN;

/// Both clocks of a server at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// The time of day.
    pub wall: Millis,
    /// A clock that never jumps.
    pub uptime: Millis,
}

/// The wall clock without its unconfirmed steps.
#[derive(Debug)]
pub struct SteadyTime {
    /// The confirmed time of day at which the uptime was zero.
    origin: AtomicI64,
}

impl Default for SteadyTime {
    fn default() -> SteadyTime {
        SteadyTime { origin: AtomicI64::new(UNCONFIRMED) }
    }
}

impl SteadyTime {
    /// The time at this reading.
    pub fn at(&self, reading: Reading) -> Millis {
        let origin = self.origin.load(Ordering::Relaxed);
        let expected = reading.uptime.saturating_add(origin);
        let has_stepped = reading.wall.since(expected).saturating_abs() > CLOCK_OFFSET_MS_MAX;
        if origin != UNCONFIRMED && has_stepped { expected } else { reading.wall }
    }

    /// Another region's clock has agreed with this reading.
    pub fn confirm(&self, reading: Reading) {
        self.origin.store(reading.wall.since(reading.uptime), Ordering::Relaxed);
    }

    /// Whether any reading was confirmed.
    pub fn is_confirmed(&self) -> bool {
        self.origin.load(Ordering::Relaxed) != UNCONFIRMED
    }

    /// Follows the wall clock until the next confirmation.
    pub fn reset(&self) {
        self.origin.store(UNCONFIRMED, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_confirmed_clock_follows_a_large_step_only_when_that_is_confirmed_too() {
        let time = SteadyTime::default();
        let reading = |wall, uptime| Reading { wall: Millis(wall), uptime: Millis(uptime) };
        assert_eq!(time.at(reading(900_000, 10)), Millis(900_000));
        time.confirm(reading(100_000, 10));
        assert_eq!(time.at(reading(103_000, 20)), Millis(103_000), "a small step");
        assert_eq!(time.at(reading(900_000, 30)), Millis(100_020));
        assert_eq!(time.at(reading(1000, 40)), Millis(100_030));
        assert_eq!(time.at(reading(700_000, 600_010)), Millis(700_000), "a pause is no step");
        time.confirm(reading(1000, 40));
        assert_eq!(time.at(reading(1010, 50)), Millis(1010));
    }
}
