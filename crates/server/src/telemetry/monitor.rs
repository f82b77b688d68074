//! MONITOR: every command that runs, shown to those who asked.

use std::fmt::Display;
use std::time::UNIX_EPOCH;

use larder_commands::{Args, Command, Flags};
use larder_engine::Engine;
use larder_engine::request::OwnedArgs;
use larder_engine::restrictions::{Restriction, Restrictions};
use larder_net::PeerAddr;
use larder_store::DbIndex;
use parking_lot::Mutex;

use super::commandlog;
use crate::client::session::Session;
use crate::pubsub::{Address, Broadcast, Message};

/// Returns the arguments of a request in a database as one watcher may see them, or `None` if that watcher may see everything.
pub type Redactor = Box<dyn Fn(&Command, Args<'_>, DbIndex) -> Option<OwnedArgs> + Send>;

/// The clients in MONITOR.
pub struct Monitors {
    all: Mutex<Vec<(Address, Option<Redactor>)>>,
    restrictions: Restrictions,
}

impl Monitors {
    /// None as yet.
    pub fn new(restrictions: Restrictions) -> Monitors {
        Monitors { all: Mutex::default(), restrictions }
    }

    /// Whether nobody watches.
    #[inline]
    pub fn is_idle(&self) -> bool {
        !self.restrictions.has(Restriction::Monitored)
    }

    /// Adds a watcher.
    pub fn add(&self, who: Address, redactor: Option<Redactor>) {
        let mut all = self.all.lock();
        all.retain(|(other, _)| *other != who);
        all.push((who, redactor));
        self.restrictions.set(Restriction::Monitored, !all.is_empty());
    }

    /// Removes a watcher.
    pub fn remove(&self, who: Address) {
        let mut all = self.all.lock();
        all.retain(|(other, _)| *other != who);
        self.restrictions.set(Restriction::Monitored, !all.is_empty());
    }

    /// A watcher has moved to another worker.
    pub fn readdress(&self, old: Address, new: Address) {
        self.all.lock().iter_mut().filter(|(at, _)| *at == old).for_each(|(at, _)| *at = new);
    }

    /// Shows a request of a client.
    pub fn show(&self, engine: &Engine, session: &Session, command: &Command, args: Args<'_>) {
        if let Some(sender) = &session.sender {
            return self.show_from(engine, session.db, &sender.address, command, args);
        }
        match &session.remote.address {
            // Here alone it is named so: clients tell the kinds apart by it.
            PeerAddr::Unix(path) => {
                self.show_from(engine, session.db, &format!("unix:{path}"), command, args);
            }
            peer => self.show_from(engine, session.db, peer, command, args),
        }
    }

    /// Shows a request that came from there and has run in this database.
    pub fn show_from(
        &self,
        engine: &Engine,
        db: DbIndex,
        from: &dyn Display,
        command: &Command,
        args: Args<'_>,
    ) {
        let since =
            crate::system::clock::time_of_day().duration_since(UNIX_EPOCH).unwrap_or_default();
        let head = format!("+{}.{:06} [{} {from}]", since.as_secs(), since.subsec_micros(), db.0);
        let message = |words: OwnedArgs| {
            let mut line = head.clone().into_bytes();
            for word in words {
                line.push(b' ');
                quote(&mut line, &word);
            }
            line.extend_from_slice(b"\r\n");
            Broadcast::new(Message::Raw(line))
        };
        let mut whole = message(commandlog::presentable(command, args));
        for (at, redactor) in self.all.lock().iter() {
            match redactor.as_ref().and_then(|redact| redact(command, args, db)) {
                Some(words) => message(words).send(engine, *at),
                None => whole.send(engine, *at),
            }
        }
    }
}

/// Writes bytes in double quotes, with escapes for what is not printable.
fn quote(out: &mut Vec<u8>, bytes: &[u8]) {
    out.reserve(bytes.len() + 2);
    out.push(b'"');
    for byte in bytes {
        match byte {
            b'\\' | b'"' => out.extend_from_slice(&[b'\\', *byte]),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            7 => out.extend_from_slice(b"\\a"),
            8 => out.extend_from_slice(b"\\b"),
            b' '..=b'~' => out.push(*byte),
            other => {
                let [high, low] = [other >> 4, other & 15].map(|digit| match digit {
                    ..10 => b'0' + digit,
                    _ => b'a' + digit - 10,
                });
                out.extend_from_slice(&[b'\\', b'x', high, low]);
            }
        }
    }
    out.push(b'"');
}

/// Whether MONITOR shows a request: not those for administrators, which may hold secrets.
pub fn is_shown(command: &Command, args: Args<'_>) -> bool {
    let shown = |flags: Flags| !flags.has(Flags::ADMIN) && !flags.has(Flags::SKIP_MONITOR);
    shown(command.flags) && command.subcommand(args).is_none_or(|(_, sub)| shown(sub.flags))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_are_not_printable_are_escaped() {
        let mut out = Vec::new();
        quote(&mut out, b"a \"\\\r\n\t\x07\x08\x00\x1f\x7f\xa0\xff");
        let wanted = r#""a \"\\\r\n\t\a\b\x00\x1f\x7f\xa0\xff""#;
        assert_eq!(String::from_utf8_lossy(&out), wanted);
    }
}
