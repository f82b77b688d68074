//! The rows of the strings' commands.

use super::comparison::compares;
use crate::access::Access;
use crate::args::Args;
use crate::cost::{self, Cost};
use crate::rules::{Forwarding, Merge, Route, Rules, Special, Touches, options_after_pairs};
use crate::sharing::{Invalidates, Rule, Shared};
use crate::table::{Begin, Command, Find, Flags, Group, KeySpec};

const READ: Flags = Flags::READONLY;
const READ_FAST: Flags = Flags::READONLY.or(Flags::FAST);
const WRITE_FAST: Flags = Flags::WRITE.or(Flags::FAST);
const GROW: Flags = Flags::WRITE.or(Flags::DENYOOM);
const GROW_FAST: Flags = GROW.or(Flags::FAST);
const UPDATE: &[KeySpec] = &[KeySpec::one(1, "RW access update")];
const OVERWRITE: &[KeySpec] = &[KeySpec::one(1, "OW update")];
const ACCESS: &[KeySpec] = &[KeySpec::one(1, "RO access")];

/// SET reads its key only with the option GET.
const SET: Rules = Rules::write(Shared::ByOptions(|args| {
    Ok(match () {
        () if has_set_option(args, "NX") => Rule::Create,
        () if has_set_option(args, "KEEPTTL") => Rule::Edit { is_unconditional: true },
        () => Rule::Replace,
    })
}))
.uses_values(|args| args.len() > 3 && (args.has(3, "GET") || compares(args, 3)))
.touches(Touches::KeysByOptions {
    access: |args| if args.has(3, "GET") { Access::READ.or(Access::WRITE) } else { Access::WRITE },
    flags: |args| match () {
        () if args.has(2, "GET") => "RW access update",
        () if compares(args, 3) => "RW update",
        () => "OW update",
    },
});

const INCREX: Rules = Rules::merge(Rule::DatedCount);

const GETDEL: Rules = Rules::merge(Rule::DeleteString).invalidates(Invalidates::Always);

/// The options of MSETEX follow its pairs.
const MSETEX: Rules = Rules::write(Shared::ByOptions(|args| {
    let keeps_ttl = options_after_pairs(args).any(|at| args.is(at, "KEEPTTL"));
    Ok(if keeps_ttl { Rule::Edit { is_unconditional: true } } else { Rule::Replace })
}))
.forwarding(Forwarding::CountedPairs);

/// DELEX looks at the value only for a condition.
const DELEX_KEY: Touches = Touches::KeysByOptions {
    access: |_| Access::WRITE,
    flags: |args| if compares(args, 2) { "RW delete" } else { "RM delete" },
};

/// Whether SET has this option, which the value after `IFEQ` or `IFNE` is not.
fn has_set_option(args: Args<'_>, option: &str) -> bool {
    let is_value = |at: usize| at > 3 && (args.is(at - 1, "IFEQ") || args.is(at - 1, "IFNE"));
    (3..args.len()).any(|at| args.is(at, option) && !is_value(at))
}

/// The string commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "append",
        arity: 3,
        flags: GROW_FAST,
        keys: &[KeySpec::one(1, "RW insert")],
        since: "2.0.0",
        summary: "Adds bytes to the end of a string, and creates the key if it is missing.",
        usage: "key value",
        ..Command::data(Group::String, super::append, Rules::EDIT)
    },
    Command {
        name: "decr",
        arity: 2,
        flags: GROW_FAST,
        keys: UPDATE,
        summary: "Subtracts 1 from the integer in a key. A missing key counts as 0.",
        usage: "key",
        ..Command::data(Group::String, super::decr, Rules::COUNT)
    },
    Command {
        name: "decrby",
        arity: 3,
        flags: GROW_FAST,
        keys: UPDATE,
        summary: "Subtracts a number from the integer in a key. A missing key counts as 0.",
        usage: "key decrement",
        ..Command::data(Group::String, super::decrby, Rules::COUNT)
    },
    Command {
        name: "delex",
        arity: -2,
        flags: WRITE_FAST,
        keys: &[KeySpec::one(1, "RW delete variable_flags")],
        since: "8.4.0",
        complexity: "O(N) where N is the length of the value",
        cost: Some(Cost::WHOLE),
        summary: "Deletes a key, optionally only if its value or the value's digest meets a condition.",
        usage: "key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]",
        ..Command::data(Group::String, super::comparison::delex, Rules::REPLACE.touches(DELEX_KEY))
    },
    Command {
        name: "delifeq",
        arity: 3,
        flags: Flags::WRITE,
        keys: &[KeySpec::one(1, "RM delete")],
        since: "9.0.0",
        summary: "Deletes a key if its value equals the given string.",
        usage: "key value",
        ..Command::data(Group::String, super::delifeq, Rules::REPLACE)
    },
    Command {
        name: "digest",
        arity: 2,
        flags: READ_FAST,
        keys: ACCESS,
        since: "8.4.0",
        complexity: "O(N) where N is the length of the value",
        cost: Some(Cost::WHOLE),
        summary: "Returns the XXH3 hash of the string at a key, for use with IFDEQ and IFDNE.",
        usage: "key",
        ..Command::data(Group::String, super::comparison::digest, Rules::READ)
    },
    Command {
        name: "get",
        arity: 2,
        flags: READ_FAST,
        keys: ACCESS,
        cost: Some(Cost::WHOLE),
        summary: "Reads the string in a key.",
        usage: "key",
        ..Command::data(Group::String, super::get, Rules::READ.and(Special::FastPath))
    },
    Command {
        name: "getdel",
        arity: 2,
        flags: WRITE_FAST,
        keys: &[KeySpec::one(1, "RW access delete")],
        since: "6.2.0",
        cost: Some(Cost::WHOLE),
        summary: "Reads the string in a key, and deletes the key.",
        usage: "key",
        ..Command::data(Group::String, super::getdel, GETDEL)
    },
    Command {
        name: "getex",
        arity: -2,
        flags: WRITE_FAST,
        keys: UPDATE,
        since: "6.2.0",
        cost: Some(Cost::WHOLE),
        summary: "Reads the string in a key, and can set or remove its TTL.",
        usage: "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
                PXAT unix-time-milliseconds | PERSIST]",
        ..Command::data(Group::String, super::getex, Rules::DATE)
    },
    Command {
        name: "getrange",
        arity: 4,
        flags: READ,
        keys: ACCESS,
        since: "2.4.0",
        complexity: "O(N) where N is the length of the answer",
        cost: Some(Cost::RANGE),
        summary: "Reads the bytes of a string between two offsets.",
        usage: "key start end",
        ..Command::data(Group::String, super::getrange, Rules::READ)
    },
    Command {
        name: "getset",
        arity: 3,
        flags: GROW_FAST,
        keys: UPDATE,
        cost: Some(Cost::WHOLE),
        summary: "Writes a string to a key, and returns the old string.",
        usage: "key value",
        ..Command::data(Group::String, super::getset, Rules::REPLACE)
    },
    Command {
        name: "incr",
        arity: 2,
        flags: GROW_FAST,
        keys: UPDATE,
        summary: "Adds 1 to the integer in a key. A missing key counts as 0.",
        usage: "key",
        ..Command::data(Group::String, super::incr, Rules::COUNT)
    },
    Command {
        name: "incrby",
        arity: 3,
        flags: GROW_FAST,
        keys: UPDATE,
        summary: "Adds a number to the integer in a key. A missing key counts as 0.",
        usage: "key increment",
        ..Command::data(Group::String, super::incrby, Rules::COUNT)
    },
    Command {
        name: "incrbyfloat",
        arity: 3,
        flags: GROW_FAST,
        keys: UPDATE,
        since: "2.6.0",
        summary: "Adds a floating-point number to the number in a key. A missing key counts as 0.",
        usage: "key increment",
        ..Command::data(Group::String, super::incrbyfloat, Rules::COUNT)
    },
    Command {
        name: "increx",
        arity: -2,
        flags: GROW_FAST,
        keys: UPDATE,
        since: "8.8.0",
        summary: "Adds to the number in a key within bounds, and can set or remove its TTL.",
        usage: "key [NX | XX] [BYFLOAT float | BYINT integer] [SATURATE] [LBOUND lowerbound] [UBOUND upperbound] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] [ENX]",
        ..Command::data(Group::String, super::increx::increx, INCREX)
    },
    Command {
        name: "mget",
        arity: -2,
        flags: READ_FAST,
        keys: &[KeySpec::range(1, -1, 1, "RO access")],
        complexity: "O(N) where N is the number of keys",
        cost: Some(Cost::WHOLE),
        summary: "Reads the strings in several keys. A key without a string gives null.",
        usage: "key [key ...]",
        tips: &["request_policy:multi_shard"],
        ..Command::data(
            Group::String,
            super::mget,
            Rules::READ.route(Route::Split(Merge::Elements)).and(Special::OmitsValues),
        )
    },
    Command {
        name: "mset",
        arity: -3,
        flags: GROW,
        keys: &[KeySpec::range(1, -1, 2, "OW update")],
        since: "1.0.1",
        complexity: "O(N) where N is the number of keys",
        cost: Some(Cost::ARGUMENTS),
        summary: "Writes strings to several keys at once.",
        usage: "key value [key value ...]",
        tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
        ..Command::data(
            Group::String,
            super::mset,
            Rules::REPLACE.route(Route::Split(Merge::AllSucceeded)).without_values(),
        )
    },
    Command {
        name: "msetex",
        arity: -4,
        flags: GROW.or(Flags::MOVABLE_KEYS),
        keys: &[KeySpec {
            flags: "OW update",
            begin: Begin::Index(1),
            find: Find::KeyNum { index: 0, first: 1, step: 2 },
        }],
        since: "9.1.0",
        complexity: "O(N) where N is the number of keys",
        cost: Some(Cost::ARGUMENTS),
        summary: "Writes strings to several keys at once, with an optional condition and a common TTL.",
        usage: "numkeys key value [key value ...] [NX | XX] [EX seconds | PX milliseconds | \
                EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
        ..Command::data(Group::String, super::msetex, MSETEX.without_values())
    },
    Command {
        name: "msetnx",
        arity: -3,
        flags: GROW,
        keys: &[KeySpec::range(1, -1, 2, "OW insert")],
        since: "1.0.1",
        complexity: "O(N) where N is the number of keys",
        cost: Some(Cost::ARGUMENTS),
        summary: "Writes strings to several keys, if none of the keys exists.",
        usage: "key value [key value ...]",
        ..Command::data(Group::String, super::msetnx, Rules::REPLACE.without_values())
    },
    Command {
        name: "psetex",
        arity: 4,
        flags: GROW,
        keys: OVERWRITE,
        since: "2.6.0",
        cost: Some(Cost::ARGUMENTS),
        summary: "Writes a string to a key, with a TTL in milliseconds.",
        usage: "key milliseconds value",
        ..Command::data(Group::String, super::psetex, Rules::REPLACE.without_values())
    },
    Command {
        name: "set",
        arity: -3,
        flags: GROW,
        keys: &[KeySpec::one(1, "RW access update variable_flags")],
        cost: Some(Cost::WHOLE.with_words(4)),
        summary: "Writes a string to a key, and replaces a value of any type. Options add a TTL or a condition.",
        usage: "key value [NX | XX | IFEQ comparison-value | IFNE comparison-value | \
                IFDEQ digest | IFDNE digest] [GET] [EX seconds | \
                PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
        ..Command::data(Group::String, super::set, SET)
    },
    Command {
        name: "setex",
        arity: 4,
        flags: GROW,
        keys: OVERWRITE,
        since: "2.0.0",
        cost: Some(Cost::ARGUMENTS),
        summary: "Writes a string to a key, with a TTL in seconds.",
        usage: "key seconds value",
        ..Command::data(Group::String, super::setex, Rules::REPLACE.without_values())
    },
    Command {
        name: "setnx",
        arity: 3,
        flags: GROW_FAST,
        keys: &[KeySpec::one(1, "OW insert")],
        summary: "Writes a string to a key, unless the key exists.",
        usage: "key value",
        ..Command::data(Group::String, super::setnx, Rules::merge(Rule::Create).without_values())
    },
    Command {
        name: "setrange",
        arity: 4,
        flags: GROW,
        keys: &[KeySpec::one(1, "RW update")],
        since: "2.2.0",
        complexity: "O(N) where N is the length of the value",
        cost: Some(Cost::growth(|args| cost::magnitude(args, 2))),
        summary: "Overwrites bytes of a string from an offset on. A gap is filled with zero bytes.",
        usage: "key offset value",
        ..Command::data(Group::String, super::setrange, Rules::EDIT)
    },
    Command {
        name: "strlen",
        arity: 2,
        flags: READ_FAST,
        keys: &[KeySpec::one(1, "RO")],
        since: "2.2.0",
        summary: "Returns the size of a string, in bytes.",
        usage: "key",
        ..Command::data(Group::String, super::strlen, Rules::READ)
    },
    Command {
        name: "substr",
        arity: 4,
        flags: READ,
        keys: ACCESS,
        complexity: "O(N) where N is the length of the answer",
        cost: Some(Cost::RANGE),
        summary: "Works like GETRANGE, which replaces it.",
        usage: "key start end",
        ..Command::data(Group::String, super::getrange, Rules::READ)
    },
];
