//! Learns which keys change on one node, by client tracking in broadcast mode or by keyspace events. It must never read a key or
//! change an option.
//!
//! A thread of its own reads the reports at once, because a node drops a client that lets them pile up.

use std::time::{Duration, Instant};

use larder_admin::{Cause, Connection, Error, Value, replies};
use parking_lot::Mutex;

use crate::changes::KeySet;
use crate::plan::Method;
use crate::selection::{Key, Selection};
use crate::side::DATA_TIMEOUT;
use crate::stop::{Result, Stop};
use crate::wire;
use crate::worker::Status;

const PING_PERIOD: Duration = Duration::from_millis(50);

/// What has been heard since it was last taken.
pub struct Heard {
    /// The names of changed keys, all under database 0, because tracking does not tell the database.
    pub keys: KeySet,
    /// All changes up to this time have been heard.
    pub until: Option<Instant>,
    pub end: Option<Stop>,
}

pub struct Feed {
    heard: Mutex<Heard>,
}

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

impl Feed {
    pub fn new(bytes_max: usize) -> Feed {
        Feed { heard: Mutex::new(Heard { keys: KeySet::new(bytes_max), until: None, end: None }) }
    }

    pub fn take(&self) -> Heard {
        let mut heard = self.heard.lock();
        Heard { keys: heard.keys.take(), until: heard.until, end: heard.end.take() }
    }

    /// Whether the worker should take the keys before it does anything else.
    pub fn is_urgent(&self) -> bool {
        let heard = self.heard.lock();
        heard.end.is_some() || heard.keys.is_half_full()
    }

    /// Reads the reports on a subscribed connection until it fails or the worker is cancelled.
    pub fn listen(&self, mut connection: Connection, selection: &Selection, status: &Status) {
        let end = self.read(&mut connection, selection, status).err();
        self.heard.lock().end = end;
    }

    fn read(
        &self,
        connection: &mut Connection,
        selection: &Selection,
        status: &Status,
    ) -> Result<()> {
        // The reply to a PING comes behind the reports of all earlier writes.
        let (mut pinged, mut awaits_pong) = (None::<Instant>, false);
        // With both K and E, each event comes twice.
        let mut uses_keyspace = None;
        loop {
            status.check()?;
            if !awaits_pong && pinged.is_none_or(|time| time.elapsed() >= PING_PERIOD) {
                (pinged, awaits_pong) = (Some(Instant::now()), true);
                connection.send(&["PING"])?;
            }
            if !connection.has_input(PING_PERIOD)? {
                if pinged.is_some_and(|time| time.elapsed() > DATA_TIMEOUT) {
                    return Err(connection.error(Cause::TimedOut).into());
                }
                continue;
            }
            let message = connection.receive()?;
            let names = match Report::of(connection.checked(message)?) {
                Report::Changed(names) => names,
                Report::Event { is_keyspace, db, name } => {
                    if *uses_keyspace.get_or_insert(is_keyspace) != is_keyspace
                        || db.is_some_and(|db| !selection.has_db(db))
                    {
                        continue;
                    }
                    vec![name]
                }
                Report::Emptied => {
                    return Err(Stop::Gap(format!(
                        "{} was flushed or reloaded",
                        connection.address()
                    )));
                }
                Report::Pong => {
                    (self.heard.lock().until, awaits_pong) = (pinged, false);
                    continue;
                }
            };
            let mut heard = self.heard.lock();
            for name in names.into_iter().filter(|name| selection.has_name(name)) {
                heard.keys.insert(Key { db: 0, name });
                status.count_changes(1);
            }
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Report {
    Changed(Vec<Vec<u8>>),
    Event { is_keyspace: bool, db: Option<u64>, name: Vec<u8> },
    Emptied,
    Pong,
}

impl Report {
    fn of(message: Value) -> Report {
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
