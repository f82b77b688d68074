//! The rows of the commands that run scripts and functions. The server has their handler, and the proxy reads their keys.

use crate::rules::{Forwarding, Route, Rules, ScriptForm};
use crate::{Command, Draft, Flags, Group, KeySpec};

const SHARED_FLAGS: Flags = Flags::NOSCRIPT
    .or(Flags::STALE)
    .or(Flags::SKIP_MONITOR)
    .or(Flags::NO_MANDATORY_KEYS)
    .or(Flags::MOVABLE_KEYS);

const WRITING: Draft = Command {
    arity: -3,
    since: "2.6.0",
    flags: SHARED_FLAGS.or(Flags::MAY_REPLICATE),
    keys: &[KeySpec::numkeys(2, "RW access update")],
    complexity: "Depends on the script that is executed.",
    usage: "script numkeys [key [key ...]] [arg [arg ...]]",
    ..Command::control(Group::Scripting)
};

const READING: Draft = Command {
    since: "7.0.0",
    flags: SHARED_FLAGS.or(Flags::READONLY),
    keys: &[KeySpec::numkeys(2, "RO access")],
    ..WRITING
};

const BY_SOURCE: Rules = Rules::at(Route::Owner).script(ScriptForm::Source);
const BY_DIGEST: Rules = Rules::at(Route::Owner).script(ScriptForm::Digest);
const BY_NAME: Rules = Rules::at(Route::Owner).script(ScriptForm::Function);
const DIGEST_USAGE: &str = "sha1 numkeys [key [key ...]] [arg [arg ...]]";
const CALL_USAGE: &str = "function numkeys [key [key ...]] [arg [arg ...]]";
const CALL_COST: &str = "Depends on the function that is executed.";

/// EVAL.
pub const EVAL: Command = Command {
    name: "eval",
    summary: "Runs a Lua script.",
    ..WRITING.with(BY_SOURCE.forwarding(Forwarding::SuppliesSourceFor("evalsha")))
};

/// `EVAL_RO`.
pub const EVAL_RO: Command = Command {
    name: "eval_ro",
    summary: "Runs a Lua script that only reads.",
    ..READING.with(BY_SOURCE.forwarding(Forwarding::SuppliesSourceFor("evalsha_ro")))
};

/// EVALSHA.
pub const EVALSHA: Command = Command {
    name: "evalsha",
    summary: "Runs a cached Lua script, given its SHA-1 digest.",
    usage: DIGEST_USAGE,
    ..WRITING.with(BY_DIGEST)
};

/// `EVALSHA_RO`.
pub const EVALSHA_RO: Command = Command {
    name: "evalsha_ro",
    summary: "Runs a cached Lua script that only reads, given its SHA-1 digest.",
    usage: DIGEST_USAGE,
    ..READING.with(BY_DIGEST)
};

/// FCALL.
pub const FCALL: Command = Command {
    name: "fcall",
    since: "7.0.0",
    complexity: CALL_COST,
    summary: "Runs a function from a loaded library.",
    usage: CALL_USAGE,
    ..WRITING.with(BY_NAME)
};

/// `FCALL_RO`.
pub const FCALL_RO: Command = Command {
    name: "fcall_ro",
    complexity: CALL_COST,
    summary: "Runs a function that only reads.",
    usage: CALL_USAGE,
    ..READING.with(BY_NAME)
};
