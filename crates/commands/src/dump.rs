//! DUMP and RESTORE: a value as bytes, and back. The bytes are those of RDB (`persist::rdb`); nothing here
//! knows their layout.

use std::collections::BTreeMap;

use larder_base::number;
use larder_base::time::Millis;
use larder_persist::rdb::{self, DumpError, NoteOptions, ProducerUpdate, Version};
use larder_store::eviction::bits;
use larder_store::keyspace::tags::names;
use larder_store::settings::EvictionBits;
use larder_store::value::stream::Stream;
use larder_store::{Deadline, EventClass, Hash, Note, Payload, Readable, Settings, ValueRef};

use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::cost::Cost;
use crate::effects::deletion;
use crate::error::CommandError;
use crate::rules::{Rules, Special};
use crate::sharing::Shared;
use crate::table::{Command, Flags, Group, KeySpec};

/// The rows.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "dump",
        arity: 2,
        flags: Flags::READONLY,
        keys: &[KeySpec::one(1, "RO access")],
        since: "2.6.0",
        complexity: "O(1) to access the key and additional O(N*M) to serialize it, where N is the number of objects composing the value and M their average size",
        summary: "Serializes the value of a key, in the format that RESTORE reads.",
        usage: "key",
        tips: &["nondeterministic_output"],
        ..Command::data(Group::Generic, dump, Rules::READ)
    },
    RESTORE,
    RESTORE_ASKING,
];

const RESTORE: Command = Command {
    name: "restore",
    arity: -4,
    flags: Flags::WRITE.or(Flags::DENYOOM),
    keys: &[KeySpec::one(1, "OW update")],
    categories: &["@dangerous"],
    since: "2.6.0",
    complexity: "O(1) to create the new key and additional O(N*M) to reconstruct the value",
    cost: Some(Cost::ARGUMENTS.parsing()),
    summary: "Creates a key from the output of DUMP.",
    usage: "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
    ..Command::data(
        Group::Generic,
        restore,
        Rules::write(Shared::Payload).and(Special::LogsBadPayload),
    )
};

/// What a cluster's node sends to the next owner of a slot.
const RESTORE_ASKING: Command = Command {
    name: "restore-asking",
    flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::ASKING),
    group: Group::Server,
    categories: &["@keyspace", "@dangerous"],
    since: "3.0.0",
    cost: Some(Cost::ARGUMENTS.parsing()),
    summary: "Works like RESTORE, in a slot that this node is importing.",
    rules: Rules::write(Shared::Payload),
    ..RESTORE
};

/// What RESTORE was told beside the value.
#[derive(Default)]
struct Events {
    replace: bool,
    absolute: bool,
    idle_s: Option<i64>,
    frequency: Option<i64>,
    /// The note of a memcached item, which comes as several IDLETIME options.
    note: Option<Note>,
    /// The key's age and use count, which come as the first of two IDLETIME options.
    history: Option<bits::History>,
}

fn dump(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    // Counted as a read, as Redis does.
    ctx.keys.read_kind(args.at(1));
    let Some(record) = ctx.keys.record(args.at(1)) else {
        ctx.reply.null();
        return Ok(Outcome::Done);
    };
    let bytes = dump_record(record, ctx.settings);
    let bytes = bytes.map_err(|error| CommandError::new(format!("ERR {error}")))?;
    match record.note().filter(|note| note.is_durable()) {
        Some(note) => ctx.reply.bulk(&rdb::with_note(bytes, note)),
        None => ctx.reply.bulk(&bytes),
    }
    Ok(Outcome::Done)
}

/// Lends the command that creates a memcached item with its note. Every server accepts it, and older ones drop the note.
pub fn with_item_restore<R>(
    key: &[u8],
    text: &[u8],
    note: Note,
    when: Option<Millis>,
    take: impl FnOnce(&[&[u8]]) -> R,
) -> R {
    let (payload, options) = (rdb::dump_string(text), NoteOptions::new(note));
    // 0 would mean that the key never expires.
    let when = number::decimal_i64(when.map_or(0, |when| when.get().max(1)));
    let [a, b, c, d, e, f] = options.words();
    take(&[b"RESTORE", key, when.as_bytes(), &payload, b"REPLACE", b"ABSTTL", a, b, c, d, e, f])
}

/// Makes the copies of the data set a key to what it holds now.
///
/// # Errors
/// The value cannot be written as a payload.
pub fn replicate_value(ctx: &mut Context<'_>, key: &[u8]) -> Result<(), CommandError> {
    let Some(record) = ctx.keys.record(key) else {
        ctx.effects.replicate_as(&[b"DEL", key]);
        return Ok(());
    };
    let payload = dump_record(record, ctx.settings);
    let payload = payload.map_err(|error| CommandError::new(format!("ERR {error}")))?;
    let payload = match record.note().filter(|note| note.is_durable()) {
        Some(note) => rdb::with_note(payload, note),
        None => payload,
    };
    let when = number::decimal_i64(record.deadline().map_or(0, |when| when.get().max(1)));
    ctx.effects.replicate_as(&[b"RESTORE", key, when.as_bytes(), &payload, b"REPLACE", b"ABSTTL"]);
    Ok(())
}

/// The payload of a record without its note: in the oldest version that can say it, which most servers understand.
///
/// # Errors
/// If no version can say it.
pub fn dump_record(record: Readable<'_>, settings: &Settings) -> Result<Vec<u8>, rdb::WriteError> {
    let newer = match settings.field_ttl_as_valkey {
        true => Version::VALKEY_FIELD_TTL,
        false => Version::REDIS_FIELD_TTL,
    };
    let payload = record.payload();
    rdb::dump(&payload, Version::DEFAULT).or_else(|_| rdb::dump(&payload, newer))
}

fn told(args: Args<'_>) -> Result<Events, CommandError> {
    let mut told = Events::default();
    let mut idle_times = Vec::new();
    let mut at = 4;
    while at < args.len() {
        let more = at + 1 < args.len();
        if args.is(at, "REPLACE") {
            told.replace = true;
        } else if args.is(at, "ABSTTL") {
            told.absolute = true;
        } else if args.is(at, "IDLETIME") && more && told.frequency.is_none() {
            at += 1;
            let seconds = args.i64(at)?;
            if seconds < 0 {
                return Err(CommandError::text("ERR Invalid IDLETIME value, must be >= 0"));
            }
            told.idle_s = Some(seconds);
            idle_times.push(seconds);
        } else if args.is(at, "FREQ") && more && told.idle_s.is_none() {
            at += 1;
            let frequency = args.i64(at)?;
            if !(0..=255).contains(&frequency) {
                return Err(CommandError::text("ERR Invalid FREQ value, must be >= 0 and <= 255"));
            }
            told.frequency = Some(frequency);
        } else {
            return Err(CommandError::SYNTAX);
        }
        at += 1;
    }
    told.note = NoteOptions::parse(&idle_times);
    if let [first, _] = *idle_times {
        told.history = bits::History::from_number(first);
    }
    Ok(told)
}

fn restore(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let told = told(args)?;
    let key = args.at(1);
    if !told.replace && ctx.keys.contains(key) {
        return Err(CommandError::data("BUSYKEY Target key name already exists."));
    }
    let ttl = args.i64(2)?;
    if ttl < 0 {
        return Err(CommandError::text("ERR Invalid TTL value, must be >= 0"));
    }
    let read =
        rdb::restore_noted(args.at(3), &ctx.settings.thresholds, !ctx.settings.skip_checksums);
    let (mut value, note) = read.map_err(|error| {
        // The place is for the operator, whom the server tells; the client gets Redis's words.
        match error {
            DumpError::Footer => {
                CommandError::text("ERR DUMP payload version or checksum are wrong")
            }
            DumpError::Format(_) | DumpError::NoFunction => {
                CommandError::text("ERR Bad data format")
            }
        }
    })?;
    if let larder_store::Value::Text(text) = &mut value
        && names::is_followed(text)
    {
        names::detach(std::sync::Arc::make_mut(text).as_mut_slice());
    }
    let now = ctx.keys.now();
    let when = match ttl {
        0 => None,
        _ if told.absolute => Some(Millis(ttl)),
        _ => Some(now.saturating_add(ttl)),
    };
    let had = told.replace && ctx.keys.remove(key);
    if when.is_some_and(|when| when <= ctx.keys.gone_by()) {
        // It would be gone at once.
        if had {
            ctx.keys.signal(key, EventClass::Generic, "del");
            ctx.effects.replicate_as(&[deletion(ctx.settings.lazily.aside), key]);
        }
        ctx.reply.ok();
        return Ok(Outcome::Done);
    }
    ctx.keys.put(key, value, when.map_or(Deadline::None, Deadline::At));
    if let Some(note) = note.or(told.note) {
        ctx.keys.set_note(key, note);
    }
    mark(ctx, key, &told);
    ctx.keys.signal(key, EventClass::Generic, "restore");
    if note.is_some() {
        replicate_item(ctx, key);
    } else if ctx.effects.are_wanted() {
        let older = in_older_form(ctx, key, args.at(3));
        if when.is_some() || older.is_some() {
            let when = when.map_or(0, Millis::get).to_string();
            let payload = older.as_deref().unwrap_or(args.at(3));
            let mut words: Vec<&[u8]> = vec![b"RESTORE", key, when.as_bytes(), payload, b"ABSTTL"];
            let rest = (4..args.len()).filter(|at| !args.is(*at, "ABSTTL"));
            words.extend(rest.map(|at| args.at(at)));
            ctx.effects.replicate_as(&words);
            if older.is_some() {
                repeat_field_ttl(ctx, key)?;
                if let Ok(Some(stream)) = ctx.keys.peek::<Stream>(key) {
                    let repeat = |words: &[&[u8]]| ctx.effects.replicate_as(words);
                    ProducerUpdate::with_commands_for(stream, key, repeat);
                }
            }
        }
    }
    ctx.reply.ok();
    Ok(Outcome::Done)
}

/// Has the copies of the data store the string at a key as it is now, with its note if they need that.
pub(crate) fn replicate_item(ctx: &mut Context<'_>, key: &[u8]) {
    let Context { keys, effects, .. } = ctx;
    if !effects.are_wanted() {
        return;
    }
    let Some(record) = keys.record(key) else { return };
    let Some(text) = record.text_value() else { return };
    let note = record.note().filter(|note| note.is_durable());
    text.with_bytes(|text| match (note, record.deadline()) {
        (Some(note), when) => {
            with_item_restore(key, text, note, when, |words| effects.replicate_as(words));
        }
        (None, Some(when)) => {
            let when = number::decimal_i64(when.get());
            effects.replicate_as(&[b"SET", key, text, b"PXAT", when.as_bytes()]);
        }
        (None, None) => effects.replicate_as(&[b"SET", key, text]),
    });
}

/// The value of a key that was restored from a newer server's payload, as every replica reads it: without the TTLs of
/// fields and the producers of a stream, which follow.
fn in_older_form(ctx: &mut Context<'_>, key: &[u8], payload: &[u8]) -> Option<Vec<u8>> {
    if let Ok(Some(stream)) = ctx.keys.peek::<Stream>(key)
        && stream.producers().is_some()
    {
        let plain = stream.without_producers();
        return rdb::dump(&Payload::Boxed(ValueRef::Stream(&plain)), Version::DEFAULT).ok();
    }
    if rdb::payload_version(payload)? <= Version::DEFAULT.number() {
        return None;
    }
    let record = ctx.keys.record(key)?;
    rdb::dump_without_field_ttl(&record.payload()).ok()
}

/// The TTLs of a restored hash's fields, as commands: no payload with them is read by both Redis and Valkey.
fn repeat_field_ttl(ctx: &mut Context<'_>, key: &[u8]) -> Result<(), CommandError> {
    let Ok(Some(hash)) = ctx.keys.peek::<Hash>(key) else { return Ok(()) };
    let mut fields: BTreeMap<Millis, Vec<Vec<u8>>> = BTreeMap::new();
    for (field, _, when) in hash.entries() {
        if let Some(when) = when {
            fields.entry(when).or_default().push(field.to_vec());
        }
    }
    for (when, fields) in fields {
        let (when, count) = (when.get().to_string(), fields.len().to_string());
        let mut words = vec![b"HPEXPIREAT", key, when.as_bytes(), b"FIELDS", count.as_bytes()];
        words.extend(fields.iter().map(Vec::as_slice));
        ctx.effects.replicate_as(&words);
    }
    Ok(())
}

/// Lets the eviction policy know what it knew of the key elsewhere.
fn mark(ctx: &mut Context<'_>, key: &[u8], told: &Events) {
    if let Some(history) = told.history {
        return ctx.keys.set_history(key, history);
    }
    let now = ctx.keys.now();
    let bits = match (ctx.settings.eviction_bits, told.idle_s, told.frequency) {
        (EvictionBits::LastAccess, Some(idle), _) => {
            bits::last_access(now.saturating_add(idle.saturating_mul(-1000)))
        }
        (EvictionBits::Frequency, _, Some(frequency)) => {
            bits::frequency(now, u8::try_from(frequency).unwrap_or(u8::MAX))
        }
        _ => return,
    };
    ctx.keys.set_eviction_bits(key, bits);
}

#[cfg(test)]
mod tests {
    use crate::testing::CommandHarness;

    #[test]
    fn every_type_comes_back_as_it_was() {
        let mut harness = CommandHarness::new();
        for line in [
            "SET text hello",
            "SET number 12345",
            "RPUSH list a b c 1 2 3",
            "SADD ints 1 2 3",
            "SADD set a b c",
            "HSET hash f v g w",
            "ZADD zset 1 a 2.5 b -3 c",
        ] {
            harness.run(line);
        }
        for key in ["text", "number", "list", "ints", "set", "hash", "zset"] {
            let reply = harness.raw(&[b"DUMP", key.as_bytes()]);
            let start = reply.iter().position(|byte| *byte == b'\n').expect("a bulk") + 1;
            let payload = &reply[start..reply.len() - 2];
            assert_eq!(harness.raw(&[b"RESTORE", b"copy", b"0", payload]), b"+OK\r\n", "{key}");
            assert_eq!(
                harness.raw(&[b"RESTORE", b"copy", b"0", payload]),
                b"-BUSYKEY Target key name already exists.\r\n"
            );
            assert_eq!(harness.raw(&[b"DUMP", b"copy"]), reply, "{key}");
            let mut broken = payload.to_vec();
            broken[0] ^= 1;
            assert_eq!(
                harness.raw(&[b"RESTORE", b"copy", b"0", &broken, b"REPLACE"]),
                b"-ERR DUMP payload version or checksum are wrong\r\n"
            );
            harness.run("DEL copy");
        }
    }

    #[test]
    fn replicas_get_a_payload_that_they_can_read() {
        let mut harness = CommandHarness::new();
        harness.run("SET a v");
        let reply = harness.raw(&[b"DUMP", b"a"]);
        let start = reply.iter().position(|byte| *byte == b'\n').expect("a bulk") + 1;
        let old = reply[start..reply.len() - 2].to_vec();
        // The same, as Redis 7.2 says it.
        let mut new = old[..old.len() - 10].to_vec();
        new.extend(11u16.to_le_bytes());
        new.extend(larder_persist::crc64::Crc64::of(&new).to_le_bytes());
        assert_eq!(harness.raw(&[b"RESTORE", b"b", b"0", &new]), b"+OK\r\n");
        assert!(harness.effects.ends_with(" ABSTTL"), "as it came: {}", harness.effects);
        assert_eq!(harness.raw(&[b"RESTORE", b"c", b"0", &old]), b"+OK\r\n");
        assert!(!harness.effects.ends_with(" ABSTTL"), "{}", harness.effects);
    }

    /// Neither Redis 7.4 nor Valkey 9 reads the other's payloads with TTLs of fields.
    #[test]
    fn field_ttl_are_repeated_as_commands() {
        let mut harness = CommandHarness::new();
        harness.run("HSET h f 1 g 2 i 3 j 4");
        harness.run("HPEXPIREAT h 4000000000000 FIELDS 2 f g");
        harness.run("HPEXPIREAT h 5000000000000 FIELDS 1 i");
        let reply = harness.raw(&[b"DUMP", b"h"]);
        let start = reply.iter().position(|byte| *byte == b'\n').expect("a bulk") + 1;
        let payload = reply[start..reply.len() - 2].to_vec();
        assert_eq!(harness.raw(&[b"RESTORE", b"copy", b"0", &payload]), b"+OK\r\n");
        assert_eq!(harness.run("HPEXPIRETIME copy FIELDS 2 g j"), "*2 :4000000000000 :-1");
        harness.raw(&[b"RESTORE", b"copy", b"0", &payload, b"REPLACE"]);
        let (restore, ttl) = harness.effects.split_once("; ").expect("several commands");
        assert!(restore.starts_with("RESTORE copy 0 "), "{restore}");
        assert!(ttl.contains("HPEXPIREAT copy 4000000000000 FIELDS 2 f g"), "{ttl}");
        assert!(ttl.ends_with("HPEXPIREAT copy 5000000000000 FIELDS 1 i"), "{ttl}");
    }

    #[test]
    fn deadlines_are_relative_or_absolute_and_past_ones_delete() {
        let mut harness = CommandHarness::new();
        harness.run("SET a v");
        let reply = harness.raw(&[b"DUMP", b"a"]);
        let start = reply.iter().position(|byte| *byte == b'\n').expect("a bulk") + 1;
        let payload = reply[start..reply.len() - 2].to_vec();
        harness.raw(&[b"RESTORE", b"b", b"5000", &payload]);
        assert_eq!(harness.run("PTTL b"), ":5000");
        assert!(
            harness.raw(&[b"RESTORE", b"b", b"1", &payload, b"REPLACE", b"ABSTTL"]) == b"+OK\r\n"
        );
        assert_eq!(harness.effects, "UNLINK b");
        assert_eq!(harness.run("EXISTS b"), ":0");
        harness.raw(&[b"RESTORE", b"c", b"0", &payload, b"IDLETIME", b"100"]);
        assert_eq!(harness.run("OBJECT IDLETIME c"), ":100");
        assert_eq!(
            harness.raw(&[b"RESTORE", b"d", b"-1", &payload]),
            b"-ERR Invalid TTL value, must be >= 0\r\n"
        );
    }
}
