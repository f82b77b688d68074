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
        summary: "Takes members from an end of the first sorted set that has any; waits if none has.",
        usage: "timeout numkeys key [key ...] <MIN | MAX> [COUNT count]",
        ..Command::data(
            Group::SortedSet,
            pops::blocking_pop_many::<SortedSet>,
            Rules::pop(Kind::SortedSet).undo(Undo::Members).waits(TimeoutForm::First),
        )
    },
    Command {
        name: "bzpopmax",
        arity: -3,
        flags: WAIT.or(FAST),
        keys: POP_MANY,
        since: "5.0.0",
        complexity: LOG,
        summary: "Takes the member with the highest score from the first sorted set that has any; waits if none has.",
        usage: "key [key ...] timeout",
        ..Command::data(
            Group::SortedSet,
            super::bzpopmax,
            Rules::pop(Kind::SortedSet).undo(Undo::Member).waits(TimeoutForm::Last),
        )
    },
    Command {
        name: "bzpopmin",
        arity: -3,
        flags: WAIT.or(FAST),
        keys: POP_MANY,
        since: "5.0.0",
        complexity: LOG,
        summary: "Takes the member with the lowest score from the first sorted set that has any; waits if none has.",
        usage: "key [key ...] timeout",
        ..Command::data(
            Group::SortedSet,
            super::bzpopmin,
            Rules::pop(Kind::SortedSet).undo(Undo::Member).waits(TimeoutForm::Last),
        )
    },
    Command {
        name: "zadd",
        arity: -4,
        flags: GROW.or(FAST),
        keys: &[KeySpec::one(1, "RW update")],
        since: "1.2.0",
        complexity: "O(log(N)) for each member",
        summary: "Adds members or changes their scores.",
        usage: "key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]",
        ..Command::data(Group::SortedSet, super::zadd, Rules::scores::<2>())
    },
    Command {
        name: "zcard",
        arity: 2,
        flags: FAST_READ,
        keys: COUNTED,
        since: "1.2.0",
        summary: "Returns the number of members.",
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
        summary: "Counts the members with scores between two.",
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
        summary: "Stores what ZDIFF returns.",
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
        summary: "Adds to the score of a member.",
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
        summary: "Stores what ZINTER returns.",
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
        summary: "Counts the members between two texts.",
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
        summary: "Takes members from an end of the first sorted set that has any.",
        usage: "numkeys key [key ...] <MIN | MAX> [COUNT count]",
        ..Command::data(Group::SortedSet, pops::pop_many::<SortedSet>, Rules::pop(Kind::SortedSet))
    },
    Command {
        name: "zmscore",
        arity: -3,
        flags: FAST_READ,
        keys: READ_ONE,
        since: "6.2.0",
        complexity: "O(N) with N = members asked for",
        summary: "Returns the scores of members.",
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
        summary: "Takes the members with the highest scores.",
        usage: "key [count]",
        ..Command::data(Group::SortedSet, super::zpopmax, Rules::pop(Kind::SortedSet))
    },
    Command {
        name: "zpopmin",
        arity: -2,
        flags: WRITE.or(FAST),
        keys: POP,
        since: "5.0.0",
        complexity: "O(log(N)*M) with M = members returned",
        cost: Some(Cost::COUNT.rebuilding()),
        summary: "Takes the members with the lowest scores.",
        usage: "key [count]",
        ..Command::data(Group::SortedSet, super::zpopmin, Rules::pop(Kind::SortedSet))
    },
    Command {
        name: "zrandmember",
        arity: -2,
        flags: READ,
        keys: READ_ONE,
        since: "6.2.0",
        complexity: "O(N) with N = members returned",
        cost: Some(Cost::COUNT.rebuilding()),
        summary: "Returns members drawn at random.",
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
        summary: "Returns the members of a range of ranks, scores or texts.",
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
        summary: "Returns the members between two texts.",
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
        summary: "Returns the members with scores between two.",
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
        summary: "Stores what ZRANGE returns.",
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
        summary: "Returns how many members come before one.",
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
        summary: "Removes members, and the sorted set if none is left.",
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
        summary: "Removes the members between two texts.",
        usage: "key min max",
        ..Command::data(Group::SortedSet, ranges::zremrangebylex, Rules::pop(Kind::SortedSet))
    },
    Command {
        name: "zremrangebyrank",
        arity: 4,
        flags: WRITE,
        keys: REMOVE,
        since: "2.0.0",
        complexity: RANGE,
        cost: Some(Cost::RANGE.rebuilding()),
        summary: "Removes the members of a range of ranks.",
        usage: "key start stop",
        ..Command::data(Group::SortedSet, ranges::zremrangebyrank, Rules::pop(Kind::SortedSet))
    },
    Command {
        name: "zremrangebyscore",
        arity: 4,
        flags: WRITE,
        keys: REMOVE,
        since: "1.2.0",
        complexity: RANGE,
        cost: Some(Cost::part(ranges::selected_by_score::<false>).rebuilding()),
        summary: "Removes the members with scores between two.",
        usage: "key min max",
        ..Command::data(Group::SortedSet, ranges::zremrangebyscore, Rules::pop(Kind::SortedSet))
    },
    Command {
        name: "zrevrange",
        arity: -4,
        flags: READ,
        keys: READ_ONE,
        since: "1.2.0",
        complexity: RANGE,
        cost: Some(Cost::RANGE),
        summary: "Returns the members of a range of ranks, counted from the highest score.",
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
        summary: "Returns the members between two texts, the greatest first.",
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
        summary: "Returns the members with scores between two, the highest first.",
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
        summary: "Returns how many members come after one.",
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
        summary: "Walks over members and scores step by step.",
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
        summary: "Returns the score of a member.",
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
        summary: "Stores what ZUNION returns.",
        usage: "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>]",
        ..Command::data(Group::SortedSet, combine::zunionstore, Rules::REPLACE)
    },
];
