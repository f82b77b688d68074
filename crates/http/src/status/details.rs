//! What the page shows of one node beyond the survey: counters, keys, slots and slow commands.

use std::collections::BTreeMap;

use larder_admin::keys::printable;
use larder_admin::replies::{field, field_text, items, text};
use larder_admin::{Info, Value, slow_log};
use larder_diagnostics::clients::{self, BusyClient};
use larder_diagnostics::{history, lines, timeline};
use serde::Serialize;

use super::Replies;
use crate::host::{Host, Viewer};

/// The commands that each node is asked. Every field of the first six sections of INFO reaches the page, in `Details::fields`.
pub const QUESTIONS: [&[&str]; 3] = [
    &[
        "INFO",
        "commandstats",
        "eviction",
        "following",
        "keyspace",
        "regions",
        "storage",
        "userstats",
        "recent",
        "timeline",
        "busyclients",
    ],
    &["KEYSTATS"],
    &["SLOWLOG", "GET", "32", GROUPED],
];

const GROUPED: &str = "GROUPED";

/// Counters are totals since the node's start. The page turns them into rates.
#[derive(Serialize)]
pub struct Details {
    run_id: String,
    /// Its slow log and its peaks reach back no further.
    uptime_s: Option<u64>,
    /// The connections of applications, or all if the server cannot tell them apart.
    clients: Option<u64>,
    requests: Option<u64>,
    http_port: Option<u64>,
    /// Whether it records a timeline, busy clients and the bandwidth of keys.
    has_past: bool,
    kept: larder_admin::KeptFigures,
    memory: Option<Memory>,
    keys: Option<KeyStats>,
    /// `None` if the node has not given its slow log.
    slow: Option<Vec<SlowCommand>>,
    busy_clients: Vec<BusyClient>,
    fields: BTreeMap<String, String>,
}

/// The parts of `used_memory`, which add up to it.
#[derive(Serialize)]
struct Memory {
    data: u64,
    backlog: u64,
    lagging_replicas: u64,
    connections: u64,
    other: u64,
}

impl Memory {
    fn of(info: &Info) -> Option<Memory> {
        let mut other = info.number("used_memory")?;
        let mut take = |name| {
            let part = info.number(name).unwrap_or(0).min(other);
            other -= part;
            part
        };
        let [data, backlog, lagging_replicas, connections] = [
            "used_memory_dataset",
            "mem_replication_backlog",
            "mem_clients_slaves",
            "mem_clients_normal",
        ]
        .map(&mut take);
        Some(Memory { data, backlog, lagging_replicas, connections, other })
    }
}

#[derive(Serialize)]
struct KeyStats {
    hot: Vec<Key>,
    big: Vec<Key>,
    heavy: Vec<Key>,
    /// The slot and its requests per second.
    hot_slots: Vec<Vec<f64>>,
    /// The first slot, the last slot, requests per second, keys and bytes.
    ranges: Vec<Vec<f64>>,
    is_scanned: bool,
}

#[derive(Serialize)]
struct Key {
    name: String,
    db: u8,
    kind: String,
    /// Requests per second, bytes, or bytes per second.
    amount: f64,
    /// The highest amount of the last hour, and its Unix time.
    peak: Option<(f64, f64)>,
}

#[derive(Serialize)]
struct SlowCommand {
    /// The time and the duration of the worst run.
    time_s: i64,
    micros: i64,
    count: i64,
    last_s: i64,
    /// `None` stands for arguments that the viewer may not see.
    words: Vec<Option<String>>,
    /// `None` unless the viewer may list clients.
    client: Option<String>,
    client_name: String,
}

/// The name of a question's command, as the page shows it.
pub fn command_name(question: &[&str]) -> String {
    let words =
        question.iter().take_while(|word| word.bytes().all(|byte| byte.is_ascii_uppercase()));
    words.copied().collect::<Vec<_>>().join(" ")
}

/// The field came with the timeline and with the grouped slow log.
fn has_past(info: &Info) -> bool {
    info.number("application_clients").is_some()
}

/// A question in the words that a node with this INFO knows. Others would show in its error counts on every refresh.
pub fn as_known(question: &[&'static str], info: &Info) -> Option<Vec<&'static str>> {
    let [sections, keys, _] = QUESTIONS;
    let is_larder = info.number("http_port").is_some();
    match question {
        _ if has_past(info) => Some(question.to_vec()),
        [command @ .., _, GROUPED] => Some([command, &["128"]].concat()),
        _ if question == sections && is_larder => Some([question, &["history"]].concat()),
        _ => (question != keys || is_larder).then(|| question.to_vec()),
    }
}

/// A node's reply to INFO.
pub fn info_reply(replies: &Replies) -> &str {
    let [sections, ..] = replies;
    sections.as_ref().map_or("", text)
}

/// A node's reply to KEYSTATS.
pub fn key_stats_reply(replies: &Replies) -> Option<&Value> {
    let [_, keys, _] = replies;
    keys.as_ref()
}

impl Details {
    /// Reads the replies of a node. The viewer's permissions on this node apply to all of them.
    pub fn new(info: &Info, replies: &Replies, host: &dyn Host, viewer: &dyn Viewer) -> Details {
        let [sections, keys, slow] = replies;
        // A replica counts its primary's writes as its own.
        let is_counted = |name: &str| {
            let name = name.to_ascii_lowercase();
            let is_replicated = info.is_replica() && host.is_replicated(&name);
            !is_replicated && history::is_request(&name)
        };
        let is_past = |line: &str| {
            [history::LINE, timeline::LINE, clients::LINE].iter().any(|it| line.starts_with(it))
        };
        let (commands, fields): (Vec<_>, Vec<_>) = info_reply(replies)
            .lines()
            .filter_map(|line| line.split_once(':').filter(|_| !is_past(line)))
            .partition(|(name, _)| name.starts_with("cmdstat_"));
        let calls = commands.into_iter().filter_map(|(name, line)| {
            name.strip_prefix("cmdstat_").filter(|name| is_counted(name))?;
            line.strip_prefix("calls=")?.split(',').next()?.parse::<u64>().ok()
        });
        let slow = slow.as_ref().map(slow_log::entries);
        let sight = viewer.sight();
        let busy_clients =
            lines::read(clients::LINE, info_reply(replies)).filter(|_| sight.clients);
        let as_seen = |it: BusyClient| BusyClient { user: it.user.filter(|_| sight.users), ..it };
        Details {
            run_id: info.text("run_id").to_owned(),
            uptime_s: info.number("uptime_in_seconds"),
            clients: info.number("application_clients").or(info.number("connected_clients")),
            requests: sections.as_ref().map(|_| calls.fold(0, u64::saturating_add)),
            http_port: info.number("http_port").filter(|port| *port > 0),
            has_past: has_past(info) && sections.is_some(),
            kept: info.kept(),
            memory: Memory::of(info),
            keys: keys.as_ref().map(|reply| key_stats(reply, viewer)),
            slow: slow.map(|entries| entries.map(|it| slow_command(&it, viewer)).collect()),
            busy_clients: busy_clients.map(as_seen).collect(),
            fields: fields.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
        }
    }
}

fn key_stats(reply: &Value, viewer: &dyn Viewer) -> KeyStats {
    let list = |name| field(reply, name).map_or(&[][..], items).iter();
    let rows =
        |name| list(name).map(|row| items(row).iter().filter_map(number).collect()).collect();
    let key = |entry: &Value, amount: &str| {
        let name = field(entry, "key")?.as_bytes()?;
        let db = u8::try_from(field(entry, "db")?.as_integer()?).ok()?;
        let (kind, amount) = (field_text(entry, "type").to_owned(), number(field(entry, amount)?)?);
        let figure = |name| field(entry, name).and_then(number);
        let peak = figure("peak-bytes-per-second").zip(figure("peak-time"));
        viewer.may_see_key(db, name).then(|| Key { name: printable(name), db, kind, amount, peak })
    };
    KeyStats {
        hot: list("hot-keys").filter_map(|entry| key(entry, "requests-per-second")).collect(),
        big: list("big-keys").filter_map(|entry| key(entry, "bytes")).collect(),
        heavy: list("heavy-keys").filter_map(|entry| key(entry, "bytes-per-second")).collect(),
        hot_slots: rows("hot-slots"),
        ranges: rows("slot-ranges"),
        is_scanned: field(reply, "scan-complete").and_then(Value::as_integer) == Some(1),
    }
}

fn slow_command(entry: &slow_log::Entry<'_>, viewer: &dyn Viewer) -> SlowCommand {
    let shown = entry.words.iter().zip(viewer.visible_words(&entry.words));
    let mut words: Vec<_> =
        shown.map(|(word, is_visible)| is_visible.then(|| printable(word))).collect();
    words.dedup_by(|a, b| a.is_none() && b.is_none());
    let is_named = viewer.sight().clients;
    SlowCommand {
        time_s: entry.time_s,
        micros: entry.micros,
        count: entry.count,
        last_s: entry.last_s,
        words,
        client: viewer.sight().clients.then(|| printable(entry.client)),
        client_name: if is_named { printable(entry.client_name) } else { String::new() },
    }
}

/// An integer, or a double in the form of RESP2.
pub fn number(value: &Value) -> Option<f64> {
    let number =
        value.as_integer().map(|number| number as f64).or_else(|| text(value).parse().ok());
    number.filter(|number| number.is_finite())
}
