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
