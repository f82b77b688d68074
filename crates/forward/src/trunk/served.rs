//! The owner's end of a trunk. To the worker that serves it, each stream behaves like a non-blocking socket.

use std::collections::{HashMap, VecDeque};

use rustc_hash::FxBuildHasher;

use super::{
    Decoder, Frame, STREAM_KEPT_BYTES, STREAMS_MAX, StreamId, TRUNK_KEPT_BYTES, TrunkError,
    UNSENT_BYTES_MAX, Unblock, Window,
};
use crate::buffer::Buffer;

/// Data stops at [`UNSENT_BYTES_MAX`], so only a peer that asks for answers without reading them gets this far.
const OVERDUE_BYTES_MAX: usize = 32 << 20;

/// What has happened to a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Readiness {
    /// The client that serves it, as given to [`Streams::watch`].
    pub token: u64,
    /// Bytes wait to be read.
    pub has_input: bool,
    /// No bytes follow those.
    pub has_ended: bool,
    /// A write would take some bytes.
    pub has_room: bool,
    /// The entry node has closed it, or the trunk is gone.
    pub is_cancelled: bool,
    /// The entry node wants its blocked request to end.
    pub unblock: Option<Unblock>,
}

#[derive(Default)]
struct Stream {
    input: Buffer,
    window: Window,
    token: Option<u64>,
    has_ended: bool,
    is_cancelled: bool,
    unblock: Option<Unblock>,
    /// It is in [`Streams::changed`].
    is_changed: bool,
    /// It is in [`Streams::stalled`].
    is_stalled: bool,
}

impl Stream {
    fn note_change(&mut self, id: StreamId, changed: &mut VecDeque<StreamId>) {
        if !std::mem::replace(&mut self.is_changed, true) {
            changed.push_back(id);
        }
    }
}

/// The streams of one trunk.
#[derive(Default)]
pub struct Streams {
    decoder: Decoder,
    output: Buffer,
    streams: HashMap<StreamId, Stream, FxBuildHasher>,
    /// Streams that nobody serves yet.
    opened: VecDeque<StreamId>,
    /// Streams to be reported, in the order in which their bytes came.
    changed: VecDeque<StreamId>,
    /// Streams that found the trunk's output full.
    stalled: Vec<StreamId>,
}

impl Streams {
    /// A trunk whose first frame follows `handshake`, the replies that the connection has yet to send.
    pub fn after(handshake: &[u8]) -> Streams {
        let mut streams = Streams::default();
        streams.output.end().extend_from_slice(handshake);
        streams
    }

    /// Takes bytes from the entry node.
    ///
    /// # Errors
    /// The trunk must be closed.
    pub fn receive(&mut self, mut bytes: &[u8]) -> Result<(), TrunkError> {
        while let Some((id, frame)) = self.decoder.next(&mut bytes)? {
            match frame {
                Frame::Open => self.open(id)?,
                Frame::Ping => Frame::Pong.encode(id, &mut self.output),
                _ => self.take(id, frame)?,
            }
        }
        if self.unsent().len() > OVERDUE_BYTES_MAX {
            return Err(TrunkError("it does not read"));
        }
        Ok(())
    }

    fn open(&mut self, id: StreamId) -> Result<(), TrunkError> {
        // The entry node does not count the streams that it has closed, and that are still being cleaned up here.
        if self.streams.len() >= 2 * STREAMS_MAX || self.streams.contains_key(&id) {
            return Err(TrunkError("it opens too many streams, or one twice"));
        }
        self.streams.insert(id, Stream::default());
        self.opened.push_back(id);
        Ok(())
    }

    fn take(&mut self, id: StreamId, frame: Frame<'_>) -> Result<(), TrunkError> {
        // Frames may cross the one with which this side closed the stream.
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
        match frame {
            Frame::Data(bytes) => {
                stream.window.receive(bytes.len())?;
                stream.input.end().extend_from_slice(bytes);
            }
            Frame::Credit(bytes) => stream.window.add_credit(bytes)?,
            Frame::End => stream.has_ended = true,
            Frame::Close => stream.is_cancelled = true,
            Frame::Unblock(how) => stream.unblock = Some(how),
            Frame::Open | Frame::Ping | Frame::Pong => {
                return Err(TrunkError("a frame is out of place"));
            }
        }
        stream.note_change(id, &mut self.changed);
        Ok(())
    }

    /// The next stream that needs a client.
    pub fn accept(&mut self) -> Option<StreamId> {
        self.opened.pop_front()
    }

    /// Has a stream reported once now, and then after each change.
    pub fn watch(&mut self, id: StreamId, token: u64) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.token = Some(token);
            stream.note_change(id, &mut self.changed);
        }
    }

    /// Whether [`Streams::accept`] or [`Streams::poll`] may have something.
    pub fn has_news(&self) -> bool {
        !self.opened.is_empty() || !self.changed.is_empty()
    }

    /// The next watched stream that has changed.
    pub fn poll(&mut self) -> Option<Readiness> {
        loop {
            let Some(stream) = self.streams.get_mut(&self.changed.pop_front()?) else { continue };
            stream.is_changed = false;
            let Some(token) = stream.token else { continue };
            return Some(Readiness {
                token,
                has_input: !stream.input.bytes().is_empty(),
                has_ended: stream.has_ended,
                has_room: stream.window.has_credit() && !stream.is_stalled,
                is_cancelled: stream.is_cancelled,
                unblock: stream.unblock.take(),
            });
        }
    }

    /// Whether bytes of a stream wait to be read.
    pub fn has_input(&self, id: StreamId) -> bool {
        self.streams.get(&id).is_some_and(|stream| !stream.input.bytes().is_empty())
    }

    /// Moves bytes of a stream to `buffer`, and returns their number; `None` at its end.
    pub fn read(&mut self, id: StreamId, buffer: &mut [u8]) -> Option<usize> {
        let stream = self.streams.get_mut(&id).filter(|stream| !stream.is_cancelled)?;
        let count = buffer.len().min(stream.input.bytes().len());
        if count == 0 {
            return (!stream.has_ended).then_some(0);
        }
        buffer.get_mut(..count)?.copy_from_slice(stream.input.bytes().get(..count)?);
        stream.input.consume(count, STREAM_KEPT_BYTES);
        let unread = stream.input.bytes().len();
        if stream.window.is_due(unread) {
            stream.window.grant(id, unread, &mut self.output);
        }
        Some(count)
    }

    /// Sends as many of `bytes` as the stream and the trunk take, and returns their number; `None` if the stream is cancelled.
    pub fn write(&mut self, id: StreamId, bytes: &[u8]) -> Option<usize> {
        let is_full = self.is_full();
        let stream = self.streams.get_mut(&id).filter(|stream| !stream.is_cancelled)?;
        if !is_full {
            return Some(stream.window.send(id, bytes, &mut self.output));
        }
        if !std::mem::replace(&mut stream.is_stalled, true) {
            self.stalled.push(id);
        }
        Some(0)
    }

    /// Ends a stream after what was written to it.
    pub fn close(&mut self, id: StreamId) {
        if self.streams.remove(&id).is_some_and(|stream| !stream.is_cancelled) {
            Frame::Close.encode(id, &mut self.output);
        }
    }

    /// The connection is gone.
    pub fn cancel_all(&mut self) {
        for id in self.opened.drain(..) {
            self.streams.remove(&id);
        }
        for (id, stream) in &mut self.streams {
            stream.is_cancelled = true;
            stream.note_change(*id, &mut self.changed);
        }
    }

    /// Whether the trunk takes no data until some of its output is sent.
    pub fn is_full(&self) -> bool {
        self.unsent().len() >= UNSENT_BYTES_MAX
    }

    /// The bytes that wait to be sent.
    pub fn unsent(&self) -> &[u8] {
        self.output.bytes()
    }

    /// So many of them have been sent.
    pub fn note_sent(&mut self, count: usize) {
        self.output.consume(count, TRUNK_KEPT_BYTES);
        if self.is_full() {
            return;
        }
        for id in self.stalled.drain(..) {
            if let Some(stream) = self.streams.get_mut(&id) {
                stream.is_stalled = false;
                stream.note_change(id, &mut self.changed);
            }
        }
    }
}
