//! KEYSTATS: hot keys, big keys, the load of the slots, and samples of keys and events. The status page asks every node with it.

use std::borrow::Cow;
use std::sync::Arc;

use larder_acl::User;
use larder_base::sort::CompactSort;
use larder_commands::rules::{Rules, Special};
use larder_commands::{Args, Command, CommandError, Flags, Group};
use larder_protocol::reply::Reply;
use larder_store::DbIndex;

use crate::dispatch::runner::{Call, ControlCommand};
use crate::observe::key_scan;
use crate::server::masks::Masks;
use crate::server::users::may_see_key;
use crate::system::clock::Instant;
use crate::telemetry::big_keys::{RANGE_SLOTS, SampledKey, Sizes};
use crate::telemetry::commandlog::shortened_argument;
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
        summary: "Estimates the hottest keys, the largest keys, the bandwidth of keys, and the load of the slots.",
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

/// What the caller may see of the names of keys.
struct Sight {
    user: Option<Arc<User>>,
    masks: Option<Masks>,
}

impl Sight {
    fn of(call: &Call<'_, '_, '_>) -> Sight {
        let (server, user) = (call.runner.server, call.session.login.user.clone());
        let masks = user.as_ref().and_then(|it| Masks::of(server, it, || key_scan::sample(server)));
        Sight { user, masks }
    }

    /// The name, its mask, or nothing.
    fn name<'n>(&self, db: DbIndex, name: &'n [u8]) -> Option<Cow<'n, [u8]>> {
        match self.user.as_ref().is_none_or(|user| may_see_key(user, Some(db), name)) {
            true => Some(Cow::Borrowed(name)),
            false => self.masks.as_ref().map(|masks| Cow::Owned(masks.apply(name))),
        }
    }

    /// Writes an array of up to `most` items that the caller may see. `key` gives the key of an item.
    fn list<'i, T>(
        &self,
        reply: &mut Reply<'_>,
        (items, most): (&'i [T], usize),
        key: impl Fn(&'i T) -> (DbIndex, &'i Vec<u8>),
        write: impl Fn(&mut Reply<'_>, &T, &[u8]),
    ) {
        let named = items.iter().filter_map(|it| Some((it, self.name(key(it).0, key(it).1)?)));
        let named: Vec<_> = named.take(most).collect();
        reply.array(named.len());
        named.iter().for_each(|(item, name)| write(reply, item, name));
    }
}

/// Up to so many keys and events, and the large keys.
fn samples(call: &mut Call<'_, '_, '_>, keys: usize, events: usize) {
    let (server, sight) = (call.runner.server, Sight::of(call));
    let sample = if keys > 0 { key_scan::sample(server) } else { None };
    let drawn = sample.as_ref().map_or(&[][..], |it| it.keys.get(..keys).unwrap_or(&it.keys));
    let large = sample.as_ref().map_or(&[][..], |it| &it.large);
    let recent = server.node.key_stats.events.read(events, Instant::now());
    server.node.key_stats.hot.serve_events(true);

    let history = server.node.engine.keyspace.history();
    let misses = history.is_on().then(|| history.named.read(events, call.runner.now));
    let misses: Vec<_> =
        misses.into_iter().flatten().map(|it| (shortened_argument(&it.name), it)).collect();

    let mut reply = call.reply();
    reply.map(6);
    reply.bulk(b"key-weight");
    match &sample {
        Some(sample) => reply.double(sample.population as f64 / drawn.len().max(1) as f64),
        None => reply.null(),
    }
    for (field, keys) in [("keys", drawn), ("large-keys", large)] {
        reply.bulk(field.as_bytes());
        sight.list(&mut reply, (keys, usize::MAX), |key| (key.db, &key.name), write_sampled);
    }
    reply.bulk(b"seconds");
    reply.double(recent.seconds);
    reply.bulk(b"events");
    let events = (&*recent.events, usize::MAX);
    sight.list(
        &mut reply,
        events,
        |it| (it.db, &it.name),
        |reply, event, name| {
            reply.array(4);
            reply.bulk(name);
            reply.count(event.db.0.into());
            reply.bulk(match event.kind {
                Kind::Hit => b"hit",
                Kind::Miss => b"miss",
                Kind::Eviction => b"eviction",
            });
            reply.integer(event.weight.try_into().unwrap_or(i64::MAX));
        },
    );
    reply.bulk(b"miss-causes");
    sight.list(
        &mut reply,
        (&misses, usize::MAX),
        |(name, miss)| (miss.db, name),
        |reply, (_, miss), name| {
            reply.array(4);
            reply.bulk(name);
            reply.count(miss.db.0.into());
            reply.bulk(miss.cause.name().as_bytes());
            reply.integer(miss.weight.try_into().unwrap_or(i64::MAX));
        },
    );
}

fn write_sampled(reply: &mut Reply<'_>, key: &SampledKey, name: &[u8]) {
    reply.array(5);
    reply.bulk(name);
    reply.count(key.db.0.into());
    reply.count(key.bytes);
    reply.count(key.has_ttl.into());
    reply.integer(key.idle_seconds.and_then(|idle| idle.try_into().ok()).unwrap_or(-1));
}

fn estimates(call: &mut Call<'_, '_, '_>) {
    let (server, sight) = (call.runner.server, Sight::of(call));
    let (rates, sizes) = (server.node.key_stats.hot.read(Instant::now()), key_scan::read(server));

    let mut reply = call.reply();
    reply.map(7);
    reply.bulk(b"hot-keys");
    sight.list(
        &mut reply,
        (&rates.keys, LISTED_MAX),
        |it| (it.db, &it.name),
        |reply, key, name| {
            begin_key(reply, 3, key.db, name);
            reply.bulk(b"requests-per-second");
            reply.double(rounded(key.rate));
        },
    );
    reply.bulk(b"big-keys");
    sight.list(
        &mut reply,
        (&sizes.keys, LISTED_MAX),
        |it| (it.db, &it.name),
        |reply, key, name| {
            begin_key(reply, 4, key.db, name);
            reply.bulk(b"type");
            reply.bulk(key.kind.as_bytes());
            reply.bulk(b"bytes");
            reply.count(key.bytes);
        },
    );
    reply.bulk(b"hot-slots");
    write_hot_slots(&mut reply, &rates.slots);
    reply.bulk(b"slot-ranges");
    write_ranges(&mut reply, &rates.slots, &sizes);
    reply.bulk(b"scan-complete");
    reply.count(sizes.is_complete.into());
    reply.bulk(b"sample-max");
    reply.count(SAMPLE_MAX);
    reply.bulk(b"heavy-keys");
    let heavy = (&*rates.heavy, LISTED_MAX);
    sight.list(
        &mut reply,
        heavy,
        |(it, _)| (it.db, &it.name),
        |reply, (key, peak), name| {
            begin_key(reply, 5, key.db, name);
            reply.bulk(b"bytes-per-second");
            reply.double(key.rate.round());
            reply.bulk(b"peak-bytes-per-second");
            reply.double(peak.value.max(key.rate).round());
            reply.bulk(b"peak-time");
            reply.integer(peak.at.0 / 1000);
        },
    );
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
