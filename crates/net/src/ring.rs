//! Reads or writes many sockets with one system call, through io_uring. No operation waits for its socket, and all have ended
//! when a call returns. So they run in their order, and behave like the calls of [`Stream`].

#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsFd, AsRawFd};

use io_uring::{IoUring, opcode, squeue, types};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};

use crate::stream::{outcome_of_read, outcome_of_write};
use crate::{ReadOutcome, Stream, WriteOutcome, socket};

const ENTRIES: u32 = 64;

/// A queue for operations on sockets without TLS.
pub struct Ring {
    queues: IoUring,
    operations: Vec<squeue::Entry>,
}

impl Ring {
    /// The most operations in one call.
    pub const CAPACITY: usize = ENTRIES as usize;

    /// Creates the queue.
    ///
    /// # Errors
    /// If Linux is older than 5.18, or if it or a container forbids io_uring.
    pub fn new() -> io::Result<Ring> {
        let queues: IoUring = IoUring::builder().setup_submit_all().build(ENTRIES)?;
        // A seccomp filter may allow one system call and forbid the other.
        queues.submit()?;
        Ok(Ring { queues, operations: Vec::new() })
    }

    /// Reads each stream into its buffer, and returns the outcomes in the same order.
    pub fn read<'a>(
        &mut self,
        reads: &mut dyn Iterator<Item = (&'a Stream, &'a mut [u8])>,
    ) -> impl Iterator<Item = ReadOutcome> + use<> {
        let flags = RecvFlags::DONTWAIT.bits().cast_signed();
        let operations = reads.map(|(stream, buffer)| {
            let len = length(buffer);
            opcode::Recv::new(descriptor(stream), buffer.as_mut_ptr(), len).flags(flags).build()
        });
        // SAFETY: the streams and the buffers are borrowed for longer than this call, the buffers exclusively.
        let results = unsafe { self.run(operations) };
        results.map(|code| outcome_of_read(decode(code).map(|count| ((), count))))
    }

    /// Writes to each stream as many of its bytes as fit, and returns the outcomes in the same order.
    pub fn write<'a>(
        &mut self,
        writes: &mut dyn Iterator<Item = (&'a Stream, &'a [u8])>,
    ) -> impl Iterator<Item = WriteOutcome> + use<> {
        let flags = (socket::SEND | SendFlags::DONTWAIT).bits().cast_signed();
        let operations = writes.map(|(stream, bytes)| {
            opcode::Send::new(descriptor(stream), bytes.as_ptr(), length(bytes))
                .flags(flags)
                .build()
        });
        // SAFETY: the streams and the bytes are borrowed for longer than this call.
        let results = unsafe { self.run(operations) };
        results.map(|code| outcome_of_write(decode(code)))
    }

    /// Submits the operations, and returns the kernel's result for each.
    ///
    /// # Safety
    /// Their descriptors and buffers must stay valid until the call returns.
    unsafe fn run(
        &mut self,
        operations: impl Iterator<Item = squeue::Entry>,
    ) -> std::iter::Take<std::array::IntoIter<i32, { Ring::CAPACITY }>> {
        // They are collected first, so that a panic in the iterator leaves nothing in the kernel's queue.
        self.operations.clear();
        self.operations.extend(operations.zip(0..).map(|(it, number)| it.user_data(number)));
        // SAFETY: the loop below ends only when the kernel has completed all operations.
        let pushed = unsafe { self.queues.submission().push_multiple(&self.operations) };
        assert!(pushed.is_ok(), "callers keep to the ring's capacity");
        let (mut results, mut pending) = ([0; Ring::CAPACITY], self.operations.len());
        while pending > 0 {
            if let Err(error) = self.queues.submit_and_wait(pending)
                && !matches!(
                    Errno::from_io_error(&error),
                    Some(Errno::INTR | Errno::AGAIN | Errno::NOMEM)
                )
            {
                // Unwinding would free buffers that the queue still points to.
                eprintln!("io_uring has failed: {error}. Start the server with 'io-uring no'.");
                std::process::abort();
            }
            for completion in self.queues.completion() {
                let number = usize::try_from(completion.user_data()).ok();
                let Some(result) = number.and_then(|number| results.get_mut(number)) else {
                    unreachable!("the kernel returns the numbers that it was given")
                };
                *result = completion.result();
                pending -= 1;
            }
        }
        results.into_iter().take(self.operations.len())
    }
}

fn descriptor(stream: &Stream) -> types::Fd {
    assert!(!stream.is_tls(), "the ring would bypass TLS");
    types::Fd(stream.as_fd().as_raw_fd())
}

/// Any transfer may be partial, so a huge buffer is offered in part.
fn length(buffer: &[u8]) -> u32 {
    i32::try_from(buffer.len()).unwrap_or(i32::MAX).cast_unsigned()
}

#[inline]
fn decode(code: i32) -> Result<usize, Errno> {
    usize::try_from(code).map_err(|_| Errno::from_raw_os_error(-code))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::PeerAddr;

    fn pair() -> [Stream; 2] {
        <[UnixStream; 2]>::from(UnixStream::pair().unwrap()).map(|socket| {
            socket.set_nonblocking(true).unwrap();
            Stream::new(socket.into(), PeerAddr::Unix(String::new()), String::new())
        })
    }

    #[test]
    fn each_socket_has_its_own_outcome_and_none_is_waited_for() {
        let Ok(mut ring) = Ring::new() else { return eprintln!("this system refuses io_uring") };
        let [[closed, gone], [full, _idle], [open, peer]] = [pair(), pair(), pair()];
        gone.shutdown();
        let large = vec![0; 16 << 20];
        let writes = [(&closed, &b"a"[..]), (&full, &large), (&full, &large), (&peer, b"text")];
        let written: Vec<_> = ring.write(&mut writes.into_iter()).collect();
        use WriteOutcome::{Bytes, Failed};
        assert!(
            matches!(written[..], [Failed(_), Bytes(1..0x100_0000), Bytes(0), Bytes(4)]),
            "{written:?}"
        );

        let mut buffer = [0; 12];
        let reads = [&closed, &full, &open].into_iter().zip(buffer.chunks_mut(4));
        let read: Vec<_> = ring.read(&mut { reads }).collect();
        use ReadOutcome::{Closed, WouldBlock};
        assert!(matches!(read[..], [Closed, WouldBlock, ReadOutcome::Bytes(4)]), "{read:?}");
        assert_eq!(&buffer[8..], b"text");
    }
}
