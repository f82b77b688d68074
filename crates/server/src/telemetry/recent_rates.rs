//! The recent past of one worker: rates over the last second and a half, and the largest buffers of the
//! last seconds. Beaten ten times a second by the worker; knows no connections.

use crate::system::clock::Instant;

/// Samples that a rate is the mean of.
const SAMPLES: usize = 16;
/// Beats over which the largest buffers are kept: five to ten seconds.
const EPOCH: u32 = 50;

/// What event loops do: counted so far, or per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// Commands run.
    pub commands: u64,
    /// Bytes read.
    pub received: u64,
    /// Bytes written.
    pub sent: u64,
    /// Turns of the event loop.
    pub turns: u64,
    /// Nanoseconds that these turns took.
    pub turn_nanos: u64,
}

impl Activity {
    /// Joins each figure with the same one of another.
    #[must_use]
    pub fn join(self, other: Activity, with: impl Fn(u64, u64) -> u64) -> Activity {
        Activity {
            commands: with(self.commands, other.commands),
            received: with(self.received, other.received),
            sent: with(self.sent, other.sent),
            turns: with(self.turns, other.turns),
            turn_nanos: with(self.turn_nanos, other.turn_nanos),
        }
    }
}

/// See the head of this file.
#[derive(Debug, Default)]
pub struct RecentRates {
    /// The counts at the last beat.
    last: Option<(Instant, Activity)>,
    /// Rates between the last beats, in a ring.
    samples: [Activity; SAMPLES],
    /// Samples taken so far: the next one's place in the ring.
    beats: usize,
    /// The largest input and output buffers: in this epoch and in the one before.
    largest: [[usize; 2]; 2],
    /// Beats since this epoch began.
    epoch: u32,
    /// Nanoseconds of the longest turn of the event loop since CONFIG RESETSTAT.
    pub turn_nanos_max: u64,
    /// The most commands of one turn of the event loop since CONFIG RESETSTAT.
    pub turn_commands_max: u64,
}

impl RecentRates {
    /// Takes the counts so far of what rates are of, and the largest buffers now.
    pub fn beat(&mut self, at: Instant, counts: Activity, buffers: [usize; 2]) {
        if let Some((before, old)) = self.last {
            let usec = u64::try_from(at.saturating_duration_since(before).as_micros());
            let usec = usec.unwrap_or(u64::MAX).max(1);
            // CONFIG RESETSTAT sets counts back: such a beat saw nothing.
            let sample = counts
                .join(old, |count, old| count.saturating_sub(old).saturating_mul(1_000_000) / usec);
            if let Some(place) = self.samples.get_mut(self.beats % SAMPLES) {
                *place = sample;
            }
            self.beats = self.beats.wrapping_add(1);
        }
        self.last = Some((at, counts));
        let [now, before] = &mut self.largest;
        self.epoch += 1;
        if self.epoch >= EPOCH {
            self.epoch = 0;
            *before = std::mem::take(now);
        }
        for (most, size) in now.iter_mut().zip(buffers) {
            *most = (*most).max(size);
        }
    }

    /// Prepares for a time without beats. Returns false while the figures still show requests.
    pub fn come_to_rest(&mut self) -> bool {
        let is_quiet = |it: &Activity| (it.commands, it.received, it.sent) == (0, 0, 0);
        let may_rest = self.samples.iter().all(is_quiet) && self.largest() == [0, 0];
        if may_rest {
            self.samples = Default::default();
        }
        may_rest
    }

    /// Whether the last beat was one of every ten, which is about one a second.
    pub fn is_tenth_beat(&self) -> bool {
        self.beats.is_multiple_of(10)
    }

    /// The rates of the recent past.
    pub fn rates(&self) -> Activity {
        let none = Activity::default();
        let sum = self.samples.iter().fold(none, |sum, one| sum.join(*one, u64::saturating_add));
        sum.join(none, |sum, _| sum / SAMPLES as u64)
    }

    /// The largest input and output buffers of the last seconds.
    pub fn largest(&self) -> [usize; 2] {
        let [[input, output], [old_input, old_output]] = self.largest;
        [input.max(old_input), output.max(old_output)]
    }

    /// Forgets the rates.
    pub fn reset(&mut self) {
        (self.last, self.samples) = (None, [Activity::default(); SAMPLES]);
        (self.turn_nanos_max, self.turn_commands_max) = (0, 0);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn rates_are_means_and_buffers_are_forgotten() {
        let mut recent_rates = RecentRates::default();
        let begin = Instant::now();
        for beat in 0..200u32 {
            let at = begin + Duration::from_millis(100) * beat;
            let buffer = if beat == 3 { 1000 } else { 10 };
            let beat = u64::from(beat);
            let counts = Activity {
                commands: beat * 50,
                received: beat * 1000,
                sent: 0,
                turns: beat,
                turn_nanos: beat * 100,
            };
            recent_rates.beat(at, counts, [buffer, 5]);
            if beat == 40 {
                assert_eq!(recent_rates.largest(), [1000, 5]);
            }
        }
        let rates =
            Activity { commands: 500, received: 10_000, sent: 0, turns: 10, turn_nanos: 1000 };
        assert_eq!(recent_rates.rates(), rates);
        assert_eq!(recent_rates.largest(), [10, 5]);
        recent_rates.beat(begin + Duration::from_secs(30), Activity::default(), [0, 0]);
        recent_rates.reset();
        assert_eq!(recent_rates.rates(), Activity::default());
    }
}
