//! Decides for each write of a replication stream whether the target replays it, skips it, or gets a copy of its keys. It must
//! never do I/O.
//!
//! A key is in one of three states:
//!
//! | State | Meaning | A write to it |
//! |---|---|---|
//! | In step | The target has the key as it was at the stream's offset | Is replayed |
//! | Pending | The target's key may be wrong, and waits for a copy | Is skipped |
//! | Ahead | The target has a copy from a later offset | Is skipped up to that offset |

use std::collections::HashMap;

use larder_base::Slot;

use crate::changes::{KeySet, weight};
use crate::replay::{KeyUse, Step};
use crate::selection::{Key, Selection};

pub struct Ledger {
    selection: Selection,
    /// The target takes the keys of one command only from one slot.
    is_split: bool,
    pending: KeySet,
    ahead: HashMap<Key, u64>,
    ahead_bytes: usize,
    bytes_max: usize,
    /// Up to this offset, the target may hold an old key that the snapshot lacked. No write is replayed onto it.
    doubtful_until: u64,
}

impl Ledger {
    pub fn new(selection: Selection, is_split: bool, bytes_max: usize) -> Ledger {
        let (pending, ahead) = (KeySet::new(bytes_max), HashMap::new());
        Ledger { selection, is_split, pending, ahead, ahead_bytes: 0, bytes_max, doubtful_until: 0 }
    }

    pub fn doubt_until(&mut self, offset: u64) {
        self.doubtful_until = offset;
    }

    /// Whether to replay a step that ends at `offset`. Otherwise its keys are settled by copies.
    pub fn admit(&mut self, step: &Step<'_>, offset: u64) -> bool {
        let slot = |key: &KeyUse<'_>| Slot::of_key(key.name);
        let is_replayed = step.words.is_some()
            && offset > self.doubtful_until
            && (!self.is_split
                || step
                    .keys
                    .windows(2)
                    .all(|pair| pair.first().map(slot) == pair.last().map(slot)))
            && step.keys.iter().all(|key| {
                self.selection.has(key.db, key.name)
                    && !self.is_pending(key)
                    && !self.is_ahead(key, offset)
            });
        if !is_replayed {
            self.spoil(step, offset);
        }
        is_replayed
    }

    /// Records how a replayed step went. Steps must be confirmed in order, because a wrong key spoils the keys made from it.
    pub fn confirm(&mut self, step: &Step<'_>, offset: u64, went_well: bool) {
        if !went_well || step.keys.iter().any(|key| self.is_pending(key)) {
            self.spoil(step, offset);
        }
    }

    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether the pending keys should be copied before more of the stream is read.
    pub fn is_crowded(&self) -> bool {
        self.pending.is_half_full()
    }

    /// The keys to copy. Each of them must be reported with [`Ledger::copied`] before the next step is admitted.
    pub fn take_pending(&mut self) -> KeySet {
        self.pending.take()
    }

    /// Records that a key was copied as it was at `offset`.
    pub fn copied(&mut self, key: Key, offset: u64) {
        let bytes = weight(&key);
        if self.ahead.insert(key, offset).is_none() {
            self.ahead_bytes += bytes;
        }
    }

    /// Forgets the copies that the stream has caught up with. Returns false if too many remain to go on.
    pub fn passed(&mut self, offset: u64) -> bool {
        self.ahead.retain(|_, copied_at| *copied_at > offset);
        self.ahead_bytes = self.ahead.keys().map(weight).sum();
        self.ahead_bytes <= self.bytes_max
    }

    fn spoil(&mut self, step: &Step<'_>, offset: u64) {
        for key in &step.keys {
            if key.is_written && self.selection.has(key.db, key.name) && !self.is_ahead(key, offset)
            {
                self.pending.insert(owned(key));
            }
        }
    }

    fn is_pending(&self, key: &KeyUse<'_>) -> bool {
        !self.pending.is_empty() && self.pending.contains(&owned(key))
    }

    fn is_ahead(&self, key: &KeyUse<'_>, offset: u64) -> bool {
        !self.ahead.is_empty()
            && self.ahead.get(&owned(key)).is_some_and(|copied_at| offset <= *copied_at)
    }
}

fn owned(key: &KeyUse<'_>) -> Key {
    Key { db: key.db, name: key.name.to_vec() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use larder_base::Rng;

    use super::*;
    use crate::replay::{self, Effect};
    use crate::selection::Patterns;

    type Data = BTreeMap<Vec<u8>, Vec<u8>>;

    const KEYS: [&str; 7] = ["{a}1", "{a}2", "{a}3", "{a}x", "b", "c", "d"];

    /// Returns false for a command that fails. APPEND shows every write that is lost or doubled.
    fn run(data: &mut Data, words: &[&[u8]]) -> bool {
        match words {
            [b"APPEND", key, bytes] => data.entry(key.to_vec()).or_default().extend(*bytes),
            [b"SET", key, bytes] => drop(data.insert(key.to_vec(), bytes.to_vec())),
            [b"DEL", keys @ ..] => keys.iter().for_each(|key| drop(data.remove(*key))),
            [name, from, to, ..] => {
                let Some(value) = data.get(*from).cloned() else { return false };
                data.retain(|key, _| key != from || name != b"RENAME");
                data.insert(to.to_vec(), value);
            }
            _ => unreachable!(),
        }
        true
    }

    fn draw(rng: &mut Rng) -> String {
        let [a, b] = [(); 2].map(|()| KEYS[rng.below_usize(KEYS.len())]);
        match rng.below(8) {
            0 => format!("SET {a} {}", rng.below(100)),
            1 => format!("DEL {a} {b}"),
            2 => format!("RENAME {a} {b}"),
            3 => format!("COPY {a} {b} REPLACE"),
            _ => format!("APPEND {a} ,{}", rng.below(100)),
        }
    }

    fn words(line: &str) -> Vec<&[u8]> {
        line.split(' ').map(str::as_bytes).collect()
    }

    /// The source runs ahead of the stream, copies come from its present, and the target refuses steps at random.
    #[test]
    fn the_target_ends_equal_however_copies_and_the_stream_interleave() {
        let table = replay::tests::table();
        for seed in 0..150 {
            let mut rng = Rng::new(seed);
            let patterns = Patterns { excluded: vec![b"*x".to_vec()], ..Patterns::default() };
            let selection = Selection { patterns, ..Selection::default() };
            let mut ledger = Ledger::new(selection.clone(), seed % 2 == 0, 1 << 20);
            let (mut source, mut target, mut log, mut read) =
                (Data::new(), Data::new(), Vec::<String>::new(), 0);
            let mut replayed = 0;
            for turn in 0..300 {
                let is_draining = turn >= 298;
                for _ in 0..if is_draining { 0 } else { rng.below(4) } {
                    let line = draw(&mut rng);
                    log.extend(run(&mut source, &words(&line)).then_some(line));
                }
                let end =
                    if is_draining { log.len() } else { log.len().min(read + rng.below_usize(5)) };
                let mut admitted = Vec::new();
                for (offset, line) in (1..).zip(&log).take(end).skip(read) {
                    let Effect::Writes(steps) = table.effect(0, &words(line)) else {
                        unreachable!()
                    };
                    admitted.extend(
                        steps
                            .into_iter()
                            .filter(|step| ledger.admit(step, offset))
                            .map(|step| (step, offset)),
                    );
                }
                for (step, offset) in &admitted {
                    let went_well =
                        rng.below(20) != 0 && run(&mut target, step.words.as_ref().unwrap());
                    ledger.confirm(step, *offset, went_well);
                }
                (read, replayed) = (end, replayed + admitted.len());
                if is_draining || rng.below(3) == 0 {
                    for name in
                        ledger.take_pending().into_databases().unwrap().into_values().flatten()
                    {
                        target.remove(&name);
                        target.extend(source.get(&name).map(|value| (name.clone(), value.clone())));
                        ledger.copied(Key { db: 0, name }, log.len() as u64);
                    }
                    assert!(ledger.passed(read as u64));
                }
            }
            source.retain(|key, _| selection.has_name(key));
            assert_eq!(source, target, "seed {seed}");
            assert!(replayed > 20, "seed {seed} replayed {replayed} steps");
        }
    }
}
