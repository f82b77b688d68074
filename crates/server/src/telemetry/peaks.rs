//! The highest values of the last hour, so that an operator finds the cause of an incident that is over. It must never know what is
//! measured.

use larder_base::sort::CompactSort;
use larder_base::time::Millis;

const KEPT_MS: i64 = 3_600_000;
const KEPT_MAX: usize = 48;

/// The highest value of one subject.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Peak {
    /// The value.
    pub value: f64,
    /// When it was reached.
    pub at: Millis,
}

/// The subjects with the highest peaks, the highest first.
pub struct Peaks<K>(Vec<(K, Peak)>);

impl<K> Default for Peaks<K> {
    fn default() -> Peaks<K> {
        Peaks(Vec::new())
    }
}

impl<K: PartialEq> Peaks<K> {
    /// Takes the present values.
    pub fn note(&mut self, values: impl Iterator<Item = (K, f64)>, at: Millis) {
        self.0.retain(|(_, peak)| at.since(peak.at).abs() < KEPT_MS);
        for (subject, value) in values.filter(|(_, value)| *value > 0.0) {
            match self.0.iter_mut().find(|(known, _)| *known == subject) {
                Some((_, peak)) if peak.value >= value => {}
                Some((_, peak)) => *peak = Peak { value, at },
                None => self.0.push((subject, Peak { value, at })),
            }
        }
        self.0.compact_sort_by(|(_, a), (_, b)| b.value.total_cmp(&a.value));
        self.0.truncate(KEPT_MAX);
    }

    /// All subjects, the highest first.
    pub fn ranked(&self) -> impl Iterator<Item = (&K, Peak)> {
        self.0.iter().map(|(subject, peak)| (subject, *peak))
    }

    /// The peak of one subject.
    pub fn of(&self, subject: &K) -> Option<Peak> {
        self.ranked().find(|(known, _)| *known == subject).map(|(_, peak)| peak)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peak_outlasts_lower_values_for_an_hour() {
        let mut peaks = Peaks::default();
        peaks.note([(0, 500.0)].into_iter(), Millis(0));
        peaks.note((0..100).map(|subject| (subject, 1.0)), Millis(1000));
        assert_eq!(peaks.ranked().next(), Some((&0, Peak { value: 500.0, at: Millis(0) })));
        assert_eq!(peaks.ranked().count(), KEPT_MAX);
        peaks.note([(0, 2.0)].into_iter(), Millis(KEPT_MS));
        assert_eq!(peaks.of(&0).map(|peak| peak.value), Some(2.0));
    }
}
