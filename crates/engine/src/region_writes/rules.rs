//! What each write command means for keys that travel. A command without a rule of its own replaces its shared keys, which is
//! always correct, though it lets concurrent changes of members lose.

use larder_commands::{Args, CommandError, Group, items, string};
use larder_regions::{Kind, Mode, Role, Settings};
use larder_store::{DbIndex, View};

use crate::regions::values;
use crate::request::Request;

const LISTS_AND_STREAMS: &str = "lists and streams";
const FIELD_TTLS: &str = "TTLs of hash fields";
const MODULE_VALUES: &str = "values of module types";

/// When a command invalidates its keys in the other regions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Invalidates {
    /// Even if the key is absent here, since another region may hold it.
    Always,
    /// If it has removed the key here, in whatever way.
    IfRemoved,
    Never,
}

impl Invalidates {
    pub fn of(command: &str) -> Invalidates {
        match command {
            "del" | "unlink" | "getdel" | "mc.delete" | "region.invalidate" => Invalidates::Always,
            // These remove a key only if it holds nothing but a lease, and a failed load says nothing about other regions.
            "cache.release" | "lease.renew" => Invalidates::Never,
            _ => Invalidates::IfRemoved,
        }
    }
}

/// Whether a request does nothing to a key that is absent, and leaves no tombstone either.
pub fn ignores_absent_keys(request: &Request<'_>) -> bool {
    let args = request.args;
    match request.entry.command.name {
        "expire" | "expireat" | "pexpire" | "pexpireat" | "persist" | "getex" | "delex"
        | "delifeq" | "spop" | "zpopmin" | "zpopmax" | "bzpopmin" | "bzpopmax" | "zmpop"
        | "bzmpop" | "zremrangebyrank" | "zremrangebyscore" | "zremrangebylex" => true,
        "set" => has_set_option(args, "XX") || has_set_option(args, "IFEQ"),
        "zadd" | "geoadd" => (2..first_score(args)).any(|at| args.is(at, "XX")),
        _ => false,
    }
}

/// Whether SET has this option, which the value after `IFEQ` or `IFNE` is not.
fn has_set_option(args: Args<'_>, option: &str) -> bool {
    let is_value = |at: usize| at > 3 && (args.is(at - 1, "IFEQ") || args.is(at - 1, "IFNE"));
    (3..args.len()).any(|at| args.is(at, option) && !is_value(at))
}

/// The position after the options of ZADD or GEOADD.
fn first_score(args: Args<'_>) -> usize {
    let is_option = |at| ["NX", "XX", "GT", "LT", "CH", "INCR"].iter().any(|it| args.is(at, it));
    (2..args.len()).find(|at| !is_option(*at)).unwrap_or(args.len())
}

/// How the result of a command on a shared key becomes a delta.
#[derive(Clone, Copy)]
pub enum Rule {
    /// The key is replaced with what it holds afterwards, if the command changed anything.
    Replace,
    /// The key is deleted, even if it is absent here.
    Delete,
    /// The expiry time changes.
    Date,
    /// The members that the arguments name are written or removed.
    Members {
        kind: Kind,
        /// The position of the first name, and the distance to the next.
        names: (usize, usize),
        /// A member counts as written even if it had that value already.
        is_unconditional: bool,
    },
    /// The named members are written under a condition, which becomes the role of a share.
    Offer { kind: Kind, names: (usize, usize), role: Role },
    /// A string is written if the key is absent. An integer becomes the initial value of a counter.
    Create,
    /// The members that the reply names are removed.
    Pop {
        kind: Kind,
        /// The reply begins with the key.
        names_key: bool,
    },
    /// The members that this read command lists for the same arguments are removed.
    Range(&'static str),
    /// An integer is incremented: the string, or the field at position 2.
    Count(Kind),
    /// The string is incremented, and its expiry time may change too: [`Rule::Count`], then [`Rule::Date`].
    DatedCount,
    /// A score is incremented by the argument at this position. The member follows it.
    Score(usize),
    /// Registers of a HyperLogLog are raised.
    Raise,
}

impl Rule {
    /// The rule of a request that writes to a shared key.
    ///
    /// # Errors
    /// The result could not be merged.
    pub fn of(keys: &mut View<'_>, request: &Request<'_>) -> Result<Rule, CommandError> {
        let (command, args) = (request.entry.command, request.args);
        let named = |kind, names, is_unconditional| Rule::Members { kind, names, is_unconditional };
        Ok(match command.name {
            "set" if has_set_option(args, "NX") => Rule::Create,
            "set" => Rule::Replace,
            "setnx" => Rule::Create,
            "del" | "unlink" | "getdel" => Rule::Delete,
            "mc.delete" if items::is_plain_deletion(args) => Rule::Delete,
            "expire" | "expireat" | "pexpire" | "pexpireat" | "persist" | "getex" => Rule::Date,
            "incr" | "incrby" | "decr" | "decrby" => Rule::Count(Kind::String),
            "increx" if !string::increments_by_float(args) => Rule::DatedCount,
            "pfadd" | "pfmerge" => Rule::Raise,
            "hset" | "hmset" => named(Kind::Hash, (2, 2), true),
            "hdel" => named(Kind::Hash, (2, 1), true),
            "hsetnx" => Rule::Offer { kind: Kind::Hash, names: (2, 2), role: Role::Initial },
            "hincrbyfloat" => named(Kind::Hash, (2, 2), false),
            "hgetdel" => named(Kind::Hash, (4, 1), false),
            "hincrby" => Rule::Count(Kind::Hash),
            "sadd" | "srem" => named(Kind::Set, (2, 1), true),
            "smove" => named(Kind::Set, (3, 1), false),
            "spop" => Rule::Pop { kind: Kind::Set, names_key: false },
            "zadd" => Rule::of_scores(args, 2),
            "geoadd" => Rule::of_scores(args, 3),
            "zincrby" => Rule::Score(2),
            "zrem" => named(Kind::SortedSet, (2, 1), true),
            "zpopmin" | "zpopmax" => Rule::Pop { kind: Kind::SortedSet, names_key: false },
            "bzpopmin" | "bzpopmax" | "zmpop" | "bzmpop" => {
                Rule::Pop { kind: Kind::SortedSet, names_key: true }
            }
            "zremrangebyrank" => Rule::Range("zrange"),
            "zremrangebyscore" => Rule::Range("zrangebyscore"),
            "zremrangebylex" => Rule::Range("zrangebylex"),
            _ => {
                return unmergeable(keys, request).map_or(Ok(Rule::Replace), |it| Err(refusal(it)));
            }
        })
    }

    /// ZADD and GEOADD: options, and then groups of `width` arguments that end with the member.
    fn of_scores(args: Args<'_>, width: usize) -> Rule {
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
}

/// Refuses to move or copy a shared key between databases.
pub fn check_databases(
    settings: &Settings,
    db: DbIndex,
    request: &Request<'_>,
) -> Result<(), CommandError> {
    let args = request.args;
    let target = match request.entry.command.name {
        "move" => args.i64(2).ok(),
        "copy" => {
            (3..args.len()).rfind(|at| args.is(*at, "DB")).and_then(|at| args.i64(at + 1).ok())
        }
        _ => None,
    };
    let crosses = target.is_some_and(|target| (target == 0) != (db == DbIndex(0)));
    let is_shared = |key: &[u8]| settings.mode_of(key) == Some(Mode::Shared);
    match crosses && request.keys.iter().any(|key| is_shared(key.name)) {
        true => Err(refusal("moves between databases")),
        false => Ok(()),
    }
}

/// What a request would store that regions cannot merge.
fn unmergeable(keys: &mut View<'_>, request: &Request<'_>) -> Option<&'static str> {
    let (command, args) = (request.entry.command, request.args);
    match command.name {
        _ if matches!(command.group, Group::List | Group::Stream) => Some(LISTS_AND_STREAMS),
        // The other commands on hashes all have rules.
        _ if command.group == Group::Hash => Some(FIELD_TTLS),
        "sort" => Some(LISTS_AND_STREAMS),
        "rename" | "renamenx" | "copy" => {
            let source = keys.record(args.at(1)).filter(|it| values::kind_of(*it).is_none())?;
            Some(match source.kind() {
                larder_store::Kind::Hash => FIELD_TTLS,
                larder_store::Kind::Module => MODULE_VALUES,
                _ => LISTS_AND_STREAMS,
            })
        }
        // A payload begins with its RDB type.
        "restore" | "restore-asking" => match args.at(3).first()? {
            1 | 10 | 14 | 15 | 18 | 19 | 21 | 26 | 27 => Some(LISTS_AND_STREAMS),
            22..=25 => Some(FIELD_TTLS),
            7 => Some(MODULE_VALUES),
            _ => None,
        },
        name if name.starts_with("lease.") || name.starts_with("cache.") => Some("leases"),
        name if name.starts_with("mc.") => Some("memcached's flags and CAS values"),
        _ => None,
    }
}

fn refusal(what: &str) -> CommandError {
    CommandError::new(format!(
        "ERR {what} cannot be merged between regions: use a key without a shared prefix"
    ))
}
