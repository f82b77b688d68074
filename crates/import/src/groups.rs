//! Reads the counters, groups, consumers and pending entries of a stream without DUMP. It must never write to the node.

use std::hash::{Hash, Hasher};

use larder_admin::Value;
use larder_admin::replies::{field, items};
use larder_base::Millis;
use larder_store::Stream;
use larder_store::value::stream::{Group, Pending, StreamId};
use twox_hash::XxHash3_64;

use crate::piece::{id_text, parse_id};
use crate::side::now;
use crate::stop::{Result, Stop};
use crate::wire::Wire;

const PENDING_PER_PAGE: usize = 1000;
/// How often a stream is asked again whose groups vanish while they are read.
const ATTEMPTS: usize = 5;

/// A stream that has all but the entries of this key. `None` if the key is no stream.
pub fn read_state(wire: &mut Wire, key: &[u8]) -> Result<Option<Stream>> {
    let mut left = ATTEMPTS;
    loop {
        left -= 1;
        match read_once(wire, key) {
            // A missing key or group has no error code of its own.
            Err(Stop::Failed(_)) if wire.call(&[b"TYPE", key])?.as_bytes() != Some(b"stream") => {
                return Ok(None);
            }
            Err(Stop::Failed(_)) if left > 0 => {}
            result => return result.map(Some),
        }
    }
}

/// A hash of the group that a row of XINFO GROUPS describes, with its consumers and pending entries. It leaves out the lag and the
/// idle times, which change without a write to the group. A group that vanishes meanwhile just gets another hash.
pub fn digest(wire: &mut Wire, key: &[u8], about: &Value) -> Result<u64> {
    let mut hasher = XxHash3_64::new();
    let name = bytes(about, "name").unwrap_or_default();
    (name, bytes(about, "last-delivered-id")).hash(&mut hasher);
    ["entries-read", "consumers", "pending"].map(|it| count(about, it)).hash(&mut hasher);
    let mut ask = |words: &[&[u8]]| -> Result<Value> {
        Ok(wire.connection.pipeline(&[words.to_vec()])?.pop().unwrap_or(Value::Null))
    };
    if count(about, "consumers") != Some(0) {
        for consumer in items(&ask(&[b"XINFO", b"CONSUMERS", key, name])?) {
            bytes(consumer, "name").hash(&mut hasher);
        }
    }
    let page = PENDING_PER_PAGE.to_string();
    let mut next = (count(about, "pending") != Some(0)).then_some(StreamId::MIN);
    while let Some(start) = next.take() {
        let reply = ask(&[b"XPENDING", key, name, &id_text(start), b"+", page.as_bytes()])?;
        for row in items(&reply) {
            if let [id, owner, _, deliveries] = items(row) {
                (id.as_bytes(), owner.as_bytes(), deliveries.as_integer()).hash(&mut hasher);
                next = id.as_bytes().and_then(parse_id).and_then(StreamId::next);
            }
        }
        next = next.filter(|_| items(&reply).len() == PENDING_PER_PAGE);
    }
    Ok(hasher.finish())
}

fn read_once(wire: &mut Wire, key: &[u8]) -> Result<Stream> {
    let mut stream = Stream::new();
    for about in items(&wire.call(&[b"XINFO", b"GROUPS", key])?) {
        let (Some(name), Some(last_id)) = (bytes(about, "name"), id(about, "last-delivered-id"))
        else {
            return Err(wire.unexpected("XINFO GROUPS lacks a field"));
        };
        let mut group = Group::new(name, last_id, count(about, "entries-read"));
        for consumer in items(&wire.call(&[b"XINFO", b"CONSUMERS", key, name])?) {
            let name =
                bytes(consumer, "name").ok_or_else(|| wire.unexpected("a consumer has no name"))?;
            group.add_consumer(name, ago(field(consumer, "idle")));
        }
        read_pending(wire, key, name, &mut group)?;
        stream.add_group(group);
    }
    // After the groups, so that every entry that they name is read too.
    let about = wire.call(&[b"XINFO", b"STREAM", key])?;
    let mut counters = stream.counters();
    counters.last_id = id(&about, "last-generated-id")
        .ok_or_else(|| wire.unexpected("XINFO STREAM lacks a field"))?;
    // Servers before Redis 7 do not keep these two.
    counters.max_deleted_id = id(&about, "max-deleted-entry-id").unwrap_or(StreamId::MIN);
    counters.entries_added =
        count(&about, "entries-added").or(count(&about, "length")).unwrap_or(0);
    stream.set_counters(counters);
    Ok(stream)
}

fn read_pending(wire: &mut Wire, key: &[u8], name: &[u8], group: &mut Group) -> Result<()> {
    let (mut next, page) = (Some(StreamId::MIN), PENDING_PER_PAGE.to_string());
    while let Some(start) = next {
        let reply = wire.call(&[b"XPENDING", key, name, &id_text(start), b"+", page.as_bytes()])?;
        for row in items(&reply) {
            let id = add_pending(group, items(row));
            next = id.ok_or_else(|| wire.unexpected("it is no pending entry"))?.next();
        }
        next = next.filter(|_| items(&reply).len() == PENDING_PER_PAGE);
    }
    Ok(())
}

fn add_pending(group: &mut Group, row: &[Value]) -> Option<StreamId> {
    let [id, owner, idle, count] = row else { return None };
    let (id, owner, count) =
        (parse_id(id.as_bytes()?)?, owner.as_bytes()?, count.as_integer()?.unsigned_abs());
    // XNACK has released an entry that has no idle time.
    if idle.as_integer()? < 0 {
        group.release(id, count, now());
    } else {
        let delivered = ago(Some(idle));
        group.add_consumer(owner, delivered);
        let consumer = group.consumer(owner)?.name().clone();
        group.assign(Pending { id, delivered, count, consumer });
    }
    Some(id)
}

fn bytes<'a>(map: &'a Value, name: &str) -> Option<&'a [u8]> {
    field(map, name)?.as_bytes()
}

fn id(map: &Value, name: &str) -> Option<StreamId> {
    parse_id(bytes(map, name)?)
}

fn count(map: &Value, name: &str) -> Option<u64> {
    u64::try_from(field(map, name)?.as_integer()?).ok()
}

fn ago(idle: Option<&Value>) -> Millis {
    Millis(now().0.saturating_sub(idle.and_then(Value::as_integer).unwrap_or(0)))
}
