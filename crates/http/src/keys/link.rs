//! The key browser's connection to a client port. It follows redirects, and bounds the size and the time of all replies.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use larder_admin::replies::items;
use larder_admin::{Access, Address, Cause, Connection, Error, Value, observers};

use super::Problem;
use crate::host::Viewer;

/// A longer reply is not read to its end.
pub const REPLY_BYTES_MAX: usize = 8 << 20;
const REDIRECTS_MAX: usize = 4;

/// The reply to one of several commands.
pub type Answer = Result<Value, Problem>;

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
    /// `time` is for all its commands.
    pub fn new(
        address: Address,
        access: &'r Access,
        db: u8,
        viewer: &'r dyn Viewer,
        time: Duration,
    ) -> Link<'r> {
        let deadline = Instant::now() + time;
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
        Err(moving())
    }

    /// The replies to commands that read one key, all of one moment. Only the first command must succeed.
    pub fn inspect(&mut self, commands: &[&[&[u8]]]) -> Result<Vec<Answer>, Problem> {
        let mut refusals: Vec<Option<Problem>> = commands.iter().map(|_| None).collect();
        for _ in 0..REDIRECTS_MAX + commands.len() {
            if !self.begin().map_err(|error| problem(&error))? {
                return Ok(commands.iter().map(|words| self.call(words)).collect());
            }
            let mut wanted =
                commands.iter().zip(&refusals).enumerate().filter(|it| it.1.1.is_none());
            let queued = wanted.try_for_each(|(at, (words, _))| {
                self.send(words).map(drop).map_err(|error| (at, error))
            });
            match queued.and_then(|()| self.send(&[b"EXEC"]).map_err(|error| (0, error))) {
                Ok(reply) => {
                    let mut replies = items(&reply).iter();
                    let mut next = || self.checked(replies.next());
                    return Ok(refusals
                        .into_iter()
                        .map(|it| it.map_or_else(&mut next, Err))
                        .collect());
                }
                // Closing the connection ends its transaction.
                Err((at, error)) => match (redirect(&error), refusals.get_mut(at)) {
                    (Some((address, is_asking)), _) => {
                        (self.address, self.is_asking, self.connection) =
                            (address, is_asking, None);
                    }
                    (None, Some(refusal)) if at > 0 && error.reply().is_some() => {
                        (*refusal, self.connection) = (Some(problem(&error)), None);
                    }
                    (None, _) => return Err(problem(&error)),
                },
            }
        }
        Err(moving())
    }

    /// Whether the viewer may run a command.
    pub fn may_run(&self, command: &[&str]) -> bool {
        self.viewer.may_run(command)
    }

    /// Begins a transaction. That fails only for a user without MULTI on Redis or Valkey.
    fn begin(&mut self) -> Result<bool, Error> {
        let may_transact = self.may_run(&["MULTI"]) && self.may_run(&["EXEC"]);
        for command in
            [&b"MULTI.INSPECT"[..]].into_iter().chain(may_transact.then_some(&b"MULTI"[..]))
        {
            match self.exchange(&[command]) {
                Ok(_) => return Ok(true),
                Err(error) if error.reply().is_none() => return Err(error),
                Err(_) => {}
            }
        }
        Ok(false)
    }

    fn checked(&self, reply: Option<&Value>) -> Answer {
        let (connection, reply) =
            self.connection.as_ref().zip(reply).ok_or_else(|| self.unexpected("EXEC"))?;
        connection.checked(reply.clone()).map_err(|error| problem(&error))
    }

    /// The problem for a reply that has the wrong form.
    pub fn unexpected(&self, command: &str) -> Problem {
        Problem::Node(format!("{} gave an unexpected reply to {command}.", self.address))
    }

    fn exchange(&mut self, words: &[&[u8]]) -> Result<Value, Error> {
        if self.is_asking {
            self.send(&[b"ASKING"])?;
        }
        self.send(words)
    }

    fn send(&mut self, words: &[&[u8]]) -> Result<Value, Error> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(Error { address: self.address.clone(), cause: Cause::TimedOut });
        }
        let mut connection = self.connection.take().map_or_else(|| self.open(left), Ok)?;
        connection.send(words)?;
        let reply = connection.receive_within(left, REPLY_BYTES_MAX);
        let reply = reply
            .map_err(|error| connection.error(error.into()))?
            .ok_or_else(|| connection.error(Cause::Io(ErrorKind::FileTooLarge.into())))?;
        self.connection.insert(connection).checked(reply)
    }

    fn open(&self, timeout: Duration) -> Result<Connection, Error> {
        let mut connection = Connection::open(&self.address, self.access, timeout)?;
        let name = ["CLIENT", "SETNAME", observers::PAGE];
        if self.viewer.may_run(&name) {
            connection.pipeline(&[name.to_vec()])?;
        }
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

pub fn problem(error: &Error) -> Problem {
    if matches!(&error.cause, Cause::Io(cause) if cause.kind() == ErrorKind::FileTooLarge) {
        return too_large();
    }
    match error.reply().and_then(|reply| reply.strip_prefix("NOPERM ")) {
        Some(reason) => Problem::Permission(format!("{reason}.")),
        None => Problem::Node(format!("{error}.")),
    }
}

pub fn too_large() -> Problem {
    let most = REPLY_BYTES_MAX >> 20;
    Problem::TooLarge(format!("This part is larger than {most} MiB. Read it with larder cli."))
}

fn moving() -> Problem {
    Problem::Node("The key's slot is moving. Try again.".into())
}
