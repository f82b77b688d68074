//! Writes replies in the protocol of their request.

use std::borrow::Cow;

use crate::operation::{Operation, Options, Verb};
use crate::outcome::{Outcome, Status};
use crate::packet::{self, Echo, Verdict};
use crate::words::NOT_NUMERIC;
use crate::{VERSION, meta_reply, number};

/// Why the server did not do what a valid request asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure<'a> {
    /// The value exceeds the size limit.
    TooLarge,
    /// Memory is full, and nothing may be evicted.
    OutOfMemory,
    /// The user name or the password is wrong.
    WrongPassword,
    /// The client may not do this. The text has no line end.
    Denied(&'a [u8]),
    /// The server cannot do this now. The text has no line end.
    Unavailable(&'a [u8]),
    /// `shutdown` is switched off.
    NoShutdown,
}

/// All that is needed of a request to answer it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Form<'a> {
    style: Style,
    /// The bytes of the request that the reply may repeat.
    echo: Cow<'a, [u8]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Style {
    /// One key of a `get`. The last one ends the reply.
    Value {
        is_last: bool,
    },
    /// One line, which is `done` on success.
    Line {
        done: &'static str,
        noreply: bool,
    },
    /// A `get` or `gets` that asks for the list of nodes.
    Nodes {
        with_cas: bool,
    },
    Version,
    /// The meta command with this second letter.
    Meta(u8),
    /// A response, which has this status and value unless it is about an item.
    Binary(Echo, Verdict),
}

impl<'a> Form<'a> {
    #[inline]
    pub(crate) fn value(key: &'a [u8], is_last: bool) -> Form<'a> {
        Form { style: Style::Value { is_last }, echo: key.into() }
    }

    #[inline]
    pub(crate) fn line(done: &'static str, noreply: bool) -> Form<'a> {
        Form { style: Style::Line { done, noreply }, echo: Cow::Borrowed(b"") }
    }

    pub(crate) fn nodes(key: &'a [u8], with_cas: bool) -> Form<'a> {
        Form { style: Style::Nodes { with_cas }, echo: key.into() }
    }

    pub(crate) fn version() -> Form<'a> {
        Form { style: Style::Version, echo: Cow::Borrowed(b"") }
    }

    pub(crate) fn meta(kind: u8, arguments: &'a [u8]) -> Form<'a> {
        Form { style: Style::Meta(kind), echo: arguments.into() }
    }

    #[inline]
    pub(crate) fn binary(echo: Echo, key: &'a [u8], verdict: Verdict) -> Form<'a> {
        Form { style: Style::Binary(echo, verdict), echo: key.into() }
    }

    /// A copy that outlives the input, for a reply that comes from another node.
    pub fn to_owned(&self) -> Form<'static> {
        Form { style: self.style, echo: Cow::Owned(self.echo.to_vec()) }
    }

    /// Whether the client expects no reply to a successful write, and so may leave without waiting.
    pub fn is_quiet(&self) -> bool {
        match self.style {
            Style::Line { noreply, .. } => noreply,
            Style::Meta(_) => meta_reply::is_quiet(&self.echo),
            Style::Binary(echo, _) => echo.is_quiet(),
            Style::Value { .. } | Style::Nodes { .. } | Style::Version => false,
        }
    }

    /// Whether more keys of the same `get` follow.
    pub fn is_continued(&self) -> bool {
        self.style == Style::Value { is_last: false }
    }

    /// Writes the reply to an operation on an item.
    #[inline]
    pub fn write_outcome(&self, operation: &Operation, outcome: &Outcome<'_>, out: &mut Vec<u8>) {
        match self.style {
            Style::Value { is_last } => {
                if outcome.status.is_success() {
                    self.write_value(outcome, operation.options.has(Options::CAS), out);
                }
                if is_last {
                    out.extend_from_slice(b"END\r\n");
                }
            }
            Style::Line { done, .. } => {
                let is_counter = matches!(operation.verb, Verb::Increment | Verb::Decrement);
                let line = match outcome.status {
                    Status::Done | Status::Created if is_counter => outcome.value,
                    Status::Done | Status::Created => done.as_bytes(),
                    Status::Missing => b"NOT_FOUND",
                    Status::NotStored => b"NOT_STORED",
                    Status::Changed => b"EXISTS",
                    Status::NotNumeric => NOT_NUMERIC.as_bytes(),
                };
                self.write_line(&[line], out);
            }
            Style::Meta(kind) => meta_reply::write(kind, &self.echo, outcome, out),
            Style::Binary(echo, _) => echo.write_outcome(&self.echo, outcome, out),
            Style::Version | Style::Nodes { .. } => self.write_done(out),
        }
    }

    /// Writes the reply to a request that is not about an item, and has not failed.
    pub fn write_done(&self, out: &mut Vec<u8>) {
        match self.style {
            Style::Line { done, .. } => self.write_line(&[done.as_bytes()], out),
            Style::Version => self.write_line(&[b"VERSION ", VERSION.as_bytes()], out),
            Style::Binary(echo, (status, text)) => echo.write_verdict(status, text.as_bytes(), out),
            Style::Value { .. } | Style::Nodes { .. } | Style::Meta(_) => {
                self.write_line(&[b"END"], out)
            }
        }
    }

    /// Writes the reply to a request that failed. It ends the reply to a `get`: see
    /// [`Decoder::abandon_keys`](crate::Decoder::abandon_keys).
    pub fn write_failure(&self, failure: Failure<'_>, out: &mut Vec<u8>) {
        let fixed = |(status, text): Verdict| (status, text.as_bytes());
        let (line, (status, text)): ([&[u8]; 2], _) = match failure {
            Failure::TooLarge => {
                ([b"SERVER_ERROR ", b"object too large for cache"], fixed(packet::TOO_LARGE))
            }
            Failure::OutOfMemory => {
                ([b"SERVER_ERROR ", b"out of memory storing object"], fixed(packet::OUT_OF_MEMORY))
            }
            Failure::WrongPassword => {
                ([b"CLIENT_ERROR ", b"authentication failure"], fixed(packet::DENIED))
            }
            Failure::Denied(text) => ([b"CLIENT_ERROR ", text], (packet::DENIED.0, text)),
            Failure::Unavailable(text) => {
                ([b"SERVER_ERROR ", text], (packet::INTERNAL_ERROR, text))
            }
            Failure::NoShutdown => ([b"ERROR: ", b"shutdown not enabled"], fixed(packet::DENIED)),
        };
        match self.style {
            Style::Binary(echo, _) => echo.write_verdict(status, text, out),
            _ => self.write_line(&line, out),
        }
    }

    /// Writes one figure of `stats`. [`Form::write_done`] follows the last.
    pub fn write_stat(&self, name: &[u8], value: &[u8], out: &mut Vec<u8>) {
        match self.style {
            Style::Binary(echo, _) => echo.write(0, 0, [b"", name, value], out),
            _ => self.write_line(&[b"STAT ", name, b" ", value], out),
        }
    }

    /// Writes the answer of auto discovery. `nodes` are words of the form `host|ip|port`.
    pub fn write_nodes(&self, version: i64, nodes: &str, out: &mut Vec<u8>) {
        let body = format!("{version}\n{nodes}\n");
        let item = Outcome {
            value: body.as_bytes(),
            cas: version.unsigned_abs(),
            ..Outcome::of(Status::Done)
        };
        match self.style {
            Style::Binary(echo, _) => return echo.write_outcome(&self.echo, &item, out),
            Style::Nodes { with_cas } => self.write_value(&item, with_cas, out),
            _ => out.extend_from_slice(
                format!("CONFIG cluster 0 {}\r\n{body}\r\n", body.len()).as_bytes(),
            ),
        }
        self.write_done(out);
    }

    #[inline]
    fn write_value(&self, outcome: &Outcome<'_>, with_cas: bool, out: &mut Vec<u8>) {
        const FRAME_BYTES_MAX: usize = 80;
        out.reserve(self.echo.len() + outcome.value.len() + FRAME_BYTES_MAX);
        out.extend_from_slice(b"VALUE ");
        out.extend_from_slice(&self.echo);
        number::write(out, b" ", outcome.flags);
        number::write(out, b" ", outcome.value.len());
        if with_cas {
            number::write(out, b" ", outcome.cas);
        }
        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(outcome.value);
        out.extend_from_slice(b"\r\n");
    }

    #[inline]
    fn write_line(&self, parts: &[&[u8]], out: &mut Vec<u8>) {
        if !matches!(self.style, Style::Line { noreply: true, .. }) {
            parts.iter().for_each(|part| out.extend_from_slice(part));
            out.extend_from_slice(b"\r\n");
        }
    }
}
