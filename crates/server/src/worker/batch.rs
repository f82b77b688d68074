//! One loop turn's requests: what every ready connection has sent, parsed before any of it runs, and the
//! memory fetched ahead of the commands that touch it. It knows no command by name.
//!
//! Bytes lie in the arena that the system wrote them into, one connection's behind another's. What is
//! not a whole request moves to its connection when the turn is over, and next time the new bytes are
//! put behind it there.

mod detaching;
mod memcached;
mod prefetch;
mod recognition;
mod sizing;

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use larder_base::bytes::Exactly;
use larder_commands::Args;
use larder_engine::registry::Entry;
use larder_net::ReadOutcome;
use larder_protocol::request::{self, ArgRange, ProtocolError, RequestLimits, RequestParser, Step};
use larder_store::keyspace::Located;
use larder_store::{DbIndex, INLINE_TEXT_MAX};
use smallvec::SmallVec;

use self::recognition::{look_up, recognise};
use super::certificate;
use crate::client::codec::{Codec, SplitRequest};
use crate::client::connection::Client;
use crate::client::flow::Wait;
use crate::client::input::Input;
use crate::client::usage::RESERVED_MAX;
use crate::dispatch::runner::ReadAhead;
use crate::server::Server;
use crate::working_memory::Ledger;

/// Requests taken from one connection in one turn: the others wait no longer than these take.
pub const REQUESTS_MAX: usize = 256;
/// More of them are taken within so many bytes: what a program sends on another connection behind a pipeline of this length
/// runs after the whole of it. Redis reads as much at once.
const BYTES_MIN: usize = 16 * 1024;
/// Requests of all connections that are parsed before they run.
const TURN_MAX: usize = 4096;
/// Bytes read from a connection at once.
const READ_MAX: usize = 64 * 1024;
/// The distance between reads that are made together. With a power of two, they would compete for one set of the processor's cache.
const PORTION: usize = READ_MAX + 192;
/// Such a read is moved behind the one before it if it has at most this size, so that the arena lasts for many connections.
const MOVED_MAX: usize = 4096;
/// Bytes read in one turn.
const ARENA: usize = 16 * READ_MAX;
/// A read is not worth its system call with less room than this.
const ROOM_MIN: usize = 16 * 1024;

/// Room behind a long argument for the options of its request. A read that leaves some of it free has emptied the socket.
const TAIL_ROOM: usize = 128;
/// The most that one read puts straight into a long argument's buffer.
const DIRECT_READ_MAX: usize = 16 * READ_MAX;
/// A long argument becomes a value without a copy, unless so much follows it that moving that would cost more.
const REST_MAX: usize = 16 * READ_MAX;

/// A parsed request.
#[derive(Clone)]
pub struct Parsed {
    /// The command, if there is one of this name.
    pub entry: Option<Entry>,
    /// Where its key is, if it has exactly one. For other commands it may be the first key, only to prefetch it.
    pub at: Option<Located>,
    db: DbIndex,
    first: usize,
    count: usize,
    /// Where it ends in its connection's bytes.
    pub end: usize,
}

impl Parsed {
    /// Its command and the place of its key, if the command has one key and a valid number of arguments.
    #[inline(always)]
    pub fn of_one_key(&self) -> Option<(Entry, Located)> {
        Some((
            self.entry.filter(|entry| entry.one_key && entry.command.fits(self.count))?,
            self.at?,
        ))
    }
}

/// The arguments of a piece's requests, where all lie in one buffer.
pub struct Ordinary<'b> {
    text: &'b [u8],
    ranges: &'b [ArgRange],
}

impl<'b> Ordinary<'b> {
    /// The arguments of a request, put into `room`. `None` if they do not fit there, or take more than one read: such a
    /// request has a [weight](Batch::weight).
    #[inline(always)]
    pub fn args<'r>(&self, parsed: &Parsed, room: &'r mut [&'b [u8]]) -> Option<Args<'r>> {
        let ranges = self.ranges.get(parsed.first..)?.get(..parsed.count)?;
        let args = room.get_mut(..parsed.count)?;
        if self.text.len() > READ_MAX && ranges.last()?.end - ranges.first()?.start > READ_MAX {
            return None;
        }
        for (arg, range) in args.iter_mut().zip(ranges) {
            *arg = self.text.get(range.start..range.end)?;
        }
        Some(Args::new(args))
    }
}

/// Where the bytes of a piece are.
#[derive(Clone)]
enum Source {
    Arena(Range<usize>),
    /// In `Piece::own`: the connection's own buffer.
    Own,
}

impl Source {
    #[inline]
    fn bytes<'b>(&self, own: &'b [u8], arena: &'b [u8]) -> &'b [u8] {
        match self {
            Source::Arena(range) => arena.get(range.clone()).unwrap_or(&[]),
            Source::Own => own,
        }
    }
}

/// What one connection has sent in this turn.
#[derive(Clone)]
pub struct Piece {
    /// The connection that sent it.
    pub token: u64,
    /// Its requests.
    pub requests: Range<usize>,
    /// Bytes of input that `requests` take.
    pub used: usize,
    /// What is wrong with the bytes behind them.
    pub failure: Option<ProtocolError>,
    /// There may be more whole requests behind them.
    pub more: bool,
    /// Bytes that are missing at least.
    wanted: usize,
    source: Source,
    own: Input,
    /// What stands before those bytes, which begin with a long argument then.
    split: Option<Box<SplitRequest>>,
    /// That argument, once its request is whole: `own` holds what follows it.
    long: Option<Arc<Vec<u8>>>,
    /// The words of inline requests, which the arguments are places in.
    inline: Option<Vec<u8>>,
}

impl Piece {
    /// A piece of which nothing is parsed yet.
    #[inline]
    fn new(token: u64, source: Source, own: Input) -> Piece {
        Piece {
            token,
            requests: 0..0,
            used: 0,
            failure: None,
            more: false,
            wanted: 0,
            source,
            own,
            split: None,
            long: None,
            inline: None,
        }
    }

    /// Whether a request is of another kind, inline or not, than those before; `begun`: there are some.
    fn differs(&self, step: &Result<Step, ProtocolError>, begun: bool) -> bool {
        match step {
            Ok(Step::Request { .. }) => self.inline.is_some(),
            Ok(Step::Inline { .. }) => self.inline.is_none() && begun,
            Ok(Step::Incomplete { .. }) | Err(_) => false,
        }
    }

    /// The bytes that arguments are places in.
    fn text<'b>(&'b self, arena: &'b [u8]) -> &'b [u8] {
        self.inline.as_deref().unwrap_or_else(|| self.source.bytes(&self.own, arena))
    }

    /// The arguments of its only request, some of which were put aside.
    fn put_together<'b>(
        &'b self,
        split: &'b SplitRequest,
        ranges: &[ArgRange],
    ) -> SmallVec<[&'b [u8]; 16]> {
        let long = self.long.as_ref().map_or(&[][..], |long| long);
        let places = ranges.iter().enumerate().map(|(at, range)| {
            let (start, end) = (range.start, range.end);
            match at.cmp(&split.args) {
                Ordering::Less => range.of(&split.bytes),
                Ordering::Equal if !long.is_empty() => long,
                _ => self
                    .own
                    .get(start.saturating_sub(long.len())..end.saturating_sub(long.len()))
                    .unwrap_or(&[]),
            }
        });
        places.collect()
    }

    /// Makes the long argument, which `own` begins with, a value of its own.
    fn split_long(&mut self, len: usize) {
        if len == 0 || self.own.len() - len > REST_MAX {
            return;
        }
        let mut long = std::mem::take(&mut self.own).into_bytes();
        self.own = long.split_off(len).into();
        if long.capacity() - len > len / 16 {
            long.shrink_to_fit();
        }
        self.long = Some(Arc::new(long));
    }
}

/// See the head of this file.
pub struct Batch {
    arena: Vec<u8>,
    filled: usize,
    ranges: Vec<ArgRange>,
    /// All requests, in the order in which they run.
    pub requests: Vec<Parsed>,
    /// The connections, in the same order.
    pub pieces: Vec<Piece>,
    scratch: Vec<ArgRange>,
    spare: Vec<Vec<u8>>,
    /// The request before which more memory is prefetched. Only the worker uses it, through a shared reference.
    next_fetch: AtomicUsize,
    /// The hash of a key that many of its requests name, or 0.
    hot: AtomicU64,
}

/// Places of arguments for which room is kept: those of a full turn of requests with eight each.
const RANGES_KEPT_MAX: usize = 8 * TURN_MAX;
/// Own buffers kept for reuse, and the largest of them.
const SPARE_MAX: usize = 64;
const SPARE_BYTES_MAX: usize = 64 * 1024;

impl Batch {
    /// A batch with room to read.
    pub fn with_room() -> Batch {
        Batch { arena: vec![0; ARENA], ..Batch::empty() }
    }

    /// A batch without room, to stand in its place while it runs.
    pub fn empty() -> Batch {
        Batch {
            arena: Vec::new(),
            filled: 0,
            ranges: Vec::new(),
            requests: Vec::new(),
            pieces: Vec::new(),
            scratch: Vec::new(),
            spare: Vec::new(),
            next_fetch: AtomicUsize::new(0),
            hot: AtomicU64::new(0),
        }
    }

    /// A copy of what the connections behind this one have sent.
    pub fn behind(&self, token: u64) -> Batch {
        let pieces = self.pieces.iter().skip_while(|piece| piece.token != token).skip(1);
        let pieces: Vec<Piece> = pieces.cloned().collect();
        if pieces.is_empty() {
            return Batch::empty();
        }
        Batch {
            arena: self.arena.exactly(..self.filled).to_vec(),
            filled: self.filled,
            ranges: self.ranges.clone(),
            requests: self.requests.clone(),
            pieces,
            ..Batch::empty()
        }
    }

    /// Whether it should run before more is read.
    pub fn is_full(&self) -> bool {
        self.requests.len() >= TURN_MAX || self.arena.len() - self.filled < ROOM_MIN
    }

    /// Reads up to [`Batch::room_for`] bytes from a connection, and parses them. The caller has seen that it is not full.
    /// A deep pipeline stays in the connection, which is then pending, if the worker `is_crowded` or the batch has one already.
    pub fn read(
        &mut self,
        server: &Server,
        (client, token): (&mut Client, u64),
        room: usize,
        is_crowded: bool,
    ) -> ReadOutcome {
        if reads_directly(client)
            && let Some(outcome) =
                client.connection.input.read_from(&client.connection.stream, room)
        {
            if let ReadOutcome::Bytes(count) = outcome {
                client.session.totals.received += count as u64;
                self.resume(server, client, token);
            }
            return outcome;
        }
        let from = self.filled;
        let until = from + room;
        let Some(room) = self.arena.get_mut(from..until) else { return ReadOutcome::WouldBlock };
        let outcome = client.connection.read(room);
        self.take_in(server, (client, token), from, outcome, is_crowded)
    }

    /// The free part of the arena, in portions for one read each, with their positions.
    pub fn portions(&mut self) -> impl ExactSizeIterator<Item = (usize, &mut [u8])> {
        let positions = (self.filled..self.arena.len()).step_by(PORTION);
        positions.zip(self.arena.split_at_mut(self.filled).1.chunks_exact_mut(PORTION))
    }

    /// Parses what a read has put into the free part of the arena, at `from`.
    pub fn take_in(
        &mut self,
        server: &Server,
        (client, token): (&mut Client, u64),
        mut from: usize,
        outcome: ReadOutcome,
        is_crowded: bool,
    ) -> ReadOutcome {
        if let ReadOutcome::Bytes(count) = outcome {
            if from > self.filled && count <= MOVED_MAX {
                self.arena.copy_within(from..from + count, self.filled);
                from = self.filled;
            }
            client.session.totals.received += count as u64;
            if client.connection.shows_certificate {
                certificate::log_in_by_certificate(server, client);
            }
            // A TLS greeting on a plain port gets no answer that could be mistaken for one. Only the first bytes can be
            // one: any later piece of a long value may look like it.
            if client.session.totals.received == count as u64
                && self.arena.get(from..from + count).is_some_and(is_tls)
            {
                return ReadOutcome::Closed;
            }
            let bytes = from..from + count;
            if count > BYTES_MIN && self.defers(server, client, bytes.clone(), is_crowded) {
                return outcome;
            }
            let connection = &client.connection;
            if connection.input.is_empty()
                && !connection.flow.is_running()
                && !connection.codec.is_split()
            {
                self.filled = bytes.end;
                self.parse(server, client, token, Source::Arena(bytes));
            } else {
                if client.connection.input.room() < count {
                    // Behind what waits any number of requests may follow.
                    let waits =
                        client.connection.flow.is_behind() || client.session.waiting.is_some();
                    let len = client.connection.input.len();
                    let ahead = if waits {
                        len / 2
                    } else {
                        room_ahead(len, client.connection.codec.wanted())
                    };
                    client.connection.input.reserve(ahead.max(count));
                }
                client.connection.input.add(self.arena.exactly(bytes));
                self.resume(server, client, token);
            }
        }
        outcome
    }

    /// Parses what a connection has left.
    pub fn resume(&mut self, server: &Server, client: &mut Client, token: u64) {
        if !client.connection.flow.is_running() && !client.connection.input.is_empty() {
            self.parse(server, client, token, Source::Own);
        }
    }

    fn parse(&mut self, server: &Server, client: &mut Client, token: u64, source: Source) {
        if client.session.is_closing()
            || client.session.waiting.is_some()
            || !client.takes_replies(&server.node.ledger)
        {
            // Behind QUIT or an error nothing runs any more, whatever room there is.
            if client.session.waiting.is_none() && !client.session.is_closing() {
                client.connection.flow.suspend(Wait::Output);
            }
            if let Source::Arena(range) = source {
                client.connection.input.add(self.arena.exactly(range));
            }
            return client.charge(&server.node.ledger);
        }
        if let Source::Own = source {
            // Its buffer may have grown, and the requests of other clients run before it is charged again.
            client.charge(&server.node.ledger);
        }
        client.connection.flow.start_running();
        let own = match &source {
            Source::Own => std::mem::take(&mut client.connection.input),
            Source::Arena(_) => Input::default(),
        };
        if let Codec::Memcached(codec) = &client.connection.codec {
            return self.push_memcached(server, (codec, token), (source, own));
        }
        let from = self.requests.len();
        let mut piece = Piece::new(token, source, own);
        (piece.requests, piece.split) = (from..from, client.connection.codec.resp().split.take());
        let mut parser = std::mem::take(&mut client.connection.codec.resp().parser);
        self.parse_piece(server, client, &mut parser, &mut piece);
        piece.requests.end = self.requests.len();
        client.connection.codec.resp().parser = parser;
        self.pieces.push(piece);
    }

    fn parse_piece(
        &mut self,
        server: &Server,
        client: &Client,
        parser: &mut RequestParser,
        piece: &mut Piece,
    ) {
        let limits = RequestLimits {
            max_bulk: server.node.engine.settings.text_max,
            auth_required: !client.session.login.authenticated,
            ..RequestLimits::default()
        };
        let (limit, bytes) = match &client.session {
            session if session.login.cleared.is_some() => (REQUESTS_MAX, BYTES_MIN),
            // The next request of an unauthenticated client is judged by what this one makes of it.
            session if !session.login.authenticated => (1, 0),
            // What the rate does not allow yet would be parsed again and again.
            session if session.has_rate() => (2 * RESERVED_MAX as usize, 0),
            _ => (REQUESTS_MAX, BYTES_MIN),
        };
        let until = self.requests.len() + limit;
        while self.requests.len() < until || piece.used < bytes {
            if !parser.is_mid_request() && piece.inline.is_none() {
                self.take_ordinary(server, client.session.db, &limits, piece, (until, bytes));
                if self.requests.len() >= until && piece.used >= bytes {
                    break;
                }
            }
            let input = piece.source.bytes(&piece.own, &self.arena);
            let Some(rest) = input.get(piece.used..).filter(|rest| !rest.is_empty()) else {
                return;
            };
            let step = parser.next(rest, &limits, &mut self.scratch);
            if piece.differs(&step, self.requests.len() > piece.requests.start) {
                // Inline requests are places in other bytes than the others: it runs next time.
                *parser = RequestParser::default();
                break;
            }
            match step {
                Ok(Step::Request { consumed }) => {
                    self.push_request(server, client, consumed, piece);
                    if piece.split.is_some() {
                        // It runs alone: what follows is in another place by then.
                        piece.more = true;
                        return;
                    }
                }
                Ok(Step::Inline { consumed }) => {
                    piece.used += consumed;
                    if !self.scratch.is_empty() {
                        self.push_inline(server, client, parser.inline_text(), piece);
                    }
                }
                Ok(Step::Incomplete { wanted }) => {
                    piece.wanted = wanted;
                    return;
                }
                Err(error) => {
                    piece.failure = Some(error);
                    return;
                }
            }
        }
        piece.more = true;
    }

    /// Takes ordinary requests, one behind the other, until anything else comes, or there are so many in all and so many bytes
    /// of this piece.
    #[inline(never)]
    fn take_ordinary(
        &mut self,
        server: &Server,
        db: DbIndex,
        limits: &RequestLimits,
        piece: &mut Piece,
        (until, bytes): (usize, usize),
    ) {
        let Batch { arena, ranges, requests, .. } = self;
        let input = piece.source.bytes(&piece.own, arena);
        let mut used = piece.used;
        while used < bytes || requests.len() < until {
            let first = ranges.len();
            let Some(rest) = input.get(used..) else { break };
            let Some(len) = request::ordinary(rest, used, limits, ranges) else { break };
            used += len;
            let args = ranges.get(first..).unwrap_or(&[]);
            requests.push(recognise(&server.node.engine, db, (args, input), first, used));
        }
        piece.used = used;
    }

    /// Takes the request that the parser found.
    #[inline]
    fn push_request(
        &mut self,
        server: &Server,
        client: &Client,
        consumed: usize,
        piece: &mut Piece,
    ) {
        let input = piece.source.bytes(&piece.own, &self.arena);
        let (first, base) = (self.ranges.len(), piece.used);
        let moved =
            |range: &ArgRange| ArgRange { start: range.start + base, end: range.end + base };
        self.ranges.extend(self.scratch.iter().map(moved));
        piece.used += consumed;
        let args = self.ranges.get(first..).unwrap_or(&[]);
        let (db, count, end) = (client.session.db, args.len(), piece.used);
        if let Some(split) = &piece.split {
            let text = |at| if at < split.args { &split.bytes } else { input };
            let (entry, at) =
                look_up(&server.node.engine, |at| args.get(at).map(|arg| arg.of(text(at))), false);
            let long = args.get(split.args).map_or(0, ArgRange::len);
            self.requests.push(Parsed { entry, at, db, first, count, end });
            piece.split_long(long);
        } else if !args.is_empty() {
            self.requests.push(recognise(&server.node.engine, db, (args, input), first, end));
        }
    }

    /// Takes an inline request, whose words are in `text`.
    fn push_inline(&mut self, server: &Server, client: &Client, text: &[u8], piece: &mut Piece) {
        let (db, first) = (client.session.db, self.ranges.len());
        self.requests.push(recognise(
            &server.node.engine,
            db,
            (&self.scratch, text),
            first,
            piece.used,
        ));
        let inline = piece.inline.get_or_insert_default();
        let base = inline.len();
        inline.extend_from_slice(text);
        let moved =
            |range: &ArgRange| ArgRange { start: range.start + base, end: range.end + base };
        self.ranges.extend(self.scratch.iter().map(moved));
    }

    /// Bytes that running a request of this piece moved, if they are many.
    #[inline]
    pub fn weight(&self, piece: usize, request: usize) -> usize {
        let Some(piece) = self.pieces.get(piece) else { return 0 };
        if let Some(long) = &piece.long {
            // The keyspace has it now: it became a value where it lies.
            return if Arc::strong_count(long) > 1 { 0 } else { long.len() };
        }
        if piece.own.len() <= READ_MAX {
            return 0;
        }
        let end = |request: usize| self.requests.get(request).map_or(0, |parsed| parsed.end);
        let begin = if request > piece.requests.start { end(request - 1) } else { 0 };
        Some(end(request).saturating_sub(begin)).filter(|len| *len > READ_MAX).unwrap_or(0)
    }

    /// Where these requests end in their connection's bytes.
    pub fn end_of(&self, requests: Range<usize>) -> usize {
        self.requests.get(requests).and_then(<[Parsed]>::last).map_or(0, |last| last.end)
    }

    /// The long argument of a piece's request.
    #[inline]
    pub fn long(&self, piece: usize) -> Option<&Arc<Vec<u8>>> {
        self.pieces.get(piece)?.long.as_ref()
    }

    /// The requests of a piece for the short paths; `None` if it has a long argument.
    #[inline]
    pub fn ordinary(&self, piece: usize) -> Option<Ordinary<'_>> {
        let own = self.pieces.get(piece).filter(|piece| piece.split.is_none())?;
        Some(Ordinary { text: own.text(&self.arena), ranges: &self.ranges })
    }

    /// Gives `run` the arguments of a request.
    #[inline]
    pub fn with_args<R>(
        &self,
        piece: usize,
        request: usize,
        run: impl FnOnce(&Parsed, Args<'_>) -> R,
    ) -> Option<R> {
        const FEW: usize = 6;
        let piece = self.pieces.get(piece)?;
        let text = piece.text(&self.arena);
        let parsed = self.requests.get(request)?;
        let ranges = self.ranges.get(parsed.first..parsed.first + parsed.count)?;
        if let Some(split) = &piece.split {
            return Some(run(parsed, Args::new(&piece.put_together(split, ranges))));
        }
        if ranges.len() > FEW {
            let args: SmallVec<[&[u8]; 16]> = ranges.iter().map(|range| range.of(text)).collect();
            return Some(run(parsed, Args::new(&args)));
        }
        let mut args: [&[u8]; FEW] = [&[]; FEW];
        for (arg, range) in args.iter_mut().zip(ranges) {
            *arg = range.of(text);
        }
        Some(run(parsed, Args::new(args.get(..ranges.len())?)))
    }

    /// Gives a connection back what was not used of its input, of which the first `used` bytes ran.
    pub fn give_back(
        &mut self,
        ledger: &Arc<Ledger>,
        number: usize,
        client: &mut Client,
        used: usize,
    ) {
        let Some(piece) = self.pieces.get_mut(number) else { return };
        client.connection.codec.resp().wanted = piece.wanted;
        if !piece.requests.is_empty() {
            client.connection.codec.resp().last_long =
                piece.long.as_ref().map_or(0, |long| long.len());
        }
        if piece.split.is_some() && !piece.requests.is_empty() {
            return Self::give_long_back(piece, &self.requests, &self.ranges, client, used);
        }
        let codec = client.connection.codec.resp();
        codec.split = piece.split.take();
        if codec.split.is_none()
            && codec.parser.awaited_len().is_some_and(|len| len > INLINE_TEXT_MAX)
            && let Some(rest) = piece.source.bytes(&piece.own, &self.arena).get(used..)
            && let Some((len, args)) = codec.parser.detach()
        {
            let (head, begun) = rest.split_at(len);
            codec.split = Some(Box::new(SplitRequest { bytes: head.to_vec(), args }));
            // A client that has just sent such an argument is trusted to send this one too.
            let shown = begun.len().max(codec.last_long.min(DIRECT_READ_MAX) / 8);
            client.connection.input = begun.to_vec().into();
            if client.ask_for_input(ledger) {
                client.connection.input.reserve(room_ahead(shown, piece.wanted));
            }
            client.connection.charge.is_stale = true;
            return;
        }
        self.return_input(number, client, used);
    }

    /// Moves the bytes of a piece from `used` on to its connection.
    #[inline]
    pub fn return_input(&mut self, piece: usize, client: &mut Client, used: usize) {
        let Some(piece) = self.pieces.get_mut(piece) else { return };
        let mut own = std::mem::take(&mut piece.own);
        match &piece.source {
            Source::Own if used < own.len() => {
                own.pass(used);
                client.connection.input = own;
            }
            // An idle connection holds no buffer.
            Source::Own => {
                own.pass(used);
                let own = own.into_bytes();
                if own.capacity() <= SPARE_BYTES_MAX && self.spare.len() < SPARE_MAX {
                    self.spare.push(own);
                }
            }
            Source::Arena(range) => {
                let rest = self.arena.exactly(range.start + used..range.end);
                if !rest.is_empty() {
                    client.connection.input = self.spare.pop().unwrap_or_default().into();
                    client.connection.input.add(rest);
                }
            }
        }
    }

    /// As [`Batch::give_back`] after a request with a long argument: what follows it, or all if it did not run.
    fn give_long_back(
        piece: &mut Piece,
        requests: &[Parsed],
        ranges: &[ArgRange],
        client: &mut Client,
        used: usize,
    ) {
        let (long, mut own) = (piece.long.take(), std::mem::take(&mut piece.own));
        if used > 0 {
            own.pass(used - long.map_or(0, |long| long.len()));
            client.connection.input = own;
            return;
        }
        client.connection.input = match long {
            Some(long) => {
                let mut whole = Arc::unwrap_or_clone(long);
                whole.extend_from_slice(&own);
                whole.into()
            }
            None => own,
        };
        let parsed = requests.get(piece.requests.start);
        let args = parsed.and_then(|parsed| ranges.get(parsed.first..parsed.first + parsed.count));
        let at = piece.split.as_ref().map_or(0, |split| split.args);
        client.connection.codec.resp().parser.reattach(args.unwrap_or(&[]), at);
        client.connection.codec.resp().split = piece.split.take();
    }

    /// Forgets everything: it has run.
    pub fn clear(&mut self) {
        self.filled = 0;
        self.ranges.clear();
        self.requests.clear();
        self.pieces.clear();
        (*self.next_fetch.get_mut(), *self.hot.get_mut()) = (0, 0);
        // A request of very many arguments must not hold memory for ever.
        for ranges in [&mut self.ranges, &mut self.scratch] {
            if ranges.capacity() > RANGES_KEPT_MAX {
                *ranges = Vec::new();
            }
        }
    }
}

/// The room to make for a long argument of which `have` bytes have come and `wanted` are missing. A client may declare much and
/// send little, so the buffer grows as bytes arrive. It does so in few steps, since each may copy it, and untouched pages cost nothing.
fn room_ahead(have: usize, wanted: usize) -> usize {
    const TRUSTED_MAX: usize = 64 << 20;
    (wanted + TAIL_ROOM).min((have * 15).max(if have >= READ_MAX / 2 { TRUSTED_MAX } else { 0 }))
}

/// Whether the next bytes of a connection belong to a long argument, and can be read into its buffer.
#[inline]
fn reads_directly(client: &Client) -> bool {
    let connection = &client.connection;
    !connection.input.is_empty()
        && connection.codec.is_split()
        && connection.input.room() >= TAIL_ROOM
        && connection.is_plain()
}

/// Whether bytes begin a TLS handshake.
fn is_tls(bytes: &[u8]) -> bool {
    bytes.starts_with(&[0x16, 0x03])
}

impl ReadAhead for Batch {
    fn piece_of(&self, token: u64) -> Option<(usize, Range<usize>, bool)> {
        let number = self.pieces.iter().position(|piece| piece.token == token)?;
        let piece = self.pieces.get(number)?;
        let is_whole = piece.failure.is_none()
            && piece.split.is_none()
            && piece.source.bytes(&piece.own, &self.arena).len() == piece.used;
        Some((number, piece.requests.clone(), is_whole))
    }

    fn visit_args(&self, piece: usize, request: usize, visit: &mut dyn FnMut(Args<'_>)) {
        self.with_args(piece, request, |_, args| visit(args));
    }
}
