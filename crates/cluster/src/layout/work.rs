//! Work whose duration grows with the amount of data, and how far it is. Nodes report it in the INFO field `long_work`, and the
//! tools read it from there. It must never know a clock.

use std::fmt;

/// What a node is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkKind {
    /// It verifies a file before it loads it.
    Check,
    /// It loads its files, or a snapshot of its primary.
    Load,
    /// It sends a snapshot to a replica or a backup.
    Sync,
    /// It sends a returning replica the keys that have changed.
    Changes,
    /// It writes an RDB file.
    Save,
    /// It rewrites its AOF.
    Rewrite,
    /// It writes the base of a new AOF, and cannot shut down before that is complete.
    NewAof,
    /// It sends the keys of slots that move.
    Move,
}

/// Each kind with its name in INFO, and its words in a sentence.
const KINDS: [(WorkKind, &str, &str); 8] = [
    (WorkKind::Check, "check", "checking a file before loading it"),
    (WorkKind::Load, "load", "loading its data"),
    (WorkKind::Sync, "sync", "sending a snapshot"),
    (WorkKind::Changes, "changes", "sending changed keys to a replica"),
    (WorkKind::Save, "save", "saving a snapshot"),
    (WorkKind::Rewrite, "rewrite", "rewriting its AOF"),
    (WorkKind::NewAof, "new-aof", "writing a new AOF"),
    (WorkKind::Move, "move", "sending a batch of slots"),
];

/// One piece of work that is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Work {
    /// What it is.
    pub kind: WorkKind,
    /// The keys or bytes so far. Only the work itself moves this number.
    pub done: u64,
    /// The keys or bytes in all; 0 if that is unknown.
    pub total: u64,
    /// The time since it began.
    pub elapsed_ms: u64,
}

impl Work {
    /// The value of the INFO field, such as `save=10/40/1500,sync=0/40/20`, or `none`.
    #[must_use]
    pub fn encode(all: &[Work]) -> String {
        let one =
            |it: &Work| format!("{}={}/{}/{}", it.names().0, it.done, it.total, it.elapsed_ms);
        all.iter().map(one).reduce(|all, one| format!("{all},{one}")).unwrap_or("none".to_owned())
    }

    /// Reads the INFO field. Kinds of later releases are skipped.
    #[must_use]
    pub fn decode(field: &str) -> Vec<Work> {
        let one = |text: &str| {
            let (name, numbers) = text.split_once('=')?;
            let (kind, ..) = KINDS.into_iter().find(|(_, known, _)| *known == name)?;
            let mut numbers = numbers.split('/');
            let mut next = || numbers.next()?.parse().ok();
            Some(Work { kind, done: next()?, total: next()?, elapsed_ms: next()? })
        };
        field.split(',').filter_map(one).collect()
    }

    /// Whether it has run for long enough to be worth a sentence.
    #[must_use]
    pub fn is_long(&self) -> bool {
        self.elapsed_ms >= 1000
    }

    /// Whether a busy node does it all the time, so that it brings no waiting tool nearer to its goal.
    #[must_use]
    pub fn is_routine(&self) -> bool {
        matches!(self.kind, WorkKind::Save | WorkKind::Rewrite)
    }

    fn names(&self) -> (&'static str, &'static str) {
        let row = KINDS.into_iter().find(|(kind, ..)| *kind == self.kind);
        row.map_or_else(|| unreachable!("every kind has a row"), |(_, name, words)| (name, words))
    }
}

/// For example, `loading its data: 25 %, about 30 s left`.
impl fmt::Display for Work {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.names().1)?;
        let (done, total) = (u128::from(self.done.min(self.total)), u128::from(self.total));
        if done == 0 {
            return Ok(());
        }
        write!(out, ": {} %", done * 100 / total)?;
        match (u128::from(self.elapsed_ms) * (total - done) / done).div_ceil(1000) {
            0 => Ok(()),
            seconds @ 1..120 => write!(out, ", about {seconds} s left"),
            seconds => write!(out, ", about {} min left", seconds / 60),
        }
    }
}

#[cfg(test)]
mod tests {
    use larder_base::rng::Rng;

    use super::*;

    #[test]
    fn the_time_left_follows_from_the_pace_so_far() {
        let texts = Work::decode("load=10/40/10000,later=1/1/1,save=1/100/6000,sync=5/0/9,move=1");
        assert_eq!(
            texts.iter().map(Work::to_string).collect::<Vec<_>>(),
            [
                "loading its data: 25 %, about 30 s left",
                "saving a snapshot: 1 %, about 9 min left",
                "sending a snapshot"
            ]
        );
    }

    #[test]
    fn any_numbers_survive_the_field_and_can_be_shown() {
        let mut rng = Rng::new(1);
        let mut any = || rng.next_u64() >> rng.below(64);
        for _ in 0..1000 {
            let all =
                KINDS.map(|(kind, ..)| Work { kind, done: any(), total: any(), elapsed_ms: any() });
            assert_eq!(Work::decode(&Work::encode(&all)), all);
            assert!(all.iter().all(|it| it.to_string().starts_with(it.names().1)));
        }
    }
}
