//! Commands on keys of any type: deleting, renaming, copying, listing, looking into them.
//! Expiry lies in `expire`, sorting in `sort`. Knows nothing of what values hold.

use larder_base::glob;
use larder_protocol::reply::Reply;
use larder_store::eviction::bits::decayed;
use larder_store::settings::EvictionBits;
use larder_store::view::ScanLimits;
use larder_store::{DbIndex, EventClass, RecordRef};

use crate::args::Args;
use crate::cache::detach_copy;
use crate::context::{Context, Outcome};
use crate::cost::{self, Cost};
use crate::error::CommandError;
use crate::rules::{Forwarding, Merge, Route, Rules, Special, Touches};
use crate::sharing::Shared;
use crate::table::{Command, Flags, Group, KeySpec, Run};

const READ: Flags = Flags::READONLY;
const READ_FAST: Flags = Flags::READONLY.or(Flags::FAST);
const WRITE_FAST: Flags = Flags::WRITE.or(Flags::FAST);
const REMOVE_ALL: &[KeySpec] = &[KeySpec::range(1, -1, 1, "RM delete")];
const PEEK_ALL: &[KeySpec] = &[KeySpec::range(1, -1, 1, "RO")];
const PEEK_SECOND: &[KeySpec] = &[KeySpec::one(2, "RO")];
const SUM: &[&str] = &["request_policy:multi_shard", "response_policy:agg_sum"];
const UNSTEADY: &[&str] = &["nondeterministic_output"];
const DB_RANGE: CommandError = CommandError::text("ERR DB index is out of range");

/// The commands on keys.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "copy",
        arity: -3,
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::WHOLE_KEYSPACE),
        keys: &[KeySpec::one(1, "RO access"), KeySpec::one(2, "OW update")],
        since: "6.2.0",
        complexity: "O(N) where N is the number of elements of the value",
        cost: Some(Cost::WHOLE.rebuilding()),
        summary: "Copies a key with its value and its TTL.",
        usage: "source destination [DB destination-db] [REPLACE]",
        ..Command::data(
            Group::Generic,
            copy,
            Rules::write(Shared::Copy).touches(Touches::OptionalDatabase),
        )
    },
    Command {
        name: "del",
        arity: -2,
        flags: Flags::WRITE,
        keys: REMOVE_ALL,
        complexity: "O(N) where N is the number of keys; big values are freed in the background",
        cost: Some(Cost::ARGUMENTS),
        summary: "Deletes keys, and returns how many of them existed.",
        usage: "key [key ...]",
        tips: SUM,
        ..Command::data(
            Group::Generic,
            del,
            Rules::DELETE.route(Route::Split(Merge::Sum)).without_values(),
        )
    },
    Command {
        name: "exists",
        arity: -2,
        flags: READ_FAST,
        keys: PEEK_ALL,
        complexity: "O(N) where N is the number of keys",
        summary: "Counts how many of the given keys exist. A key that is given twice counts twice.",
        usage: "key [key ...]",
        tips: SUM,
        ..Command::data(
            Group::Generic,
            exists,
            Rules::READ.route(Route::Split(Merge::Sum)).without_values(),
        )
    },
    Command {
        name: "keys",
        arity: 2,
        flags: READ.or(Flags::WHOLE_KEYSPACE),
        categories: &["@dangerous"],
        complexity: "O(N) where N is the number of keys in the database",
        cost: Some(Cost::steps(|_| usize::MAX)),
        summary: "Lists all keys whose names match a pattern.",
        usage: "pattern",
        tips: &["request_policy:all_shards", "nondeterministic_output_order"],
        ..Command::data(
            Group::Generic,
            keys,
            Rules::on_database(Merge::Elements).and(Special::Walks),
        )
    },
    Command {
        name: "move",
        arity: -3,
        flags: WRITE_FAST.or(Flags::WHOLE_KEYSPACE),
        keys: &[KeySpec::one(1, "RW access update")],
        summary: "Moves a key to another database, unless the key exists there and REPLACE is not given.",
        usage: "key db [REPLACE]",
        ..Command::data(Group::Generic, move_key, Rules::REPLACE.touches(Touches::TargetDatabase))
    },
    Command {
        name: "object",
        arity: -2,
        since: "2.2.3",
        complexity: "depends on the subcommand",
        cost: Some(Cost::ARGUMENTS),
        summary: "Groups the subcommands that inspect how a key is stored.",
        usage: "",
        subcommands: OBJECT,
        ..Command::data(Group::Generic, object, Rules::PRIMARY)
    },
    Command {
        name: "randomkey",
        arity: 1,
        flags: READ.or(Flags::WHOLE_KEYSPACE).or(Flags::LOCKS_INCREMENTALLY),
        cost: Some(Cost::ARGUMENTS),
        summary: "Returns the name of one key, chosen at random.",
        tips: &["request_policy:all_shards", "response_policy:special", "nondeterministic_output"],
        ..Command::data(Group::Generic, randomkey, Rules::on_database(Merge::AnyValue))
    },
    Command {
        name: "rename",
        arity: 3,
        flags: Flags::WRITE,
        keys: &[KeySpec::one(1, "RW access delete"), KeySpec::one(2, "OW update")],
        cost: Some(Cost::ARGUMENTS),
        summary: "Renames a key, and replaces any key that has the new name.",
        usage: "key newkey",
        ..Command::data(
            Group::Generic,
            rename,
            Rules::write(Shared::Copy).forwarding(Forwarding::Rename { replaces: true }),
        )
    },
    Command {
        name: "renamenx",
        arity: 3,
        flags: WRITE_FAST,
        keys: &[KeySpec::one(1, "RW access delete"), KeySpec::one(2, "OW insert")],
        summary: "Renames a key, unless the new name is in use.",
        usage: "key newkey",
        ..Command::data(
            Group::Generic,
            renamenx,
            Rules::write(Shared::Copy).forwarding(Forwarding::Rename { replaces: false }),
        )
    },
    Command {
        name: "scan",
        arity: -2,
        flags: READ.or(Flags::WHOLE_KEYSPACE).or(Flags::LOCKS_INCREMENTALLY),
        since: "2.8.0",
        complexity: "O(1) a call, O(N) for all N keys",
        cost: Some(Cost::steps(cost::scanned_keys)),
        summary: "Lists the keys of the database in batches, with a cursor.",
        usage: "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
        ..Command::data(Group::Generic, scan, Rules::at(Route::Scan))
    },
    Command {
        name: "touch",
        arity: -2,
        flags: READ_FAST,
        keys: PEEK_ALL,
        since: "3.2.1",
        complexity: "O(N) where N is the number of keys",
        summary: "Marks keys as recently used, and returns how many of them exist.",
        usage: "key [key ...]",
        tips: SUM,
        ..Command::data(
            Group::Generic,
            touch,
            Rules::READ.route(Route::Split(Merge::Sum)).without_values(),
        )
    },
    Command {
        name: "type",
        arity: 2,
        flags: READ_FAST,
        keys: &[KeySpec::one(1, "RO")],
        summary: "Returns the data type of a key.",
        usage: "key",
        ..Command::data(Group::Generic, kind, Rules::READ.without_values())
    },
    Command {
        name: "unlink",
        arity: -2,
        flags: WRITE_FAST,
        keys: REMOVE_ALL,
        since: "4.0.0",
        complexity: "O(N) where N is the number of keys; values are freed in the background",
        summary: "Deletes keys without waiting until their memory is freed.",
        usage: "key [key ...]",
        tips: SUM,
        ..Command::data(
            Group::Generic,
            del,
            Rules::DELETE.route(Route::Split(Merge::Sum)).without_values(),
        )
    },
];

const OBJECT: &[Command] = &[
    Command {
        name: "encoding",
        arity: 3,
        flags: READ,
        keys: PEEK_SECOND,
        since: "2.2.3",
        summary: "Returns the name of the encoding in which a value is stored.",
        usage: "key",
        tips: UNSTEADY,
        ..Command::data(Group::Generic, object_encoding, Rules::READ)
    },
    Command {
        name: "freq",
        arity: 3,
        flags: READ,
        keys: PEEK_SECOND,
        since: "4.0.0",
        summary: "Returns the LFU counter of a key, which grows with the logarithm of its accesses.",
        usage: "key",
        tips: UNSTEADY,
        ..Command::data(Group::Generic, object_freq, Rules::READ.without_values())
    },
    Command {
        name: "help",
        arity: 2,
        flags: Flags::LOADING.or(Flags::STALE),
        since: "6.2.0",
        summary: "Explains the subcommands.",
        ..Command::data(Group::Generic, object_help, Rules::PRIMARY)
    },
    Command {
        name: "idletime",
        arity: 3,
        flags: READ,
        keys: PEEK_SECOND,
        since: "2.2.3",
        summary: "Returns the seconds since a key was last accessed.",
        usage: "key",
        tips: UNSTEADY,
        ..Command::data(Group::Generic, object_idletime, Rules::READ.without_values())
    },
    Command {
        name: "refcount",
        arity: 3,
        flags: READ,
        keys: PEEK_SECOND,
        since: "2.2.3",
        summary: "Returns the number of references to the value of a key.",
        usage: "key",
        tips: UNSTEADY,
        ..Command::data(Group::Generic, object_refcount, Rules::READ)
    },
];

// ---- one or several keys ----

fn del(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let mut count = 0usize;
    for key in args.from(1) {
        if ctx.keys.delete(key) {
            count += 1;
        }
    }
    ctx.reply.count(count);
    Ok(Outcome::Done)
}

fn exists(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    count(ctx, args, true)
}

fn touch(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    count(ctx, args, false)
}

/// EXISTS as well as TOUCH is a read: it counts hits and misses. Only EXISTS leaves the clock of last use alone, and TOUCH
/// moves it even under CLIENT NO-TOUCH.
fn count(ctx: &mut Context<'_>, args: Args<'_>, no_touch: bool) -> Result<Outcome, CommandError> {
    let quiet = std::mem::replace(&mut ctx.keys.no_touch, no_touch);
    let count = args.from(1).iter().filter(|key| ctx.keys.read_kind(key).is_some()).count();
    ctx.keys.no_touch = quiet;
    ctx.reply.count(count);
    Ok(Outcome::Done)
}

fn kind(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let name = ctx.keys.consult(args.at(1)).map_or("none", |record| record.type_name());
    ctx.reply.simple(name);
    Ok(Outcome::Done)
}

/// Moves the record; the caller has checked that the source is there.
fn carry(ctx: &mut Context<'_>, from: &[u8], to: &[u8]) -> Result<(), CommandError> {
    // So its slot is locked before a snapshot hears that the record goes there, and looks for it.
    ctx.keys.contains(to);
    let record = ctx.keys.take_record(from).ok_or(CommandError::NO_SUCH_KEY)?;
    ctx.keys.put_record(record.with_key(to));
    detach_copy(ctx, to);
    ctx.keys.signal(from, EventClass::Generic, "rename_from");
    ctx.keys.notify(to, EventClass::Generic, "rename_to");
    Ok(())
}

fn rename(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (from, to) = (args.at(1), args.at(2));
    if !ctx.keys.contains(from) {
        return Err(CommandError::NO_SUCH_KEY);
    }
    if from != to {
        carry(ctx, from, to)?;
    }
    ctx.reply.ok();
    Ok(Outcome::Done)
}

fn renamenx(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (from, to) = (args.at(1), args.at(2));
    if !ctx.keys.contains(from) {
        return Err(CommandError::NO_SUCH_KEY);
    }
    let free = from != to && !ctx.keys.contains(to);
    if free {
        carry(ctx, from, to)?;
    }
    ctx.reply.integer(i64::from(free));
    Ok(Outcome::Done)
}

/// A database by its number.
fn database(ctx: &Context<'_>, index: i32) -> Option<DbIndex> {
    let index = u8::try_from(index).ok()?;
    (usize::from(index) < ctx.keys.keyspace().databases()).then_some(DbIndex(index))
}

fn copy(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (from, to) = (args.at(1), args.at(2));
    let home = ctx.keys.db();
    let (mut target, mut replace, mut at) = (home, false, 3);
    while at < args.len() {
        if args.is(at, "REPLACE") {
            replace = true;
        } else if args.is(at, "DB") && at + 1 < args.len() {
            at += 1;
            target = database(ctx, args.i32(at)?).ok_or(DB_RANGE)?;
        } else {
            return Err(CommandError::SYNTAX);
        }
        at += 1;
    }
    if target == home && from == to {
        return Err(CommandError::text("ERR source and destination objects are the same"));
    }
    // The source is read, and so counted and touched.
    ctx.keys.read_kind(from);
    let Some(record) = ctx.keys.record(from).map(|record| record.copy_as(to)) else {
        ctx.reply.integer(0);
        return Ok(Outcome::Done);
    };
    ctx.keys.select(target);
    let free = replace || !ctx.keys.contains(to);
    if free {
        ctx.keys.put_record(record);
        detach_copy(ctx, to);
        ctx.keys.signal(to, EventClass::Generic, "copy_to");
    }
    ctx.keys.select(home);
    ctx.reply.integer(i64::from(free));
    Ok(Outcome::Done)
}

fn move_key(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let key = args.at(1);
    let home = ctx.keys.db();
    let replaces = args.len() == 4 && args.is(3, "REPLACE");
    if args.len() > 3 && !replaces {
        return Err(CommandError::SYNTAX);
    }
    let target = database(ctx, args.i32(2)?).ok_or(DB_RANGE)?;
    if target == home {
        return Err(CommandError::text("ERR source and destination objects are the same"));
    }
    let mut moved = false;
    if ctx.keys.contains(key) {
        ctx.keys.select(target);
        let free = !ctx.keys.contains(key);
        ctx.keys.select(home);
        if (free || replaces)
            && let Some(record) = ctx.keys.take_record(key)
        {
            // Replicas and readers of the AOF need not know the option.
            if !free {
                ctx.effects.replicate_as(&[b"COPY", key, key, b"DB", args.at(2), b"REPLACE"]);
                ctx.effects.replicate_as(&[b"DEL", key]);
            } else if replaces {
                ctx.effects.replicate_as(&[b"MOVE", key, args.at(2)]);
            }
            // That the key is new there is told first, as Redis does.
            ctx.keys.select(target);
            ctx.keys.put_record(record);
            detach_copy(ctx, key);
            ctx.keys.select(home);
            ctx.keys.signal(key, EventClass::Generic, "move_from");
            ctx.keys.select(target);
            ctx.keys.notify(key, EventClass::Generic, "move_to");
            ctx.keys.select(home);
            moved = true;
        }
    }
    ctx.reply.integer(i64::from(moved));
    Ok(Outcome::Done)
}

// ---- the keyspace ----

fn keys(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let pattern = args.at(1);
    let mark = ctx.reply.defer();
    let mut count = 0usize;
    let (reply, reply_max) = (&mut ctx.reply, ctx.reply_max);
    ctx.keys.list_keys(pattern, |key| {
        if reply.len() <= reply_max && ctx.listable.as_ref().is_none_or(|shows| shows(key)) {
            reply.bulk(key);
            count += 1;
        }
    });
    ctx.reply.close_array(mark, count);
    Ok(Outcome::Done)
}

fn randomkey(ctx: &mut Context<'_>, _: Args<'_>) -> Result<Outcome, CommandError> {
    const DRAWS_MAX: usize = 100;
    let draws = std::iter::from_fn(|| ctx.keys.random_key(ctx.rng));
    let mut found =
        draws.take(DRAWS_MAX).find(|key| ctx.listable.as_ref().is_none_or(|shows| shows(key)));
    if let Some(shows) = ctx.listable.as_ref().filter(|_| found.is_none()) {
        // Draws can miss a rare key even in a small database.
        let wants = |record: RecordRef<'_>| shows(record.key());
        ctx.keys.scan_within(None, 0, ScanLimits::new(1, true), wants, |key| {
            found = Some(key.to_vec())
        });
    }
    match found {
        Some(key) => ctx.reply.bulk(&key),
        None => ctx.reply.null(),
    }
    Ok(Outcome::Done)
}

fn scan(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let cursor = crate::support::cursor(args.at(1))?;
    let (mut pattern, mut wanted, mut count) = (None, None, 10usize);
    let mut at = 2;
    while at < args.len() {
        let unknown = || crate::support::unknown_scan_option(args, at);
        let value = args.get(at + 1).ok_or_else(unknown)?;
        if args.is(at, "COUNT") {
            let number = args.i64(at + 1)?;
            count = usize::try_from(number).ok().filter(|n| *n > 0).ok_or(CommandError::SYNTAX)?;
        } else if args.is(at, "MATCH") {
            pattern = (value != b"*").then_some(value);
        } else if args.is(at, "TYPE") {
            wanted = Some(value);
        } else {
            return Err(unknown());
        }
        at += 2;
    }
    let mut inner = Vec::new();
    let mut found = 0usize;
    let mut list = Reply::new(&mut inner, ctx.reply.version());
    let wants = |record: RecordRef<'_>| {
        let kind = || record.type_name().as_bytes();
        pattern.is_none_or(|pattern| glob::matches(pattern, record.key()))
            && wanted.is_none_or(|wanted| wanted.eq_ignore_ascii_case(kind()))
            && ctx.listable.as_ref().is_none_or(|shows| shows(record.key()))
    };
    // Scripts and transactions, which may not block, keep other clients waiting.
    let has_filter = pattern.is_some() || wanted.is_some() || ctx.listable.is_some();
    let limits = ScanLimits::new(count, ctx.may_block && has_filter);
    let next = ctx.keys.scan_within(None, cursor, limits, wants, |key| {
        list.bulk(key);
        found += 1;
    });
    ctx.reply.array(2);
    let mut text = Vec::new();
    larder_base::number::write_u64(&mut text, next);
    ctx.reply.bulk(&text);
    ctx.reply.array(found);
    ctx.reply.raw(&inner);
    Ok(Outcome::Done)
}

// ---- OBJECT ----

/// Runs the subcommand that the second argument names.
fn object(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let Some(row) = OBJECT.iter().find(|row| args.is(1, row.name)) else {
        let name = String::from_utf8_lossy(args.at(1)).into_owned();
        return Err(CommandError::new(format!(
            "ERR unknown subcommand '{name}'. Try OBJECT HELP."
        )));
    };
    if !row.fits(args.len()) {
        return Err(CommandError::arity(&format!("object|{}", row.name)));
    }
    match row.run {
        Run::Data(handler) => handler(ctx, args),
        Run::Control => Err(CommandError::SYNTAX),
    }
}

fn object_encoding(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    match ctx.keys.record(args.at(2)) {
        Some(record) => ctx.reply.bulk(record.encoding_name().as_bytes()),
        None => ctx.reply.null(),
    }
    Ok(Outcome::Done)
}

fn object_refcount(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    match ctx.keys.record(args.at(2)) {
        Some(_) => ctx.reply.integer(1),
        None => ctx.reply.null(),
    }
    Ok(Outcome::Done)
}

fn object_freq(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let now = ctx.keys.now();
    let Some(bits) = ctx.keys.stored_record(args.at(2)).map(RecordRef::eviction_bits) else {
        ctx.reply.null();
        return Ok(Outcome::Done);
    };
    if ctx.settings.eviction_bits != EvictionBits::Frequency {
        return Err(CommandError::text(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note \
             that when switching between policies at runtime LRU and LFU data will take some time \
             to adjust.",
        ));
    }
    ctx.reply.integer(i64::from(decayed(bits, now, ctx.settings)));
    Ok(Outcome::Done)
}

fn object_idletime(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let now = ctx.keys.now();
    let Some(bits) = ctx.keys.stored_record(args.at(2)).map(RecordRef::eviction_bits) else {
        ctx.reply.null();
        return Ok(Outcome::Done);
    };
    let meaning = ctx.settings.eviction_bits;
    if meaning == EvictionBits::Frequency {
        return Err(CommandError::text(
            "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when \
             switching between policies at runtime LRU and LFU data will take some time to adjust.",
        ));
    }
    let moment = ctx.keys.keyspace().moment(now);
    ctx.reply.integer(i64::try_from(meaning.idle_ms(bits, moment) / 1000).unwrap_or(i64::MAX));
    Ok(Outcome::Done)
}

fn object_help(ctx: &mut Context<'_>, _: Args<'_>) -> Result<Outcome, CommandError> {
    const LINES: &[&str] = &[
        "OBJECT <subcommand> <key>. The subcommands:",
        "ENCODING <key>",
        "    The form in which the value is held.",
        "FREQ <key>",
        "    The counter of uses, under an LFU policy.",
        "IDLETIME <key>",
        "    Seconds since the last use, unless under an LFU policy.",
        "REFCOUNT <key>",
        "    How often the value is referred to.",
        "HELP",
        "    This text.",
    ];
    ctx.reply.array(LINES.len());
    for line in LINES {
        ctx.reply.simple(line);
    }
    Ok(Outcome::Done)
}

#[cfg(test)]
mod tests {
    use crate::testing::CommandHarness;

    #[test]
    fn names_and_databases() {
        let mut harness = CommandHarness::new();
        harness.script(&[
            ("MSET a 1 b 2", "+OK"),
            ("EXISTS a a c", ":2"),
            ("TOUCH a c", ":1"),
            ("TYPE a", "+string"),
            ("TYPE c", "+none"),
            ("RENAME c d", "-ERR no such key"),
            ("RENAME a a", "+OK"),
            ("RENAMENX a b", ":0"),
            ("SET a 1 EX 10", "+OK"),
            ("RENAME a b", "+OK"),
            ("PTTL b", ":10000"),
            ("COPY b c", ":1"),
            ("PTTL c", ":10000"),
            ("COPY b c", ":0"),
            ("COPY b b", "-ERR source and destination objects are the same"),
            ("COPY b b DB 1", ":1"),
            ("COPY b b DB 16", "-ERR DB index is out of range"),
            ("MOVE b 1", ":0"),
            ("MOVE c 1", ":1"),
            ("EXISTS c", ":0"),
            ("DEL b b", ":1"),
            ("RANDOMKEY", "$-1"),
        ]);
    }

    #[test]
    fn walking_the_keyspace() {
        let mut harness = CommandHarness::new();
        for i in 0..1000 {
            assert_eq!(harness.run(&format!("SET key:{i} x")), "+OK");
        }
        let mut cursor = "0".to_owned();
        let mut seen = std::collections::BTreeSet::new();
        loop {
            let reply = harness.run(&format!("SCAN {cursor} COUNT 30"));
            let words: Vec<&str> = reply.split(' ').collect();
            seen.extend(words.iter().filter(|w| w.starts_with("key:")).map(|w| (*w).to_owned()));
            cursor = words[2].to_owned();
            if cursor == "0" {
                break;
            }
        }
        assert_eq!(seen.len(), 1000);
        assert!(harness.run("KEYS key:99?").starts_with("*10 "));
        assert_eq!(harness.run("SCAN 0 COUNT 0"), "-ERR syntax error");
        assert_eq!(harness.run("SCAN x"), "-ERR invalid cursor");
        assert_eq!(harness.run("SCAN 0 COUNT 5000 TYPE list"), "*2 $1 0 *0");
    }

    #[test]
    fn objects() {
        let mut harness = CommandHarness::new();
        harness.script(&[
            ("SET a 1", "+OK"),
            ("OBJECT ENCODING a", "$3 int"),
            ("OBJECT REFCOUNT a", ":1"),
            ("OBJECT ENCODING none", "$-1"),
            ("APPEND a x", ":2"),
            ("OBJECT ENCODING a", "$3 raw"),
            ("OBJECT BAD a", "-ERR unknown subcommand 'BAD'. Try OBJECT HELP."),
        ]);
        harness.now.0 += 20_500;
        harness.run("EXISTS a");
        assert_eq!(harness.run("OBJECT IDLETIME a"), ":20");
        harness.run("TOUCH a");
        assert_eq!(harness.run("OBJECT IDLETIME a"), ":0");
    }
}
