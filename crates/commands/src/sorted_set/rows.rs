//! The rows of the sorted sets' commands.

use larder_store::value::SortedSet;

use super::{combine, ranges};
use crate::cost::Cost;
use crate::pops;
use crate::rules::{Algebra, How, Operation, Rules, TimeoutForm, Undo};
use crate::sharing::{Kind, Rule};
use crate::support::{READ_ONE, UNSTEADY};
use crate::table::{Command, Flags, Group, KeySpec};

const READ: Flags = Flags::READONLY;
const WRITE: Flags = Flags::WRITE;
const FAST: Flags = Flags::FAST;
const MOVES: Flags = Flags::MOVABLE_KEYS;
const FAST_READ: Flags = READ.or(FAST);
const GROW: Flags = WRITE.or(Flags::DENYOOM);
const WAIT: Flags = WRITE.or(Flags::BLOCKING);

const COUNTED: &[KeySpec] = &[KeySpec::one(1, "RO")];
const POP: &[KeySpec] = &[KeySpec::one(1, "RW access delete")];
const POP_MANY: &[KeySpec] = &[KeySpec::range(1, -2, 1, "RW access delete")];
const REMOVE: &[KeySpec] = &[KeySpec::one(1, "RW delete")];
const READ_MANY: &[KeySpec] = &[KeySpec::numkeys(1, "RO access")];
const STORE_MANY: &[KeySpec] = &[KeySpec::one(1, "OW update"), KeySpec::numkeys(2, "RO access")];

const LOG: &str = "O(log(N)) with N = size of the sorted set";
const RANGE: &str = "O(log(N)+M) with M = members in the range";
const MPOP: &str = "O(K)+O(M*log(N)) with K = number of keys and M = members returned";
const DIFF: &str = "O(L+(N-K)log(N)) with L = members of all and K = size of the result";
const MEET: &str = "O(N*K)+O(M*log(M)) with N = members of the smallest, K = number of keys and M = size of the result";
const ALL: &str = "O(N)+O(M*log(M)) with N = members of all and M = size of the result";

/// The rows of this family.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "bzmpop",
        arity: -5,
        flags: WAIT.or(MOVES),
        keys: &[KeySpec::numkeys(2, "RW access delete")],
        since: "7.0.0",
        complexity: MPOP,
        cost: Some(Cost::COUNT_OPTION.rebuilding()),
        summary: "Works like ZMPOP, but blocks while all the sorted sets are empty.",
        usage: "timeout numkeys key [key ...] <MIN | MAX> [COUNT count]",
        ..Command::data(
            Group::SortedSet,
            pops::blocking_pop_many::<SortedSet>,
            Rules::POP.undo(Undo::Members).waits(TimeoutForm::First),
        )
    },
    Command {
        name: "bzpopmax",
        arity: -3,
        flags: WAIT.or(FAST),
        keys: POP_MANY,
        since: "5.0.0",
        complexity: LOG,
        summary: "Pops the highest-scored member of the first non-empty sorted set, and blocks while all are empty.",
        usage: "key [key ...] timeout",
        ..Command::data(
            Group::SortedSet,
            super::bzpopmax,
            Rules::POP.undo(Undo::Member).waits(TimeoutForm::Last),
        )
    },
    Command {
        name: "bzpopmin",
        arity: -3,
        flags: WAIT.or(FAST),
        keys: POP_MANY,
        since: "5.0.0",
        complexity: LOG,
        summary: "Pops the lowest-scored member of the first non-empty sorted set, and blocks while all are empty.",
        usage: "key [key ...] timeout",
        ..Command::data(
            Group::SortedSet,
            super::bzpopmin,
            Rules::POP.undo(Undo::Member).waits(TimeoutForm::Last),
        )
    },
    Command {
        name: "zadd",
        arity: -4,
        flags: GROW.or(FAST),
        keys: &[KeySpec::one(1, "RW update")],
        since: "1.2.0",
        complexity: "O(log(N)) for each member",
        summary: "Adds members to a sorted set, or changes their scores.",
        usage: "key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]",
        ..Command::data(Group::SortedSet, super::zadd, Rules::scores::<2>())
    },
    Command {
        name: "zcard",
        arity: 2,
        flags: FAST_READ,
        keys: COUNTED,
        since: "1.2.0",
        summary: "Counts the members of a sorted set.",
        usage: "key",
        ..Command::data(Group::SortedSet, super::zcard, Rules::READ)
    },
    Command {
        name: "zcount",
        arity: 4,
        flags: FAST_READ,
        keys: READ_ONE,
        since: "2.0.0",
        complexity: LOG,
        summary: "Counts the members whose scores are in a range.",
        usage: "key min max",
        ..Command::data(Group::SortedSet, ranges::zcount, Rules::READ)
    },
    Command {
        name: "zdiff",
        arity: -3,
        flags: READ.or(MOVES),
        keys: READ_MANY,
        since: "6.2.0",
        complexity: DIFF,
        cost: Some(Cost::DIFFERENCE),
        summary: "Returns the members of the first sorted set that are in none of the others.",
        usage: "numkeys key [key ...] [WITHSCORES]",
        ..Command::data(
            Group::SortedSet,
            combine::zdiff,
            Rules::combine(Algebra::SortedSets(Operation::List(How::Diff))),
        )
    },
    Command {
        name: "zdiffstore",
        arity: -4,
        flags: GROW.or(MOVES),
        keys: STORE_MANY,
        since: "6.2.0",
        complexity: DIFF,
        cost: Some(Cost::DIFFERENCE.storing()),
        summary: "Stores the result of ZDIFF in a key.",
        usage: "destination numkeys key [key ...]",
        ..Command::data(Group::SortedSet, combine::zdiffstore, Rules::REPLACE)
    },
    Command {
        name: "zincrby",
        arity: 4,
        flags: GROW.or(FAST),
        keys: &[KeySpec::one(1, "RW access update")],
        since: "1.2.0",
        complexity: LOG,
        summary: "Adds a number to the score of a member.",
        usage: "key increment member",
        ..Command::data(Group::SortedSet, super::zincrby, Rules::merge(Rule::Score(2)))
    },
    Command {
        name: "zinter",
        arity: -3,
        flags: READ.or(MOVES),
        keys: READ_MANY,
        since: "6.2.0",
        complexity: MEET,
        cost: Some(Cost::INTERSECTION),
        summary: "Returns the members that are in all of the sorted sets.",
        usage: "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>] [WITHSCORES]",
        ..Command::data(
            Group::SortedSet,
            combine::zinter,
            Rules::combine(Algebra::SortedSets(Operation::List(How::Inter))),
        )
    },
    Command {
        name: "zintercard",
        arity: -3,
        flags: READ.or(MOVES),
        keys: READ_MANY,
        since: "7.0.0",
        complexity: "O(N*K) with N = members of the smallest and K = number of sorted sets",
        cost: Some(Cost::INTERSECTION),
        summary: "Counts the members that are in all of the sorted sets.",
        usage: "numkeys key [key ...] [LIMIT limit]",
        ..Command::data(
            Group::SortedSet,
            combine::zintercard,
            Rules::combine(Algebra::SortedSets(Operation::Count)),
        )
    },
    Command {
        name: "zinterstore",
        arity: -4,
        flags: GROW.or(MOVES),
        keys: STORE_MANY,
        since: "2.0.0",
        complexity: MEET,
        cost: Some(Cost::INTERSECTION.storing()),
        summary: "Stores the result of ZINTER in a key.",
        usage: "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>]",
        ..Command::data(Group::SortedSet, combine::zinterstore, Rules::REPLACE)
    },
    Command {
        name: "zlexcount",
        arity: 4,
        flags: FAST_READ,
        keys: READ_ONE,
        since: "2.8.9",
        complexity: LOG,
        summary: "Counts the members in a lexicographic range. All members must have the same score.",
        usage: "key min max",
        ..Command::data(Group::SortedSet, ranges::zlexcount, Rules::READ)
    },
    Command {
        name: "zmpop",
        arity: -4,
        flags: WRITE.or(MOVES),
        keys: &[KeySpec::numkeys(1, "RW access delete")],
        since: "7.0.0",
        complexity: MPOP,
        cost: Some(Cost::COUNT_OPTION.rebuilding()),
        summary: "Pops the lowest or highest members of the first non-empty sorted set.",
        usage: "numkeys key [key ...] <MIN | MAX> [COUNT count]",
        ..Command::data(Group::SortedSet, pops::pop_many::<SortedSet>, Rules::POP)
    },
    Command {
        name: "zmscore",
        arity: -3,
        flags: FAST_READ,
        keys: READ_ONE,
        since: "6.2.0",
        complexity: "O(N) with N = members asked for",
        summary: "Reads the scores of several members.",
        usage: "key member [member ...]",
        ..Command::data(Group::SortedSet, super::zmscore, Rules::READ)
    },
    Command {
        name: "zpopmax",
        arity: -2,
        flags: WRITE.or(FAST),
        keys: POP,
        since: "5.0.0",
        complexity: "O(log(N)*M) with M = members returned",
        cost: Some(Cost::COUNT.rebuilding()),
        summary: "Removes and returns the members with the highest scores.",
        usage: "key [count]",
        ..Command::data(Group::SortedSet, super::zpopmax, Rules::POP)
    },
    Command {
        name: "zpopmin",
        arity: -2,
        flags: WRITE.or(FAST),
        keys: POP,
        since: "5.0.0",
        complexity: "O(log(N)*M) with M = members returned",
        cost: Some(Cost::COUNT.rebuilding()),
        summary: "Removes and returns the members with the lowest scores.",
        usage: "key [count]",
        ..Command::data(Group::SortedSet, super::zpopmin, Rules::POP)
    },
    Command {
        name: "zrandmember",
        arity: -2,
        flags: READ,
        keys: READ_ONE,
        since: "6.2.0",
        complexity: "O(N) with N = members returned",
        cost: Some(Cost::COUNT.rebuilding()),
        summary: "Picks members of a sorted set at random, without removing them.",
        usage: "key [count [WITHSCORES]]",
        tips: UNSTEADY,
        ..Command::data(Group::SortedSet, super::zrandmember, Rules::READ)
    },
    Command {
        name: "zrange",
        arity: -4,
        flags: READ,
        keys: READ_ONE,
        since: "1.2.0",
        complexity: RANGE,
        cost: Some(Cost::part(ranges::selected::<2>)),
        summary: "Lists the members in a range of ranks or scores, or in a lexicographic range.",
        usage: "key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        ..Command::data(Group::SortedSet, ranges::zrange, Rules::READ)
    },
    Command {
        name: "zrangebylex",
        arity: -4,
        flags: READ,
        keys: READ_ONE,
        since: "2.8.9",
        complexity: RANGE,
        cost: Some(Cost::part(ranges::selected_by_lex::<false>)),
        summary: "Lists the members in a lexicographic range. All members must have the same score.",
        usage: "key min max [LIMIT offset count]",
        ..Command::data(Group::SortedSet, ranges::zrangebylex, Rules::READ)
    },
    Command {
        name: "zrangebyscore",
        arity: -4,
        flags: READ,
        keys: READ_ONE,
        since: "1.0.5",
        complexity: RANGE,
        cost: Some(Cost::part(ranges::selected_by_score::<false>)),
        summary: "Lists the members whose scores are in a range.",
        usage: "key min max [WITHSCORES] [LIMIT offset count]",
        ..Command::data(Group::SortedSet, ranges::zrangebyscore, Rules::READ)
    },
    Command {
        name: "zrangestore",
        arity: -5,
        flags: GROW,
        keys: &[KeySpec::one(1, "OW update"), KeySpec::one(2, "RO access")],
        since: "6.2.0",
        complexity: RANGE,
        cost: Some(Cost::part(ranges::selected::<3>).rebuilding().storing()),
        summary: "Stores the result of ZRANGE in a key.",
        usage: "dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]",
        ..Command::data(Group::SortedSet, ranges::zrangestore, Rules::REPLACE)
    },
    Command {
        name: "zrank",
        arity: -3,
        flags: FAST_READ,
        keys: READ_ONE,
        since: "2.0.0",
        complexity: LOG,
        summary: "Returns the rank of a member, where the lowest score has rank 0.",
        usage: "key member [WITHSCORE]",
        ..Command::data(Group::SortedSet, super::zrank, Rules::READ)
    },
    Command {
        name: "zrem",
        arity: -3,
        flags: WRITE.or(FAST),
        keys: REMOVE,
        since: "1.2.0",
        complexity: "O(M*log(N)) with M = members named",
        summary: "Removes members from a sorted set. A sorted set without members is deleted too.",
        usage: "key member [member ...]",
        ..Command::data(Group::SortedSet, super::zrem, Rules::members(Kind::SortedSet, 2, 1))
    },
    Command {
        name: "zremrangebylex",
        arity: 4,
        flags: WRITE,
        keys: REMOVE,
        since: "2.8.9",
        complexity: RANGE,
        cost: Some(Cost::part(ranges::selected_by_lex::<false>).rebuilding()),
        summary: "Deletes the members in a lexicographic range. All members must have the same score.",
        usage: "key min max",
        ..Command::data(Group::SortedSet, ranges::zremrangebylex, Rules::POP)
    },
    Command {
        name: "zremrangebyrank",
        arity: 4,
        flags: WRITE,
        keys: REMOVE,
        since: "2.0.0",
        complexity: RANGE,
        cost: Some(Cost::RANGE.rebuilding()),
        summary: "Deletes the members whose ranks are in a range.",
        usage: "key start stop",
        ..Command::data(Group::SortedSet, ranges::zremrangebyrank, Rules::POP)
    },
    Command {
        name: "zremrangebyscore",
        arity: 4,
        flags: WRITE,
        keys: REMOVE,
        since: "1.2.0",
        complexity: RANGE,
        cost: Some(Cost::part(ranges::selected_by_score::<false>).rebuilding()),
        summary: "Deletes the members whose scores are in a range.",
        usage: "key min max",
        ..Command::data(Group::SortedSet, ranges::zremrangebyscore, Rules::POP)
    },
    Command {
        name: "zrevrange",
        arity: -4,
        flags: READ,
        keys: READ_ONE,
        since: "1.2.0",
        complexity: RANGE,
        cost: Some(Cost::RANGE),
        summary: "Lists the members in a range of ranks, counted from the highest score.",
        usage: "key start stop [WITHSCORES]",
        ..Command::data(Group::SortedSet, ranges::zrevrange, Rules::READ)
    },
    Command {
        name: "zrevrangebylex",
        arity: -4,
        flags: READ,
        keys: READ_ONE,
        since: "2.8.9",
        complexity: RANGE,
        cost: Some(Cost::part(ranges::selected_by_lex::<true>)),
        summary: "Lists the members in a lexicographic range, in descending order. All members must have the same score.",
        usage: "key max min [LIMIT offset count]",
        ..Command::data(Group::SortedSet, ranges::zrevrangebylex, Rules::READ)
    },
    Command {
        name: "zrevrangebyscore",
        arity: -4,
        flags: READ,
        keys: READ_ONE,
        since: "2.2.0",
        complexity: RANGE,
        cost: Some(Cost::part(ranges::selected_by_score::<true>)),
        summary: "Lists the members whose scores are in a range, the highest first.",
        usage: "key max min [WITHSCORES] [LIMIT offset count]",
        ..Command::data(Group::SortedSet, ranges::zrevrangebyscore, Rules::READ)
    },
    Command {
        name: "zrevrank",
        arity: -3,
        flags: FAST_READ,
        keys: READ_ONE,
        since: "2.0.0",
        complexity: LOG,
        summary: "Returns the rank of a member, where the highest score has rank 0.",
        usage: "key member [WITHSCORE]",
        ..Command::data(Group::SortedSet, super::zrevrank, Rules::READ)
    },
    Command {
        name: "zscan",
        arity: -3,
        flags: READ,
        keys: READ_ONE,
        since: "2.8.0",
        complexity: "O(1) a call, O(N) for the whole iteration",
        cost: Some(Cost::COUNT_OPTION),
        summary: "Lists the members and scores of a sorted set in batches, with a cursor.",
        usage: "key cursor [MATCH pattern] [COUNT count] [NOSCORES]",
        tips: UNSTEADY,
        ..Command::data(Group::SortedSet, super::zscan, Rules::READ)
    },
    Command {
        name: "zscore",
        arity: 3,
        flags: FAST_READ,
        keys: READ_ONE,
        since: "1.2.0",
        summary: "Reads the score of one member.",
        usage: "key member",
        ..Command::data(Group::SortedSet, super::zscore, Rules::READ)
    },
    Command {
        name: "zunion",
        arity: -3,
        flags: READ.or(MOVES),
        keys: READ_MANY,
        since: "6.2.0",
        complexity: ALL,
        cost: Some(Cost::WHOLE.rebuilding()),
        summary: "Returns the members that are in any of the sorted sets.",
        usage: "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>] [WITHSCORES]",
        ..Command::data(
            Group::SortedSet,
            combine::zunion,
            Rules::combine(Algebra::SortedSets(Operation::List(How::Union))),
        )
    },
    Command {
        name: "zunionstore",
        arity: -4,
        flags: GROW.or(MOVES),
        keys: STORE_MANY,
        since: "2.0.0",
        complexity: ALL,
        cost: Some(Cost::WHOLE.rebuilding()),
        summary: "Stores the result of ZUNION in a key.",
        usage: "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>]",
        ..Command::data(Group::SortedSet, combine::zunionstore, Rules::REPLACE)
    },
];
