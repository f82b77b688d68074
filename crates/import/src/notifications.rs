//! Subscribes a connection to client tracking or keyspace events, and decodes what arrives. It knows no worker.

use larder_admin::{Connection, Error, Value, replies};

use crate::plan::Method;
use crate::selection::Selection;
use crate::stop::Result;
use crate::wire;

/// Asks a node to report changes on this connection.
pub fn subscribe(
    connection: &mut Connection,
    method: Method,
    selection: &Selection,
) -> Result<(), Error> {
    if method == Method::Events {
        return connection.call(&["PSUBSCRIBE", "__key*@*__:*"]).map(drop);
    }
    connection.call(&["HELLO", "3"])?;
    let mut words: Vec<&[u8]> = vec![b"CLIENT", b"TRACKING", b"ON", b"BCAST"];
    if let prefix @ [_, ..] = selection.prefix() {
        words.extend([b"PREFIX", prefix]);
    }
    connection.call(&words).map(drop)
}

/// Reads all reports so far on a connection with tracking, and returns whether one of them concerns such a key.
pub fn has_reported(
    connection: &mut Connection,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> Result<bool> {
    connection.send(&["PING"])?;
    let mut is_found = false;
    loop {
        let message = connection.receive()?;
        is_found |= match Report::of(connection.checked(message)?) {
            Report::Changed(names) => names.iter().any(|name| is_wanted(name)),
            Report::Event { name, .. } => is_wanted(&name),
            Report::Emptied => true,
            Report::Pong => return Ok(is_found),
        };
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Report {
    Changed(Vec<Vec<u8>>),
    Event { is_keyspace: bool, db: Option<u64>, name: Vec<u8> },
    Emptied,
    Pong,
}

impl Report {
    pub fn of(message: Value) -> Report {
        if message.as_bytes().is_some() {
            return Report::Pong;
        }
        let mut items = wire::into_items(message);
        match (items.first().map_or("", replies::text), items.as_slice()) {
            ("pong", _) => Report::Pong,
            ("invalidate", _) => {
                items.pop().and_then(wire::into_strings).map_or(Report::Emptied, Report::Changed)
            }
            ("pmessage", [_, _, Value::Bulk(channel), Value::Bulk(text)]) => {
                let suffix = channel.splitn(2, |byte| *byte == b':').nth(1).unwrap_or_default();
                let is_keyspace = channel.starts_with(b"__keyspace@");
                let (name, event) =
                    if is_keyspace { (suffix, &text[..]) } else { (&text[..], suffix) };
                // Our own reads cause this event.
                if event == b"keymiss" {
                    return Report::Changed(Vec::new());
                }
                let db = channel
                    .split(|byte| b"@_".contains(byte))
                    .nth(3)
                    .and_then(larder_base::number::parse_u64);
                Report::Event { is_keyspace, db, name: name.to_vec() }
            }
            _ => Report::Changed(Vec::new()),
        }
    }
}
