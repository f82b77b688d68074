//! The socket of a link: frames in and out, with a limit on how long the peer may be silent.

use std::time::{Duration, Instant};

use larder_net::{ReadOutcome, Stream, Until, WriteOutcome};
use larder_regions::link::{Frames, LinkError, Message, put_frame};

/// How long a peer may take to answer while a link starts.
pub const HANDSHAKE: Duration = Duration::from_secs(3);
/// How long a peer may refuse to take any bytes.
const BLOCKED: Duration = Duration::from_secs(10);
/// The room that an idle buffer keeps.
pub const KEPT_BYTES: usize = 1 << 20;
/// The answers that may pile up while a write is blocked. They are lists of at most a few rounds of a comparison.
const UNREAD_BYTES_MAX: usize = 1 << 30;

/// One end of a link's connection.
pub struct Wire<'c> {
    stream: &'c Stream,
    frames: Frames,
    input: Box<[u8]>,
    output: Vec<u8>,
    /// When the peer last sent bytes, or took bytes that had to wait.
    heard: Instant,
    /// The bytes sent and received since they were last counted.
    pub traffic: [u64; 2],
}

impl<'c> Wire<'c> {
    /// `early` is what has been read from the stream already.
    pub fn new(stream: &'c Stream, early: &[u8]) -> Wire<'c> {
        let (mut frames, input) = (Frames::default(), vec![0; 64 << 10].into());
        frames.push(early);
        Wire { stream, frames, input, output: Vec::new(), heard: Instant::now(), traffic: [0; 2] }
    }

    /// Sends encoded messages as one frame, and clears them.
    pub fn send(&mut self, messages: &mut Vec<u8>) -> Result<(), LinkError> {
        if messages.is_empty() {
            return Ok(());
        }
        let mut output = std::mem::take(&mut self.output);
        put_frame(&mut output, messages);
        let sent = self.send_raw(&output);
        for buffer in [messages, &mut output] {
            buffer.clear();
            buffer.shrink_to(KEPT_BYTES);
        }
        self.output = output;
        sent
    }

    /// Sends one message.
    pub fn send_message(&mut self, message: &Message<'_>) -> Result<(), LinkError> {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        self.send(&mut bytes)
    }

    /// Sends bytes as they are.
    pub fn send_raw(&mut self, mut bytes: &[u8]) -> Result<(), LinkError> {
        let (mut blocked, mut unread) = (None::<Instant>, 0);
        self.traffic[0] += bytes.len() as u64;
        while !bytes.is_empty() {
            match self.stream.write(bytes) {
                WriteOutcome::Bytes(0) => {
                    if blocked.get_or_insert_with(Instant::now).elapsed() > BLOCKED {
                        return Err(LinkError::new("the peer takes no data"));
                    }
                    // The peer may be blocked too, on its answers.
                    if unread < UNREAD_BYTES_MAX {
                        unread += self.read()?;
                    }
                    self.stream.wait(Until::Writable, Duration::from_millis(10));
                }
                WriteOutcome::Bytes(count) => {
                    bytes = bytes.get(count..).unwrap_or_default();
                    if blocked.take().is_some() {
                        self.heard = Instant::now();
                    }
                }
                WriteOutcome::Failed(error) => return Err(lost(&error)),
            }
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
                self.frames.push(self.input.get(..count).unwrap_or_default());
                self.heard = Instant::now();
                self.traffic[1] += count as u64;
                Ok(count)
            }
            ReadOutcome::WouldBlock => Ok(0),
            ReadOutcome::Closed => Err(LinkError::new("the peer closed the connection")),
            ReadOutcome::Failed(error) => Err(lost(&error)),
        }
    }
}

fn lost(error: &std::io::Error) -> LinkError {
    LinkError(format!("the connection was lost: {error}"))
}
