//! The socket of a link: frames in and out, with a limit on how long the peer may be silent. An end that is busy sends
//! keep-alives from a second thread, so silence means that the peer or the network is gone.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use larder_base::bytes::Exactly;
use larder_net::{ReadOutcome, Stream, Until, WriteOutcome};
use larder_regions::link::{Frames, LinkError, Message, put_frame};
use parking_lot::Mutex;

use crate::system::clock::Instant;

/// How long a peer may take to answer while a link starts.
pub const HANDSHAKE: Duration = Duration::from_secs(3);
/// An end that has sent nothing for this long sends a keep-alive.
const KEEP_ALIVE: Duration = Duration::from_millis(500);
/// How long a peer may neither take nor send any bytes.
const BLOCKED: Duration = Duration::from_secs(10);
/// The room that an idle buffer keeps.
pub const KEPT_BYTES: usize = 128 << 10;
/// The answers that may pile up while a write is blocked. They are lists of at most a few rounds of a comparison.
const UNREAD_BYTES_MAX: usize = 1 << 30;

/// One end of a link's connection.
pub struct Wire<'c> {
    stream: &'c Stream,
    frames: Frames,
    input: Box<[u8]>,
    output: Arc<Mutex<Output>>,
    /// When the peer last sent bytes, or took bytes that had to wait.
    heard: Instant,
    /// The bytes sent since they were last counted.
    pub sent: u64,
    /// The bytes received since they were last counted.
    pub received: u64,
}

/// The bytes that the socket has not taken yet.
struct Output {
    bytes: Vec<u8>,
    taken: usize,
    /// When the socket last took any.
    moved: Instant,
    /// Why a keep-alive could not be sent.
    failure: Option<LinkError>,
}

impl Output {
    /// Writes what the socket takes without waiting, and returns how much that was.
    fn write(&mut self, stream: &Stream) -> Result<usize, LinkError> {
        let count = match stream.write(self.bytes.exactly(self.taken..)) {
            WriteOutcome::Bytes(0) => return Ok(0),
            WriteOutcome::Bytes(count) => count,
            WriteOutcome::Failed(error) => return Err(lost(&error)),
        };
        (self.taken, self.moved) = (self.taken + count, Instant::now());
        if self.taken == self.bytes.len() {
            self.taken = 0;
            self.bytes.clear();
            self.bytes.shrink_to(KEPT_BYTES);
        }
        Ok(count)
    }

    fn keep_alive(&mut self, stream: &Stream) {
        if self.bytes.is_empty() && self.moved.elapsed() >= KEEP_ALIVE {
            put_frame(&mut self.bytes, &[]);
        }
        if !self.bytes.is_empty() && self.failure.is_none() {
            self.failure = self.write(stream).err();
        }
    }
}

impl<'c> Wire<'c> {
    /// `early` is what has been read from the stream already.
    pub fn new(stream: &'c Stream, early: &[u8]) -> Wire<'c> {
        let (mut frames, input) = (Frames::default(), vec![0; 64 << 10].into());
        frames.push(early);
        let heard = Instant::now();
        let output = Output { bytes: Vec::new(), taken: 0, moved: heard, failure: None };
        let output = Arc::new(Mutex::new(output));
        Wire { stream, frames, input, output, heard, sent: 0, received: 0 }
    }

    /// Runs `work`, and meanwhile sends an empty frame whenever nothing else is sent.
    pub fn keeping_alive<R>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<R, LinkError>,
    ) -> Result<R, LinkError> {
        let (stream, output) = (self.stream, Arc::clone(&self.output));
        std::thread::scope(|scope| {
            let (_running, ended) = channel::<()>();
            let thread = std::thread::Builder::new().name("region-alive".to_owned());
            let begun = thread.spawn_scoped(scope, move || {
                while ended.recv_timeout(KEEP_ALIVE) == Err(RecvTimeoutError::Timeout) {
                    output.lock().keep_alive(stream);
                }
            });
            begun.map_err(|error| LinkError(format!("no thread: {error}")))?;
            work(self)
        })
    }

    /// Whether a keep-alive has found the connection closed.
    pub fn is_lost(&self) -> bool {
        self.output.lock().failure.is_some()
    }

    /// Sends encoded messages as one frame, and clears them.
    pub fn send(&mut self, messages: &mut Vec<u8>) -> Result<(), LinkError> {
        self.send_while(messages, || Ok(()))
    }

    /// The same, but while the peer takes no data, the wait ends as soon as `check` fails.
    pub fn send_while(
        &mut self,
        messages: &mut Vec<u8>,
        check: impl FnMut() -> Result<(), LinkError>,
    ) -> Result<(), LinkError> {
        if messages.is_empty() {
            return Ok(());
        }
        put_frame(&mut self.output.lock().bytes, messages);
        messages.clear();
        messages.shrink_to(KEPT_BYTES);
        self.flush(check)
    }

    /// Sends one message.
    pub fn send_message(&mut self, message: &Message<'_>) -> Result<(), LinkError> {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        self.send(&mut bytes)
    }

    /// Sends bytes as they are.
    pub fn send_raw(&mut self, bytes: &[u8]) -> Result<(), LinkError> {
        self.output.lock().bytes.extend_from_slice(bytes);
        self.flush(|| Ok(()))
    }

    fn flush(&mut self, mut check: impl FnMut() -> Result<(), LinkError>) -> Result<(), LinkError> {
        let (mut blocked, mut unread) = (None::<Instant>, 0);
        let output = Arc::clone(&self.output);
        let mut output = output.lock();
        while !output.bytes.is_empty() {
            let count = output.write(self.stream)?;
            self.sent += count as u64;
            if count > 0 {
                if blocked.take().is_some() {
                    self.heard = Instant::now();
                }
                continue;
            }
            // The peer may be blocked too, on its answers.
            if unread < UNREAD_BYTES_MAX {
                unread += self.read()?;
            }
            if self.heard.max(*blocked.get_or_insert_with(Instant::now)).elapsed() > BLOCKED {
                return Err(LinkError::new("the peer takes no data"));
            }
            check()?;
            self.stream.wait(Until::Writable, Duration::from_millis(10));
        }
        Ok(())
    }

    /// The encoded messages of the next frame, if it has arrived.
    pub fn receive(&mut self) -> Result<Option<Vec<u8>>, LinkError> {
        loop {
            let frame = self.frames.take()?;
            if frame.is_some() || self.read()? == 0 {
                return Ok(frame);
            }
        }
    }

    /// Waits for the next frame, unless the peer stays silent for `limit`.
    pub fn expect(&mut self, limit: Duration) -> Result<Vec<u8>, LinkError> {
        loop {
            if let Some(frame) = self.receive()? {
                return Ok(frame);
            }
            self.check_silence(limit)?;
            self.wait(limit);
        }
    }

    /// Fails if the peer has been silent for `limit`.
    pub fn check_silence(&self, limit: Duration) -> Result<(), LinkError> {
        match self.heard.elapsed() >= limit {
            true => Err(LinkError(format!("no answer for {} seconds", limit.as_secs()))),
            false => Ok(()),
        }
    }

    /// Sleeps until input arrives.
    pub fn wait(&self, at_most: Duration) {
        self.stream.wait(Until::Readable, at_most);
    }

    fn read(&mut self) -> Result<usize, LinkError> {
        match self.stream.read(&mut self.input) {
            ReadOutcome::Bytes(count) => {
                self.frames.push(self.input.exactly(..count));
                self.heard = Instant::now();
                self.received += count as u64;
                Ok(count)
            }
            ReadOutcome::WouldBlock => Ok(0),
            ReadOutcome::Closed => Err(LinkError::new("the peer closed the connection")),
            ReadOutcome::Failed(error) => Err(lost(&error)),
        }
    }
}

/// The error for a read or write that failed.
pub fn lost(error: &std::io::Error) -> LinkError {
    LinkError(format!("the connection was lost: {error}"))
}
