//! One rule of the option `key-groups`, in the form that the configuration hands to the store and the tools.

/// Selects keys by their name and database, and says how eviction treats them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRule<'a> {
    /// What the names begin with. It is empty for all keys.
    pub prefix: &'a [u8],
    /// The prefix was written after a `*`, so any bytes may come before it.
    pub is_anywhere: bool,
    /// `None` stands for all databases.
    pub db: Option<u8>,
    /// What it means for the keys.
    pub effect: Effect<'a>,
}

/// How eviction treats the keys of a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect<'a> {
    /// Like any other key.
    None,
    /// They are never evicted.
    Keep,
    /// They are evicted only while their group's keys with a TTL take more than its share of the memory.
    KeepShare {
        /// The name of the group.
        group: &'a str,
        /// The share.
        percent: u8,
    },
    /// Their strings can be evicted even without a TTL.
    Evict,
}

impl<'a> KeyRule<'a> {
    /// A rule for the keys that begin with `prefix`.
    pub const fn new(prefix: &'a [u8], db: Option<u8>, effect: Effect<'a>) -> KeyRule<'a> {
        KeyRule { prefix, is_anywhere: false, db, effect }
    }

    /// Whether it keeps its keys, with or without a share.
    pub fn keeps(&self) -> bool {
        matches!(self.effect, Effect::Keep | Effect::KeepShare { .. })
    }
}
