//! The rows of the sets' commands.

use super::combine;
use crate::rules::{Algebra, How, Operation, Rules};
use crate::sharing::Kind;
use crate::support::{Family, READ_ONE, UNORDERED, UNSTEADY};
use crate::table::{Command, Flags, Group, KeySpec};

const SET: Family = Family(Group::Set);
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
    SET.with(Rules::members(Kind::Set, 2, 1)).row(
        "sadd",
        -3,
        GROW.or(Flags::FAST),
        &[KeySpec::one(1, "RW insert")],
        "1.0.0",
        "O(1) for each member",
        ("key member [member ...]", "Adds members; creates the set if need be."),
        super::sadd,
    ),
    SET.with(Rules::READ).row(
        "scard",
        2,
        FAST_READ,
        &[KeySpec::one(1, "RO")],
        "1.0.0",
        "O(1)",
        ("key", "Returns the number of members."),
        super::scard,
    ),
    SET.with(Rules::combine(Algebra::Sets(Operation::List(How::Diff))))
        .row(
            "sdiff",
            -2,
            READ,
            READ_ALL,
            "1.0.0",
            ALL,
            (
                "key [key ...]",
                "Returns the members of the first set that are in none of the others.",
            ),
            combine::sdiff,
        )
        .with_tips(UNORDERED),
    SET.with(Rules::REPLACE).row(
        "sdiffstore",
        -3,
        GROW,
        STORE,
        "1.0.0",
        ALL,
        ("destination key [key ...]", "Stores what SDIFF returns."),
        combine::sdiffstore,
    ),
    SET.with(Rules::combine(Algebra::Sets(Operation::List(How::Inter))))
        .row(
            "sinter",
            -2,
            READ,
            READ_ALL,
            "1.0.0",
            MEET,
            ("key [key ...]", "Returns the members that are in all of the sets."),
            combine::sinter,
        )
        .with_tips(UNORDERED),
    SET.with(Rules::combine(Algebra::Sets(Operation::Count))).row(
        "sintercard",
        -3,
        READ.or(Flags::MOVABLE_KEYS),
        &[KeySpec::numkeys(1, "RO access")],
        "7.0.0",
        MEET,
        ("numkeys key [key ...] [LIMIT limit]", "Counts the members that are in all of the sets."),
        combine::sintercard,
    ),
    SET.with(Rules::REPLACE).row(
        "sinterstore",
        -3,
        GROW,
        STORE,
        "1.0.0",
        MEET,
        ("destination key [key ...]", "Stores what SINTER returns."),
        combine::sinterstore,
    ),
    SET.with(Rules::READ).row(
        "sismember",
        3,
        FAST_READ,
        &[KeySpec::one(1, "RO")],
        "1.0.0",
        "O(1)",
        ("key member", "Tells whether a member is in the set."),
        super::sismember,
    ),
    SET.with(Rules::READ)
        .row(
            "smembers",
            2,
            READ,
            READ_ONE,
            "1.0.0",
            "O(N) with N = size of the set",
            ("key", "Returns all members."),
            super::smembers,
        )
        .with_tips(UNORDERED),
    SET.with(Rules::READ).row(
        "smismember",
        -3,
        FAST_READ,
        &[KeySpec::one(1, "RO access")],
        "6.2.0",
        "O(N) with N = members asked for",
        ("key member [member ...]", "Tells for each member whether it is in the set."),
        super::smismember,
    ),
    SET.with(Rules::changed_members(Kind::Set, 3, 1)).row(
        "smove",
        4,
        FAST_WRITE,
        &[KeySpec::one(1, "RW access delete"), KeySpec::one(2, "RW insert")],
        "1.0.0",
        "O(1)",
        ("source destination member", "Moves a member from one set to another."),
        super::smove,
    ),
    SET.with(Rules::pop(Kind::Set))
        .row(
            "spop",
            -2,
            FAST_WRITE,
            &[KeySpec::one(1, "RW access delete")],
            "1.0.0",
            "O(N) with N = members returned",
            ("key [count]", "Takes random members out and returns them."),
            super::spop,
        )
        .with_tips(UNSTEADY),
    SET.with(Rules::READ)
        .row(
            "srandmember",
            -2,
            READ,
            READ_ONE,
            "1.0.0",
            "O(N) with N = members returned",
            ("key [count]", "Returns members drawn at random."),
            super::srandmember,
        )
        .with_tips(UNSTEADY),
    SET.with(Rules::members(Kind::Set, 2, 1)).row(
        "srem",
        -3,
        FAST_WRITE,
        &[KeySpec::one(1, "RW delete")],
        "1.0.0",
        "O(N) with N = members named",
        ("key member [member ...]", "Removes members, and the set if none is left."),
        super::srem,
    ),
    SET.with(Rules::READ)
        .row(
            "sscan",
            -3,
            READ,
            READ_ONE,
            "2.8.0",
            "O(1) a call, O(N) for the whole iteration",
            ("key cursor [MATCH pattern] [COUNT count]", "Walks over members step by step."),
            super::sscan,
        )
        .with_tips(UNSTEADY),
    SET.with(Rules::combine(Algebra::Sets(Operation::List(How::Union))))
        .row(
            "sunion",
            -2,
            READ,
            READ_ALL,
            "1.0.0",
            ALL,
            ("key [key ...]", "Returns the members that are in any of the sets."),
            combine::sunion,
        )
        .with_tips(UNORDERED),
    SET.with(Rules::REPLACE).row(
        "sunionstore",
        -3,
        GROW,
        STORE,
        "1.0.0",
        ALL,
        ("destination key [key ...]", "Stores what SUNION returns."),
        combine::sunionstore,
    ),
];
