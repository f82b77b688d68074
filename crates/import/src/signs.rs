//! Tells the writes of the source's clients from expiry and eviction, which servers report in the same way. A removal counts as a
//! client's unless the source has counted an expiry or an eviction at about that time. It must never do I/O.

use std::collections::VecDeque;
use std::time::Instant;

use crate::changes::weight;
use crate::selection::Key;

/// Bounds the names of removed keys between two looks.
const REMOVED_BYTES_MAX: usize = 4 << 20;
/// Bounds the allowances while no checkpoint retires them.
const ALLOWANCES_MAX: usize = 1024;

/// What a worker knows of one change of a selected key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sign {
    Written,
    /// It may be the expiry of the key.
    KeyRemoved,
    /// It may be the expiry of fields.
    FieldsRemoved,
}

/// Changes of selected keys.
#[derive(Clone, Debug, Default)]
pub struct Signs {
    writes: u64,
    key_removals: u64,
    field_removals: u64,
    /// One of the keys; a written one if there is any.
    pub example: Option<Vec<u8>>,
    /// The keys of the removals.
    removed: Vec<Key>,
    removed_bytes: usize,
    /// Some names did not fit.
    lacks_names: bool,
}

/// What the source's counters show between two looks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Allowance {
    /// The keys that it has expired or evicted.
    pub keys: u64,
    pub fields: u64,
    /// False only if the counters prove that no write command ran.
    pub may_have_writes: bool,
    /// False only if they prove that no command ran which can remove a key.
    pub may_have_deletions: bool,
    /// They show a write command that may have changed something.
    pub has_writes: bool,
}

/// The allowances whose changes may not have been reported yet, each with the end of its look.
#[derive(Default)]
pub struct Allowances(VecDeque<Entry>);

struct Entry {
    looked_at: Instant,
    counted: Allowance,
    unspent: u64,
}

impl Signs {
    pub fn note(&mut self, sign: Sign, key: &[u8]) {
        if self.example.is_none() || (sign == Sign::Written && self.writes == 0) {
            self.example = Some(key.to_vec());
        }
        *match sign {
            Sign::Written => &mut self.writes,
            Sign::KeyRemoved => &mut self.key_removals,
            Sign::FieldsRemoved => &mut self.field_removals,
        } += 1;
    }

    /// The same, and keeps the name of a removal from one of these databases, for the cases in which the counts prove too little.
    pub fn note_by_name(&mut self, sign: Sign, databases: &[u64], name: &[u8]) {
        self.note(sign, name);
        if sign != Sign::Written {
            databases.iter().for_each(|db| self.keep(Key { db: *db, name: name.to_vec() }));
        }
    }

    fn keep(&mut self, key: Key) {
        if self.removed_bytes < REMOVED_BYTES_MAX {
            self.removed_bytes += weight(&key);
            self.removed.push(key);
        } else {
            self.lacks_names = true;
        }
    }

    /// The keys of all removals. `None` if some names were not kept.
    pub fn removed(&self) -> Option<&[Key]> {
        (!self.lacks_names).then_some(&self.removed)
    }

    pub fn has_write(&self) -> bool {
        self.writes > 0
    }

    pub fn add(&mut self, other: Signs) {
        if self.example.is_none() || (other.has_write() && !self.has_write()) {
            self.example = other.example;
        }
        self.writes += other.writes;
        self.key_removals += other.key_removals;
        self.field_removals += other.field_removals;
        self.lacks_names |= other.lacks_names;
        other.removed.into_iter().for_each(|key| self.keep(key));
    }
}

impl Allowances {
    pub fn add(&mut self, looked_at: Instant, counted: Allowance) {
        if self.0.len() == ALLOWANCES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Entry { looked_at, counted, unspent: counted.keys + counted.fields });
    }

    /// All changes up to this time have been judged.
    pub fn retire(&mut self, reached: Instant) {
        self.0.retain(|entry| entry.looked_at > reached);
    }

    /// Whether the source has lately removed any key or field by itself.
    pub fn has_removals(&self) -> bool {
        self.0.iter().any(|entry| entry.counted.keys + entry.counted.fields > 0)
    }

    /// Whether fields have lately expired. Their count need not match any number of reports.
    pub fn has_field_removals(&self) -> bool {
        self.0.iter().any(|entry| entry.counted.fields > 0)
    }

    /// Whether the counters have lately shown a write. Its report passes for that of an expiry which is counted but not yet
    /// reported, or which is of the same key.
    pub fn has_writes(&self) -> bool {
        self.0.iter().any(|entry| entry.counted.has_writes)
    }

    /// Whether a write that no counter shows may have been taken for an expiry whose report is still to come.
    pub fn are_unsettled(&self) -> bool {
        self.has_removals() && self.0.iter().any(|entry| entry.counted.may_have_writes)
    }

    /// Whether a command has lately run that could have made one of these removals.
    pub fn may_hide_deletion(&self, signs: &Signs) -> bool {
        self.0.iter().any(|Entry { counted, .. }| {
            (signs.key_removals > 0 && counted.may_have_deletions)
                // With SCAN, any change of a hash with field TTLs looks like a removal.
                || (signs.field_removals > 0 && counted.may_have_writes)
        })
    }

    /// Whether expiry and eviction explain these changes, which must have been reported before the last look.
    pub fn explain(&mut self, signs: &Signs) -> bool {
        let any = |holds: fn(Allowance) -> bool| self.0.iter().any(|entry| holds(entry.counted));
        let has_only_expiry = self.has_removals() && !any(|it| it.may_have_writes);
        let explains_fields = signs.field_removals == 0 || any(|it| it.fields > 0);
        let mut unexplained = signs.key_removals;
        for entry in &mut self.0 {
            let spent = unexplained.min(entry.unspent);
            entry.unspent -= spent;
            unexplained -= spent;
        }
        has_only_expiry || (!signs.has_write() && explains_fields && unexplained == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_explains_one_removal_and_only_until_its_report_is_due() {
        let (mut allowances, now) = (Allowances::default(), Instant::now());
        let one = |sign| {
            let mut signs = Signs::default();
            signs.note(sign, b"k");
            signs
        };
        let expiry = Allowance { keys: 1, may_have_writes: true, ..Allowance::default() };
        allowances.add(now, expiry);
        let signs = [Sign::Written, Sign::FieldsRemoved, Sign::KeyRemoved, Sign::KeyRemoved];
        assert_eq!(signs.map(|sign| allowances.explain(&one(sign))), [false, false, true, false]);
        allowances.add(now, expiry);
        assert!(allowances.are_unsettled());
        allowances.retire(now);
        assert!(!allowances.are_unsettled());
        assert!(!allowances.explain(&one(Sign::KeyRemoved)));
        assert!(allowances.explain(&Signs::default()));
    }
}
