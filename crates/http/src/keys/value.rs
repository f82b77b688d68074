//! Reads a key's type, TTL and length, and a part of its value, in one atomic step. Earlier commands only choose what that step asks for.

use std::collections::HashMap;

use larder_admin::Value;
use larder_admin::keys::printable;
use larder_admin::replies::{items, text};
use larder_base::modules::{JSON, REDIS_BLOOM, VALKEY_BLOOM};
use larder_commands::cache::contents::Contents;
use serde::Serialize;

use super::Problem;
use super::cell::Cell;
use super::hash::{self, Fields};
use super::link::{Answer, Link, REPLY_BYTES_MAX, too_large};

/// The type of a key that does not exist.
pub const MISSING: &str = "none";
/// The bytes that are shown of a string or a document, and of each element of a collection.
const TEXT_BYTES: usize = 16 << 10;
const CELL_BYTES: usize = 512;
/// The bytes of a string that are shown on request. A longer one has several pages.
const FULL_BYTES: usize = 7 << 20;
/// So many elements are asked for, or fewer if they would take more than `ROWS_BYTES`.
const ROWS_MAX: u64 = 50;
const ROWS_BYTES: u64 = 256 << 10;
/// How often a key may change its type between two steps.
const ATTEMPTS: usize = 4;

/// The part of a value that the viewer asks for.
pub struct Part {
    /// The [`Key::next`] of the page before.
    pub from: Option<String>,
    /// No string or element is cut short.
    pub is_full: bool,
    /// Only these fields of a hash.
    pub fields: Option<Vec<Vec<u8>>>,
}

/// A key as the page shows it.
#[derive(Default, Serialize)]
pub struct Key {
    /// The reply to TYPE.
    kind: String,
    /// -1 without a TTL.
    ttl_ms: Option<i64>,
    /// The memory that it takes; `None` also if that has changed during the read.
    bytes: Option<u64>,
    /// The bytes of a string, or the elements of a collection.
    length: Option<u64>,
    /// A string, a document, or the value of a cache entry.
    text: Option<Cell>,
    entry: Option<Entry>,
    columns: &'static [&'static str],
    rows: Vec<Vec<Cell>>,
    /// The elements on this page of a collection, and their order.
    count: Option<usize>,
    order: Option<&'static str>,
    /// For each row of a hash, the TTL of its field as for a key. It is empty if no field is known to have one.
    field_ttls_ms: Vec<Option<i64>>,
    /// The value has more than is shown.
    is_partial: bool,
    /// Where its next page begins.
    next: Option<String>,
    /// Why the value is not shown.
    notice: Option<String>,
}

/// The head of an entry of the caching libraries.
#[derive(Serialize)]
struct Entry {
    stored_ms: u64,
    fresh_until_ms: u64,
    /// As text, because it may be too large for a number of JavaScript.
    version: String,
    tags: Vec<String>,
    /// Why it shows no value.
    absence: Option<&'static str>,
}

/// How one page of a value is read.
struct Plan {
    /// The command for the length.
    length: Option<&'static str>,
    /// The command for the page, without the key.
    words: Vec<Vec<u8>>,
    /// The position of its first byte or element, and the number of elements.
    first: u64,
    rows: u64,
    /// The fields of a hash whose TTLs are asked for.
    fields: Vec<Vec<u8>>,
    /// The fields of a hash, if they are read by their names.
    chosen: Option<Fields>,
}

/// The type of a key.
pub fn kind(link: &mut Link<'_>, name: &[u8]) -> Result<String, Problem> {
    let reply =
        link.inspect(&[&[b"TYPE", name]])?.pop().ok_or_else(|| link.unexpected("TYPE"))??;
    Ok(printable(text(&reply).as_bytes()))
}

/// Reads a key. A figure that the viewer may not ask for is left out.
pub fn read(link: &mut Link<'_>, name: &[u8], part: &Part) -> Result<Key, Problem> {
    let (mut expected, mut string_bytes) = (kind(link, name)?, part.limit(TEXT_BYTES, FULL_BYTES));
    let mut fits = true;
    for _ in 0..ATTEMPTS {
        if expected == MISSING {
            return Ok(Key { kind: expected, ..Key::default() });
        }
        let usage = |link: &mut Link<'_>| count(link.call(&[b"MEMORY", b"USAGE", name]));
        let bytes = usage(link);
        let plan = match fits {
            true => Plan::of(link, (name, &expected), (bytes, string_bytes), part),
            false => Err(too_large()),
        };
        let mut commands: Vec<Vec<&[u8]>> = vec![vec![b"TYPE", name], vec![b"PTTL", name]];
        let field_count = plan.as_ref().map_or(0, |plan| plan.fields.len()).to_string();
        if let Ok(Plan { length, words, fields, .. }) = &plan {
            let mut read: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            read.insert(1, name);
            commands.push(read);
            commands.extend(length.map(|length| vec![length.as_bytes(), name]));
            if !fields.is_empty() {
                let head: [&[u8]; 4] = [b"HPTTL", name, b"FIELDS", field_count.as_bytes()];
                commands.push(head.into_iter().chain(fields.iter().map(Vec::as_slice)).collect());
            }
        }
        let commands: Vec<&[&[u8]]> = commands.iter().map(Vec::as_slice).collect();
        let mut replies = match link.inspect(&commands) {
            // The key's figures can still be shown.
            Err(Problem::TooLarge(_)) if std::mem::take(&mut fits) => continue,
            replies => replies?.into_iter(),
        };
        let mut next = || replies.next().unwrap_or(Ok(Value::Integer(-1)));
        let (found, ttl, value, length) = (next()?, next(), next(), next());
        let field_ttls = next();
        let found = printable(text(&found).as_bytes());
        if std::mem::replace(&mut expected, found) != expected {
            continue;
        }
        let mut key = Key {
            kind: expected.clone(),
            ttl_ms: ttl.ok().and_then(|reply| reply.as_integer()),
            length: count(length),
            // MEMORY USAGE within a transaction would stop all workers of the node.
            bytes: bytes.filter(|_| usage(link) == bytes),
            ..Key::default()
        };
        match plan.and_then(|plan| Ok((plan, value?))) {
            Ok((plan, value)) if key.kind == "hash" => {
                key.show_hash(&plan, &value, field_ttls.as_ref().map_or(&[], items), part);
            }
            Ok((plan, value)) => key.show(&plan, &value, part),
            Err(problem) => key.notice = Some(problem.into_sentence()),
        }
        // An entry's value may be compressed, so all of it is needed.
        if key.entry.is_some()
            && key.length > Some(string_bytes as u64)
            && string_bytes < FULL_BYTES
        {
            string_bytes = FULL_BYTES;
            continue;
        }
        return Ok(key);
    }
    Err(Problem::Node("The key keeps changing its type. Try again.".into()))
}

impl Part {
    fn limit(&self, usual: usize, full: usize) -> usize {
        if self.is_full { full } else { usual }
    }
}

impl Plan {
    fn of(
        link: &mut Link<'_>,
        (name, kind): (&[u8], &str),
        (bytes, string_bytes): (Option<u64>, usize),
        part: &Part,
    ) -> Result<Plan, Problem> {
        let from = part.from.as_deref();
        let first = from.and_then(|from| from.parse::<u32>().ok()).map_or(0, u64::from);
        let is_small = bytes.is_some_and(|bytes| bytes <= ROWS_BYTES);
        let length = match kind {
            "string" => Some("STRLEN"),
            "hash" => Some("HLEN"),
            "set" => Some("SCARD"),
            "list" => Some("LLEN"),
            "zset" => Some("ZCARD"),
            "stream" => Some("XLEN"),
            // Only an array can be read in part.
            JSON if !is_small => Some("JSON.ARRLEN"),
            _ => None,
        };
        let elements = match length.filter(|_| kind != "string" && !is_small) {
            Some(command) => link.inspect(&[&[b"TYPE", name], &[command.as_bytes(), name]])?.pop(),
            None => None,
        };
        let elements = elements.and_then(count);
        if kind == "hash" {
            return Plan::of_hash(link, name, (bytes, elements), part);
        }
        let rows =
            if is_small || kind == "string" { ROWS_MAX } else { rows_that_fit(bytes, elements)? };
        // One more entry shows whether a stream has a further page.
        let more = (rows + 1).to_string();
        let [start, last, most] = [first, first + rows - 1, rows].map(|number| number.to_string());
        let (last_byte, slice) =
            ((first + string_bytes as u64 - 1).to_string(), format!("$[{first}:{}]", first + rows));
        let words: &[&str] = match kind {
            "string" => &["GETRANGE", &start, &last_byte],
            "set" => &["SSCAN", from.unwrap_or("0"), "COUNT", &most],
            "list" => &["LRANGE", &start, &last],
            "zset" => &["ZRANGE", &start, &last, "WITHSCORES"],
            "stream" if link.may_run(&["XREVRANGE", &String::from_utf8_lossy(name), "+", "-"]) => {
                &["XREVRANGE", from.unwrap_or("+"), "-", "COUNT", &more]
            }
            "stream" => &["XRANGE", from.unwrap_or("-"), "+", "COUNT", &more],
            JSON => &["JSON.GET", if elements.is_some() { &slice } else { "." }],
            REDIS_BLOOM | VALKEY_BLOOM => &["BF.INFO"],
            _ => return Err(Problem::Request("The page cannot show values of this type.".into())),
        };
        let length = length.filter(|_| kind != JSON || elements.is_some());
        let words = words.iter().map(|&it| it.into()).collect();
        Ok(Plan { length, words, first, rows, fields: Vec::new(), chosen: None })
    }

    fn of_hash(
        link: &mut Link<'_>,
        name: &[u8],
        (bytes, elements): (Option<u64>, Option<u64>),
        part: &Part,
    ) -> Result<Plan, Problem> {
        let key = String::from_utf8_lossy(name);
        let may_choose = link.may_run(&["HSTRLEN", &key, ""]) && link.may_run(&["HMGET", &key, ""]);
        let chooses = may_choose && bytes > Some(REPLY_BYTES_MAX as u64);
        let rows =
            if chooses || elements.is_none() { ROWS_MAX } else { rows_that_fit(bytes, elements)? };
        let most = rows.to_string();
        let page = [part.from.as_deref().unwrap_or("0"), "COUNT", &most];
        let chosen = match &part.fields {
            Some(names) => Some(Fields::named(link, name, names.clone())?),
            None => chooses.then(|| Fields::scan(link, name, &page)).transpose()?,
        };
        let words = match &chosen {
            Some(fields) if fields.small.is_empty() => vec!["HLEN".into()],
            Some(fields) => [vec!["HMGET".into()], fields.small.clone()].concat(),
            None => ["HSCAN"].into_iter().chain(page).map(Vec::from).collect(),
        };
        let fields = match &chosen {
            _ if !link.may_run(&["HPTTL", &key, "FIELDS", "1", ""]) => Vec::new(),
            Some(it) => it.small.iter().chain(it.large.iter().map(|it| &it.0)).cloned().collect(),
            None => {
                let reply = hash::scan(link, name, &page)?;
                let names = hash::scanned(&reply).iter().step_by(2).filter_map(Value::as_bytes);
                names.map(<[u8]>::to_vec).collect()
            }
        };
        Ok(Plan { length: Some("HLEN"), words, first: 0, rows, fields, chosen })
    }
}

/// Servers send an element only whole, so their mean size decides how many are asked for.
fn rows_that_fit(bytes: Option<u64>, elements: Option<u64>) -> Result<u64, Problem> {
    let mean = bytes.unwrap_or(0) / elements.unwrap_or(1).max(1);
    if mean > REPLY_BYTES_MAX as u64 {
        return Err(too_large());
    }
    Ok((ROWS_BYTES / mean.max(1)).clamp(1, ROWS_MAX))
}

impl Key {
    fn show(&mut self, plan: &Plan, reply: &Value, part: &Part) {
        let (elements, end) = (items(reply), plan.first + plan.rows);
        let by_position = self.length.filter(|length| end < *length).map(|_| end.to_string());
        let (columns, flat, next): (&[_], _, _) = match self.kind.as_str() {
            "string" => return self.show_string(plan, reply.as_bytes().unwrap_or_default(), part),
            "stream" => return self.show_stream(plan, elements, part),
            JSON => {
                let limit = part.limit(TEXT_BYTES, usize::MAX);
                let json = reply.as_bytes().unwrap_or_default();
                self.text = Some(Cell::of(json, limit, false).0);
                self.is_partial = json.len() > limit || by_position.is_some() || plan.first > 0;
                self.next = by_position;
                return;
            }
            "set" => (&["Member"], hash::scanned(reply), hash::next_cursor(reply)),
            "list" => (&["Element"], elements, by_position),
            "zset" => (&["Member", "Score"], elements, by_position),
            _ => (&["Property", "Value"], elements, None),
        };
        let row = |row: &[Value]| row.iter().map(|element| cell(element, part)).collect();
        self.rows = flat.chunks_exact(columns.len()).map(row).collect();
        self.is_partial = Some(self.rows.len() as u64) < self.length;
        (self.columns, self.next) = (columns, next);
        self.count = self.length.map(|_| self.rows.len());
        self.order = match self.kind.as_str() {
            "list" => Some("from the head"),
            "zset" => Some("lowest score first"),
            _ => None,
        };
    }

    /// A field that has come since the plan has an unknown TTL.
    fn show_hash(&mut self, plan: &Plan, reply: &Value, ttls: &[Value], part: &Part) {
        let pairs: Vec<(&[u8], Cell)> = match &plan.chosen {
            Some(Fields { small, large, .. }) => {
                let read = small.iter().zip(items(reply)).filter(|it| it.1.as_bytes().is_some());
                let omitted =
                    large.iter().map(|it| (&*it.0, Cell::Omitted { omitted_bytes: it.1 }));
                read.map(|(field, value)| (&**field, cell(value, part))).chain(omitted).collect()
            }
            None => {
                let pairs = hash::scanned(reply).as_chunks::<2>().0.iter();
                pairs
                    .filter_map(|[field, value]| Some((field.as_bytes()?, cell(value, part))))
                    .collect()
            }
        };
        if ttls.iter().any(|ttl| ttl.as_integer() >= Some(0)) {
            let known: HashMap<&[u8], &Value> =
                plan.fields.iter().map(Vec::as_slice).zip(ttls).collect();
            self.field_ttls_ms = pairs.iter().map(|it| known.get(it.0)?.as_integer()).collect();
        }
        let limit = part.limit(CELL_BYTES, usize::MAX);
        let row = |(field, value)| vec![Cell::of(field, limit, false).0, value];
        self.rows = pairs.into_iter().map(row).collect();
        self.columns = &["Field", "Value"];
        self.count = Some(self.rows.len());
        self.is_partial = Some(self.rows.len() as u64) < self.length;
        self.next =
            plan.chosen.as_ref().map_or_else(|| hash::next_cursor(reply), |it| it.next.clone());
    }

    fn show_string(&mut self, plan: &Plan, bytes: &[u8], part: &Part) {
        let limit = part.limit(TEXT_BYTES, FULL_BYTES);
        let goes_on = Some(plan.first + bytes.len() as u64) < self.length;
        if let Some(contents) = Contents::of(bytes, FULL_BYTES).filter(|_| plan.first == 0) {
            let Contents { absence, stored, fresh_until, version, tags, value } = contents;
            let value = value.filter(|_| absence.is_none());
            let unreadable = "Its value is damaged, or too large to be unpacked here.";
            self.entry = Some(Entry {
                stored_ms: stored,
                fresh_until_ms: fresh_until,
                version: version.to_string(),
                tags: tags.iter().map(|tag| printable(tag)).collect(),
                absence: absence.or(value.is_none().then_some(unreadable)),
            });
            self.is_partial = value.as_ref().is_some_and(|value| goes_on || value.len() > limit);
            self.text = value.map(|value| Cell::of(&value, limit, goes_on).0);
            return;
        }
        let (cell, shown) = Cell::of(bytes, limit, goes_on);
        let end = plan.first + shown as u64;
        (self.text, self.is_partial) = (Some(cell), Some(shown as u64) < self.length);
        self.next = (part.is_full && Some(end) < self.length).then(|| end.to_string());
    }

    /// One row for each field. Only an entry's first row has its ID.
    fn show_stream(&mut self, plan: &Plan, entries: &[Value], part: &Part) {
        self.columns = &["ID", "Field", "Value"];
        let rows = usize::try_from(plan.rows).unwrap_or(usize::MAX);
        let (entries, further) = entries.split_at(rows.min(entries.len()));
        let is_reversed = plan.words.first().is_some_and(|it| it == b"XREVRANGE");
        self.order = Some(if is_reversed { "newest first" } else { "oldest first" });
        self.count = Some(entries.len());
        for entry in entries {
            let [id, fields] = items(entry) else { continue };
            for (at, [field, value]) in items(fields).as_chunks().0.iter().enumerate() {
                let id = Cell::Whole(if at == 0 { text(id).to_owned() } else { String::new() });
                self.rows.push(vec![id, cell(field, part), cell(value, part)]);
            }
        }
        self.is_partial = Some(entries.len() as u64) < self.length;
        let last = entries.last().filter(|_| !further.is_empty());
        self.next = last.and_then(|entry| items(entry).first()).map(|id| format!("({}", text(id)));
    }
}

fn cell(element: &Value, part: &Part) -> Cell {
    match element {
        Value::Integer(number) => Cell::Whole(number.to_string()),
        _ => {
            Cell::of(
                element.as_bytes().unwrap_or_default(),
                part.limit(CELL_BYTES, usize::MAX),
                false,
            )
            .0
        }
    }
}

fn count(reply: Answer) -> Option<u64> {
    u64::try_from(reply.ok()?.as_integer()?).ok()
}
