//! The 24 eviction bits of a record: what each policy writes there at a record's birth and at each use, and
//! what can be read from them later. It knows no table.

use larder_base::rng::Rng;
use larder_base::time::Millis;

use super::adaptive::Adaptive;
use crate::settings::{EvictionBits, Settings};

/// The present, as the bits can hold it: the clock, and the logical time of the adaptive policy.
#[derive(Clone, Copy)]
pub struct Moment<'k> {
    /// The clock.
    pub now: Millis,
    pub(crate) adaptive: &'k Adaptive,
}

/// The counter that a new key starts with under LFU, so that it is not evicted at once.
const LFU_START: u32 = 5;

impl EvictionBits {
    /// The bits of a key created now.
    pub fn fresh(self, moment: Moment<'_>) -> u32 {
        match self {
            EvictionBits::LastAccess => clock(moment.now, 24),
            EvictionBits::Frequency => minutes(moment.now) << 8 | LFU_START,
            EvictionBits::Usage => moment.adaptive.fresh(),
        }
    }

    /// The bits of a record that takes the place of one with the bits `old`: overwriting is a use.
    pub fn replaced(
        self,
        old: u32,
        moment: Moment<'_>,
        settings: &Settings,
        draws: &mut u16,
    ) -> u32 {
        match self {
            EvictionBits::LastAccess => self.fresh(moment),
            EvictionBits::Frequency | EvictionBits::Usage => {
                self.touched(old, moment, settings, draws)
            }
        }
    }

    /// The bits after an access now. `draws` counts those that asked for chance: many accesses have the same moment.
    pub fn touched(
        self,
        bits: u32,
        moment: Moment<'_>,
        settings: &Settings,
        draws: &mut u16,
    ) -> u32 {
        match self {
            EvictionBits::LastAccess => clock(moment.now, 24),
            EvictionBits::Frequency => {
                let counter = decayed(bits, moment.now, settings);
                let base = f64::from(counter.saturating_sub(LFU_START));
                let odds = 1.0 / (base * f64::from(settings.lfu_log_factor) + 1.0);
                *draws = draws.wrapping_add(1);
                let mut rng = Rng::new(moment.now.0.cast_unsigned() ^ u64::from(*draws) << 48);
                let counter =
                    if counter < 255 && rng.unit_f64() < odds { counter + 1 } else { counter };
                minutes(moment.now) << 8 | counter
            }
            EvictionBits::Usage => moment.adaptive.used(bits),
        }
    }

    /// Whether the record seems to be in constant use. A new one counts as busy for less than a second.
    pub(crate) fn is_busy(self, bits: u32, moment: Moment<'_>, settings: &Settings) -> bool {
        const IDLE_MS_MAX: u64 = 500;
        if self == EvictionBits::Usage {
            let Moment { now, adaptive } = moment;
            return adaptive.ms_since(adaptive.usage(bits).age, now) < IDLE_MS_MAX;
        }
        // The time of LFU has whole minutes, so its counter must show some hundred uses too.
        self.idle_ms(bits, moment) < IDLE_MS_MAX
            && (self != EvictionBits::Frequency
                || decayed(bits, moment.now, settings) > 3 * LFU_START)
    }

    /// Milliseconds since the last access, as far as the bits tell.
    #[inline]
    pub fn idle_ms(self, bits: u32, moment: Moment<'_>) -> u64 {
        match self {
            EvictionBits::LastAccess => u64::from(elapsed(clock(moment.now, 24), bits, 24)) << 7,
            EvictionBits::Usage => {
                // It counts from the end of the use's tick, so that a key in use never seems idle.
                let next = moment.adaptive.usage(bits).age.checked_sub(1);
                next.map_or(0, |age| moment.adaptive.ms_since(age, moment.now))
            }
            EvictionBits::Frequency => u64::from(elapsed_minutes(bits, moment.now)) * 60_000,
        }
    }
}

/// A key's age and use count, in a form that any policy on another node can take over.
///
/// | Bits | Content |
/// |---|---|
/// | 48..64 | A tag |
/// | 40..48 | The LFU counter, or its start value plus the adaptive policy's uses |
/// | 24..40 | The adaptive policy's age, or else the idle seconds |
/// | 0..24 | The idle time, in units of 128 ms |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct History(u64);

/// As an idle time in seconds, a number with this tag would be billions of years.
const HISTORY_TAG: u64 = 0x4d02;

impl History {
    /// What a record's bits say.
    pub fn of(bits: u32, moment: Moment<'_>, settings: &Settings) -> History {
        let idle_ms = settings.eviction_bits.idle_ms(bits, moment);
        let (count, age) = match settings.eviction_bits {
            EvictionBits::LastAccess => (LFU_START, idle_ms / 1000),
            EvictionBits::Frequency => (decayed(bits, moment.now, settings), idle_ms / 1000),
            EvictionBits::Usage => {
                let usage = moment.adaptive.usage(bits);
                (LFU_START + usage.uses, usage.age.into())
            }
        };
        let idle = (idle_ms >> 7).min(0xef_ffff);
        History(HISTORY_TAG << 48 | u64::from(count) << 40 | age.min(0xffff) << 24 | idle)
    }

    /// The history that [`History::number`] has written; `None` for any other number.
    pub fn from_number(number: i64) -> Option<History> {
        Some(History(number.cast_unsigned())).filter(|it| it.0 >> 48 == HISTORY_TAG)
    }

    /// It as a positive number.
    pub fn number(self) -> i64 {
        self.0.cast_signed()
    }

    /// The milliseconds since the key's last use.
    pub fn idle_ms(self) -> i64 {
        (self.0 & 0xff_ffff).cast_signed() << 7
    }

    /// The bits that say the same here.
    pub fn bits(self, moment: Moment<'_>, settings: &Settings) -> u32 {
        let [_, _, _, low, high, count, ..] = self.0.to_le_bytes();
        match settings.eviction_bits {
            EvictionBits::LastAccess => last_access(moment.now.saturating_add(-self.idle_ms())),
            EvictionBits::Frequency => frequency(moment.now, count),
            EvictionBits::Usage => {
                let uses = u32::from(count).saturating_sub(LFU_START);
                moment.adaptive.aged(uses, u16::from_le_bytes([low, high]).into())
            }
        }
    }
}

/// LRU bits of a key that was used then.
pub fn last_access(when: Millis) -> u32 {
    clock(when, 24)
}

/// LFU bits of a key with this counter now.
pub fn frequency(now: Millis, counter: u8) -> u32 {
    minutes(now) << 8 | u32::from(counter)
}

/// The LFU counter after the decay that is due by now.
#[inline]
pub fn decayed(bits: u32, now: Millis, settings: &Settings) -> u32 {
    let counter = bits & 0xff;
    if settings.lfu_decay_minutes == 0 {
        return counter;
    }
    counter.saturating_sub(elapsed_minutes(bits, now) / settings.lfu_decay_minutes)
}

fn elapsed_minutes(bits: u32, now: Millis) -> u32 {
    elapsed(minutes(now), bits >> 8, 16)
}

/// How long ago `then` was, by a clock of so many bits that wraps. It may be ahead: by a little, since each worker reads
/// the time once a turn, or by hours, where the system's clock was set back. So the last sixteenth of a round, more
/// than a day, is no time.
fn elapsed(now: u32, then: u32, width: u32) -> u32 {
    let mask = (1 << width) - 1;
    let elapsed = now.wrapping_sub(then) & mask;
    if elapsed > mask - (mask >> 4) { 0 } else { elapsed }
}

fn clock(now: Millis, width: u32) -> u32 {
    u32::try_from(now.0 >> 7 & ((1 << width) - 1)).unwrap_or(0)
}

fn minutes(now: Millis) -> u32 {
    u32::try_from((now.0 / 60_000) & 0xffff).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_history_is_read_back_under_every_policy_and_any_number_is_safe(
            (count, age, idle) in (5..13_u64, 0..0xffff_u64, 0..0xef_ffff_u64),
            other: i64,
        ) {
            let adaptive = Adaptive::default();
            let moment = Moment { now: Millis(1_800_000_000_000), adaptive: &adaptive };
            let history = History(HISTORY_TAG << 48 | count << 40 | age << 24 | idle);
            prop_assert_eq!(History::from_number(history.number()), Some(history));
            let kept = [(EvictionBits::LastAccess, 0xff_ffff), (EvictionBits::Frequency, 0xff << 40), (EvictionBits::Usage, 0xff_ffff << 24)];
            for (eviction_bits, mask) in kept {
                let settings = Settings { eviction_bits, ..Settings::default() };
                let again = History::of(history.bits(moment, &settings), moment, &settings);
                prop_assert_eq!(again.0 & mask, history.0 & mask);
                let any = History(HISTORY_TAG << 48 | other.cast_unsigned() >> 16);
                prop_assert!(any.bits(moment, &settings) < 1 << 24);
            }
        }
    }
}
