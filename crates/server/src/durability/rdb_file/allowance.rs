//! A bound on the bytes that the threads of a save or a load hold together, so that many threads need little more memory than one.

use parking_lot::{Condvar, Mutex};

/// A single holder may exceed this, so that values of any size get through.
const BYTES_MAX: usize = 16 << 20;

/// The bytes that are held.
#[derive(Default)]
pub(super) struct Allowance {
    held: Mutex<usize>,
    bell: Condvar,
}

/// A part of the allowance, until it is dropped.
pub(super) struct Permit<'a> {
    allowance: &'a Allowance,
    bytes: usize,
}

impl Allowance {
    /// Waits until so many bytes are free. The caller holds no other permit and no slot.
    pub fn take(&self, bytes: usize) -> Permit<'_> {
        let mut held = self.held.lock();
        self.bell.wait_while(&mut held, |held| *held > 0 && *held + bytes > BYTES_MAX);
        *held += bytes;
        Permit { allowance: self, bytes }
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        *self.allowance.held.lock() -= self.bytes;
        self.allowance.bell.notify_all();
    }
}
