//! What a worker must know of a blocked request in order to withdraw it and run it again.

use larder_base::time::Millis;
use larder_commands::{Args, Flags};
use larder_forward::waiting::Timeout;

use crate::blocking::Waiter;

/// The words of a blocked request, with what is left of its timeout.
pub(super) fn remaining_request(waiter: &Waiter, now: Millis) -> Vec<Vec<u8>> {
    let words: Vec<&[u8]> = waiter.args.iter().map(Vec::as_slice).collect();
    let timeout = Timeout::of(waiter.entry.command.rules.forwarding, Args::new(&words));
    let mut args = waiter.args.clone();
    if let Some((timeout, deadline)) = timeout.zip(waiter.deadline) {
        timeout.shorten(&mut args, deadline.since(now));
    }
    args
}

/// Whether a blocked request would take something that another client could get.
pub(super) fn takes_job(waiter: &Waiter) -> bool {
    !waiter.keys.is_empty() && !waiter.starts_over && waiter.entry.command.flags.has(Flags::WRITE)
}
