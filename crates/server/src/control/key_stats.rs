//! KEYSTATS: hot keys, big keys, the load of the slots, and samples of keys and events. The status page asks every node with it.

use larder_base::sort::CompactSort;
use larder_commands::rules::{Rules, Special};
use larder_commands::{Args, Command, CommandError, Flags, Group};
use larder_protocol::reply::Reply;
use larder_store::DbIndex;

use crate::dispatch::runner::{Call, ControlCommand};
use crate::observe::key_scan;
use crate::server::users::may_see_key;
use crate::system::clock::Instant;
use crate::telemetry::big_keys::{RANGE_SLOTS, Sizes};
use crate::telemetry::key_events::{Kind, SAMPLE_MAX};

/// The most entries in a list of keys or slots.
const LISTED_MAX: usize = 20;

/// The rows.
pub const COMMANDS: &[ControlCommand] = &[ControlCommand::new(
    Command {
        name: "keystats",
        arity: -1,
        since: "0.1.0",
        flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::STALE),
        tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
        summary: "Estimates the hottest keys, the largest keys, and the load of the slots.",
        usage: "[SAMPLE keys events]",
        ..Command::control(Group::Server)
            .with(Rules::LOCAL.and(Special::NamesKeys).and(Special::Reveals).stands_for(&["scan"]))
    },
    key_stats,
)];

fn key_stats(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let count = |at| match usize::try_from(args.i64(at)?) {
        Ok(count) => Ok(count.min(SAMPLE_MAX)),
        Err(_) => Err(CommandError::text("ERR value is out of range, must be positive")),
    };
    match args.len() {
        1 => estimates(call),
        4 if args.is(1, "SAMPLE") => samples(call, count(2)?, count(3)?),
        _ => return Err(CommandError::SYNTAX),
    }
    Ok(())
}

/// Up to so many keys and events, without those that the user may not read.
fn samples(call: &mut Call<'_, '_, '_>, keys: usize, events: usize) {
    let (server, user) = (call.runner.server, call.session.login.user.clone());
    let is_visible = |db: DbIndex, name: &[u8]| {
        user.as_ref().is_none_or(|user| may_see_key(user, Some(db), name))
    };
    let sample = if keys > 0 { key_scan::sample(server) } else { None };
    let drawn = sample.as_ref().map_or(&[][..], |it| it.keys.get(..keys).unwrap_or(&it.keys));
    let recent = server.node.key_stats.events.read(events, Instant::now());
    server.node.key_stats.hot.serve_events(true);

    let mut reply = call.reply();
    reply.map(4);
    reply.bulk(b"key-weight");
    match &sample {
        Some(sample) => reply.double(sample.population as f64 / drawn.len().max(1) as f64),
        None => reply.null(),
    }
    reply.bulk(b"keys");
    let visible: Vec<_> = drawn.iter().filter(|key| is_visible(key.db, &key.name)).collect();
    reply.array(visible.len());
    for key in visible {
        reply.array(5);
        reply.bulk(&key.name);
        reply.count(key.db.0.into());
        reply.count(key.bytes);
        reply.count(key.has_ttl.into());
        reply.integer(key.idle_seconds.and_then(|idle| idle.try_into().ok()).unwrap_or(-1));
    }
    reply.bulk(b"seconds");
    reply.double(recent.seconds);
    reply.bulk(b"events");
    let visible: Vec<_> = recent.events.iter().filter(|it| is_visible(it.db, &it.name)).collect();
    reply.array(visible.len());
    for event in visible {
        reply.array(4);
        reply.bulk(&event.name);
        reply.count(event.db.0.into());
        reply.bulk(match event.kind {
            Kind::Hit => b"hit",
            Kind::Miss => b"miss",
            Kind::Eviction => b"eviction",
        });
        reply.integer(event.weight.try_into().unwrap_or(i64::MAX));
    }
}

fn estimates(call: &mut Call<'_, '_, '_>) {
    let server = call.runner.server;
    let (rates, sizes) = (server.node.key_stats.hot.read(Instant::now()), key_scan::read(server));
    let user = call.session.login.user.clone();
    let is_visible = |db: DbIndex, name: &[u8]| {
        user.as_ref().is_none_or(|user| may_see_key(user, Some(db), name))
    };
    let hot = rates.keys.iter().filter(|key| is_visible(key.db, &key.name)).take(LISTED_MAX);
    let big = sizes.keys.iter().filter(|key| is_visible(key.db, &key.name)).take(LISTED_MAX);
    let (hot, big): (Vec<_>, Vec<_>) = (hot.collect(), big.collect());

    let mut reply = call.reply();
    reply.map(6);
    reply.bulk(b"hot-keys");
    reply.array(hot.len());
    for key in hot {
        begin_key(&mut reply, 3, key.db, &key.name);
        reply.bulk(b"requests-per-second");
        reply.double(rounded(key.rate));
    }
    reply.bulk(b"big-keys");
    reply.array(big.len());
    for key in big {
        begin_key(&mut reply, 4, key.db, &key.name);
        reply.bulk(b"type");
        reply.bulk(key.kind.as_bytes());
        reply.bulk(b"bytes");
        reply.count(key.bytes);
    }
    reply.bulk(b"hot-slots");
    write_hot_slots(&mut reply, &rates.slots);
    reply.bulk(b"slot-ranges");
    write_ranges(&mut reply, &rates.slots, &sizes);
    reply.bulk(b"scan-complete");
    reply.count(sizes.is_complete.into());
    reply.bulk(b"sample-max");
    reply.count(SAMPLE_MAX);
}

fn begin_key(reply: &mut Reply<'_>, fields: usize, db: DbIndex, name: &[u8]) {
    reply.map(fields);
    reply.bulk(b"key");
    reply.bulk(name);
    reply.bulk(b"db");
    reply.count(db.0.into());
}

/// Each is the slot and its requests per second.
fn write_hot_slots(reply: &mut Reply<'_>, rates: &[f64]) {
    let busy = rates.iter().copied().enumerate().filter(|(_, rate)| *rate >= 1.0);
    let mut busy: Vec<(usize, f64)> = busy.collect();
    busy.compact_sort_by(|(_, a), (_, b)| b.total_cmp(a));
    busy.truncate(LISTED_MAX);
    reply.array(busy.len());
    for (slot, rate) in busy {
        reply.array(2);
        reply.count(slot);
        reply.double(rounded(rate));
    }
}

/// Each is the first slot, the last slot, requests per second, keys and bytes. Ranges without any are left out.
fn write_ranges(reply: &mut Reply<'_>, rates: &[f64], sizes: &Sizes) {
    let (mark, mut written) = (reply.defer(), 0);
    for (at, rates) in rates.chunks(RANGE_SLOTS).enumerate() {
        let rate = rounded(rates.iter().sum());
        let [keys, bytes] = sizes.ranges.get(at).copied().unwrap_or_default();
        if rate > 0.0 || keys > 0 {
            reply.array(5);
            reply.count(at * RANGE_SLOTS);
            reply.count((at + 1) * RANGE_SLOTS - 1);
            reply.double(rate);
            reply.count(keys);
            reply.count(bytes);
            written += 1;
        }
    }
    reply.close_array(mark, written);
}

/// Eighths are exact in binary, so they print without a long tail of digits.
fn rounded(rate: f64) -> f64 {
    (rate * 8.0).round() / 8.0
}
