//! What a write command means for keys that travel between regions. A command's row states it, and the engine makes the deltas.

pub use larder_regions::{Kind, Role};

use crate::args::Args;

/// Lists and streams, as the refusal of a write to a shared key names them.
pub const LISTS_AND_STREAMS: &str = "lists and streams";
/// TTLs of hash fields, as such a refusal names them.
pub const FIELD_TTLS: &str = "TTLs of hash fields";
/// What memcached's items add to a string, as such a refusal names it.
pub(crate) const ITEMS: &str = "memcached's flags and CAS values";

/// How a command writes a key with a shared prefix.
#[derive(Clone, Copy)]
pub enum Shared {
    /// The command only reads, or it is a control command. A write to a shared key is refused.
    NoWrite,
    /// Every request has this rule.
    Always(Rule),
    /// The options decide. The error names what cannot be merged.
    ByOptions(fn(Args<'_>) -> Result<Rule, &'static str>),
    /// [`Rule::Replace`], if regions can merge the value of the first key, which the command copies.
    Copy,
    /// [`Rule::Replace`], if regions can merge the value in the DUMP payload at position 3.
    Payload,
    /// [`Rule::Edit`], if all regions can read JSON documents.
    Document,
    /// The command is refused. The text names what cannot be merged.
    Refused(&'static str),
}

/// When a command invalidates its keys in the other regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invalidates {
    /// Even if the key is absent here, since another region may hold it.
    Always,
    /// If it has removed the key here, in whatever way.
    IfRemoved,
    /// Always if it [ends a write-through](crate::cache::ends_write_through), and otherwise if it has removed the key.
    AfterWriteThrough,
    /// The command removes a key only if it holds nothing but a lease, and a failed load says nothing about other regions.
    Never,
}

/// How the result of a command on a shared key becomes a delta.
#[derive(Clone, Copy, Debug)]
pub enum Rule {
    /// The key is replaced with what it holds afterwards, if the command changed anything.
    Replace,
    /// A string or a document is replaced with what it holds afterwards, and its expiry time is left alone.
    Edit {
        /// The value counts as written even if it is the same as before.
        is_unconditional: bool,
    },
    /// The key is deleted, even if it is absent here.
    Delete,
    /// The same for a command that deletes only strings.
    DeleteString,
    /// The expiry time changes.
    Date,
    /// The members that the arguments name are written or removed.
    Members {
        /// The type of the key.
        kind: Kind,
        /// The position of the first name, and the distance to the next.
        names: (usize, usize),
        /// A member counts as written even if it had that value already.
        is_unconditional: bool,
    },
    /// The named members are written under a condition.
    Offer {
        /// The type of the key.
        kind: Kind,
        /// The position of the first name, and the distance to the next.
        names: (usize, usize),
        /// The condition, as the role of a share.
        role: Role,
    },
    /// A string is written if the key is absent. An integer becomes the initial value of a counter.
    Create,
    /// Members are removed by rank, by range or at random. The store lists them.
    Pop,
    /// A number is incremented: the string, or the field at position 2.
    Count(Kind),
    /// The string is incremented, and its expiry time may change too: [`Rule::Count`], then [`Rule::Date`].
    DatedCount,
    /// A score is incremented by the argument at this position. The member follows it.
    Score(usize),
    /// Registers of a HyperLogLog are raised.
    Raise,
}

/// The rule of ZADD and GEOADD: options come first, and then groups of `width` arguments that end with the member.
pub(crate) fn rule_of_scores(args: Args<'_>, width: usize) -> Rule {
    let first = first_score(args);
    let has = |option: &str| (2..first).any(|at| args.is(at, option));
    let (kind, names) = (Kind::SortedSet, (first + width - 1, width));
    match () {
        () if has("INCR") => Rule::Score(first),
        () if has("NX") => Rule::Offer { kind, names, role: Role::Initial },
        () if has("GT") => Rule::Offer { kind, names, role: Role::AtLeast },
        () if has("LT") => Rule::Offer { kind, names, role: Role::AtMost },
        () => Rule::Members { kind, names, is_unconditional: !has("XX") },
    }
}

/// The position after the options of ZADD or GEOADD.
fn first_score(args: Args<'_>) -> usize {
    let is_option = |at| ["NX", "XX", "GT", "LT", "CH", "INCR"].iter().any(|it| args.is(at, it));
    (2..args.len()).find(|at| !is_option(*at)).unwrap_or(args.len())
}
