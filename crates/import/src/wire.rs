//! A connection that knows its selected database, and reads replies head first, so that a long one needs no memory. It must never
//! know what is asked.

use std::io::{self, BufRead, Read};

use larder_admin::{Cause, Connection, Error, Info, Value};
use larder_base::number;
use larder_protocol::encode_command;
use larder_protocol::token::{self, Head::Whole, Token};

use crate::stop::{Result, Stop};

/// Longer than any error or status line.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// The start of a RESP2 reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Head {
    Status,
    Integer(i64),
    Null,
    /// So many bytes follow, and then the end of a line.
    Bulk(usize),
    /// So many replies follow.
    Array(usize),
}

pub struct Wire {
    pub connection: Connection,
    db: u64,
    queued: Vec<u8>,
    line: Vec<u8>,
}

impl Wire {
    pub fn new(connection: Connection) -> Wire {
        Wire { connection, db: 0, queued: Vec::new(), line: Vec::new() }
    }

    /// Selects a database. No reply may be outstanding.
    pub fn select(&mut self, db: u64) -> Result<()> {
        if self.db != db {
            self.connection.call(&["SELECT", &db.to_string()])?;
            self.db = db;
        }
        Ok(())
    }

    pub fn queue(&mut self, words: &[&[u8]]) {
        encode_command(&mut self.queued, words);
    }

    /// Sends the queued commands.
    pub fn send(&mut self) -> Result<()> {
        let sent = self.connection.write(&self.queued);
        self.queued.clear();
        Ok(sent?)
    }

    /// The next whole reply. An error reply is an error.
    pub fn reply(&mut self) -> Result<Value> {
        let reply = self.connection.receive()?;
        Ok(self.connection.checked(reply)?)
    }

    pub fn call(&mut self, words: &[&[u8]]) -> Result<Value> {
        Ok(self.connection.call(words)?)
    }

    /// The next reply, as the fields of INFO. A service may refuse a section, which then has no fields.
    pub fn info_reply(&mut self) -> Result<Info> {
        Ok(Info::parse(&String::from_utf8_lossy(
            self.connection.receive()?.as_bytes().unwrap_or_default(),
        )))
    }

    /// The next line without its end, and the bytes that it took.
    pub fn line(&mut self) -> Result<(&[u8], usize)> {
        self.line.clear();
        let read = (&mut self.connection).take(LINE_BYTES_MAX).read_until(b'\n', &mut self.line);
        let count = read.map_err(|error| self.broken(error))?;
        match self.line.strip_suffix(b"\n") {
            Some(line) => Ok((line.strip_suffix(b"\r").unwrap_or(line), count)),
            None => Err(self.unexpected("a line without an end")),
        }
    }

    /// The start of the next reply. An error reply is an error.
    pub fn head(&mut self) -> Result<Head> {
        self.sized_head().map(|(head, _)| head)
    }

    /// The same, with the bytes that the head took.
    pub fn sized_head(&mut self) -> Result<(Head, usize)> {
        let count = self.line()?.1;
        let head = match token::take_head(&mut self.line.as_slice()) {
            Ok(token::Head::String(b'$', len)) => Some(Head::Bulk(len)),
            Ok(Whole(Token::Line(b'+', _))) => Some(Head::Status),
            Ok(Whole(Token::Line(b'$' | b'*', _))) => Some(Head::Null),
            Ok(Whole(Token::Line(b':', digits))) => number::parse_i64(digits).map(Head::Integer),
            Ok(Whole(Token::Aggregate(b'*', len))) => usize::try_from(len).ok().map(Head::Array),
            Ok(Whole(Token::Line(b'-', text))) => {
                let cause = Cause::Reply(String::from_utf8_lossy(text).into_owned());
                return Err(self.connection.error(cause).into());
            }
            _ => None,
        };
        head.map(|head| (head, count)).ok_or_else(|| self.unexpected("it is not RESP2"))
    }

    /// The next reply, which is a number or null.
    pub fn integer(&mut self) -> Result<Option<i64>> {
        match self.head()? {
            Head::Integer(value) => Ok(Some(value)),
            Head::Null => Ok(None),
            _ => Err(self.unexpected("it is not a number")),
        }
    }

    pub fn expect(&mut self, wanted: Head) -> Result<()> {
        if self.head()? == wanted { Ok(()) } else { Err(self.unexpected("it has another form")) }
    }

    /// Passes the next `count` bytes on as they arrive.
    fn pass(&mut self, mut count: usize, mut accept: impl FnMut(&[u8])) -> Result<()> {
        while count > 0 {
            let held = match self.connection.fill_buf() {
                Ok(held) => held.get(..count).unwrap_or(held),
                Err(error) => return Err(self.broken(error)),
            };
            accept(held);
            let taken = held.len();
            self.connection.consume(taken);
            count -= taken;
        }
        Ok(())
    }

    pub fn append(&mut self, count: usize, out: &mut Vec<u8>) -> Result<()> {
        self.pass(count, |bytes| out.extend_from_slice(bytes))
    }

    pub fn skip(&mut self, count: usize) -> Result<()> {
        self.pass(count, |_| ())
    }

    /// Reads the end of the line behind a bulk string.
    pub fn end_bulk(&mut self) -> Result<()> {
        self.skip(2)
    }

    pub fn unexpected(&self, what: &str) -> Stop {
        self.connection.error(Cause::Unexpected(what.to_owned())).into()
    }

    fn broken(&self, error: io::Error) -> Stop {
        self.connection.error(error.into()).into()
    }
}

/// Whether a command is known and allowed, judged by its reply. A redirection comes after those checks.
pub fn is_served(connection: &Connection, reply: Value) -> bool {
    let is_elsewhere = |error: Error| ["MOVED", "ASK"].iter().any(|code| error.has_code(code));
    connection.checked(reply).map_or_else(is_elsewhere, |_| true)
}

/// The elements of an array reply.
pub fn into_items(reply: Value) -> Vec<Value> {
    match reply {
        Value::Array(items) | Value::Push(items) => items,
        _ => Vec::new(),
    }
}

/// The strings in an array reply, or `None` if it is anything else.
pub fn into_strings(reply: Value) -> Option<Vec<Vec<u8>>> {
    let Value::Array(items) = reply else { return None };
    let string = |item| if let Value::Bulk(bytes) = item { Some(bytes) } else { None };
    items.into_iter().map(string).collect()
}

/// The cursor and the strings in a reply of the SCAN family.
pub fn into_page(reply: Value) -> Option<(Vec<u8>, Vec<Vec<u8>>)> {
    match <[Value; 2]>::try_from(into_items(reply)) {
        Ok([Value::Bulk(cursor), strings]) => Some((cursor, into_strings(strings)?)),
        _ => None,
    }
}
