//! Applications that keep failing, by user and address. Single failures are everyday life, so only a lasting series counts.

use std::collections::BTreeMap;
use std::net::IpAddr;

use larder_base::time::Millis;
use parking_lot::Mutex;

/// A series counts once it has lasted so long.
const LASTING_MS: i64 = 10_000;
/// Anybody can fail from many addresses.
const SOURCES_MAX: usize = 1024;

/// The user, or `None` for all names that no user has, and the address, or `None` for a Unix socket.
pub type Source = (Option<Vec<u8>>, Option<IpAddr>);

/// The series of one kind of failure.
pub struct Troubles {
    /// A longer pause ends a series.
    pause_ms_max: i64,
    count_min: u64,
    series: Mutex<BTreeMap<Source, Series>>,
}

struct Series {
    count: u64,
    first: Millis,
    last: Millis,
}

impl Troubles {
    /// For refused logins. A proxy tries again every five seconds, and a person gives up sooner.
    pub fn of_logins() -> Troubles {
        Troubles { pause_ms_max: 15_000, count_min: 5, series: Mutex::default() }
    }

    /// For error replies.
    pub fn of_errors() -> Troubles {
        Troubles { pause_ms_max: 2000, count_min: 100, series: Mutex::default() }
    }

    /// Counts a failure.
    pub fn note(&self, source: Source, now: Millis) {
        let mut all = self.series.lock();
        if all.len() < SOURCES_MAX || all.contains_key(&source) {
            let series = all.entry(source).or_insert(Series { count: 0, first: now, last: now });
            (series.count, series.last) = (series.count + 1, now);
        }
    }

    /// Ends the series that have paused for too long.
    pub fn expire(&self, now: Millis) {
        self.series.lock().retain(|_, it| now.since(it.last).abs() <= self.pause_ms_max);
    }

    /// Those who are in trouble now.
    pub fn lasting(&self) -> Vec<Source> {
        let is_lasting =
            |it: &Series| it.count >= self.count_min && it.last.since(it.first) >= LASTING_MS;
        self.series.lock().iter().filter(|it| is_lasting(it.1)).map(|it| it.0.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_series_counts_and_it_ends_by_itself() {
        let troubles = Troubles::of_logins();
        let [burst, seldom, steady] =
            ["burst", "seldom", "steady"].map(|it| (Some(it.into()), None));
        (0..50).for_each(|at| troubles.note(burst.clone(), Millis(at)));
        for now in (0..=100_000).step_by(5000).map(Millis) {
            troubles.expire(now);
            troubles.note(steady.clone(), now);
            if now.get() % 20_000 == 0 {
                troubles.note(seldom.clone(), now);
            }
        }
        assert_eq!(troubles.lasting(), [steady]);
        troubles.expire(Millis(116_000));
        assert!(troubles.lasting().is_empty());
    }
}
