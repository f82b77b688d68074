//! Reads a key's type, TTL and size, and the first part of its value. No command here costs more for a longer value.

use larder_admin::Value;
use larder_admin::keys::printable;
use larder_admin::replies::{items, text};
use larder_base::modules::{JSON, REDIS_BLOOM, VALKEY_BLOOM};
use serde::Serialize;

use super::Problem;
use super::link::{Link, REPLY_BYTES_MAX};

/// The bytes that are shown of a string or a document, and of each element of a collection.
const TEXT_BYTES: usize = 4096;
const CELL_BYTES: usize = 512;
/// So many elements are shown, or fewer if they would take more than `ROWS_BYTES`.
const ROWS_MAX: u64 = 50;
const ROWS_BYTES: u64 = 256 << 10;

/// A key as the page shows it. All strings are printable.
#[derive(Default, Serialize)]
pub struct Key {
    /// The reply to TYPE, which is `none` for a missing key.
    kind: String,
    /// -1 without a TTL.
    ttl_ms: Option<i64>,
    /// The memory that it takes.
    bytes: Option<u64>,
    /// The bytes of a string, or the elements of a collection.
    length: Option<u64>,
    /// The start of a string or a document.
    text: Option<String>,
    columns: &'static [&'static str],
    rows: Vec<Vec<String>>,
    /// The value has more than is shown.
    is_partial: bool,
    /// Why the value is not shown.
    notice: Option<String>,
}

/// Reads a key. A figure that the viewer may not ask for is left out.
pub fn read(link: &mut Link<'_>, name: &[u8]) -> Result<Key, Problem> {
    let mut key =
        Key { kind: printable(text(&link.call(&[b"TYPE", name])?).as_bytes()), ..Key::default() };
    if key.kind == "none" {
        return Ok(key);
    }
    key.ttl_ms = link.call(&[b"PTTL", name]).ok().and_then(|reply| reply.as_integer());
    key.bytes = count(link, &[b"MEMORY", b"USAGE", name]).ok();
    if let Err(Problem::Request(reason) | Problem::Permission(reason) | Problem::Node(reason)) =
        key.read_value(link, name)
    {
        key.notice = Some(reason);
    }
    Ok(key)
}

impl Key {
    fn read_value(&mut self, link: &mut Link<'_>, name: &[u8]) -> Result<(), Problem> {
        // In these commands, `#` stands for the number of rows, and `<` for the index of the last one.
        let (length, columns, command, arguments): (_, &[_], _, &[_]) = match self.kind.as_str() {
            "string" => return self.read_string(link, name),
            JSON => return self.read_json(link, name),
            REDIS_BLOOM | VALKEY_BLOOM => {
                self.columns = &["Property", "Value"];
                self.rows = self.cells(items(&link.call(&[b"BF.INFO", name])?));
                return Ok(());
            }
            "hash" => ("HLEN", &["Field", "Value"], "HSCAN", &["0", "COUNT", "#"]),
            "set" => ("SCARD", &["Member"], "SSCAN", &["0", "COUNT", "#"]),
            "list" => ("LLEN", &["Element"], "LRANGE", &["0", "<"]),
            "zset" => ("ZCARD", &["Member", "Score"], "ZRANGE", &["0", "<", "WITHSCORES"]),
            "stream" => ("XLEN", &["ID", "Fields"], "XRANGE", &["-", "+", "COUNT", "#"]),
            _ => return Err(Problem::Request("The page cannot show values of this type.".into())),
        };
        let length = *self.length.insert(count(link, &[length.as_bytes(), name])?);
        let rows = self.rows_that_fit(length)?;
        let (number, last) = (rows.to_string(), (rows - 1).to_string());
        let arguments = arguments.iter().map(|word| match *word {
            "#" => number.as_bytes(),
            "<" => last.as_bytes(),
            word => word.as_bytes(),
        });
        let words: Vec<&[u8]> = [command.as_bytes(), name].into_iter().chain(arguments).collect();
        let reply = link.call(&words)?;
        self.columns = columns;
        self.rows = match (self.kind.as_str(), items(&reply)) {
            ("hash" | "set", [_cursor, elements]) => self.cells(items(elements)),
            ("stream", entries) => entries.iter().flat_map(|it| self.cells(items(it))).collect(),
            (_, elements) => self.cells(elements),
        };
        self.is_partial = (self.rows.len() as u64) < length;
        Ok(())
    }

    fn read_string(&mut self, link: &mut Link<'_>, name: &[u8]) -> Result<(), Problem> {
        let length = *self.length.insert(count(link, &[b"STRLEN", name])?);
        let last = (TEXT_BYTES - 1).to_string();
        let start = link.call(&[b"GETRANGE", name, b"0", last.as_bytes()])?;
        self.text = Some(printable(start.as_bytes().unwrap_or_default()));
        self.is_partial = length > TEXT_BYTES as u64;
        Ok(())
    }

    /// Only an array can be read in part. Any other document is read whole, unless it is too large.
    fn read_json(&mut self, link: &mut Link<'_>, name: &[u8]) -> Result<(), Problem> {
        let mut path = ".".to_owned();
        if self.bytes.is_none_or(|bytes| bytes > ROWS_BYTES) {
            let lengths = link.call(&[b"JSON.ARRLEN", name, b"$"])?;
            let length = items(&lengths).first().and_then(Value::as_integer);
            self.length = length.and_then(|length| u64::try_from(length).ok());
            let rows = self.rows_that_fit(self.length.unwrap_or(1))?;
            if let Some(length) = self.length {
                (path, self.is_partial) = (format!("$[0:{rows}]"), rows < length);
            }
        }
        let reply = link.call(&[b"JSON.GET", name, path.as_bytes()])?;
        let json = reply.as_bytes().unwrap_or_default();
        // JSON has escapes of its own, and no raw control characters.
        self.text = Some(String::from_utf8_lossy(json.get(..TEXT_BYTES).unwrap_or(json)).into());
        self.is_partial |= json.len() > TEXT_BYTES;
        Ok(())
    }

    /// Servers send an element only whole, so their mean size decides how many are asked for.
    fn rows_that_fit(&self, length: u64) -> Result<u64, Problem> {
        let mean = self.bytes.unwrap_or(0) / length.max(1);
        if mean > REPLY_BYTES_MAX as u64 {
            return Err(Problem::Request(format!(
                "This value can be read only in parts of more than {} MiB. Use larder cli.",
                REPLY_BYTES_MAX >> 20
            )));
        }
        Ok((ROWS_BYTES / mean.max(1)).clamp(1, ROWS_MAX))
    }

    /// A flat reply as rows. A scan may return more than it was asked for.
    fn cells(&self, elements: &[Value]) -> Vec<Vec<String>> {
        let rows = elements.chunks_exact(self.columns.len().max(1)).zip(0..ROWS_MAX);
        rows.map(|(row, _)| row.iter().map(cell).collect()).collect()
    }
}

fn cell(element: &Value) -> String {
    let bytes = match element {
        Value::Integer(number) => return number.to_string(),
        // The fields and values of a stream's entry.
        Value::Array(parts) => {
            let parts = parts.iter().filter_map(Value::as_bytes);
            let joined = parts.flat_map(|part| b" ".iter().chain(part)).skip(1);
            &joined.take(CELL_BYTES + 1).copied().collect::<Vec<u8>>()
        }
        _ => element.as_bytes().unwrap_or_default(),
    };
    match bytes.get(..CELL_BYTES).filter(|start| start.len() < bytes.len()) {
        Some(start) => printable(start) + "…",
        None => printable(bytes),
    }
}

fn count(link: &mut Link<'_>, words: &[&[u8]]) -> Result<u64, Problem> {
    let number = link.call(words)?.as_integer().and_then(|number| u64::try_from(number).ok());
    number.ok_or_else(|| Problem::Node("The key has just changed. Try again.".into()))
}
