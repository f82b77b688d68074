//! Sets of databases, and the slot by which a cluster routes their keys. It must never know which databases a cluster has listed.

use std::fmt;

use crate::Slot;

/// Ends every refusal of keys on several shards.
pub const CURE: &str = "Use an unsharded database ('larder cluster database unshard')";

/// A set of database numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseSet([u64; 4]);

impl DatabaseSet {
    /// No database.
    pub const EMPTY: DatabaseSet = DatabaseSet([0; 4]);

    /// Whether it has this database.
    #[must_use]
    pub fn contains(self, db: u8) -> bool {
        self.0.get(usize::from(db / 64)).is_some_and(|word| word >> (db % 64) & 1 == 1)
    }

    /// The same for a number that may be beyond Larder's databases, as in a file of another product.
    #[must_use]
    pub fn has(self, db: u64) -> bool {
        u8::try_from(db).is_ok_and(|db| self.contains(db))
    }

    /// Adds or removes a database.
    pub fn set(&mut self, db: u8, is_member: bool) {
        if let Some(word) = self.0.get_mut(usize::from(db / 64)) {
            *word = *word & !(1 << (db % 64)) | u64::from(is_member) << (db % 64);
        }
    }

    /// Whether it has no database.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self == DatabaseSet::EMPTY
    }

    /// The numbers, ascending.
    pub fn iter(self) -> impl Iterator<Item = u8> + Clone {
        (0..=u8::MAX).filter(move |db| self.contains(*db))
    }

    /// Reads numbers that are separated by commas. The empty text is the empty set.
    #[must_use]
    pub fn parse(text: &str) -> Option<DatabaseSet> {
        text.split(',').filter(|_| !text.is_empty()).map(|number| number.parse().ok()).collect()
    }

    /// The slot whose owner holds a key, if this is the set of the unsharded databases.
    #[must_use]
    pub fn routing_slot(self, db: impl Into<u64>, key: &[u8]) -> Slot {
        if self.has(db.into()) { Slot::HOME } else { Slot::of_key(key) }
    }
}

impl FromIterator<u8> for DatabaseSet {
    fn from_iter<I: IntoIterator<Item = u8>>(numbers: I) -> DatabaseSet {
        let mut set = DatabaseSet::EMPTY;
        numbers.into_iter().for_each(|db| set.set(db, true));
        set
    }
}

/// The form that [`DatabaseSet::parse`] reads.
impl fmt::Display for DatabaseSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        self.iter().try_for_each(|db| write!(f, "{}{db}", std::mem::replace(&mut separator, ",")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rng;

    #[test]
    fn a_set_is_read_as_it_was_written() {
        let mut rng = Rng::new(1);
        for count in 0..100 {
            let numbers: Vec<u8> = (0..count).map(|_| rng.next_u64().to_le_bytes()[0]).collect();
            let set: DatabaseSet = numbers.iter().copied().collect();
            assert!((0..=u8::MAX).all(|db| set.contains(db) == numbers.contains(&db)));
            assert_eq!(DatabaseSet::parse(&set.to_string()), Some(set));
        }
        for wrong in ["256", "0,", ",", "-1", "0 1", "a"] {
            assert_eq!(DatabaseSet::parse(wrong), None, "{wrong}");
        }
    }
}
