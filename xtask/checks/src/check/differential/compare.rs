//! Whether two replies say the same. What is random, unordered or of the clock is compared as far as it is
//! determined. It knows nothing of connections.

use std::io::BufRead;

use super::event::name;
use crate::check::conformance::render;

use larder_testing::Reply;

/// How far the two clocks may stand apart at one command, in milliseconds: longer than a reply is waited for.
const CLOCK_MS: i64 = 120_000;

/// The two replies as text if they differ.
pub fn difference(words: &[Vec<u8>], ours: &[u8], oracle: &[u8]) -> Option<(String, String)> {
    if ours == oracle {
        return None;
    }
    match (whole(ours), whole(oracle)) {
        // Equal replies with different bytes, such as the nulls of RESP2 and RESP3, are a difference.
        (Some(ours), Some(oracle)) if ours != oracle => {
            if near(words, &ours, &oracle) {
                return None;
            }
            let (ours, oracle) = (canonical(words, &ours), canonical(words, &oracle));
            (ours != oracle).then_some((ours, oracle))
        }
        _ => Some((ours.escape_ascii().to_string(), oracle.escape_ascii().to_string())),
    }
}

/// A frame as a report shows it.
pub fn shown(words: &[Vec<u8>], frame: &[u8]) -> String {
    whole(frame).map_or_else(|| frame.escape_ascii().to_string(), |value| canonical(words, &value))
}

fn whole(mut frame: &[u8]) -> Option<Reply> {
    Reply::read_from(&mut frame).ok().filter(|_| frame.is_empty())
}

/// Times: the clock went on between the two servers.
fn near(words: &[Vec<u8>], ours: &Reply, oracle: &Reply) -> bool {
    let unit_ms = match &name(words)[..] {
        "TTL" | "EXPIRETIME" | "OBJECT|IDLETIME" | "HTTL" | "HEXPIRETIME" => 1_000,
        "PTTL" | "PEXPIRETIME" | "HPTTL" | "HPEXPIRETIME" => 1,
        _ => return false,
    };
    let near = |ours: i64, oracle: i64| {
        ours == oracle || ours >= 0 && oracle >= 0 && (ours - oracle).abs() <= CLOCK_MS / unit_ms
    };
    match (ours, oracle) {
        (Reply::Integer(ours), Reply::Integer(oracle)) => near(*ours, *oracle),
        (Reply::Array(ours), Reply::Array(oracle)) if ours.len() == oracle.len() => {
            ours.iter().zip(oracle).all(|pair| match pair {
                (Reply::Integer(ours), Reply::Integer(oracle)) => near(*ours, *oracle),
                _ => false,
            })
        }
        _ => false,
    }
}

fn pairs(items: &[Reply], width: usize) -> String {
    let parts = items.chunks(width);
    sorted(parts.map(|part| part.iter().map(render).collect::<Vec<_>>().join("=")).collect())
}

fn sorted(mut parts: Vec<String>) -> String {
    parts.sort();
    parts.join(" ")
}

/// A reply as text, without what may rightly differ.
fn canonical(words: &[Vec<u8>], value: &Reply) -> String {
    let has = |word: &[u8]| words.iter().any(|other| other.eq_ignore_ascii_case(word));
    match (&name(words)[..], value) {
        (
            "SMEMBERS"
            | "SINTER"
            | "SUNION"
            | "SDIFF"
            | "HKEYS"
            | "HVALS"
            | "KEYS"
            | "SPOP"
            | "PUBSUB|CHANNELS"
            | "PUBSUB|SHARDCHANNELS",
            Reply::Array(items) | Reply::Set(items),
        ) => pairs(items, 1),
        ("HGETALL", Reply::Array(items)) => pairs(items, 2),
        ("HGETALL", Reply::Map(items)) => {
            sorted(items.iter().map(|(k, v)| format!("{}={}", render(k), render(v))).collect())
        }
        // Weights that are equal texts, or none, leave the order open; `SORT i0 BY nosort` is of a list.
        ("SORT" | "SORT_RO", Reply::Array(items))
            if has(b"BY") && has(b"ALPHA") && words[1] != b"i0" =>
        {
            pairs(
                items,
                words.iter().filter(|word| word.eq_ignore_ascii_case(b"GET")).count().max(1),
            )
        }
        // Without a COUNT, each server may stop anywhere.
        ("SCAN" | "SSCAN" | "HSCAN" | "ZSCAN", Reply::Array(items))
            if items.len() == 2 && !has(b"100000") =>
        {
            "a cursor and some items".to_owned()
        }
        // A whole iteration, since COUNT is larger than any key.
        ("SCAN" | "SSCAN" | "HSCAN" | "ZSCAN", Reply::Array(items)) => match &items[..] {
            [cursor, Reply::Array(items)] => {
                let paired = matches!(&words[0][..], b"HSCAN" | b"ZSCAN") && !has(b"NOVALUES");
                let width = if paired { 2 } else { 1 };
                format!("{} {}", render(cursor), pairs(items, width))
            }
            _ => render(value),
        },
        ("XPENDING", Reply::Array(rows)) if words.len() > 3 => pending(rows),
        ("XINFO|STREAM" | "XINFO|CONSUMERS", _) => render(&without_times(value, b"")),
        // What is drawn is random; its number is not, if no member may come twice.
        ("SRANDMEMBER" | "HRANDFIELD" | "ZRANDMEMBER", Reply::Array(items)) => drawn(items),
        ("SRANDMEMBER" | "HRANDFIELD" | "ZRANDMEMBER" | "RANDOMKEY", Reply::Bulk(_)) => {
            "one drawn".to_owned()
        }
        // From all subscriptions in any order.
        (
            "UNSUBSCRIBE" | "PUNSUBSCRIBE" | "SUNSUBSCRIBE",
            Reply::Array(items) | Reply::Push(items),
        ) if words.len() == 1 => {
            let left = items.last().map(render).unwrap_or_default();
            let none = items.get(1).is_some_and(|name| *name == Reply::Nil);
            format!("{left} left{}", if none { ", nothing" } else { "" })
        }
        ("FUNCTION|LIST", Reply::Array(libraries)) => pairs(libraries, 1),
        // Compressed otherwise, and of libraries in any order.
        ("FUNCTION|DUMP", Reply::Bulk(_)) => "a payload".to_owned(),
        (name, value) => about_server(name, value).unwrap_or_else(|| render(value)),
    }
}

/// Replies about the server itself, or in our own words, need only be of the same kind.
fn about_server(name: &str, value: &Reply) -> Option<String> {
    Some(match (name, value) {
        ("CLIENT|ID", Reply::Integer(_)) => "an id".to_owned(),
        ("CLIENT|INFO" | "CLIENT|LIST", Reply::Bulk(_)) => "$lines".to_owned(),
        ("CLIENT|INFO" | "CLIENT|LIST", Reply::Verbatim(format, _)) => {
            format!("{format} lines")
        }
        (name, Reply::Array(_)) if name.ends_with("|HELP") => "lines".to_owned(),
        ("HELLO", Reply::Array(items)) => hello(items.chunks(2).filter_map(|pair| match pair {
            [key, value] => Some((key, value)),
            _ => None,
        })),
        ("HELLO", Reply::Map(items)) => format!("%{}", hello(items.iter().map(|(k, v)| (k, v)))),
        _ => return None,
    })
}

/// What was drawn at random: how much it is.
fn drawn(items: &[Reply]) -> String {
    let nested = matches!(items.first(), Some(Reply::Array(_)));
    format!("{} drawn{}", items.len(), if nested { ", in pairs" } else { "" })
}

/// Entries with their consumers and how often they were delivered, without the time since then.
fn pending(rows: &[Reply]) -> String {
    let row = |row: &Reply| match row {
        Reply::Array(row) if row.len() == 4 => row
            .iter()
            .enumerate()
            .filter(|(at, _)| *at != 2)
            .map(|(_, part)| render(part))
            .collect(),
        other => vec![render(other)],
    };
    rows.iter().map(|one| row(one).join(" ")).collect::<Vec<_>>().join("; ")
}

/// A part of a reply of XINFO that stands under the name `field`, with every time set to 0. The -1 for "never" stays.
fn without_times(value: &Reply, field: &[u8]) -> Reply {
    const TIMES: [&[u8]; 4] = [b"idle", b"inactive", b"seen-time", b"active-time"];
    let named = |name: &Reply, value| without_times(value, name.as_bytes().unwrap_or_default());
    match value {
        Reply::Integer(0..) if TIMES.contains(&field) => Reply::Integer(0),
        // Each pending entry ends with its time and its count.
        Reply::Array(rows) if field == b"pending" => {
            let mut rows = rows.clone();
            for row in &mut rows {
                if let Reply::Array(row) = row
                    && let [.., time, _] = &mut row[..]
                {
                    *time = Reply::Integer(0);
                }
            }
            Reply::Array(rows)
        }
        Reply::Array(items) => {
            let before = std::iter::once(&Reply::Nil).chain(items);
            Reply::Array(before.zip(items).map(|(name, item)| named(name, item)).collect())
        }
        Reply::Map(pairs) => {
            Reply::Map(pairs.iter().map(|(name, item)| (name.clone(), named(name, item))).collect())
        }
        other => other.clone(),
    }
}

/// HELLO's fields without the version, the connection's number and the modules, which Redis 7.4 lacks.
fn hello<'v>(fields: impl Iterator<Item = (&'v Reply, &'v Reply)>) -> String {
    let shown = fields.map(|(key, value)| match key.as_bytes() {
        Some(b"version" | b"id" | b"modules") => render(key),
        _ => format!("{}={}", render(key), render(value)),
    });
    shown.collect::<Vec<_>>().join(" ")
}

/// Whether a frame is a message that belongs to no command: a push, or a message in RESP2.
pub fn is_message(frame: &[u8]) -> bool {
    const MESSAGES: &[&[u8]] = &[
        b">3\r\n$7\r\nmessage\r\n",
        b">4\r\n$8\r\npmessage\r\n",
        b">3\r\n$8\r\nsmessage\r\n",
        b">2\r\n$10\r\ninvalidate\r\n",
    ];
    matches!(frame.first(), Some(b'*' | b'>'))
        && MESSAGES.iter().any(|start| frame.get(1..).is_some_and(|f| f.starts_with(&start[1..])))
}

/// Whether a message came by a pattern. One client's patterns are met in any order.
pub fn is_by_pattern(frame: &[u8]) -> bool {
    frame.get(1..).is_some_and(|frame| frame.starts_with(b"4\r\n$8\r\npmessage\r\n"))
}

/// The bytes of each element of an array; none for another reply.
pub fn elements(frame: &[u8]) -> std::io::Result<Vec<&[u8]>> {
    let mut parts = Vec::new();
    let Some(mut rest) = frame.strip_prefix(b"*") else { return Ok(parts) };
    rest.skip_until(b'\n')?;
    while !rest.is_empty() {
        let before = rest;
        Reply::read_from(&mut rest)?;
        parts.push(&before[..before.len() - rest.len()]);
    }
    Ok(parts)
}
