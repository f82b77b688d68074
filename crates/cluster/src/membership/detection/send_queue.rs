//! Frames that wait to be written to one link: control frames overtake published messages, and both are bounded.

use std::collections::VecDeque;

use larder_base::limits::{KIB, MIB};

use crate::membership::action::{Frame, Lane};

/// Most bytes of control frames that wait on one link. A peer that leaves so many unread is not alive.
pub const CONTROL_BYTES_MAX: usize = 16 * MIB;
/// Short messages are written together up to this: a system call for each would take longer than all else.
const JOINED_BYTES_MAX: usize = 32 * KIB;

/// The send queue of one link.
///
/// Push each [`Action::Send`](crate::membership::Action::Send). While the socket takes bytes, write [`SendQueue::front`] and tell how
/// much was taken. If `push` fails, close the link and report [`Event::Overflowed`](crate::membership::Event::Overflowed): the core connects again.
#[derive(Clone, Debug)]
pub struct SendQueue {
    control: VecDeque<Frame>,
    messages: VecDeque<Frame>,
    /// The frame that was begun, and how many of its bytes are written.
    current: Option<(Frame, usize)>,
    control_bytes: usize,
    message_bytes: usize,
    message_bytes_max: usize,
}

/// The queue is full: the peer reads too slowly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the peer reads too slowly")]
pub struct QueueFull;

impl SendQueue {
    /// An empty queue that holds at most so many bytes of published messages (`cluster-link-sendbuf-limit`; 0 means the
    /// default of 256 MiB, since nothing here is unbounded). One message always finds room.
    #[must_use]
    pub fn new(message_bytes_max: usize) -> SendQueue {
        let mut queue = SendQueue {
            control: VecDeque::new(),
            messages: VecDeque::new(),
            current: None,
            control_bytes: 0,
            message_bytes: 0,
            message_bytes_max,
        };
        // An empty queue is within any limit.
        let _ = queue.limit(message_bytes_max);
        queue
    }

    /// Sets another limit, as for [`SendQueue::new`].
    ///
    /// # Errors
    /// More waits already.
    pub fn limit(&mut self, message_bytes_max: usize) -> Result<(), QueueFull> {
        self.message_bytes_max = if message_bytes_max == 0 { 256 * MIB } else { message_bytes_max };
        // One message always finds room.
        let several = self.messages.len() > 1;
        let full = several && self.message_bytes > self.message_bytes_max;
        if full { Err(QueueFull) } else { Ok(()) }
    }

    /// Whether [`SendQueue::push`] would take this frame.
    #[must_use]
    pub fn has_room(&self, frame: &Frame) -> bool {
        let (waiting, max) = match frame.lane {
            Lane::Control => (self.control_bytes, CONTROL_BYTES_MAX),
            Lane::Messages => (self.message_bytes, self.message_bytes_max),
        };
        waiting == 0 || waiting.saturating_add(frame.bytes.len()) <= max
    }

    /// Adds a frame.
    pub fn push(&mut self, frame: Frame) -> Result<(), QueueFull> {
        if !self.has_room(&frame) {
            return Err(QueueFull);
        }
        let (queue, waiting) = match frame.lane {
            Lane::Control => (&mut self.control, &mut self.control_bytes),
            Lane::Messages => (&mut self.messages, &mut self.message_bytes),
        };
        *waiting += frame.bytes.len();
        queue.push_back(frame);
        Ok(())
    }

    /// The bytes to write next; `None` if all is written.
    pub fn front(&mut self) -> Option<&[u8]> {
        if self.current.is_none() {
            let frame = self.control.pop_front().or_else(|| self.next_messages())?;
            self.current = Some((frame, 0));
        }
        let (frame, written) = self.current.as_ref()?;
        frame.bytes.get(*written..)
    }

    /// The next message, with the short ones behind it.
    fn next_messages(&mut self) -> Option<Frame> {
        let mut bytes = 0;
        let fits = |frame: &&Frame| {
            bytes += frame.bytes.len();
            bytes <= JOINED_BYTES_MAX
        };
        let count = self.messages.iter().take_while(fits).count();
        if count < 2 {
            return self.messages.pop_front();
        }
        let mut joined = Vec::with_capacity(bytes.min(JOINED_BYTES_MAX));
        self.messages.drain(..count).for_each(|frame| joined.extend_from_slice(&frame.bytes));
        Some(Frame { bytes: joined.into(), lane: Lane::Messages })
    }

    /// The socket took so many bytes of [`SendQueue::front`].
    pub fn advance(&mut self, bytes: usize) {
        let Some((frame, written)) = &mut self.current else { return };
        *written += bytes;
        let len = frame.bytes.len();
        if *written < len {
            return;
        }
        match frame.lane {
            Lane::Control => self.control_bytes = self.control_bytes.saturating_sub(len),
            Lane::Messages => self.message_bytes = self.message_bytes.saturating_sub(len),
        }
        self.current = None;
    }

    /// Bytes of the frames that wait, the one that was begun included (CLUSTER LINKS shows them).
    #[must_use]
    pub const fn len(&self) -> usize {
        self.control_bytes + self.message_bytes
    }

    /// Whether all is written.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(lane: Lane, byte: u8, len: usize) -> Frame {
        Frame { bytes: vec![byte; len].into(), lane }
    }

    #[test]
    fn control_frames_overtake_messages_but_never_cut_one() {
        let mut queue = SendQueue::new(0);
        queue.push(frame(Lane::Messages, 1, 4)).unwrap();
        assert_eq!(queue.front(), Some(&[1u8; 4][..]));
        queue.push(frame(Lane::Messages, 2, 4)).unwrap();
        queue.advance(1);
        queue.push(frame(Lane::Control, 3, 4)).unwrap();
        let mut written = Vec::new();
        while let Some(bytes) = queue.front() {
            written.push(bytes[0]);
            queue.advance(1);
        }
        assert_eq!(written, [1, 1, 1, 3, 3, 3, 3, 2, 2, 2, 2]);
        assert!(queue.is_empty());
    }

    #[test]
    fn short_messages_are_written_together() {
        let mut queue = SendQueue::new(0);
        for (byte, len) in [(1, 2), (2, 1), (3, JOINED_BYTES_MAX), (4, 1)] {
            queue.push(frame(Lane::Messages, byte, len)).unwrap();
        }
        for wanted in [vec![1, 1, 2], vec![3; JOINED_BYTES_MAX], vec![4]] {
            assert_eq!(queue.front(), Some(&wanted[..]));
            queue.advance(wanted.len());
        }
        assert!(queue.is_empty());
    }

    #[test]
    fn a_full_queue_refuses_but_takes_one_frame_of_any_size() {
        let mut queue = SendQueue::new(10);
        queue.push(frame(Lane::Messages, 1, 100)).unwrap();
        assert_eq!(queue.push(frame(Lane::Messages, 1, 1)), Err(QueueFull));
        queue.push(frame(Lane::Control, 1, 1)).unwrap();
        assert_eq!(queue.len(), 101);
    }
}
