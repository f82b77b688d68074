//! Streams as text: what we have of one, and what XINFO STREAM FULL of a server tells of it, in the same words.

use anyhow::{Context, Result, bail};
use larder_base::Rng;
use larder_store::value::stream::{Group, Stream, StreamId};
use larder_testing::Reply;

use super::{Words, bytes, text, words};

/// Commands that make a stream; none of them can fail.
pub fn commands(rng: &mut Rng, key: &[u8], count: u64) -> Vec<Words> {
    let key = || key.to_vec();
    let id = |n: u64| format!("{}-{}", 1 + n / 7, n).into_bytes();
    let mut all: Vec<Words> = Vec::new();
    for n in 1..=count {
        let mut add = vec![b"XADD".to_vec(), key(), id(n)];
        for field in 0..1 + rng.below(3) {
            let usual = rng.below(3) > 0;
            add.push(if usual { format!("name{field}").into_bytes() } else { text(rng) });
            add.push(text(rng));
        }
        all.push(add);
        match rng.below(12) {
            0 => all.push(vec![b"XDEL".to_vec(), key(), id(1 + rng.below(count))]),
            1 => {
                let group = format!("g{n}").into_bytes();
                let (create, from) = (words(&["XGROUP", "CREATE"]), id(rng.below(n + 1)));
                all.push([create, vec![key(), group.clone(), from]].concat());
                let (read, consumer) = (words(&["XREADGROUP", "GROUP"]), text(rng));
                let read = [read, vec![group, consumer], words(&["COUNT", "20", "STREAMS"])];
                all.push([read.concat(), vec![key(), b">".to_vec()]].concat());
            }
            _ => {}
        }
    }
    if rng.below(4) == 0 {
        let len = rng.below(count + 1).to_string();
        all.push([words(&["XTRIM"]), vec![key()], words(&["MAXLEN", &len])].concat());
    }
    all
}

fn shown(id: StreamId) -> String {
    format!("{}-{}", id.ms, id.seq)
}

fn one(text: &[u8]) -> String {
    text.escape_ascii().to_string()
}

/// What a stream of ours is.
pub fn picture(stream: &Stream) -> String {
    let (counters, (blocks, nodes)) = (stream.counters(), stream.shape());
    let mut text = format!(
        "stream {} {blocks} {nodes} {} {} {} {}",
        stream.len(),
        shown(counters.last_id),
        shown(counters.max_deleted_id),
        counters.entries_added,
        shown(stream.first_id()),
    );
    for entry in stream.range(StreamId::MIN, StreamId::MAX) {
        text.push_str(&format!(" ({}", shown(entry.id)));
        for (name, value) in entry.fields() {
            text.push_str(&format!(" ({} {})", one(&name.to_vec()), one(&value.to_vec())));
        }
        text.push(')');
    }
    stream.groups().for_each(|group| text.push_str(&group_picture(group)));
    text
}

fn group_picture(group: &Group) -> String {
    let number = |value: Option<i64>| value.map_or("null".to_owned(), |value| value.to_string());
    let read = group.entries_read.map(u64::cast_signed);
    // The lag is left out: it is not stored, and releases of Redis derive it differently.
    let name = one(group.name().as_bytes());
    let mut text = format!(" group {name} {} {}", shown(group.last_id), number(read));
    for pending in group.pending_from(StreamId::MIN) {
        let consumer = one(pending.consumer.as_bytes());
        let (id, when, count) = (shown(pending.id), pending.delivered.0, pending.count);
        text.push_str(&format!(" ({id} {consumer} {when} {count})"));
    }
    for consumer in group.consumers() {
        let (name, seen) = (one(consumer.name().as_bytes()), consumer.seen.0);
        text.push_str(&format!(" consumer {name} {seen} {}", consumer.pending()));
    }
    text
}

/// The value of a name in a reply of names and values.
fn field<'a>(reply: &'a Reply, name: &str) -> Result<&'a Reply> {
    let all = reply.as_array().context("no pairs")?;
    let pair = all.chunks(2).find(|pair| pair[0].as_bytes() == Some(name.as_bytes()));
    pair.and_then(|pair| pair.get(1)).with_context(|| format!("no {name}"))
}

fn plain(reply: &Reply) -> Result<String> {
    match reply {
        Reply::Nil => Ok("null".to_owned()),
        Reply::Integer(value) => Ok(value.to_string()),
        other => Ok(one(&bytes(other)?)),
    }
}

/// What a server tells of a stream by XINFO STREAM FULL COUNT 0.
pub fn told(answer: &Reply) -> Result<String> {
    let mut text = "stream".to_owned();
    for name in [
        "length",
        "radix-tree-keys",
        "radix-tree-nodes",
        "last-generated-id",
        "max-deleted-entry-id",
        "entries-added",
        "recorded-first-entry-id",
    ] {
        text.push_str(&format!(" {}", plain(field(answer, name)?)?));
    }
    for entry in field(answer, "entries")?.as_array().context("no entries")? {
        let Some([id, fields]) = entry.as_array() else { bail!("no entry: {entry:?}") };
        text.push_str(&format!(" ({}", plain(id)?));
        for pair in fields.as_array().context("no fields")?.chunks(2) {
            text.push_str(&format!(" ({} {})", plain(&pair[0])?, plain(&pair[1])?));
        }
        text.push(')');
    }
    for group in field(answer, "groups")?.as_array().context("no groups")? {
        text.push_str(" group");
        for name in ["name", "last-delivered-id", "entries-read"] {
            text.push_str(&format!(" {}", plain(field(group, name)?)?));
        }
        for pending in field(group, "pending")?.as_array().context("nothing pending")? {
            let parts = pending.as_array().context("no pending entry")?;
            let parts: Vec<String> = parts.iter().map(plain).collect::<Result<_>>()?;
            text.push_str(&format!(" ({})", parts.join(" ")));
        }
        for consumer in field(group, "consumers")?.as_array().context("no consumers")? {
            text.push_str(" consumer");
            for name in ["name", "seen-time", "pel-count"] {
                text.push_str(&format!(" {}", plain(field(consumer, name)?)?));
            }
        }
    }
    Ok(text)
}
