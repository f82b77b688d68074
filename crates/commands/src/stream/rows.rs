//! The rows of the commands on streams.

use super::deletion::{xackdel, xdelex};
use super::idempotence::{xcfgset, xidmprecord};
use super::{claims, groups, info, read, xadd, xdel, xlen, xrange, xrevrange, xsetid, xtrim};
use crate::cost::Cost;
use crate::rules::{Rules, TimeoutForm};
use crate::support::READ_ONE;
use crate::table::{Begin, Command, Find, Flags, Group, KeySpec};

const STREAM: Group = Group::Stream;
const READ: Flags = Flags::READONLY;
const WRITE: Flags = Flags::WRITE;
const WRITE_FAST: Flags = Flags::WRITE.or(Flags::FAST);
const UPDATE: &[KeySpec] = &[KeySpec::one(1, "RW update")];
const DELETE: &[KeySpec] = &[KeySpec::one(1, "RW delete")];
const READ_SECOND: &[KeySpec] = &[KeySpec::one(2, "RO access")];
const UNSTEADY: &[&str] = &["nondeterministic_output"];

/// The keys between a word and as many ids.
const fn streams(from: i32) -> KeySpec {
    let find = Find::Range { last: -1, step: 1, limit: 2 };
    KeySpec { flags: "RO access", begin: Begin::Keyword("STREAMS", from), find }
}

/// All commands on streams.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "xack",
        arity: -4,
        flags: WRITE_FAST,
        keys: UPDATE,
        since: "5.0.0",
        complexity: "O(1) for each id",
        summary: "Acknowledges entries for a consumer group, so that they are no longer pending.",
        usage: "key group id [id ...]",
        ..Command::data(STREAM, groups::xack, Rules::SEQUENCE)
    },
    Command {
        name: "xackdel",
        arity: -6,
        flags: WRITE_FAST,
        keys: &[KeySpec::one(1, "RW update delete")],
        since: "8.2.0",
        complexity: "O(1) for each id",
        summary: "Acknowledges entries for a consumer group, and deletes them from the stream.",
        usage: "key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
        ..Command::data(STREAM, xackdel, Rules::SEQUENCE)
    },
    Command {
        name: "xadd",
        arity: -5,
        flags: WRITE_FAST.or(Flags::DENYOOM),
        keys: UPDATE,
        since: "5.0.0",
        complexity: "O(1), O(N) to trim N entries",
        summary: "Adds an entry at the end of a stream, and returns its ID.",
        usage: "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO pid | IDMP pid iid] [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> field value [field value ...]",
        tips: UNSTEADY,
        ..Command::data(STREAM, xadd, Rules::SEQUENCE)
    },
    Command {
        name: "xautoclaim",
        arity: -6,
        flags: WRITE_FAST,
        keys: DELETE,
        since: "6.2.0",
        complexity: "O(N) where N is the count",
        cost: Some(Cost::COUNT_OPTION.rebuilding()),
        summary: "Transfers entries that have been pending for too long to a consumer, in batches.",
        usage: "key group consumer min-idle-time start [COUNT count] [JUSTID]",
        tips: UNSTEADY,
        ..Command::data(STREAM, claims::xautoclaim, Rules::SEQUENCE)
    },
    Command {
        name: "xcfgset",
        arity: -2,
        flags: WRITE_FAST,
        keys: UPDATE,
        since: "8.6.0",
        complexity: "O(N) where N is the number of messages that are forgotten",
        summary: "Sets how long a stream remembers the messages of idempotent producers, and how many.",
        usage: "key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]",
        ..Command::data(STREAM, xcfgset, Rules::SEQUENCE)
    },
    Command {
        name: "xclaim",
        arity: -6,
        flags: WRITE_FAST,
        keys: UPDATE,
        since: "5.0.0",
        complexity: "O(log N) for each id, N entries pending",
        summary: "Transfers the given pending entries to a consumer.",
        usage: "key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]",
        tips: UNSTEADY,
        ..Command::data(STREAM, claims::xclaim, Rules::SEQUENCE)
    },
    Command {
        name: "xdel",
        arity: -3,
        flags: WRITE_FAST,
        keys: DELETE,
        since: "5.0.0",
        complexity: "O(1) for each id",
        summary: "Deletes entries from a stream, and returns how many of them existed.",
        usage: "key id [id ...]",
        ..Command::data(STREAM, xdel, Rules::SEQUENCE)
    },
    Command {
        name: "xdelex",
        arity: -5,
        flags: WRITE_FAST,
        keys: DELETE,
        since: "8.2.0",
        complexity: "O(1) for each id",
        summary: "Deletes entries from a stream, with a choice of how to treat their references in consumer groups.",
        usage: "key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
        ..Command::data(STREAM, xdelex, Rules::SEQUENCE)
    },
    Command {
        name: "xgroup",
        arity: -2,
        flags: WRITE.or(Flags::NESTED),
        since: "5.0.0",
        complexity: "depends on the subcommand",
        cost: Some(Cost::unknown(|args| args.span(1, 1))),
        summary: "Groups the subcommands that manage consumer groups.",
        subcommands: XGROUP,
        ..Command::data(STREAM, groups::xgroup, Rules::SEQUENCE)
    },
    Command {
        name: "xidmprecord",
        arity: 5,
        flags: WRITE_FAST.or(Flags::DENYOOM),
        keys: UPDATE,
        since: "8.6.2",
        complexity: "O(log N) where N is the number of remembered messages",
        summary: "Records an existing entry as the message of an idempotent producer.",
        usage: "key pid iid id",
        ..Command::data(STREAM, xidmprecord, Rules::SEQUENCE)
    },
    Command {
        name: "xinfo",
        arity: -2,
        since: "5.0.0",
        complexity: "depends on the subcommand",
        cost: Some(Cost::unknown(|args| args.span(1, 1))),
        summary: "Groups the subcommands that inspect streams.",
        subcommands: XINFO,
        ..Command::data(STREAM, info::xinfo, Rules::LOCAL)
    },
    Command {
        name: "xlen",
        arity: 2,
        flags: READ.or(Flags::FAST),
        keys: &[KeySpec::one(1, "RO")],
        since: "5.0.0",
        summary: "Counts the entries of a stream.",
        usage: "key",
        ..Command::data(STREAM, xlen, Rules::READ)
    },
    Command {
        name: "xnack",
        arity: -7,
        flags: WRITE_FAST,
        keys: UPDATE,
        since: "8.8.0",
        complexity: "O(log N) for each id, N entries pending",
        summary: "Gives pending entries back to the group, so that any consumer can claim them at once.",
        usage: "key group <SILENT | FAIL | FATAL> IDS numids id [id ...] [RETRYCOUNT count] [FORCE]",
        ..Command::data(STREAM, claims::xnack, Rules::SEQUENCE)
    },
    Command {
        name: "xpending",
        arity: -3,
        flags: READ,
        keys: READ_ONE,
        since: "5.0.0",
        complexity: "O(N) where N is the number of entries shown",
        cost: Some(Cost::unknown(|args| args.from(3))),
        summary: "Shows the entries that a consumer group has received but not acknowledged.",
        usage: "key group [[IDLE min-idle-time] start end count [consumer]]",
        tips: UNSTEADY,
        ..Command::data(STREAM, claims::xpending, Rules::READ)
    },
    Command {
        name: "xrange",
        arity: -4,
        flags: READ,
        keys: READ_ONE,
        since: "5.0.0",
        complexity: "O(N) where N is the number of entries shown",
        cost: Some(Cost::part(super::selected::<2, 3>).rebuilding()),
        summary: "Reads the entries of a stream between two IDs.",
        usage: "key start end [COUNT count]",
        ..Command::data(STREAM, xrange, Rules::READ)
    },
    Command {
        name: "xread",
        arity: -4,
        flags: READ.or(Flags::BLOCKING),
        keys: &[streams(1)],
        since: "5.0.0",
        complexity: "O(N) where N is the number of entries shown",
        cost: Some(Cost::part(super::read::selected::<false>).rebuilding()),
        summary: "Reads the entries after an ID from each stream, and can block until some arrive.",
        usage: "[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]",
        ..Command::data(STREAM, read::xread, Rules::READ.waits(TimeoutForm::Block))
    },
    Command {
        name: "xreadgroup",
        arity: -7,
        flags: WRITE.or(Flags::BLOCKING),
        keys: &[streams(4)],
        since: "5.0.0",
        complexity: "O(N) where N is the number of entries shown",
        cost: Some(Cost::part(super::read::selected::<true>).rebuilding()),
        summary: "Reads new entries for a consumer of a group, or rereads its pending entries.",
        usage: "GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] STREAMS key [key ...] id [id ...]",
        ..Command::data(STREAM, read::xreadgroup, Rules::SEQUENCE.waits(TimeoutForm::Block))
    },
    Command {
        name: "xrevrange",
        arity: -4,
        flags: READ,
        keys: READ_ONE,
        since: "5.0.0",
        complexity: "O(N) where N is the number of entries shown",
        cost: Some(Cost::part(super::selected::<3, 2>).rebuilding()),
        summary: "Reads the entries of a stream between two IDs, the newest first.",
        usage: "key end start [COUNT count]",
        ..Command::data(STREAM, xrevrange, Rules::READ)
    },
    Command {
        name: "xsetid",
        arity: -3,
        flags: WRITE_FAST.or(Flags::DENYOOM),
        keys: UPDATE,
        since: "5.0.0",
        summary: "Sets the last ID of a stream, which the next entry must exceed.",
        usage: "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
        ..Command::data(STREAM, xsetid, Rules::SEQUENCE)
    },
    Command {
        name: "xtrim",
        arity: -4,
        flags: WRITE,
        keys: DELETE,
        since: "5.0.0",
        complexity: "O(N) where N is the number of entries that go",
        cost: Some(Cost::unknown(|args| args.from(2))),
        summary: "Shortens a stream by deleting its oldest entries.",
        usage: "key <MAXLEN | MINID> [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]",
        tips: UNSTEADY,
        ..Command::data(STREAM, xtrim, Rules::SEQUENCE)
    },
];

pub(super) const XGROUP: &[Command] = &[
    Command {
        name: "create",
        arity: -5,
        flags: WRITE.or(Flags::DENYOOM),
        keys: &[KeySpec::one(2, "RW insert")],
        since: "5.0.0",
        summary: "Adds a consumer group to a stream.",
        usage: "key group <id | $> [MKSTREAM] [ENTRIESREAD entries-read]",
        ..Command::data(STREAM, groups::create, Rules::SEQUENCE)
    },
    Command {
        name: "createconsumer",
        arity: 5,
        flags: WRITE.or(Flags::DENYOOM),
        keys: &[KeySpec::one(2, "RW insert")],
        since: "6.2.0",
        summary: "Adds a consumer to a group.",
        usage: "key group consumer",
        ..Command::data(STREAM, groups::create_consumer, Rules::SEQUENCE)
    },
    Command {
        name: "delconsumer",
        arity: 5,
        flags: WRITE,
        keys: &[KeySpec::one(2, "RW delete")],
        since: "5.0.0",
        complexity: "O(N) where N is the number of its pending entries",
        summary: "Removes a consumer from a group, and returns how many entries were pending for it.",
        usage: "key group consumer",
        ..Command::data(STREAM, groups::delete_consumer, Rules::SEQUENCE)
    },
    Command {
        name: "destroy",
        arity: 4,
        flags: WRITE,
        keys: &[KeySpec::one(2, "RW delete")],
        since: "5.0.0",
        complexity: "O(1); what was pending is freed in the background",
        summary: "Removes a consumer group from a stream.",
        usage: "key group",
        ..Command::data(STREAM, groups::destroy, Rules::SEQUENCE)
    },
    Command {
        name: "help",
        arity: 2,
        flags: Flags::LOADING.or(Flags::STALE),
        since: "5.0.0",
        summary: "Explains the subcommands.",
        ..Command::data(STREAM, groups::help, Rules::LOCAL)
    },
    Command {
        name: "setid",
        arity: -5,
        flags: WRITE,
        keys: &[KeySpec::one(2, "RW update")],
        since: "5.0.0",
        summary: "Sets the ID after which a consumer group continues to read.",
        usage: "key group <id | $> [ENTRIESREAD entries-read]",
        ..Command::data(STREAM, groups::set_id, Rules::SEQUENCE)
    },
];

pub(super) const XINFO: &[Command] = &[
    Command {
        name: "consumers",
        arity: 4,
        flags: READ,
        keys: READ_SECOND,
        since: "5.0.0",
        complexity: "O(N) where N is the number of consumers",
        summary: "Describes the consumers of a group.",
        usage: "key group",
        tips: UNSTEADY,
        ..Command::data(STREAM, info::consumers, Rules::READ)
    },
    Command {
        name: "groups",
        arity: 3,
        flags: READ,
        keys: READ_SECOND,
        since: "5.0.0",
        complexity: "O(N) where N is the number of groups",
        summary: "Describes the consumer groups of a stream.",
        usage: "key",
        ..Command::data(STREAM, info::groups, Rules::READ)
    },
    Command {
        name: "help",
        arity: 2,
        flags: Flags::LOADING.or(Flags::STALE),
        since: "5.0.0",
        summary: "Explains the subcommands.",
        ..Command::data(STREAM, info::help, Rules::LOCAL)
    },
    Command {
        name: "stream",
        arity: -3,
        flags: READ,
        keys: READ_SECOND,
        since: "5.0.0",
        complexity: "O(N) where N is the number of blocks and of what is shown",
        summary: "Describes a stream: its length, its IDs and its first and last entries.",
        usage: "key [FULL [COUNT count]]",
        ..Command::data(STREAM, info::stream, Rules::READ)
    },
];
