//! The key browser's connection to a client port. It follows redirects, and bounds the size and the time of all replies.

use std::time::{Duration, Instant};

use larder_admin::{Access, Address, Cause, Connection, Error, Value};

use super::Problem;
use crate::host::Viewer;

/// A longer reply is not read to its end.
pub const REPLY_BYTES_MAX: usize = 8 << 20;
/// The time for all commands of a link.
const TIME_MAX: Duration = Duration::from_secs(5);
const REDIRECTS_MAX: usize = 4;

/// A connection that is opened by its first command.
pub struct Link<'r> {
    address: Address,
    access: &'r Access,
    db: u8,
    viewer: &'r dyn Viewer,
    connection: Option<Connection>,
    /// The node has been named by ASK, so each command needs ASKING.
    is_asking: bool,
    deadline: Instant,
}

impl<'r> Link<'r> {
    pub fn new(address: Address, access: &'r Access, db: u8, viewer: &'r dyn Viewer) -> Link<'r> {
        let deadline = Instant::now() + TIME_MAX;
        Link { address, access, db, viewer, connection: None, is_asking: false, deadline }
    }

    /// The reply to a command that only reads.
    pub fn call(&mut self, words: &[&[u8]]) -> Result<Value, Problem> {
        for _ in 0..REDIRECTS_MAX {
            let error = match self.exchange(words) {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            let Some((address, is_asking)) = redirect(&error) else { return Err(problem(&error)) };
            (self.address, self.is_asking, self.connection) = (address, is_asking, None);
        }
        Err(Problem::Node("The key's slot is moving. Try again.".into()))
    }

    /// The problem for a reply that has the wrong form.
    pub fn unexpected(&self, command: &str) -> Problem {
        Problem::Node(format!("{} gave an unexpected reply to {command}.", self.address))
    }

    fn exchange(&mut self, words: &[&[u8]]) -> Result<Value, Error> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(Error { address: self.address.clone(), cause: Cause::TimedOut });
        }
        let mut connection = self.connection.take().map_or_else(|| self.open(left), Ok)?;
        if self.is_asking {
            connection.call(&["ASKING"])?;
        }
        connection.send(words)?;
        let reply = connection.receive_within(left, REPLY_BYTES_MAX);
        let reply = reply.map_err(|error| connection.error(error.into()))?.ok_or_else(|| {
            let reason = format!("the reply is larger than {} MiB", REPLY_BYTES_MAX >> 20);
            connection.error(Cause::Io(std::io::Error::other(reason)))
        })?;
        self.connection.insert(connection).checked(reply)
    }

    fn open(&self, timeout: Duration) -> Result<Connection, Error> {
        let mut connection = Connection::open(&self.address, self.access, timeout)?;
        if self.db != 0 {
            connection.call(&["SELECT", &self.db.to_string()])?;
        }
        // A look at a key must not protect it from eviction. Older servers lack the command.
        let no_touch = ["CLIENT", "NO-TOUCH", "ON"];
        if self.viewer.may_run(&no_touch) {
            connection.pipeline(&[no_touch.to_vec()])?;
        }
        Ok(connection)
    }
}

/// The node that an error names, and whether it is named by ASK.
fn redirect(error: &Error) -> Option<(Address, bool)> {
    let is_asking = error.has_code("ASK");
    let reply = error.reply().filter(|_| is_asking || error.has_code("MOVED"))?;
    let (host, port) = reply.rsplit(' ').next()?.rsplit_once(':')?;
    let host = if host.is_empty() { &error.address.host } else { host.trim_matches(['[', ']']) };
    Some((Address::new(host, port.parse().ok()?), is_asking))
}

fn problem(error: &Error) -> Problem {
    match error.has_code("NOPERM") {
        true => Problem::Permission(format!("{}.", error.cause)),
        false => Problem::Node(format!("{error}.")),
    }
}
