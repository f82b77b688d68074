//! The owner's end of a trunk. To the worker that serves it, each stream behaves like a non-blocking socket.

mod lanes;
mod stopping;

use std::collections::{HashMap, VecDeque};

use larder_base::time::Millis;
use larder_cluster::NodeId;
use rustc_hash::FxBuildHasher;

use self::stopping::{OfProxy, Stopped};
use super::pings::Pings;
use super::scripts::Sources;
use super::{
    Decoder, Frame, STREAMS_MAX, Step, StreamId, TRUNK_KEPT_BYTES, TrunkError, UNSENT_BYTES_MAX,
    Unblock, Window,
};
use crate::buffer::Buffer;

/// Data stops at [`UNSENT_BYTES_MAX`], so only a peer that asks for answers without reading them gets this far.
const OVERDUE_BYTES_MAX: usize = 32 << 20;

/// The entry node holds a reply until it is whole. So only this many streams are in the middle of a long one at a time.
const UNFINISHED_MAX: usize = 16;
/// Less output than this never waits for that.
const LONG_BYTES_MIN: usize = 32 << 10;

/// The capacity that the empty input of a stream keeps.
const INPUT_KEPT_BYTES: usize = 256;
/// About what an idle stream takes beside its client.
pub const STREAM_BYTES: usize = 2 * size_of::<Stream>() + INPUT_KEPT_BYTES;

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
    /// The proxy wants it stopped: [`Step::Ask`] or [`Step::Insist`].
    pub wish: Option<Step>,
    /// [`Streams::take_lane_news`] has something.
    pub has_lane_news: bool,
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
    /// It is in [`Streams::stalled`] or [`Streams::deferred`].
    is_stalled: bool,
    /// It is in [`Streams::withheld`].
    is_withheld: bool,
    /// The proxy has said that its client has timed out.
    has_given_up: bool,
    /// The proxy wants no more replies.
    is_deaf: bool,
    is_lane: bool,
    is_probed: bool,
    /// The nodes that its client has written to on lanes, if it has used any since the last look.
    activity: Option<Vec<NodeId>>,
    opening: Option<Box<(Vec<u8>, Sources)>>,
    wish: Option<Step>,
    /// See [`Streams::pause`].
    is_paused: bool,
    stopped: Option<Box<Stopped>>,
}

impl Stream {
    fn has_input(&self) -> bool {
        !self.input.bytes().is_empty() && !self.hides_input()
    }

    fn hides_input(&self) -> bool {
        self.is_withheld || self.is_paused && !self.has_ended
    }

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
    /// Streams whose last write was longer than their credit.
    unfinished: Vec<StreamId>,
    /// Streams that wait to become one of those.
    deferred: VecDeque<StreamId>,
    /// Streams whose input may be stale, and waits for a pong.
    withheld: Vec<StreamId>,
    /// The pings to the entry node.
    pub pings: Pings,
    proxy: Option<OfProxy>,
}

impl Streams {
    /// A trunk whose first frame follows `handshake`, the replies that the connection has yet to send.
    pub fn after(handshake: &[u8]) -> Streams {
        let mut streams = Streams::default();
        streams.output.end().extend_from_slice(handshake);
        streams
    }

    /// Sends a ping, and returns its number.
    pub fn ping(&mut self, now: Millis) -> u64 {
        self.pings.send(now, &mut self.output)
    }

    /// Bytes are about to be received. After a silence, their requests wait until the entry node has said which are given up.
    pub fn note_arrival(&mut self, now: Millis) {
        self.pings.note_arrival(now, &mut self.output);
    }

    fn take_pong(&mut self, ping: u64) {
        self.pings.note_pong(ping);
        if self.pings.may_be_stale() {
            return;
        }
        for id in self.withheld.drain(..) {
            if let Some(stream) = self.streams.get_mut(&id) {
                stream.is_withheld = false;
                stream.note_change(id, &mut self.changed);
            }
        }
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
                Frame::Pong => self.take_pong(id),
                Frame::AnswersPings if self.proxy.is_some() => self.take_greeting(),
                Frame::AnswersPings => Frame::OffersSequence.encode(id, &mut self.output),
                Frame::Move(Step::Confirm) => self.take_confirmation(id)?,
                Frame::Upgrade(round_trip_us) => self.take_upgrade(round_trip_us)?,
                Frame::Scripts => self.take_scripts()?,
                Frame::Lanes(signal) => self.take_signal(id, signal)?,
                _ => self.take(id, frame)?,
            }
        }
        if self.unsent().len() > OVERDUE_BYTES_MAX || self.withheld.len() > 2 * STREAMS_MAX {
            return Err(TrunkError("it does not read"));
        }
        Ok(())
    }

    fn open(&mut self, id: StreamId) -> Result<(), TrunkError> {
        // The entry node does not count the streams that it has closed, and that are still being cleaned up here.
        if self.count() >= 2 * STREAMS_MAX || self.streams.contains_key(&id) {
            return Err(TrunkError("it opens too many streams, or one twice"));
        }
        let attachment = self.decoder.take_attachment();
        let opening =
            self.proxy.as_mut().map(|it| Box::new((attachment, std::mem::take(&mut it.sources))));
        self.streams.insert(id, Stream { opening, ..Stream::default() });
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
                if self.pings.may_be_stale() && !std::mem::replace(&mut stream.is_withheld, true) {
                    self.withheld.push(id);
                }
            }
            Frame::GivenUp if stream.is_withheld => {
                stream.is_cancelled = true;
                Frame::Close.encode(id, &mut self.output);
            }
            Frame::GivenUp => stream.has_given_up = true,
            Frame::Resize(bytes) if self.proxy.is_some() => stream.window.resize(bytes),
            Frame::Deaf if self.proxy.is_some() => stream.is_deaf = true,
            Frame::Credit(bytes) => stream.window.add_credit(bytes)?,
            Frame::End => stream.has_ended = true,
            Frame::Close if stream.stopped.is_some() => {
                self.streams.remove(&id);
                return Ok(());
            }
            Frame::Close => stream.is_cancelled = true,
            Frame::Unblock(how) => stream.unblock = Some(how),
            Frame::Move(step @ (Step::Ask | Step::Insist)) if self.proxy.is_some() => {
                stream.wish = Some(step);
            }
            Frame::Open
            | Frame::Move(_)
            | Frame::Directory
            | Frame::Upgrade(_)
            | Frame::Resize(_)
            | Frame::Deaf
            | Frame::Scripts
            | Frame::Lanes(_)
            | Frame::Ping
            | Frame::Pong
            | Frame::AnswersPings
            | Frame::OffersSequence => {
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
                has_input: stream.has_input(),
                has_ended: stream.has_ended && !stream.is_withheld,
                has_room: stream.window.has_credit() && !stream.is_stalled || stream.is_deaf,
                is_cancelled: stream.is_cancelled,
                unblock: stream.unblock.take(),
                wish: stream.wish.take(),
                has_lane_news: stream.is_probed || stream.activity.is_some(),
            });
        }
    }

    /// The tokens of the watched streams.
    pub fn tokens(&self) -> Vec<u64> {
        self.streams.values().filter_map(|stream| stream.token).collect()
    }

    /// Whether bytes of a stream wait to be read.
    pub fn has_input(&self, id: StreamId) -> bool {
        self.streams.get(&id).is_some_and(Stream::has_input)
    }

    /// Moves bytes of a stream to `buffer`, and returns their number; `None` at its end.
    pub fn read(&mut self, id: StreamId, buffer: &mut [u8]) -> Option<usize> {
        let stream = self.streams.get_mut(&id).filter(|stream| !stream.is_cancelled)?;
        if stream.hides_input() {
            return Some(0);
        }
        let count = buffer.len().min(stream.input.bytes().len());
        if count == 0 {
            return (!stream.has_ended).then_some(0);
        }
        buffer.get_mut(..count)?.copy_from_slice(stream.input.bytes().get(..count)?);
        stream.input.consume(count, INPUT_KEPT_BYTES);
        let unread = stream.input.bytes().len();
        if stream.window.is_due(unread) {
            let read = stream.window.grant(id, unread, &mut self.output);
            self.review_window(id, read);
        }
        Some(count)
    }

    /// Sends as many of `bytes` as the stream and the trunk take, and returns their number; `None` if nobody reads the stream.
    pub fn write(&mut self, id: StreamId, bytes: &[u8]) -> Option<usize> {
        let is_full = self.is_full();
        let stream = self.streams.get_mut(&id).filter(|it| !it.is_cancelled && !it.is_deaf)?;
        let credit = stream.window.credit();
        // A proxy passes each piece on.
        let is_long = bytes.len() > credit.max(LONG_BYTES_MIN) && self.proxy.is_none();
        let begins = is_long && credit > 0 && !self.unfinished.contains(&id);
        if is_full || (begins && self.unfinished.len() >= UNFINISHED_MAX) {
            match std::mem::replace(&mut stream.is_stalled, true) {
                true => {}
                false if is_full => self.stalled.push(id),
                false => self.deferred.push_back(id),
            }
            return Some(0);
        }
        let count = stream.window.send(id, bytes, &mut self.output);
        if count < bytes.len() && stream.window.has_credit() {
            // A wide window is filled in turns with the other streams.
            self.stalled.extend((!std::mem::replace(&mut stream.is_stalled, true)).then_some(id));
        }
        if begins {
            self.unfinished.push(id);
        } else if !is_long && let Some(at) = self.unfinished.iter().position(|it| *it == id) {
            self.unfinished.swap_remove(at);
            self.resume_deferred(1);
        }
        Some(count)
    }

    /// Gives the turn to the streams that wait with a long reply. Call it a few times a second: the clients of those that have
    /// it may have stopped reading. Returns whether any waited.
    pub fn rotate(&mut self) -> bool {
        let has_waiting = self.end_pauses() || !self.deferred.is_empty();
        self.unfinished.clear();
        self.resume_deferred(usize::MAX);
        has_waiting
    }

    fn resume_deferred(&mut self, count: usize) {
        for id in self.deferred.drain(..count.min(self.deferred.len())) {
            if let Some(stream) = self.streams.get_mut(&id) {
                stream.is_stalled = false;
                stream.note_change(id, &mut self.changed);
            }
        }
    }

    /// Ends a stream after what was written to it, unless it is stopped.
    pub fn close(&mut self, id: StreamId) {
        if self.streams.get(&id).is_some_and(|stream| stream.stopped.is_some()) {
            return;
        }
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
        self.return_remains();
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trunk::WINDOW_BYTES;

    #[test]
    fn input_after_a_silence_waits_for_a_fresh_pong() {
        let arrive = |streams: &mut Streams, now, frames: &[(StreamId, Frame<'_>)]| {
            let mut bytes = Buffer::default();
            frames.iter().for_each(|(id, frame)| frame.encode(*id, &mut bytes));
            streams.note_arrival(Millis(now));
            streams.receive(bytes.bytes()).unwrap();
            [1, 2].map(|id| streams.read(id, &mut [0; 8]))
        };
        let (streams, data) = (&mut Streams::default(), [1, 2].map(|id| (id, Frame::Data(b"x"))));
        arrive(streams, 0, &[(1, Frame::Open), (2, Frame::Open)]);
        arrive(streams, 0, &[(0, Frame::AnswersPings)]);
        assert_eq!(arrive(streams, 10_000, &data), [Some(0); 2]);
        assert_eq!(arrive(streams, 15_000, &[(1, Frame::Pong)]), [Some(0); 2]);
        let news = [(1, Frame::GivenUp), (2, Frame::Pong)];
        assert_eq!(arrive(streams, 16_500, &news), [None, Some(1)]);
    }

    #[test]
    fn few_long_replies_are_under_way_and_stalled_ones_lose_their_turn() {
        let (mut streams, long) = (Streams::default(), vec![0; 2 * WINDOW_BYTES]);
        (0..40).for_each(|id| streams.open(id).unwrap());
        let write = |streams: &mut Streams, id, bytes: &[u8]| {
            streams.note_sent(streams.unsent().len());
            streams.write(id, bytes) != Some(0)
        };
        assert_eq!((1..40).filter(|id| write(&mut streams, *id, &long)).count(), UNFINISHED_MAX);
        assert!(write(&mut streams, 0, b"+OK\r\n"));
        assert!(streams.rotate());
        assert_eq!((1..40).filter(|id| write(&mut streams, *id, &long)).count(), UNFINISHED_MAX);
    }
}
