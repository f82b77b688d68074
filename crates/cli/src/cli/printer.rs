//! Chooses the form in which replies are printed, and writes the forms that scripts know from redis-cli: joined values, CSV and
//! JSON. It must never know connections.

use std::io::{self, IsTerminal};

use larder_admin::Value;

use super::arguments::Arguments;
use super::format::{self, Alphabet};

/// How replies are printed.
pub enum Printer {
    /// Each value on a line of its own.
    Lines,
    /// Values with a text between them, and another after each reply.
    Joined {
        between: Vec<u8>,
        after: Vec<u8>,
    },
    /// With types and quotes.
    Typed(Alphabet),
    Csv,
    Json,
}

impl Printer {
    pub fn new(arguments: &Arguments) -> Printer {
        let Arguments { delimiter, terminator, as_redis_cli, .. } = arguments;
        let or_line_break = |text: &Option<String>| text.as_deref().unwrap_or("\n").into();
        if arguments.csv {
            Printer::Csv
        } else if arguments.json {
            Printer::Json
        } else if !arguments.raw && (arguments.no_raw || io::stdout().is_terminal()) {
            Printer::Typed(if *as_redis_cli { Alphabet::Ascii } else { Alphabet::Unicode })
        } else if *as_redis_cli || delimiter.is_some() || terminator.is_some() {
            Printer::Joined { between: or_line_break(delimiter), after: or_line_break(terminator) }
        } else {
            Printer::Lines
        }
    }

    /// A whole reply. `is_text` says that it is prose or a table.
    pub fn render(&self, reply: &Value, is_text: bool) -> Vec<u8> {
        match (self, reply) {
            (Printer::Lines, _) => format::raw(reply),
            (Printer::Typed(alphabet), _) => format::typed(reply, is_text, *alphabet).into_bytes(),
            (_, Value::Bulk(text) | Value::Verbatim(_, text)) if is_text => text.clone(),
            (Printer::Joined { between, after }, _) => {
                [&joined(reply, between), &after[..]].concat()
            }
            (Printer::Csv, _) => (csv(reply) + "\n").into_bytes(),
            (Printer::Json, _) => [json(reply), b"\n".to_vec()].concat(),
        }
    }
}

fn joined(reply: &Value, between: &[u8]) -> Vec<u8> {
    let one = |value| joined(value, between);
    match reply {
        Value::Array(values) | Value::Set(values) | Value::Push(values) => {
            values.iter().map(one).collect::<Vec<_>>().join(between)
        }
        Value::Map(pairs) => {
            let pairs = pairs.iter().map(|(key, value)| [one(key), one(value)].join(&b' '));
            pairs.collect::<Vec<_>>().join(between)
        }
        Value::Attribute(_, value) => one(value),
        Value::Integer(number) => number.to_string().into_bytes(),
        Value::Boolean(truth) => format!("({truth})").into_bytes(),
        Value::Error(text) | Value::BulkError(text) => [text, &b"\n"[..]].concat(),
        other => other.as_bytes().unwrap_or_default().to_vec(),
    }
}

fn csv(reply: &Value) -> String {
    match reply {
        Value::Array(values) | Value::Set(values) | Value::Push(values) => {
            values.iter().map(csv).collect::<Vec<_>>().join(",")
        }
        Value::Map(pairs) => {
            let values = pairs.iter().flat_map(|(key, value)| [csv(key), csv(value)]);
            values.collect::<Vec<_>>().join(",")
        }
        Value::Attribute(_, value) => csv(value),
        Value::Null | Value::NullArray => "NULL".to_owned(),
        Value::Integer(number) => number.to_string(),
        Value::Boolean(truth) => truth.to_string(),
        Value::Double(text) | Value::BigNumber(text) => text.escape_ascii().to_string(),
        Value::Error(text) | Value::BulkError(text) => {
            format!("ERROR,{}", format::quoted(text, Alphabet::Ascii))
        }
        Value::Simple(text) | Value::Bulk(text) | Value::Verbatim(_, text) => {
            format::quoted(text, Alphabet::Ascii)
        }
    }
}

fn json(reply: &Value) -> Vec<u8> {
    let list =
        |open, items: Vec<Vec<u8>>, close| [vec![open], items.join(&b','), vec![close]].concat();
    match reply {
        Value::Array(values) | Value::Set(values) | Value::Push(values) => {
            list(b'[', values.iter().map(json).collect(), b']')
        }
        Value::Map(pairs) => {
            let member = |(key, value): &(Value, Value)| {
                [json_string(&joined(key, b" ")), json(value)].join(&b':')
            };
            list(b'{', pairs.iter().map(member).collect(), b'}')
        }
        Value::Attribute(_, value) => json(value),
        Value::Null | Value::NullArray => b"null".to_vec(),
        Value::Integer(number) => number.to_string().into_bytes(),
        Value::Boolean(truth) => truth.to_string().into_bytes(),
        Value::Double(text) | Value::BigNumber(text) => text.clone(),
        Value::Error(text) | Value::BulkError(text) => {
            [b"error:".to_vec(), json_string(text)].concat()
        }
        Value::Simple(text) | Value::Bulk(text) | Value::Verbatim(_, text) => json_string(text),
    }
}

/// Bytes that are not UTF-8 stay as they are, because JSON has no notation for them.
fn json_string(bytes: &[u8]) -> Vec<u8> {
    let mut text = vec![b'"'];
    for chunk in bytes.utf8_chunks() {
        let quoted = serde_json::Value::from(chunk.valid()).to_string();
        text.extend(quoted.as_bytes().get(1..quoted.len() - 1).unwrap_or_default());
        text.extend(chunk.invalid());
    }
    text.push(b'"');
    text
}
