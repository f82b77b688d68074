//! What the page shows of one node beyond the survey: counters, keys, slots and slow commands.

use std::collections::BTreeMap;

use larder_admin::keys::printable;
use larder_admin::replies::{field, field_text, items, text};
use larder_admin::{Info, Value, slow_log};
use serde::Serialize;

use super::Replies;
use crate::history;
use crate::host::{Host, Viewer};

/// The commands that each node is asked. Every field of these sections of INFO reaches the page, in `Details::fields`.
pub const QUESTIONS: [&[&str]; 4] = [
    &["INFO", "commandstats", "eviction", "keyspace", "regions", "storage", "userstats"],
    &["LATENCY", "HISTOGRAM"],
    &["KEYSTATS"],
    &["SLOWLOG", "GET", "64"],
];

const SLOW_SHOWN: usize = 20;

/// Counters are totals since the node's start. The page turns them into rates.
#[derive(Serialize)]
pub struct Details {
    run_id: String,
    clients: Option<u64>,
    hits: Option<u64>,
    misses: Option<u64>,
    requests: Option<u64>,
    evictions: Option<u64>,
    /// Error replies other than redirects.
    errors: Option<u64>,
    /// The errors that were refusals for lack of memory.
    oom_errors: u64,
    kept: larder_admin::KeptFigures,
    /// Requests by the upper bound of their run time in microseconds.
    latency: Option<BTreeMap<u64, u64>>,
    keys: Option<KeyStats>,
    slow: Vec<SlowCommand>,
    fields: BTreeMap<String, String>,
}

#[derive(Serialize)]
struct KeyStats {
    hot: Vec<Key>,
    big: Vec<Key>,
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
    /// Requests per second, or bytes.
    amount: f64,
}

#[derive(Serialize)]
struct SlowCommand {
    time_s: i64,
    micros: i64,
    /// `None` stands for arguments that the viewer may not see.
    words: Vec<Option<String>>,
    client: String,
    client_name: String,
}

/// The name of a question's command, as the page shows it.
pub fn command_name(question: &[&str]) -> String {
    let words =
        question.iter().take_while(|word| word.bytes().all(|byte| byte.is_ascii_uppercase()));
    words.copied().collect::<Vec<_>>().join(" ")
}

/// Whether a node with this INFO has a question's command.
pub fn is_known(question: &[&str], info: &Info) -> bool {
    question != ["KEYSTATS"] || info.number("http_port").is_some()
}

/// A node's reply to KEYSTATS.
pub fn key_stats_reply(replies: &Replies) -> Option<&Value> {
    let [_, _, keys, _] = replies;
    keys.as_ref()
}

impl Details {
    /// Reads the replies of a node. The viewer's permissions on this node apply to all of them.
    pub fn new(info: &Info, replies: &Replies, host: &dyn Host, viewer: &dyn Viewer) -> Details {
        let [sections, latency, keys, slow] = replies;
        // A replica counts its primary's writes as its own.
        let is_counted = |name: &str| {
            let name = name.to_ascii_lowercase();
            let is_replicated = info.is_replica() && host.is_replicated(&name);
            !is_replicated && history::is_request(&name)
        };
        let lines = sections.iter().flat_map(|reply| text(reply).lines());
        let (commands, fields): (Vec<_>, Vec<_>) = lines
            .filter_map(|line| line.split_once(':'))
            .partition(|(name, _)| name.starts_with("cmdstat_"));
        let calls = commands.into_iter().filter_map(|(name, line)| {
            name.strip_prefix("cmdstat_").filter(|name| is_counted(name))?;
            line.strip_prefix("calls=")?.split(',').next()?.parse::<u64>().ok()
        });
        let slow =
            slow.iter().flat_map(slow_log::entries).map(|entry| slow_command(&entry, viewer));
        let errors = |code: &str| {
            let count = info.part(&format!("errorstat_{code}"), "count");
            count.and_then(|count| count.parse::<u64>().ok()).unwrap_or(0)
        };
        Details {
            run_id: info.text("run_id").to_owned(),
            clients: info.number("connected_clients"),
            hits: info.number("keyspace_hits"),
            misses: info.number("keyspace_misses"),
            kept: info.kept(),
            evictions: info.number("evicted_keys"),
            errors: info
                .number("total_error_replies")
                .map(|all| all.saturating_sub(errors("MOVED")).saturating_sub(errors("ASK"))),
            oom_errors: errors("OOM"),
            requests: sections.as_ref().map(|_| calls.fold(0, u64::saturating_add)),
            latency: latency.as_ref().map(|reply| latencies(reply, is_counted)),
            keys: keys.as_ref().map(|reply| key_stats(reply, viewer)),
            slow: slow.take(SLOW_SHOWN).collect(),
            fields: fields.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
        }
    }
}

/// Adds up the cumulative histograms of LATENCY HISTOGRAM.
fn latencies(reply: &Value, is_counted: impl Fn(&str) -> bool) -> BTreeMap<u64, u64> {
    let mut all = BTreeMap::new();
    let whole = |value: &Value| u64::try_from(value.as_integer()?).ok();
    for [_, command] in items(reply).as_chunks().0.iter().filter(|[name, _]| is_counted(text(name)))
    {
        let mut below = 0;
        for [bound, count] in field(command, "histogram_usec").map_or(&[][..], items).as_chunks().0
        {
            let (Some(bound), Some(count)) = (whole(bound), whole(count)) else { continue };
            let sum: &mut u64 = all.entry(bound).or_default();
            *sum = sum.saturating_add(count.saturating_sub(below));
            below = count;
        }
    }
    all
}

fn key_stats(reply: &Value, viewer: &dyn Viewer) -> KeyStats {
    let list = |name| field(reply, name).map_or(&[][..], items).iter();
    let rows =
        |name| list(name).map(|row| items(row).iter().filter_map(number).collect()).collect();
    let key = |entry: &Value, amount: &str| {
        let name = field(entry, "key")?.as_bytes()?;
        let db = u8::try_from(field(entry, "db")?.as_integer()?).ok()?;
        let (kind, amount) = (field_text(entry, "type").to_owned(), number(field(entry, amount)?)?);
        viewer.may_see_key(db, name).then(|| Key { name: printable(name), db, kind, amount })
    };
    KeyStats {
        hot: list("hot-keys").filter_map(|entry| key(entry, "requests-per-second")).collect(),
        big: list("big-keys").filter_map(|entry| key(entry, "bytes")).collect(),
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
    SlowCommand {
        time_s: entry.time_s,
        micros: entry.micros,
        words,
        client: printable(entry.client),
        client_name: printable(entry.client_name),
    }
}

/// An integer, or a double in the form of RESP2.
pub fn number(value: &Value) -> Option<f64> {
    let number =
        value.as_integer().map(|number| number as f64).or_else(|| text(value).parse().ok());
    number.filter(|number| number.is_finite())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histograms_are_added_up_without_the_uncounted_commands() {
        let bulk = |text: &str| Value::Bulk(text.into());
        let command = |name, buckets: &[i64]| {
            let buckets = Value::Array(buckets.iter().copied().map(Value::Integer).collect());
            [bulk(name), Value::Array(vec![bulk("histogram_usec"), buckets])]
        };
        let reply =
            [command("get", &[2, 3, 8, 10]), command("set", &[8, 1]), command("info", &[64, 5])];
        let all = latencies(&Value::Array(reply.concat()), |name| name != "info");
        assert_eq!(all, BTreeMap::from([(2, 3), (8, 8)]));
    }
}
