//! The versions of the merge rules. A server always writes by the third. The merge itself has no versions, and stored states may come
//! from the earlier ones, so the simulator writes by those too.

/// The number of the merge rules in INFO.
pub const RULES_VERSION: u8 = Rules::Third as u8;

/// A version of the merge rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rules {
    #[default]
    First = 1,
    /// Adds the roles of shares, the expiry time that a write carries along, and JSON documents.
    Second = 2,
    /// Adds float increments, edits that leave the expiry time alone, removals of what a region has seen, eviction marks,
    /// reports of reads, and invalidations by tag or pattern.
    Third = 3,
}

#[cfg(test)]
impl Rules {
    pub const ALL: [Rules; 3] = [Rules::First, Rules::Second, Rules::Third];
}
