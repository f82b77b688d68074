//! Receives into the uninitialised end of a buffer. The safe call for that cannot limit the length of one read.
#![allow(unsafe_code)]

use std::os::fd::AsFd;

use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

/// Appends up to `most` bytes within the buffer's capacity, and returns their number.
pub(crate) fn receive(
    socket: impl AsFd,
    buffer: &mut Vec<u8>,
    most: usize,
) -> Result<usize, Errno> {
    let room = buffer.spare_capacity_mut();
    let room = room.split_at_mut(most.min(room.len())).0;
    let ((filled, _), _) = recv(socket, room, RecvFlags::empty())?;
    let count = filled.len();
    // SAFETY: the call has initialised so many bytes at the start of the spare capacity.
    unsafe { buffer.set_len(buffer.len() + count) };
    Ok(count)
}
