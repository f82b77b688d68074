//! Sets `SO_RCVLOWAT`, for which no library of ours has a safe call.
#![allow(unsafe_code)]

use std::os::fd::{AsRawFd, BorrowedFd};

/// Returns whether the system has accepted it.
pub(crate) fn set(socket: BorrowedFd<'_>, bytes: u16) -> bool {
    const LENGTH: libc::socklen_t = libc::c_int::BITS / 8;
    let value = libc::c_int::from(bytes);
    let (level, name) = (libc::SOL_SOCKET, libc::SO_RCVLOWAT);
    // SAFETY: the descriptor is open, and the pointer and the length describe an integer that outlives the call.
    unsafe {
        libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const value).cast(), LENGTH) == 0
    }
}
