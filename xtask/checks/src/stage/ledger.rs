//! What a phase promises about writes, and the clients' records that are checked against that promise. It must never
//! touch a socket.

use super::shared::Finding;

use larder_testing::Reply;

/// Which writes must have survived a phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Keeps {
    /// Data may be gone, or may have gone back to any earlier state.
    Nothing,
    /// The writes of earlier phases, which all copies had.
    Settled,
    /// Every acknowledged write.
    Acknowledged,
}

/// What the features promise after the event of one phase.
#[derive(Clone, Copy)]
pub struct Promise {
    pub local: Keeps,
    /// For the keys that travel between regions.
    pub shared: Keeps,
    /// No-loss mode was on throughout, and nothing happened that it does not cover.
    pub is_no_loss: bool,
    /// Any key may have been evicted.
    pub evicts: bool,
    /// A local key that was not evicted has its last acknowledged value.
    pub is_current: bool,
}

/// How a request ended for its client.
pub enum Outcome {
    Done(Reply),
    /// It was refused or never sent, and must have no effect.
    Refused,
    /// The connection broke before the reply.
    Unknown,
}

/// The increments of one counter.
#[derive(Clone, Default)]
pub struct Tally {
    /// The value at the last audit.
    settled: i64,
    /// Since the last audit.
    acknowledged: i64,
    /// In the whole round, because such a write may also arrive late.
    unknown: i64,
    /// All increments of the round that were not refused.
    ever: i64,
}

/// Writes that each leave a trace of their own, numbered from 0.
#[derive(Default)]
pub struct Entries(Vec<Entry>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entry {
    Settled,
    Acknowledged,
    Unknown,
    Refused,
}

impl Promise {
    /// The promise for a key.
    pub fn keeps(&self, key: &str) -> Keeps {
        if key.starts_with("l:") { self.local } else { self.shared }
    }
}

impl Outcome {
    /// The reply, if the request succeeded.
    pub fn reply(self) -> Option<Reply> {
        if let Outcome::Done(reply) = self { Some(reply) } else { None }
    }
}

impl Tally {
    /// Records an increment.
    pub fn record(&mut self, outcome: &Outcome, amount: i64) {
        match outcome {
            Outcome::Done(_) => self.acknowledged += amount,
            Outcome::Unknown => self.unknown += amount,
            Outcome::Refused => return,
        }
        self.ever += amount;
    }

    /// The value below which an acknowledged increment is missing.
    pub fn least(&self) -> i64 {
        self.settled + self.acknowledged
    }

    /// Checks the counter's value at the end of a phase, and starts the next phase from it.
    pub fn audit(&mut self, key: &str, value: i64, keeps: Keeps) -> Option<Finding> {
        let (least, most) = match keeps {
            Keeps::Acknowledged => (self.least(), self.least() + self.unknown),
            Keeps::Settled => (self.settled, self.least() + self.unknown),
            Keeps::Nothing => (0, self.ever),
        };
        let text = format!("{key} is {value}, not {least} to {most}; it was {}", self.settled);
        let name = if value > most { "counted-twice" } else { loss(value < self.settled) };
        (self.settled, self.acknowledged, self.ever) = (value, 0, self.ever.max(value));
        (!(least..=most).contains(&value)).then_some(Finding { name, text })
    }
}

fn loss(was_settled: bool) -> &'static str {
    if was_settled { "settled-write-lost" } else { "acknowledged-write-lost" }
}

impl Entries {
    /// The number of the next write.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Records the next write.
    pub fn record(&mut self, outcome: &Outcome) {
        self.0.push(match outcome {
            Outcome::Done(_) => Entry::Acknowledged,
            Outcome::Unknown => Entry::Unknown,
            Outcome::Refused => Entry::Refused,
        });
    }

    /// Checks which writes have left their trace at the end of a phase, and starts the next phase from that.
    pub fn audit(
        &mut self,
        what: &str,
        keeps: Keeps,
        is_present: impl Fn(usize) -> bool,
    ) -> Option<Finding> {
        let mut wrong = Vec::new();
        for (number, entry) in self.0.iter_mut().enumerate() {
            let name = match (*entry, is_present(number)) {
                (Entry::Refused, false) => continue,
                (Entry::Refused, true) => Some("refused-write-applied"),
                (Entry::Settled, false) if keeps >= Keeps::Settled => Some(loss(true)),
                (Entry::Acknowledged, false) if keeps == Keeps::Acknowledged => Some(loss(false)),
                _ => None,
            };
            wrong.extend(name.map(|name| (name, number)));
            *entry = if is_present(number) { Entry::Settled } else { Entry::Unknown };
        }
        let (name, first) = *wrong.first()?;
        let text =
            format!("{what}: write {first} of {}, and {} more", self.0.len(), wrong.len() - 1);
        Some(Finding { name, text })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DONE: Outcome = Outcome::Done(Reply::Nil);

    #[test]
    fn a_counter_lies_between_its_promised_and_its_possible_increments() {
        let mut tally = Tally { settled: 10, ever: 10, ..Tally::default() };
        [DONE, DONE, Outcome::Unknown, Outcome::Refused].iter().for_each(|it| tally.record(it, 1));
        let verdict = |value, keeps| tally.clone().audit("k", value, keeps).map(|it| it.name);
        assert_eq!(verdict(12, Keeps::Acknowledged), None);
        assert_eq!(verdict(13, Keeps::Acknowledged), None);
        assert_eq!(verdict(11, Keeps::Acknowledged), Some("acknowledged-write-lost"));
        assert_eq!(verdict(10, Keeps::Settled), None);
        assert_eq!(verdict(9, Keeps::Settled), Some("settled-write-lost"));
        assert_eq!(verdict(0, Keeps::Nothing), None);
        assert_eq!(verdict(14, Keeps::Nothing), Some("counted-twice"));
    }

    #[test]
    fn a_write_with_an_unknown_outcome_must_stay_once_it_was_seen() {
        let mut entries = Entries::default();
        [DONE, Outcome::Unknown, Outcome::Refused].iter().for_each(|it| entries.record(it));
        let mut verdict = |present: &[usize]| {
            entries.audit("q", Keeps::Acknowledged, |it| present.contains(&it)).map(|it| it.name)
        };
        assert_eq!(verdict(&[0]), None);
        assert_eq!(verdict(&[0, 1]), None);
        assert_eq!(verdict(&[0]), Some("settled-write-lost"));
        assert_eq!(verdict(&[0, 2]), Some("refused-write-applied"));
    }
}
