//! memcached's protocols on a client's connection. Requests run as internal commands, whose RESP replies are translated here.

use std::collections::VecDeque;

use larder_memcached::{Counters, Decoder, Failure, Form, Operation, Outcome, Protocol, Status};

use crate::config::Config;

/// The state of a memcached connection.
pub struct MemcachedCodec {
    /// How far the input is decoded.
    pub decoder: Decoder,
    /// `memcached-item-size-max` when the client connected.
    pub item_bytes_max: usize,
    /// Room for the parameters of an internal command.
    pub parameters: Vec<u8>,
    /// The cursor of a listing that is under way, and how many lines it has written.
    pub listing: (u64, u64),
    /// The requests that other nodes have yet to answer, in order.
    forwarded: VecDeque<Awaited>,
    /// The request that blocks the session.
    blocked: Option<Awaited>,
    /// What later replies have counted since the worker last took it.
    uncounted: Option<Box<Counters>>,
}

type Awaited = (Form<'static>, Expected);

/// What the reply of an internal command means.
#[derive(Clone, Copy, Debug)]
pub enum Expected {
    /// It is the outcome of this operation.
    Item(Operation),
    /// It does not matter: the command deleted the old value of an item that was too large.
    TooLarge,
    /// It says whether the command succeeded.
    Done,
    /// It does not matter: memcached lets every client set the verbosity, so one without that right must not fail.
    Wish,
    /// It says whether a flush succeeded.
    Flush,
    /// The same for a login.
    Login,
    /// It has a line with a name and a value for each figure.
    Stats,
    /// It has a version and the nodes, separated by a space.
    Nodes,
}

impl MemcachedCodec {
    /// The codec of a new connection.
    pub fn new(config: &Config) -> MemcachedCodec {
        let protocol = match config.memcached_protocol {
            crate::config::MemcachedProtocol::Auto => Protocol::Any,
            crate::config::MemcachedProtocol::Ascii => Protocol::Text,
            crate::config::MemcachedProtocol::Binary => Protocol::Binary,
        };
        MemcachedCodec {
            decoder: Decoder::new(protocol),
            item_bytes_max: config.memcached_item_size_max.min(config.proto_max_bulk_len),
            parameters: Vec::new(),
            listing: (0, 0),
            forwarded: VecDeque::new(),
            blocked: None,
            uncounted: None,
        }
    }

    /// Bytes of memory that it holds.
    pub fn memory(&self) -> usize {
        size_of::<MemcachedCodec>() + self.forwarded.capacity() * size_of::<Awaited>()
    }

    /// Remembers a request that another node will answer.
    pub fn await_forwarded(&mut self, form: &Form<'_>, expected: Expected) {
        self.forwarded.push_back((form.to_owned(), expected));
    }

    /// Remembers the request that has blocked the session.
    pub fn await_served(&mut self, form: &Form<'_>, expected: Expected) {
        self.blocked = Some((form.to_owned(), expected));
    }

    /// Writes the reply to the oldest forwarded request.
    pub fn write_forwarded(&mut self, reply: &[u8], out: &mut Vec<u8>) {
        /// A client that has sent a long pipeline does not keep the room for it.
        const KEPT: usize = 64;
        let Some((form, expected)) = self.forwarded.pop_front() else {
            unreachable!("every forwarded request is awaited")
        };
        if self.forwarded.is_empty() {
            self.forwarded.shrink_to(KEPT);
        }
        match expected {
            // An error would end the reply to the `get`, but its later keys may be answered already.
            Expected::Item(operation) if form.is_continued() && reply.starts_with(b"-") => {
                self.uncounted.get_or_insert_default().count(&operation, Status::Missing);
            }
            _ => {
                translate(&form, expected, reply, self.uncounted.get_or_insert_default(), out);
            }
        }
    }

    /// Writes the reply to the request that blocked the session.
    pub fn write_served(&mut self, reply: &[u8], out: &mut Vec<u8>) {
        if let Some((form, expected)) = self.blocked.take() {
            translate(&form, expected, reply, self.uncounted.get_or_insert_default(), out);
        }
    }

    /// Moves the counts of forwarded requests to those of the worker.
    pub fn take_counts(&mut self, counters: &mut Counters) {
        if let Some(uncounted) = &mut self.uncounted {
            counters.add(&std::mem::take(uncounted));
        }
    }
}

/// Writes and counts one whole RESP2 reply as the answer to a memcached request. Returns false if it is an error.
#[inline]
pub fn translate(
    form: &Form<'_>,
    expected: Expected,
    reply: &[u8],
    counters: &mut Counters,
    out: &mut Vec<u8>,
) -> bool {
    counters.auth_cmds += u64::from(matches!(expected, Expected::Login));
    counters.cmd_flush += u64::from(matches!(expected, Expected::Flush));
    let failure = match (expected, reply) {
        (Expected::TooLarge, _) => Failure::TooLarge,
        (Expected::Wish, _) => {
            form.write_done(out);
            return true;
        }
        (_, [b'-', error @ ..]) => failure_of(expected, error.trim_ascii_end()),
        _ if write_success(form, expected, reply, counters, out).is_some() => return true,
        _ => Failure::Unavailable(b"the owner of the key sent a reply that this node cannot read"),
    };
    counters.store_too_large += u64::from(failure == Failure::TooLarge);
    counters.store_no_memory += u64::from(failure == Failure::OutOfMemory);
    counters.auth_errors += u64::from(failure == Failure::WrongPassword);
    form.write_failure(failure, out);
    false
}

/// The content of a reply that is one string.
#[inline]
pub fn content_of(reply: &[u8]) -> Option<&[u8]> {
    let rest = reply.strip_prefix(b"$")?;
    rest.get(rest.iter().position(|byte| *byte == b'\n')? + 1..)?.strip_suffix(b"\r\n")
}

#[inline]
fn write_success(
    form: &Form<'_>,
    expected: Expected,
    reply: &[u8],
    counters: &mut Counters,
    out: &mut Vec<u8>,
) -> Option<()> {
    match expected {
        Expected::Item(operation) => {
            let outcome = Outcome::parse(content_of(reply)?)?;
            counters.count(&operation, outcome.status);
            form.write_outcome(&operation, &outcome, out);
        }
        Expected::Stats => {
            for line in str::from_utf8(content_of(reply)?).ok()?.lines() {
                let (name, value) = line.split_once(' ').unwrap_or((line, ""));
                form.write_stat(name.as_bytes(), value.as_bytes(), out);
            }
            form.write_done(out);
        }
        Expected::Nodes => {
            let (version, nodes) = str::from_utf8(content_of(reply)?).ok()?.split_once(' ')?;
            form.write_nodes(version.parse().ok()?, nodes, out);
        }
        Expected::TooLarge
        | Expected::Done
        | Expected::Wish
        | Expected::Flush
        | Expected::Login => form.write_done(out),
    }
    Some(())
}

/// An error may come from another node, so its code word is all that tells its kind.
#[cold]
fn failure_of(expected: Expected, error: &[u8]) -> Failure<'_> {
    match (expected, error.split(|byte| *byte == b' ').next().unwrap_or_default()) {
        (_, b"WRONGPASS") => Failure::WrongPassword,
        (_, b"OOM") => Failure::OutOfMemory,
        (Expected::Flush, b"NOPERM") => Failure::Denied(b"flush_all not allowed"),
        (_, b"NOPERM" | b"NOAUTH") => Failure::Denied(error),
        _ if error.starts_with(b"ERR unknown command") => Failure::Unavailable(
            b"a node that owns the data does not run this command: upgrade it, or check its rename-command lines",
        ),
        _ => Failure::Unavailable(error),
    }
}
