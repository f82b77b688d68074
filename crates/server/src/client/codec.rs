//! The protocol of a client's connection: how far a request is decoded, and RESP's words for a request that did not run.

use larder_commands::CommandError;
use larder_protocol::reply::Reply;
use larder_protocol::request::RequestParser;

use super::memcached::MemcachedCodec;
use super::rejection::{Redirect, Rejection};
use super::session::{Remote, Session};

/// The protocol that a connection speaks, with the state of its decoder.
pub enum Codec {
    /// RESP2, RESP3 and inline commands.
    Resp(RespCodec),
    /// memcached's text, meta and binary protocols.
    Memcached(Box<MemcachedCodec>),
}

impl Codec {
    /// The decoder of a connection that speaks RESP.
    #[inline]
    pub fn resp(&mut self) -> &mut RespCodec {
        match self {
            Codec::Resp(codec) => codec,
            Codec::Memcached(_) => unreachable!("a memcached connection has a path of its own"),
        }
    }

    /// The codec of a connection that speaks memcached's protocols.
    #[inline]
    pub fn memcached(&mut self) -> &mut MemcachedCodec {
        match self {
            Codec::Memcached(codec) => codec,
            Codec::Resp(_) => unreachable!("a RESP connection has a path of its own"),
        }
    }

    /// Whether the connection speaks memcached's protocols.
    #[inline]
    pub fn is_memcached(&self) -> bool {
        matches!(self, Codec::Memcached(_))
    }

    /// Whether the input begins with a long argument, and the start of its request was put aside.
    #[inline]
    pub fn is_split(&self) -> bool {
        matches!(self, Codec::Resp(codec) if codec.split.is_some())
    }

    /// See [`RespCodec::last_long`].
    #[inline]
    pub fn last_long(&self) -> usize {
        if let Codec::Resp(codec) = self { codec.last_long } else { 0 }
    }

    /// Bytes that the first request of the input still lacks, at least.
    pub fn wanted(&self) -> usize {
        match self {
            Codec::Resp(codec) => codec.wanted,
            Codec::Memcached(codec) => codec.decoder.wanted(),
        }
    }

    /// Whether the beginning of a request is held here, and not in the input.
    pub fn is_mid_request(&self) -> bool {
        match self {
            Codec::Resp(codec) => codec.split.is_some(),
            Codec::Memcached(codec) => codec.decoder.is_mid_request(),
        }
    }

    /// The part of [`Codec::memory`] that records where the arguments of an unfinished request are.
    pub fn argument_list_bytes(&self) -> usize {
        if let Codec::Resp(codec) = self { codec.parser.memory() } else { 0 }
    }

    /// Bytes of memory that the decoder holds.
    pub fn memory(&self) -> usize {
        match self {
            Codec::Resp(RespCodec { parser, split, .. }) => {
                parser.memory() + split.as_ref().map_or(0, |split| split.bytes.capacity())
            }
            Codec::Memcached(codec) => codec.memory(),
        }
    }

    /// Appends the reply to a forwarded request, which is one whole RESP reply, in this connection's protocol.
    pub fn write_forwarded(&mut self, reply: &[u8], out: &mut Vec<u8>) {
        match self {
            Codec::Resp(_) => out.extend_from_slice(reply),
            Codec::Memcached(codec) => codec.write_forwarded(reply, out),
        }
    }

    /// The same for the reply to the request that has blocked the session.
    pub fn write_served(&mut self, reply: &[u8], out: &mut Vec<u8>) {
        match self {
            Codec::Resp(_) => out.extend_from_slice(reply),
            Codec::Memcached(codec) => codec.write_served(reply, out),
        }
    }
}

/// The RESP decoder's state between two reads.
#[derive(Default)]
pub struct RespCodec {
    /// How far the first request of the input is parsed.
    pub parser: RequestParser,
    /// What stands before the input in that request, if the input begins with a long argument.
    pub split: Option<Box<SplitRequest>>,
    /// The length of the long argument of the last request; 0 if it had none. The next request is likely to be similar.
    pub last_long: usize,
    /// Bytes that the request still lacks, at least.
    pub wanted: usize,
}

/// The beginning of a request whose long argument has a buffer to itself.
#[derive(Clone)]
pub struct SplitRequest {
    /// All that stands before the long argument.
    pub bytes: Vec<u8>,
    /// How many arguments that are.
    pub args: usize,
}

/// Answers a request that was refused, unless CLIENT REPLY has turned its reply off.
#[cold]
pub fn write_error(session: &mut Session, error: &CommandError) {
    if session.takes_reply() {
        Reply::new(&mut session.out, session.version).error_bytes(error.as_bytes());
    }
}

/// The same for a request that belongs to another node.
#[cold]
pub fn write_redirect(session: &mut Session, redirect: &Redirect) {
    let error = redirect_error(redirect, &session.remote);
    write_error(session, &error);
}

/// A rejection as an error, where it becomes part of another reply: that of a script, a transaction or a blocked command.
pub fn error_of(rejection: Rejection, remote: &Remote) -> CommandError {
    match rejection {
        Rejection::Error(error) => error,
        Rejection::Unserved(reason) => reason.into(),
        Rejection::Elsewhere(redirect) => redirect_error(&redirect, remote),
    }
}

/// The address is the one that this client can reach: for its IP version, and with or without TLS.
fn redirect_error(redirect: &Redirect, remote: &Remote) -> CommandError {
    let code = redirect.code();
    CommandError::new(match redirect {
        Redirect::Moved(slot, node) | Redirect::Ask(slot, node) => {
            let endpoint =
                if remote.address.is_ipv6() { &node.endpoint_ipv6 } else { &node.endpoint };
            // Without a host, the client uses the one that it is connected to.
            let host = endpoint.as_deref().unwrap_or("");
            format!("{code} {} {host}:{}", slot.get(), node.client_ports.choose(remote.is_tls))
        }
        Redirect::Split => format!("{code} Multiple keys request during rehashing of slot"),
        Redirect::Primary(host, port) => format!("{code} {host}:{port}"),
    })
}
