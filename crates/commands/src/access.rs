//! What a command does with a key, as the rights of a user see it.

/// What a command does with a key, a set: the rights that a user needs for it. A command that asks only whether a key is there
/// needs neither.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Access(u8);

impl Access {
    /// It may answer with, or copy, what the key holds.
    pub const READ: Access = Access(1);
    /// It may change, add to or delete what the key holds.
    pub const WRITE: Access = Access(2);

    /// Both.
    #[must_use]
    pub const fn or(self, other: Access) -> Access {
        Access(self.0 | other.0)
    }

    /// Whether all of `other` is in the set.
    #[must_use]
    pub const fn has(self, other: Access) -> bool {
        self.0 & other.0 == other.0
    }
}
