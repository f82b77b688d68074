//! The rows of the JSON commands. Their first versions are those of RedisJSON.

use super::{reading, updating, writing};
use crate::cost::Cost;
use crate::rules::{Merge, Route, Rules};
use crate::sharing::Shared;
use crate::support::READ_ONE;
use crate::table::{Command, Flags, Group, KeySpec};

const READ: Flags = Flags::READONLY.or(Flags::MODULE);
const WRITE: Flags = Flags::WRITE.or(Flags::MODULE);
const GROW: Flags = WRITE.or(Flags::DENYOOM);
/// The filters of a path read the document, so every write needs the right to read as well.
const CHANGE: &[KeySpec] = &[KeySpec::one(1, "RW access update")];
/// Other regions get the whole document.
const STORE: Rules = Rules::write(Shared::Document);
const BY_PATH: Cost = Cost::unknown(|args| args.span(2, 1)).parsing();
const SIZE: &str = "O(N) with N = size of the document, or of the visited parts of a large one";

/// The rows of this family.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "json.arrappend",
        arity: -4,
        flags: GROW,
        keys: CHANGE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Appends values to the arrays at a path.",
        usage: "key path value [value ...]",
        ..Command::data(Group::Json, updating::arrappend, STORE)
    },
    Command {
        name: "json.arrindex",
        arity: -4,
        flags: READ,
        keys: READ_ONE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Finds the first index of a value in each array at a path.",
        usage: "key path value [start [stop]]",
        ..Command::data(Group::Json, reading::arrindex, Rules::READ)
    },
    Command {
        name: "json.arrinsert",
        arity: -5,
        flags: GROW,
        keys: CHANGE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Inserts values at an index of the arrays at a path.",
        usage: "key path index value [value ...]",
        ..Command::data(Group::Json, updating::arrinsert, STORE)
    },
    Command {
        name: "json.arrlen",
        arity: -2,
        flags: READ,
        keys: READ_ONE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Counts the elements of each array at a path.",
        usage: "key [path]",
        ..Command::data(Group::Json, reading::arrlen, Rules::READ)
    },
    Command {
        name: "json.arrpop",
        arity: -2,
        flags: WRITE,
        keys: CHANGE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Removes and returns one element of each array at a path.",
        usage: "key [path [index]]",
        ..Command::data(Group::Json, updating::arrpop, STORE)
    },
    Command {
        name: "json.arrtrim",
        arity: -5,
        flags: WRITE,
        keys: CHANGE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Keeps only a range of each array at a path.",
        usage: "key path start stop",
        ..Command::data(Group::Json, updating::arrtrim, STORE)
    },
    Command {
        name: "json.clear",
        arity: -2,
        flags: WRITE,
        keys: CHANGE,
        since: "2.0.0",
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Empties the arrays and objects at a path, and sets the numbers there to 0.",
        usage: "key [path]",
        ..Command::data(Group::Json, writing::clear, STORE)
    },
    Command {
        name: "json.debug",
        arity: -2,
        flags: READ,
        keys: &[KeySpec::one(2, "RO access")],
        complexity: SIZE,
        cost: Some(Cost::unknown(|args| args.from(args.len() - 1))),
        summary: "Returns the memory size of each value at a path.",
        usage: "MEMORY key [path]",
        ..Command::data(Group::Json, reading::debug, Rules::READ)
    },
    Command {
        name: "json.del",
        arity: -2,
        flags: WRITE,
        keys: CHANGE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Deletes the values at a path. Deleting the root deletes the key.",
        usage: "key [path]",
        ..Command::data(Group::Json, writing::del, STORE)
    },
    Command {
        name: "json.forget",
        arity: -2,
        flags: WRITE,
        keys: CHANGE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Works like JSON.DEL.",
        usage: "key [path]",
        ..Command::data(Group::Json, writing::del, STORE)
    },
    Command {
        name: "json.get",
        arity: -2,
        flags: READ,
        keys: READ_ONE,
        complexity: SIZE,
        cost: Some(Cost::unknown(|args| args.from(2))),
        summary: "Returns the values at one or more paths, as JSON.",
        usage: "key [INDENT indent] [NEWLINE newline] [SPACE space] [path [path ...]]",
        ..Command::data(Group::Json, reading::get, Rules::READ)
    },
    Command {
        name: "json.merge",
        arity: -4,
        flags: GROW,
        keys: CHANGE,
        since: "2.6.0",
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Applies a merge patch to the values at a path.",
        usage: "key path value",
        ..Command::data(Group::Json, writing::merge, STORE)
    },
    Command {
        name: "json.mget",
        arity: -3,
        flags: READ,
        keys: &[KeySpec::range(1, -2, 1, "RO access")],
        complexity: SIZE,
        cost: Some(Cost::unknown(|args| args.from(args.len() - 1))),
        summary: "Reads the same path from several documents.",
        usage: "key [key ...] path",
        ..Command::data(
            Group::Json,
            reading::mget,
            Rules::READ.route(Route::Split(Merge::Elements)),
        )
    },
    Command {
        name: "json.mset",
        arity: -4,
        flags: GROW,
        keys: &[KeySpec::range(1, -1, 3, "RW access update")],
        since: "2.6.0",
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Sets values in several documents at once.",
        usage: "key path value [key path value ...]",
        ..Command::data(Group::Json, writing::mset, STORE.route(Route::Split(Merge::AllSucceeded)))
    },
    Command {
        name: "json.numincrby",
        arity: -4,
        flags: WRITE,
        keys: CHANGE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Adds a number to the numbers at a path.",
        usage: "key path value",
        ..Command::data(Group::Json, updating::numincrby, STORE)
    },
    Command {
        name: "json.nummultby",
        arity: -4,
        flags: WRITE,
        keys: CHANGE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Multiplies the numbers at a path by a factor.",
        usage: "key path value",
        ..Command::data(Group::Json, updating::nummultby, STORE)
    },
    Command {
        name: "json.numpowby",
        arity: -4,
        flags: WRITE,
        keys: CHANGE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Raises the numbers at a path to a power.",
        usage: "key path value",
        ..Command::data(Group::Json, updating::numpowby, STORE)
    },
    Command {
        name: "json.objkeys",
        arity: -2,
        flags: READ,
        keys: READ_ONE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Lists the member names of each object at a path.",
        usage: "key [path]",
        ..Command::data(Group::Json, reading::objkeys, Rules::READ)
    },
    Command {
        name: "json.objlen",
        arity: -2,
        flags: READ,
        keys: READ_ONE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Counts the members of each object at a path.",
        usage: "key [path]",
        ..Command::data(Group::Json, reading::objlen, Rules::READ)
    },
    Command {
        name: "json.resp",
        arity: -2,
        flags: READ,
        keys: READ_ONE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Returns the values at a path, as nested RESP replies.",
        usage: "key [path]",
        ..Command::data(Group::Json, reading::resp, Rules::READ)
    },
    Command {
        name: "json.set",
        arity: -4,
        flags: GROW,
        keys: CHANGE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Stores a document, replaces the values at a path, or adds a member.",
        usage: "key path value [NX | XX]",
        ..Command::data(
            Group::Json,
            writing::set,
            STORE.uses_values(|args| !matches!(args.at(2), b"$" | b".")),
        )
    },
    Command {
        name: "json.strappend",
        arity: -3,
        flags: GROW,
        keys: CHANGE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Appends a string to the strings at a path.",
        usage: "key [path] value",
        ..Command::data(Group::Json, updating::strappend, STORE)
    },
    Command {
        name: "json.strlen",
        arity: -2,
        flags: READ,
        keys: READ_ONE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Returns the size of each string at a path, in bytes.",
        usage: "key [path]",
        ..Command::data(Group::Json, reading::strlen, Rules::READ)
    },
    Command {
        name: "json.toggle",
        arity: -3,
        flags: GROW,
        keys: CHANGE,
        since: "2.0.0",
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Inverts the booleans at a path.",
        usage: "key path",
        ..Command::data(Group::Json, updating::toggle, STORE)
    },
    Command {
        name: "json.type",
        arity: -2,
        flags: READ,
        keys: READ_ONE,
        complexity: SIZE,
        cost: Some(BY_PATH),
        summary: "Returns the JSON type of each value at a path.",
        usage: "key [path]",
        ..Command::data(Group::Json, reading::kind, Rules::READ)
    },
];
