//! Wakes the workers that the calling thread has posted messages to. An event loop does this after each turn, so the cost of a
//! turn does not grow with the number of workers.

use std::cell::Cell;

use super::Node;

const BITS: usize = u64::BITS as usize;

thread_local! {
    /// A bit for each recipient since the last wake-up. Workers beyond the 64th share the bits.
    static RECIPIENTS: Cell<u64> = const { Cell::new(0) };
}

/// Notes that this thread posts a message to a worker.
#[inline]
pub(super) fn note_recipient(worker: usize) {
    RECIPIENTS.set(RECIPIENTS.get() | 1 << (worker % BITS));
}

impl Node {
    /// Wakes the recipients of this thread's messages, and throttles writes if the messages pile up. The caller holds no slot.
    #[inline]
    pub fn wake_recipients(&self) {
        let (mut left, mut most_bytes) = (RECIPIENTS.take(), 0);
        while left != 0 {
            let recipients = self.workers.iter().skip(left.trailing_zeros() as usize).step_by(BITS);
            for worker in recipients.filter(|worker| !worker.mailbox.is_empty()) {
                most_bytes = most_bytes.max(worker.mail_bytes());
                worker.mailbox.wake();
            }
            left &= left - 1;
        }
        if most_bytes > 0 && self.is_too_much_mail(most_bytes * self.workers.len()) {
            self.review_budget();
        }
    }
}
