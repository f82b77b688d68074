//! The rows of the hashes' commands.

use crate::cost::Cost;
use crate::rules::Rules;
use crate::sharing::{Kind, Role, Rule};
use crate::support::{READ_ONE, UNORDERED, UNSTEADY};
use crate::table::{Command, Flags, Group, KeySpec};

const READ: Flags = Flags::READONLY;
const FAST_READ: Flags = READ.or(Flags::FAST);
const FAST_WRITE: Flags = Flags::WRITE.or(Flags::FAST);
const FAST_GROW: Flags = FAST_WRITE.or(Flags::DENYOOM);
const UPDATE: &[KeySpec] = &[KeySpec::one(1, "RW update")];
const ADD: &[KeySpec] = &[KeySpec::one(1, "RW update insert")];
const PER_FIELD: &str = "O(N) with N = number of fields named";
const WHOLE: &str = "O(N) with N = size of the hash";

/// The rows of this family.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "hdel",
        arity: -3,
        flags: FAST_WRITE,
        keys: &[KeySpec::one(1, "RW delete")],
        since: "2.0.0",
        complexity: PER_FIELD,
        summary: "Deletes fields from a hash. A hash without fields is deleted too.",
        usage: "key field [field ...]",
        ..Command::data(Group::Hash, super::hdel, Rules::members(Kind::Hash, 2, 1))
    },
    Command {
        name: "hexists",
        arity: 3,
        flags: FAST_READ,
        keys: &[KeySpec::one(1, "RO")],
        since: "2.0.0",
        summary: "Checks whether a hash has a field.",
        usage: "key field",
        ..Command::data(Group::Hash, super::hexists, Rules::READ)
    },
    Command {
        name: "hexpire",
        arity: -6,
        flags: FAST_GROW,
        keys: UPDATE,
        since: "9.0.0",
        complexity: PER_FIELD,
        summary: "Sets the TTL of hash fields, in seconds.",
        usage: "key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
        ..Command::data(Group::Hash, super::field_expiry::hexpire, Rules::FIELD_TTL)
    },
    Command {
        name: "hexpireat",
        arity: -6,
        flags: FAST_GROW,
        keys: UPDATE,
        since: "9.0.0",
        complexity: PER_FIELD,
        summary: "Makes hash fields expire at a Unix time, in seconds.",
        usage: "key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
        ..Command::data(Group::Hash, super::field_expiry::hexpireat, Rules::FIELD_TTL)
    },
    Command {
        name: "hexpiretime",
        arity: -5,
        flags: FAST_READ,
        keys: READ_ONE,
        since: "9.0.0",
        complexity: PER_FIELD,
        summary: "Returns the Unix times at which hash fields expire, in seconds.",
        usage: "key FIELDS numfields field [field ...]",
        ..Command::data(Group::Hash, super::field_expiry::hexpiretime, Rules::READ)
    },
    Command {
        name: "hget",
        arity: 3,
        flags: FAST_READ,
        keys: READ_ONE,
        since: "2.0.0",
        summary: "Reads one field of a hash.",
        usage: "key field",
        ..Command::data(Group::Hash, super::hget, Rules::READ)
    },
    Command {
        name: "hgetall",
        arity: 2,
        flags: READ,
        keys: READ_ONE,
        since: "2.0.0",
        complexity: WHOLE,
        summary: "Reads a whole hash, as fields and values.",
        usage: "key",
        tips: UNORDERED,
        ..Command::data(Group::Hash, super::hgetall, Rules::READ)
    },
    Command {
        name: "hgetdel",
        arity: -5,
        flags: FAST_WRITE,
        keys: &[KeySpec::one(1, "RW access delete")],
        since: "9.1.0",
        complexity: PER_FIELD,
        summary: "Reads fields of a hash, and deletes them.",
        usage: "key FIELDS numfields field [field ...]",
        ..Command::data(
            Group::Hash,
            super::field_expiry::hgetdel,
            Rules::changed_members(Kind::Hash, 4, 1),
        )
    },
    Command {
        name: "hgetex",
        arity: -5,
        flags: FAST_WRITE,
        keys: &[KeySpec::one(1, "RW access update")],
        since: "9.0.0",
        complexity: PER_FIELD,
        summary: "Reads fields of a hash, and can set or remove their TTL.",
        usage: "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] FIELDS numfields field [field ...]",
        ..Command::data(Group::Hash, super::field_expiry::hgetex, Rules::FIELD_TTL)
    },
    Command {
        name: "hincrby",
        arity: 4,
        flags: FAST_GROW,
        keys: &[KeySpec::one(1, "RW access update")],
        since: "2.0.0",
        summary: "Adds an integer to the number in a hash field.",
        usage: "key field increment",
        ..Command::data(Group::Hash, super::hincrby, Rules::merge(Rule::Count(Kind::Hash)))
    },
    Command {
        name: "hincrbyfloat",
        arity: 4,
        flags: FAST_GROW,
        keys: &[KeySpec::one(1, "RW access update")],
        since: "2.6.0",
        summary: "Adds a floating-point number to the number in a hash field.",
        usage: "key field increment",
        ..Command::data(Group::Hash, super::hincrbyfloat, Rules::merge(Rule::Count(Kind::Hash)))
    },
    Command {
        name: "hkeys",
        arity: 2,
        flags: READ,
        keys: READ_ONE,
        since: "2.0.0",
        complexity: WHOLE,
        summary: "Lists the field names of a hash.",
        usage: "key",
        tips: UNORDERED,
        ..Command::data(Group::Hash, super::hkeys, Rules::READ)
    },
    Command {
        name: "hlen",
        arity: 2,
        flags: FAST_READ,
        keys: &[KeySpec::one(1, "RO")],
        since: "2.0.0",
        summary: "Counts the fields of a hash.",
        usage: "key",
        ..Command::data(Group::Hash, super::hlen, Rules::READ)
    },
    Command {
        name: "hmget",
        arity: -3,
        flags: FAST_READ,
        keys: READ_ONE,
        since: "2.0.0",
        complexity: PER_FIELD,
        summary: "Reads several fields of a hash.",
        usage: "key field [field ...]",
        ..Command::data(Group::Hash, super::hmget, Rules::READ)
    },
    Command {
        name: "hmset",
        arity: -4,
        flags: FAST_GROW,
        keys: UPDATE,
        since: "2.0.0",
        complexity: PER_FIELD,
        summary: "Writes fields of a hash. It is the older form of HSET.",
        usage: "key field value [field value ...]",
        ..Command::data(Group::Hash, super::hmset, Rules::members(Kind::Hash, 2, 2))
    },
    Command {
        name: "hpersist",
        arity: -5,
        flags: FAST_WRITE,
        keys: UPDATE,
        since: "9.0.0",
        complexity: PER_FIELD,
        summary: "Removes the TTL of hash fields, so that they no longer expire.",
        usage: "key FIELDS numfields field [field ...]",
        ..Command::data(Group::Hash, super::field_expiry::hpersist, Rules::FIELD_TTL)
    },
    Command {
        name: "hpexpire",
        arity: -6,
        flags: FAST_GROW,
        keys: UPDATE,
        since: "9.0.0",
        complexity: PER_FIELD,
        summary: "Sets the TTL of hash fields, in milliseconds.",
        usage: "key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
        ..Command::data(Group::Hash, super::field_expiry::hpexpire, Rules::FIELD_TTL)
    },
    Command {
        name: "hpexpireat",
        arity: -6,
        flags: FAST_GROW,
        keys: UPDATE,
        since: "9.0.0",
        complexity: PER_FIELD,
        summary: "Makes hash fields expire at a Unix time, in milliseconds.",
        usage: "key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
        ..Command::data(Group::Hash, super::field_expiry::hpexpireat, Rules::FIELD_TTL)
    },
    Command {
        name: "hpexpiretime",
        arity: -5,
        flags: FAST_READ,
        keys: READ_ONE,
        since: "9.0.0",
        complexity: PER_FIELD,
        summary: "Returns the Unix times at which hash fields expire, in milliseconds.",
        usage: "key FIELDS numfields field [field ...]",
        ..Command::data(Group::Hash, super::field_expiry::hpexpiretime, Rules::READ)
    },
    Command {
        name: "hpttl",
        arity: -5,
        flags: FAST_READ,
        keys: READ_ONE,
        since: "9.0.0",
        complexity: PER_FIELD,
        summary: "Returns the remaining TTL of hash fields, in milliseconds.",
        usage: "key FIELDS numfields field [field ...]",
        ..Command::data(Group::Hash, super::field_expiry::hpttl, Rules::READ)
    },
    Command {
        name: "hrandfield",
        arity: -2,
        flags: READ,
        keys: READ_ONE,
        since: "6.2.0",
        complexity: "O(N) with N = number of fields returned",
        cost: Some(Cost::COUNT.rebuilding()),
        summary: "Picks fields of a hash at random.",
        usage: "key [count [WITHVALUES]]",
        tips: UNSTEADY,
        ..Command::data(Group::Hash, super::hrandfield, Rules::READ)
    },
    Command {
        name: "hscan",
        arity: -3,
        flags: READ,
        keys: READ_ONE,
        since: "2.8.0",
        complexity: "O(1) a call, O(N) for the whole iteration",
        cost: Some(Cost::COUNT_OPTION),
        summary: "Lists the fields and values of a hash in batches, with a cursor.",
        usage: "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
        tips: UNSTEADY,
        ..Command::data(Group::Hash, super::hscan, Rules::READ)
    },
    Command {
        name: "hset",
        arity: -4,
        flags: FAST_GROW,
        keys: UPDATE,
        since: "2.0.0",
        complexity: PER_FIELD,
        summary: "Writes fields of a hash, and creates the hash if it is missing.",
        usage: "key field value [field value ...]",
        ..Command::data(Group::Hash, super::hset, Rules::members(Kind::Hash, 2, 2))
    },
    Command {
        name: "hsetex",
        arity: -6,
        flags: FAST_GROW,
        keys: ADD,
        since: "9.0.0",
        complexity: PER_FIELD,
        summary: "Writes fields of a hash, and can set their TTL.",
        usage: "key [NX | XX] [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields field value [field value ...]",
        ..Command::data(Group::Hash, super::field_expiry::hsetex, Rules::FIELD_TTL)
    },
    Command {
        name: "hsetnx",
        arity: 4,
        flags: FAST_GROW,
        keys: &[KeySpec::one(1, "RW insert")],
        since: "2.0.0",
        summary: "Writes a field of a hash, unless the field exists.",
        usage: "key field value",
        ..Command::data(
            Group::Hash,
            super::hsetnx,
            Rules::merge(Rule::Offer { kind: Kind::Hash, names: (2, 2), role: Role::Initial }),
        )
    },
    Command {
        name: "hstrlen",
        arity: 3,
        flags: FAST_READ,
        keys: &[KeySpec::one(1, "RO")],
        since: "3.2.0",
        summary: "Returns the size of a hash field's value, in bytes.",
        usage: "key field",
        ..Command::data(Group::Hash, super::hstrlen, Rules::READ)
    },
    Command {
        name: "httl",
        arity: -5,
        flags: FAST_READ,
        keys: READ_ONE,
        since: "9.0.0",
        complexity: PER_FIELD,
        summary: "Returns the remaining TTL of hash fields, in seconds.",
        usage: "key FIELDS numfields field [field ...]",
        ..Command::data(Group::Hash, super::field_expiry::httl, Rules::READ)
    },
    Command {
        name: "hvals",
        arity: 2,
        flags: READ,
        keys: READ_ONE,
        since: "2.0.0",
        complexity: WHOLE,
        summary: "Lists the values of a hash, without their field names.",
        usage: "key",
        tips: UNORDERED,
        ..Command::data(Group::Hash, super::hvals, Rules::READ)
    },
];
