//! The rows of the BF commands.

use super::copying::{load, loadchunk, scandump};
use super::reports::{card, debug, info};
use super::{add, exists, insert, madd, mexists, reserve};
use crate::cost::{self, Cost};
use crate::rules::Rules;
use crate::sharing::Shared;
use crate::support::READ_ONE;
use crate::table::{Command, Flags, Group, KeySpec};

/// A filter that another region replaced would forget items.
const CHANGE: Rules = Rules::write(Shared::Refused("Bloom filters"));
const WRITE: Flags = Flags::WRITE.or(Flags::DENYOOM).or(Flags::MODULE);
const READ: Flags = Flags::READONLY.or(Flags::FAST).or(Flags::MODULE);
const UPDATE: &[KeySpec] = &[KeySpec::one(1, "RW access update")];
const ONE: &str = "O(K) where K is the number of hash functions of all layers";
const MANY: &str = "O(K*N) for N items, where K is the number of hash functions of all layers";
const BYTES: &str = "O(N) where N is the number of bytes";

/// The rows.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "bf.add",
        arity: 3,
        flags: WRITE,
        keys: UPDATE,
        complexity: ONE,
        cost: Some(Cost::ARGUMENTS),
        summary: "Adds an item to a Bloom filter, which is created if it is missing.",
        usage: "key item",
        ..Command::data(Group::Bloom, add, CHANGE)
    },
    Command {
        name: "bf.card",
        arity: 2,
        flags: READ,
        keys: READ_ONE,
        since: "2.4.4",
        summary: "Returns how many items were added to a Bloom filter.",
        usage: "key",
        ..Command::data(Group::Bloom, card, Rules::READ)
    },
    Command {
        name: "bf.debug",
        arity: 2,
        flags: READ,
        keys: READ_ONE,
        complexity: "O(N) where N is the number of layers",
        summary: "Describes each layer of a Bloom filter.",
        usage: "key",
        ..Command::data(Group::Bloom, debug, Rules::READ)
    },
    Command {
        name: "bf.exists",
        arity: 3,
        flags: READ,
        keys: READ_ONE,
        complexity: ONE,
        summary: "Checks whether an item was probably added to a Bloom filter.",
        usage: "key item",
        ..Command::data(Group::Bloom, exists, Rules::READ)
    },
    Command {
        name: "bf.info",
        arity: -2,
        flags: READ,
        keys: READ_ONE,
        summary: "Reports the capacity, size and other figures of a Bloom filter.",
        usage: "key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION | ERROR | TIGHTENING | MAXSCALEDCAPACITY]",
        ..Command::data(Group::Bloom, info, Rules::READ)
    },
    Command {
        name: "bf.insert",
        arity: -4,
        flags: WRITE,
        keys: UPDATE,
        complexity: MANY,
        cost: Some(Cost::ARGUMENTS),
        summary: "Adds items to a Bloom filter, which is created with these options if it is missing.",
        usage: "key [CAPACITY capacity] [ERROR error] [EXPANSION expansion] [NOCREATE] [NONSCALING] [SEED seed] [TIGHTENING ratio] \
          [VALIDATESCALETO capacity] ITEMS item [item ...]",
        ..Command::data(Group::Bloom, insert, CHANGE)
    },
    Command {
        name: "bf.load",
        arity: 3,
        flags: WRITE,
        keys: UPDATE,
        complexity: BYTES,
        cost: Some(Cost::ARGUMENTS),
        summary: "Creates a Bloom filter from the form that Valkey writes into its AOF.",
        usage: "key dump",
        ..Command::data(Group::Bloom, load, CHANGE)
    },
    Command {
        name: "bf.loadchunk",
        arity: 4,
        flags: WRITE,
        keys: UPDATE,
        complexity: BYTES,
        cost: Some(Cost::ARGUMENTS),
        summary: "Restores a part of a Bloom filter that BF.SCANDUMP returned.",
        usage: "key iterator data",
        ..Command::data(Group::Bloom, loadchunk, CHANGE)
    },
    Command {
        name: "bf.madd",
        arity: -3,
        flags: WRITE,
        keys: UPDATE,
        complexity: MANY,
        cost: Some(Cost::ARGUMENTS),
        summary: "Adds items to a Bloom filter, which is created if it is missing.",
        usage: "key item [item ...]",
        ..Command::data(Group::Bloom, madd, CHANGE)
    },
    Command {
        name: "bf.mexists",
        arity: -3,
        flags: READ,
        keys: READ_ONE,
        complexity: MANY,
        summary: "Checks for each item whether it was probably added to a Bloom filter.",
        usage: "key item [item ...]",
        ..Command::data(Group::Bloom, mexists, Rules::READ)
    },
    Command {
        name: "bf.reserve",
        arity: -4,
        flags: WRITE,
        keys: UPDATE,
        complexity: BYTES,
        cost: Some(Cost::steps(|args| cost::magnitude(args, 3) / 200)),
        summary: "Creates an empty Bloom filter.",
        usage: "key error_rate capacity [EXPANSION expansion] [NONSCALING]",
        ..Command::data(Group::Bloom, reserve, CHANGE)
    },
    Command {
        name: "bf.scandump",
        arity: 3,
        flags: READ,
        keys: READ_ONE,
        complexity: BYTES,
        cost: Some(Cost::WHOLE),
        summary: "Returns the next chunk of a Bloom filter, for BF.LOADCHUNK.",
        usage: "key iterator",
        ..Command::data(Group::Bloom, scandump, Rules::READ)
    },
];
