//! The rows of the lists' commands.

use larder_store::value::List;

use super::searched;
use crate::cost::{self, Cost};
use crate::pops;
use crate::rules::{Forwarding, Rules, TimeoutForm, Undo};
use crate::support::READ_ONE;
use crate::table::{Command, Flags, Group, KeySpec};

const READ: Flags = Flags::READONLY;
const WRITE: Flags = Flags::WRITE;
const GROW: Flags = WRITE.or(Flags::DENYOOM);
const WAIT: Flags = WRITE.or(Flags::BLOCKING);
const POP: &[KeySpec] = &[KeySpec::one(1, "RW access delete")];
const INSERT: &[KeySpec] = &[KeySpec::one(1, "RW insert")];
const MOVE: &[KeySpec] = &[KeySpec::one(1, "RW access delete"), KeySpec::one(2, "RW insert")];

/// The rows of this family.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "blmove",
        arity: 6,
        flags: GROW.or(WAIT),
        keys: MOVE,
        since: "6.2.0",
        cost: Some(Cost::ARGUMENTS),
        summary: "Works like LMOVE, but blocks while the source list is empty.",
        usage: "source destination <LEFT | RIGHT> <LEFT | RIGHT> timeout",
        ..Command::data(Group::List, super::blmove, Rules::SEQUENCE.waits(TimeoutForm::Last))
    },
    Command {
        name: "blmpop",
        arity: -5,
        flags: WAIT.or(Flags::MOVABLE_KEYS),
        keys: &[KeySpec::numkeys(2, "RW access delete")],
        since: "7.0.0",
        complexity: "O(N+M) with N = number of keys and M = number of elements returned",
        cost: Some(Cost::COUNT_OPTION),
        summary: "Works like LMPOP, but blocks while all the lists are empty.",
        usage: "timeout numkeys key [key ...] <LEFT | RIGHT> [COUNT count]",
        ..Command::data(
            Group::List,
            pops::blocking_pop_many::<List>,
            Rules::SEQUENCE.undo(Undo::Elements).waits(TimeoutForm::First),
        )
    },
    Command {
        name: "blpop",
        arity: -3,
        flags: WAIT,
        keys: &[KeySpec::range(1, -2, 1, "RW access delete")],
        since: "2.0.0",
        complexity: "O(N) with N = number of keys",
        cost: Some(Cost::ARGUMENTS),
        summary: "Pops the head of the first non-empty list, and blocks while all are empty.",
        usage: "key [key ...] timeout",
        ..Command::data(
            Group::List,
            super::blpop,
            Rules::SEQUENCE.undo(Undo::Head).forwarding(Forwarding::PopsFirst),
        )
    },
    Command {
        name: "brpop",
        arity: -3,
        flags: WAIT,
        keys: &[KeySpec::range(1, -2, 1, "RW access delete")],
        since: "2.0.0",
        complexity: "O(N) with N = number of keys",
        cost: Some(Cost::ARGUMENTS),
        summary: "Pops the tail of the first non-empty list, and blocks while all are empty.",
        usage: "key [key ...] timeout",
        ..Command::data(
            Group::List,
            super::brpop,
            Rules::SEQUENCE.undo(Undo::Tail).forwarding(Forwarding::PopsFirst),
        )
    },
    Command {
        name: "brpoplpush",
        arity: 4,
        flags: GROW.or(WAIT),
        keys: MOVE,
        since: "2.2.0",
        cost: Some(Cost::ARGUMENTS),
        summary: "Works like RPOPLPUSH, but blocks while the source list is empty.",
        usage: "source destination timeout",
        ..Command::data(Group::List, super::brpoplpush, Rules::SEQUENCE.waits(TimeoutForm::Last))
    },
    Command {
        name: "lindex",
        arity: 3,
        flags: READ,
        keys: READ_ONE,
        complexity: "O(N) with N = distance from the nearer end",
        cost: Some(Cost::ARGUMENTS),
        summary: "Reads the element at an index of a list.",
        usage: "key index",
        ..Command::data(Group::List, super::lindex, Rules::READ)
    },
    Command {
        name: "linsert",
        arity: 5,
        flags: GROW,
        keys: INSERT,
        since: "2.2.0",
        complexity: "O(N) with N = elements before the pivot",
        cost: Some(Cost::part(searched::by_linsert)),
        summary: "Inserts an element into a list, next to a given element.",
        usage: "key <BEFORE | AFTER> pivot element",
        ..Command::data(Group::List, super::linsert, Rules::SEQUENCE)
    },
    Command {
        name: "llen",
        arity: 2,
        flags: READ.or(Flags::FAST),
        keys: &[KeySpec::one(1, "RO")],
        summary: "Counts the elements of a list.",
        usage: "key",
        ..Command::data(Group::List, super::llen, Rules::READ)
    },
    Command {
        name: "lmove",
        arity: 5,
        flags: GROW,
        keys: MOVE,
        since: "6.2.0",
        cost: Some(Cost::ARGUMENTS),
        summary: "Moves an element from an end of one list to an end of another, and returns it.",
        usage: "source destination <LEFT | RIGHT> <LEFT | RIGHT>",
        ..Command::data(Group::List, super::lmove, Rules::SEQUENCE)
    },
    Command {
        name: "lmpop",
        arity: -4,
        flags: WRITE.or(Flags::MOVABLE_KEYS),
        keys: &[KeySpec::numkeys(1, "RW access delete")],
        since: "7.0.0",
        complexity: "O(N+M) with N = number of keys and M = number of elements returned",
        cost: Some(Cost::COUNT_OPTION),
        summary: "Pops elements from the first non-empty list.",
        usage: "numkeys key [key ...] <LEFT | RIGHT> [COUNT count]",
        ..Command::data(Group::List, pops::pop_many::<List>, Rules::SEQUENCE)
    },
    Command {
        name: "lpop",
        arity: -2,
        flags: WRITE.or(Flags::FAST),
        keys: POP,
        complexity: "O(N) with N = elements returned",
        cost: Some(Cost::COUNT),
        summary: "Removes and returns elements from the head of a list.",
        usage: "key [count]",
        ..Command::data(Group::List, super::lpop, Rules::SEQUENCE)
    },
    Command {
        name: "lpos",
        arity: -3,
        flags: READ,
        keys: READ_ONE,
        since: "6.0.6",
        complexity: "O(N) with N = length of the list",
        cost: Some(Cost::part(searched::by_lpos)),
        summary: "Finds the indexes at which a list has a given element.",
        usage: "key element [RANK rank] [COUNT num-matches] [MAXLEN len]",
        ..Command::data(Group::List, super::lpos, Rules::READ)
    },
    Command {
        name: "lpush",
        arity: -3,
        flags: GROW.or(Flags::FAST),
        keys: INSERT,
        complexity: "O(1) for each element",
        summary: "Adds elements at the head of a list, and creates the list if it is missing.",
        usage: "key element [element ...]",
        ..Command::data(Group::List, super::lpush, Rules::SEQUENCE)
    },
    Command {
        name: "lpushx",
        arity: -3,
        flags: GROW.or(Flags::FAST),
        keys: INSERT,
        since: "2.2.0",
        complexity: "O(1) for each element",
        summary: "Adds elements at the head of a list, if the list exists.",
        usage: "key element [element ...]",
        ..Command::data(Group::List, super::lpushx, Rules::SEQUENCE)
    },
    Command {
        name: "lrange",
        arity: 4,
        flags: READ,
        keys: READ_ONE,
        complexity: "O(S+N) with S = distance from the nearer end and N = elements returned",
        cost: Some(Cost::RANGE),
        summary: "Reads the elements of a list between two indexes.",
        usage: "key start stop",
        ..Command::data(Group::List, super::lrange, Rules::READ)
    },
    Command {
        name: "lrem",
        arity: 4,
        flags: WRITE,
        keys: &[KeySpec::one(1, "RW delete")],
        complexity: "O(N+M) with N = length of the list and M = elements removed",
        cost: Some(Cost::part(searched::by_lrem)),
        summary: "Removes occurrences of an element from a list.",
        usage: "key count element",
        ..Command::data(Group::List, super::lrem, Rules::SEQUENCE)
    },
    Command {
        name: "lset",
        arity: 4,
        flags: GROW,
        keys: &[KeySpec::one(1, "RW update")],
        complexity: "O(N) with N = distance from the nearer end",
        cost: Some(Cost::ARGUMENTS),
        summary: "Replaces the element at an index of a list.",
        usage: "key index element",
        ..Command::data(Group::List, super::lset, Rules::SEQUENCE)
    },
    Command {
        name: "ltrim",
        arity: 4,
        flags: WRITE,
        keys: &[KeySpec::one(1, "RW delete")],
        complexity: "O(N) with N = elements removed",
        cost: Some(Cost::part(|args, list| (list.size() - cost::range(args, list)) / 64)),
        summary: "Keeps only the elements of a list between two indexes.",
        usage: "key start stop",
        ..Command::data(Group::List, super::ltrim, Rules::SEQUENCE)
    },
    Command {
        name: "rpop",
        arity: -2,
        flags: WRITE.or(Flags::FAST),
        keys: POP,
        complexity: "O(N) with N = elements returned",
        cost: Some(Cost::COUNT),
        summary: "Removes and returns elements from the tail of a list.",
        usage: "key [count]",
        ..Command::data(Group::List, super::rpop, Rules::SEQUENCE)
    },
    Command {
        name: "rpoplpush",
        arity: 3,
        flags: GROW,
        keys: MOVE,
        since: "1.2.0",
        cost: Some(Cost::ARGUMENTS),
        summary: "Moves the tail of one list to the head of another, and returns it.",
        usage: "source destination",
        ..Command::data(Group::List, super::rpoplpush, Rules::SEQUENCE)
    },
    Command {
        name: "rpush",
        arity: -3,
        flags: GROW.or(Flags::FAST),
        keys: INSERT,
        complexity: "O(1) for each element",
        summary: "Adds elements at the tail of a list, and creates the list if it is missing.",
        usage: "key element [element ...]",
        ..Command::data(Group::List, super::rpush, Rules::SEQUENCE)
    },
    Command {
        name: "rpushx",
        arity: -3,
        flags: GROW.or(Flags::FAST),
        keys: INSERT,
        since: "2.2.0",
        complexity: "O(1) for each element",
        summary: "Adds elements at the tail of a list, if the list exists.",
        usage: "key element [element ...]",
        ..Command::data(Group::List, super::rpushx, Rules::SEQUENCE)
    },
];
