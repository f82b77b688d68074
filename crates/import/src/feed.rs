//! Learns which keys change on one node, by client tracking in broadcast mode or by keyspace events. It must never read a key or
//! change an option.
//!
//! A thread of its own reads the reports at once, because a node drops a client that lets them pile up.

use std::time::{Duration, Instant};

use larder_admin::{Cause, Connection};
use parking_lot::Mutex;

use crate::changes::KeySet;
use crate::notifications::Report;
use crate::selection::{Key, Selection};
use crate::side::DATA_TIMEOUT;
use crate::stop::{Result, Stop};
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
            for name in names.into_iter().filter(|name| selection.has_key(0, name)) {
                heard.keys.insert(Key { db: 0, name });
                status.count_changes(1);
            }
        }
    }
}
