//! Requests with keys of several slots: those that one shard has served although several would refuse them, and the refusals.

use larder_base::time::Millis;
use parking_lot::Mutex;

/// The value of [`Use::option`] for requests that no option allows.
pub const NO_OPTION: &str = "none";
const DAY_MS: i64 = 86_400_000;
/// The most kinds of request that are remembered.
const USES_MAX: usize = 128;
/// Errors are steady if they have come in so many periods with at most the pause between them. A worker that crashes at each error
/// and is restarted stays below that pause.
const PERIOD_MS: i64 = 10_000;
const PERIODS_MIN: u32 = 3;
const PAUSE_MS_MAX: i64 = 60_000;

/// One kind of request.
#[derive(Clone, Debug)]
pub struct Use {
    /// The user's name.
    pub user: Vec<u8>,
    /// The database.
    pub db: u8,
    /// The command's name.
    pub command: &'static str,
    /// The option that allows it with several shards.
    pub option: &'static str,
    /// How often it has come.
    pub count: u64,
    /// When it came last.
    pub last: Millis,
}

/// The record of one server. Its locks are leaves.
#[derive(Default)]
pub struct CrossSlot {
    uses: Mutex<Vec<Use>>,
    /// When the latest period with errors began, and how many have followed each other.
    errors: Mutex<(Millis, u32)>,
}

impl CrossSlot {
    /// Counts a request that was served.
    pub fn note_use(
        &self,
        user: &[u8],
        db: u8,
        (command, option): (&'static str, &'static str),
        now: Millis,
    ) {
        let mut uses = self.uses.lock();
        let is_same = |it: &&mut Use| {
            (it.db, it.command, it.option, &*it.user) == (db, command, option, user)
        };
        if let Some(known) = uses.iter_mut().find(is_same) {
            (known.count, known.last) = (known.count + 1, now);
            return;
        }
        let oldest = uses.iter().enumerate().min_by_key(|(_, it)| it.last).map(|(at, _)| at);
        if let Some(at) = oldest.filter(|_| uses.len() == USES_MAX) {
            uses.remove(at);
        }
        uses.push(Use { user: user.to_vec(), db, command, option, count: 1, last: now });
    }

    /// The kinds of request that have come within the last day.
    pub fn uses(&self, now: Millis) -> Vec<Use> {
        let mut uses = self.uses.lock();
        uses.retain(|it| now.since(it.last) < DAY_MS);
        uses.clone()
    }

    /// Counts a `CROSSSLOT` error.
    pub fn note_error(&self, now: Millis) {
        let (began, periods) = &mut *self.errors.lock();
        match now.since(*began) {
            ms if *periods == 0 || ms > PAUSE_MS_MAX => (*began, *periods) = (now, 1),
            ms if ms >= PERIOD_MS => (*began, *periods) = (now, periods.saturating_add(1)),
            _ => {}
        }
    }

    /// Whether such errors have kept coming until lately.
    pub fn has_steady_errors(&self, now: Millis) -> bool {
        let (began, periods) = *self.errors.lock();
        periods >= PERIODS_MIN && now.since(began) <= PAUSE_MS_MAX
    }

    /// CONFIG RESETSTAT, as after an application has been corrected.
    pub fn reset(&self) {
        self.uses.lock().clear();
        *self.errors.lock() = Default::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_errors_is_not_steady_and_a_stream_is_until_it_ends() {
        let record = CrossSlot::default();
        (0..5000).for_each(|ms| record.note_error(Millis(ms)));
        assert!(!record.has_steady_errors(Millis(5000)));
        [30_000, 60_000].into_iter().for_each(|ms| record.note_error(Millis(ms)));
        assert!(record.has_steady_errors(Millis(100_000)));
        assert!(!record.has_steady_errors(Millis(121_000)));
    }

    #[test]
    fn uses_are_bounded_and_forgotten_after_a_day() {
        let record = CrossSlot::default();
        for db in (0..=200).chain([200]) {
            record.note_use(b"app", db, ("exec", NO_OPTION), Millis(db.into()));
        }
        assert_eq!(record.uses(Millis(300)).len(), USES_MAX);
        let left: Vec<_> =
            record.uses(Millis(DAY_MS + 199)).iter().map(|it| (it.db, it.count)).collect();
        assert_eq!(left, [(200, 2)]);
    }
}
