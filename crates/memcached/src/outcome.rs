//! The result of an operation, and the bytes as which it returns from the node that owns the key.

/// How an operation ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Status {
    /// The item was found, or was stored.
    Done,
    /// There was no item, and the operation created one instead of using it.
    Created,
    /// There is no item.
    #[default]
    Missing,
    /// The condition of a store does not hold.
    NotStored,
    /// The item has another CAS value.
    Changed,
    /// The value is not a counter.
    NotNumeric,
}

impl Status {
    const ALL: [Status; 6] = [
        Status::Done,
        Status::Created,
        Status::Missing,
        Status::NotStored,
        Status::Changed,
        Status::NotNumeric,
    ];

    /// Whether there is an item to report.
    #[inline]
    pub fn is_success(self) -> bool {
        matches!(self, Status::Done | Status::Created)
    }
}

/// What is true of an item, a set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Facts(u8);

impl Facts {
    /// The item is stale.
    pub const STALE: Facts = Facts(1);
    /// This reader is to recompute the item.
    pub const WON: Facts = Facts(1 << 1);
    /// An earlier reader recomputes the item.
    pub const LOST: Facts = Facts(1 << 2);
    /// The item had been read before.
    pub const FETCHED: Facts = Facts(1 << 3);
    /// The reader has the value already, so it is left out.
    pub const UNCHANGED: Facts = Facts(1 << 4);

    /// Whether the set has this fact.
    pub fn has(self, other: Facts) -> bool {
        self.0 & other.0 != 0
    }

    /// The set with another fact, if it `holds`.
    #[must_use]
    pub fn with(self, other: Facts, holds: bool) -> Facts {
        Facts(self.0 | if holds { other.0 } else { 0 })
    }
}

/// The result of an operation. Without success, only the status is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcome<'a> {
    /// How it ended.
    pub status: Status,
    /// What is true of the item.
    pub facts: Facts,
    /// The client flags.
    pub flags: u32,
    /// The CAS value, if it was asked for or is new.
    pub cas: u64,
    /// The length of the value.
    pub size: u64,
    /// Seconds since the item's previous use.
    pub idle_s: u64,
    /// Seconds to live before the operation; -1 = for ever.
    pub old_ttl_s: i64,
    /// The same after the operation.
    pub ttl_s: i64,
    /// The value, if it was asked for.
    pub value: &'a [u8],
}

impl<'a> Outcome<'a> {
    /// The length of what precedes the value.
    pub const HEAD_BYTES: usize = 46;

    /// An outcome without an item.
    pub fn of(status: Status) -> Outcome<'a> {
        Outcome { status, ..Outcome::default() }
    }

    /// All but the value, which follows these bytes.
    pub fn head(&self) -> [u8; Outcome::HEAD_BYTES] {
        let mut head = [0; Outcome::HEAD_BYTES];
        let [status, facts, a, b, c, d, words @ ..] = &mut head;
        (*status, *facts) = (self.status as u8, self.facts.0);
        [*a, *b, *c, *d] = self.flags.to_le_bytes();
        let (old_ttl_s, ttl_s) = (self.old_ttl_s.cast_unsigned(), self.ttl_s.cast_unsigned());
        let numbers = [self.cas, self.size, self.idle_s, old_ttl_s, ttl_s];
        for (word, number) in words.as_chunks_mut().0.iter_mut().zip(numbers) {
            *word = number.to_le_bytes();
        }
        head
    }

    /// Reads a head and the value behind it.
    pub fn parse(bytes: &'a [u8]) -> Option<Outcome<'a>> {
        let (head, value) = bytes.split_first_chunk::<{ Outcome::HEAD_BYTES }>()?;
        let [status, facts, a, b, c, d, words @ ..] = *head;
        let &[cas, size, idle_s, old_ttl_s, ttl_s] = words.as_chunks().0 else { return None };
        Some(Outcome {
            status: *Status::ALL.get(usize::from(status))?,
            facts: Facts(facts),
            flags: u32::from_le_bytes([a, b, c, d]),
            cas: u64::from_le_bytes(cas),
            size: u64::from_le_bytes(size),
            idle_s: u64::from_le_bytes(idle_s),
            old_ttl_s: i64::from_le_bytes(old_ttl_s),
            ttl_s: i64::from_le_bytes(ttl_s),
            value,
        })
    }
}
