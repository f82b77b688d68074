//! The rows of the commands on streams.

use super::deletion::{xackdel, xdelex};
use super::idempotence::{xcfgset, xidmprecord};
use super::{claims, groups, info, read, xadd, xdel, xlen, xrange, xrevrange, xsetid, xtrim};
use crate::rules::{Rules, TimeoutForm};
use crate::support::{Family, READ_ONE};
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
#[rustfmt::skip]
pub const COMMANDS: &[Command] = &[
    Family(STREAM).with(Rules::SEQUENCE).row("xack", -4, WRITE_FAST, UPDATE, "5.0.0", "O(1) for each id",
        ("key group id [id ...]", "Acknowledges entries: they are pending no longer."), groups::xack),
    Family(STREAM).with(Rules::SEQUENCE).row("xackdel", -6, WRITE_FAST, &[KeySpec::one(1, "RW update delete")], "8.2.0", "O(1) for each id",
        ("key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]", "Acknowledges entries for a group and deletes them."), xackdel),
    Command { tips: UNSTEADY, ..Family(STREAM).with(Rules::SEQUENCE).row("xadd", -5, WRITE_FAST.or(Flags::DENYOOM), UPDATE, "5.0.0", "O(1), O(N) to trim N entries",
        ("key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO pid | IDMP pid iid] [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> field value [field value ...]", "Adds an entry and answers its id."), xadd) },
    Command { tips: UNSTEADY, ..Family(STREAM).with(Rules::SEQUENCE).row("xautoclaim", -6, WRITE_FAST, DELETE, "6.2.0", "O(N) where N is the count",
        ("key group consumer min-idle-time start [COUNT count] [JUSTID]", "Takes over entries that have been pending for long, a part at a time."), claims::xautoclaim) },
    Family(STREAM).with(Rules::SEQUENCE).row("xcfgset", -2, WRITE_FAST, UPDATE, "8.6.0", "O(N) where N is the number of messages that are forgotten",
        ("key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]", "Sets how long a stream remembers the messages of idempotent producers, and how many."), xcfgset),
    Command { tips: UNSTEADY, ..Family(STREAM).with(Rules::SEQUENCE).row("xclaim", -6, WRITE_FAST, UPDATE, "5.0.0", "O(log N) for each id, N entries pending",
        ("key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]", "Takes over pending entries."), claims::xclaim) },
    Family(STREAM).with(Rules::SEQUENCE).row("xdel", -3, WRITE_FAST, DELETE, "5.0.0", "O(1) for each id",
        ("key id [id ...]", "Deletes entries and answers how many there were."), xdel),
    Family(STREAM).with(Rules::SEQUENCE).row("xdelex", -5, WRITE_FAST, DELETE, "8.2.0", "O(1) for each id",
        ("key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]", "Deletes entries, with a choice of what happens to groups that refer to them."), xdelex),
    Command { subcommands: XGROUP, ..Family(STREAM).with(Rules::SEQUENCE).row("xgroup", -2, WRITE.or(Flags::NESTED), &[], "5.0.0", "depends on the subcommand",
        ("", "Container of commands that change groups of consumers."), groups::xgroup) },
    Family(STREAM).with(Rules::SEQUENCE).row("xidmprecord", 5, WRITE_FAST.or(Flags::DENYOOM), UPDATE, "8.6.2", "O(log N) where N is the number of remembered messages",
        ("key pid iid id", "Remembers an existing entry as the message of an idempotent producer."), xidmprecord),
    Command { subcommands: XINFO, ..Family(STREAM).with(Rules::LOCAL).row("xinfo", -2, Flags(0), &[], "5.0.0", "depends on the subcommand",
        ("", "Container of commands that look into streams."), info::xinfo) },
    Family(STREAM).with(Rules::READ).row("xlen", 2, READ.or(Flags::FAST), &[KeySpec::one(1, "RO")], "5.0.0", "O(1)",
        ("key", "Counts the entries of a stream."), xlen),
    Family(STREAM).with(Rules::SEQUENCE).row("xnack", -7, WRITE_FAST, UPDATE, "8.8.0", "O(log N) for each id, N entries pending",
        ("key group <SILENT | FAIL | FATAL> IDS numids id [id ...] [RETRYCOUNT count] [FORCE]", "Gives pending entries back to the group, so that any consumer can claim them at once."), claims::xnack),
    Command { tips: UNSTEADY, ..Family(STREAM).with(Rules::READ).row("xpending", -3, READ, READ_ONE, "5.0.0", "O(N) where N is the number of entries shown",
        ("key group [[IDLE min-idle-time] start end count [consumer]]", "Shows what was delivered to a group and not acknowledged."), claims::xpending) },
    Family(STREAM).with(Rules::READ).row("xrange", -4, READ, READ_ONE, "5.0.0", "O(N) where N is the number of entries shown",
        ("key start end [COUNT count]", "Answers the entries between two ids."), xrange),
    Family(STREAM).with(Rules::READ.waits(TimeoutForm::Block)).row("xread", -4, READ.or(Flags::BLOCKING), &[streams(1)], "5.0.0", "O(N) where N is the number of entries shown",
        ("[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]", "Answers the entries behind an id of each stream, and may wait for them."), read::xread),
    Family(STREAM).with(Rules::SEQUENCE.waits(TimeoutForm::Block)).row("xreadgroup", -7, WRITE.or(Flags::BLOCKING), &[streams(4)], "5.0.0", "O(N) where N is the number of entries shown",
        ("GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key [key ...] id [id ...]", "Delivers entries to a consumer of a group, new ones or again those pending for it."), read::xreadgroup),
    Family(STREAM).with(Rules::READ).row("xrevrange", -4, READ, READ_ONE, "5.0.0", "O(N) where N is the number of entries shown",
        ("key end start [COUNT count]", "Answers the entries between two ids, the latest first."), xrevrange),
    Family(STREAM).with(Rules::SEQUENCE).row("xsetid", -3, WRITE_FAST.or(Flags::DENYOOM), UPDATE, "5.0.0", "O(1)",
        ("key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]", "Sets the id that the next entry must exceed."), xsetid),
    Command { tips: UNSTEADY, ..Family(STREAM).with(Rules::SEQUENCE).row("xtrim", -4, WRITE, DELETE, "5.0.0", "O(N) where N is the number of entries that go",
        ("key <MAXLEN | MINID> [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]", "Deletes the oldest entries."), xtrim) },
];

#[rustfmt::skip]
pub(super) const XGROUP: &[Command] = &[
    Family(STREAM).with(Rules::SEQUENCE).row("create", -5, WRITE.or(Flags::DENYOOM), &[KeySpec::one(2, "RW insert")], "5.0.0", "O(1)",
        ("key group <id | $> [MKSTREAM] [ENTRIESREAD entries-read]", "Adds a group."), groups::create),
    Family(STREAM).with(Rules::SEQUENCE).row("createconsumer", 5, WRITE.or(Flags::DENYOOM), &[KeySpec::one(2, "RW insert")], "6.2.0", "O(1)",
        ("key group consumer", "Adds a consumer to a group."), groups::create_consumer),
    Family(STREAM).with(Rules::SEQUENCE).row("delconsumer", 5, WRITE, &[KeySpec::one(2, "RW delete")], "5.0.0", "O(N) where N is the number of its pending entries",
        ("key group consumer", "Removes a consumer and answers how many entries were pending for it."), groups::delete_consumer),
    Family(STREAM).with(Rules::SEQUENCE).row("destroy", 4, WRITE, &[KeySpec::one(2, "RW delete")], "5.0.0", "O(1); what was pending is freed in the background",
        ("key group", "Removes a group."), groups::destroy),
    Family(STREAM).with(Rules::LOCAL).row("help", 2, Flags::LOADING.or(Flags::STALE), &[], "5.0.0", "O(1)",
        ("", "Explains the subcommands."), groups::help),
    Family(STREAM).with(Rules::SEQUENCE).row("setid", -5, WRITE, &[KeySpec::one(2, "RW update")], "5.0.0", "O(1)",
        ("key group <id | $> [ENTRIESREAD entries-read]", "Sets the id behind which a group reads on."), groups::set_id),
];

#[rustfmt::skip]
pub(super) const XINFO: &[Command] = &[
    Command { tips: UNSTEADY, ..Family(STREAM).with(Rules::READ).row("consumers", 4, READ, READ_SECOND, "5.0.0", "O(N) where N is the number of consumers",
        ("key group", "Shows the consumers of a group."), info::consumers) },
    Family(STREAM).with(Rules::READ).row("groups", 3, READ, READ_SECOND, "5.0.0", "O(N) where N is the number of groups",
        ("key", "Shows the groups of a stream."), info::groups),
    Family(STREAM).with(Rules::LOCAL).row("help", 2, Flags::LOADING.or(Flags::STALE), &[], "5.0.0", "O(1)",
        ("", "Explains the subcommands."), info::help),
    Family(STREAM).with(Rules::READ).row("stream", -3, READ, READ_SECOND, "5.0.0", "O(N) where N is the number of blocks and of what is shown",
        ("key [FULL [COUNT count]]", "Shows what a stream is like."), info::stream),
];
