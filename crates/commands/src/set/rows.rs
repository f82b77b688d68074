//! The rows of the sets' commands.

use super::combine;
use crate::cost::Cost;
use crate::rules::{Algebra, How, Operation, Rules};
use crate::sharing::Kind;
use crate::support::{READ_ONE, UNORDERED, UNSTEADY};
use crate::table::{Command, Flags, Group, KeySpec};

const READ: Flags = Flags::READONLY;
const FAST_READ: Flags = READ.or(Flags::FAST);
const FAST_WRITE: Flags = Flags::WRITE.or(Flags::FAST);
const GROW: Flags = Flags::WRITE.or(Flags::DENYOOM);
const READ_ALL: &[KeySpec] = &[KeySpec::range(1, -1, 1, "RO access")];
const STORE: &[KeySpec] = &[KeySpec::one(1, "OW update"), KeySpec::range(2, -1, 1, "RO access")];
const ALL: &str = "O(N) with N = members of all sets";
const MEET: &str = "O(N*M) with N = members of the smallest set and M = number of sets";

/// The rows of this family.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "sadd",
        arity: -3,
        flags: GROW.or(Flags::FAST),
        keys: &[KeySpec::one(1, "RW insert")],
        complexity: "O(1) for each member",
        summary: "Adds members to a set, and creates the set if it is missing.",
        usage: "key member [member ...]",
        ..Command::data(Group::Set, super::sadd, Rules::members(Kind::Set, 2, 1))
    },
    Command {
        name: "scard",
        arity: 2,
        flags: FAST_READ,
        keys: &[KeySpec::one(1, "RO")],
        summary: "Counts the members of a set.",
        usage: "key",
        ..Command::data(Group::Set, super::scard, Rules::READ)
    },
    Command {
        name: "sdiff",
        arity: -2,
        flags: READ,
        keys: READ_ALL,
        complexity: ALL,
        cost: Some(Cost::DIFFERENCE),
        summary: "Returns the members of the first set that are in none of the others.",
        usage: "key [key ...]",
        tips: UNORDERED,
        ..Command::data(
            Group::Set,
            combine::sdiff,
            Rules::combine(Algebra::Sets(Operation::List(How::Diff))),
        )
    },
    Command {
        name: "sdiffstore",
        arity: -3,
        flags: GROW,
        keys: STORE,
        complexity: ALL,
        cost: Some(Cost::DIFFERENCE.storing()),
        summary: "Stores the result of SDIFF in a key.",
        usage: "destination key [key ...]",
        ..Command::data(Group::Set, combine::sdiffstore, Rules::REPLACE)
    },
    Command {
        name: "sinter",
        arity: -2,
        flags: READ,
        keys: READ_ALL,
        complexity: MEET,
        cost: Some(Cost::INTERSECTION),
        summary: "Returns the members that are in all of the sets.",
        usage: "key [key ...]",
        tips: UNORDERED,
        ..Command::data(
            Group::Set,
            combine::sinter,
            Rules::combine(Algebra::Sets(Operation::List(How::Inter))),
        )
    },
    Command {
        name: "sintercard",
        arity: -3,
        flags: READ.or(Flags::MOVABLE_KEYS),
        keys: &[KeySpec::numkeys(1, "RO access")],
        since: "7.0.0",
        complexity: MEET,
        cost: Some(Cost::INTERSECTION),
        summary: "Counts the members that are in all of the sets.",
        usage: "numkeys key [key ...] [LIMIT limit]",
        ..Command::data(
            Group::Set,
            combine::sintercard,
            Rules::combine(Algebra::Sets(Operation::Count)),
        )
    },
    Command {
        name: "sinterstore",
        arity: -3,
        flags: GROW,
        keys: STORE,
        complexity: MEET,
        cost: Some(Cost::INTERSECTION.storing()),
        summary: "Stores the result of SINTER in a key.",
        usage: "destination key [key ...]",
        ..Command::data(Group::Set, combine::sinterstore, Rules::REPLACE)
    },
    Command {
        name: "sismember",
        arity: 3,
        flags: FAST_READ,
        keys: &[KeySpec::one(1, "RO")],
        summary: "Checks whether a set contains a member.",
        usage: "key member",
        ..Command::data(Group::Set, super::sismember, Rules::READ)
    },
    Command {
        name: "smembers",
        arity: 2,
        flags: READ,
        keys: READ_ONE,
        complexity: "O(N) with N = size of the set",
        summary: "Lists the members of a set.",
        usage: "key",
        tips: UNORDERED,
        ..Command::data(Group::Set, super::smembers, Rules::READ)
    },
    Command {
        name: "smismember",
        arity: -3,
        flags: FAST_READ,
        keys: &[KeySpec::one(1, "RO access")],
        since: "6.2.0",
        complexity: "O(N) with N = members asked for",
        summary: "Checks for each of several members whether a set contains it.",
        usage: "key member [member ...]",
        ..Command::data(Group::Set, super::smismember, Rules::READ)
    },
    Command {
        name: "smove",
        arity: 4,
        flags: FAST_WRITE,
        keys: &[KeySpec::one(1, "RW access delete"), KeySpec::one(2, "RW insert")],
        summary: "Takes a member out of one set, and adds it to another.",
        usage: "source destination member",
        ..Command::data(Group::Set, super::smove, Rules::changed_members(Kind::Set, 3, 1))
    },
    Command {
        name: "spop",
        arity: -2,
        flags: FAST_WRITE,
        keys: &[KeySpec::one(1, "RW access delete")],
        complexity: "O(N) with N = members returned",
        cost: Some(Cost::COUNT.rebuilding()),
        summary: "Removes random members from a set, and returns them.",
        usage: "key [count]",
        tips: UNSTEADY,
        ..Command::data(Group::Set, super::spop, Rules::POP)
    },
    Command {
        name: "srandmember",
        arity: -2,
        flags: READ,
        keys: READ_ONE,
        complexity: "O(N) with N = members returned",
        cost: Some(Cost::COUNT.rebuilding()),
        summary: "Picks members of a set at random, without removing them.",
        usage: "key [count]",
        tips: UNSTEADY,
        ..Command::data(Group::Set, super::srandmember, Rules::READ)
    },
    Command {
        name: "srem",
        arity: -3,
        flags: FAST_WRITE,
        keys: &[KeySpec::one(1, "RW delete")],
        complexity: "O(N) with N = members named",
        summary: "Removes members from a set. A set without members is deleted too.",
        usage: "key member [member ...]",
        ..Command::data(Group::Set, super::srem, Rules::members(Kind::Set, 2, 1))
    },
    Command {
        name: "sscan",
        arity: -3,
        flags: READ,
        keys: READ_ONE,
        since: "2.8.0",
        complexity: "O(1) a call, O(N) for the whole iteration",
        cost: Some(Cost::COUNT_OPTION),
        summary: "Lists the members of a set in batches, with a cursor.",
        usage: "key cursor [MATCH pattern] [COUNT count]",
        tips: UNSTEADY,
        ..Command::data(Group::Set, super::sscan, Rules::READ)
    },
    Command {
        name: "sunion",
        arity: -2,
        flags: READ,
        keys: READ_ALL,
        complexity: ALL,
        cost: Some(Cost::WHOLE.rebuilding()),
        summary: "Returns the members that are in any of the sets.",
        usage: "key [key ...]",
        tips: UNORDERED,
        ..Command::data(
            Group::Set,
            combine::sunion,
            Rules::combine(Algebra::Sets(Operation::List(How::Union))),
        )
    },
    Command {
        name: "sunionstore",
        arity: -3,
        flags: GROW,
        keys: STORE,
        complexity: ALL,
        cost: Some(Cost::WHOLE.rebuilding()),
        summary: "Stores the result of SUNION in a key.",
        usage: "destination key [key ...]",
        ..Command::data(Group::Set, combine::sunionstore, Rules::REPLACE)
    },
];
