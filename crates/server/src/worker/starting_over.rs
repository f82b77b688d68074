//! Requests whose wait ends by running them again from the start, through all gates: see `Wait::starts_over`.
//!
//! A waiting CACHE.GET may create its key, so it must pass routing, pauses and the memory limit again. Otherwise it could take
//! a second lease on a key that has just been migrated.

use std::sync::atomic::Ordering;

use larder_protocol::encode::encode_command;
use parking_lot::MutexGuard;

use super::Worker;
use crate::blocking::Waiter;
use crate::client::connection::Connection;
use crate::node::client_slots::WorkerState;

impl Worker {
    /// Ends a client's wait, and puts its request back in front of whatever it has sent since.
    pub(super) fn start_over(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        token: u64,
        waiter: &Waiter,
    ) {
        self.timers.cancel(waiter, token);
        let Some(client) = state.client(token) else { return };
        client.session.waiting = None;
        // A token that nobody hears of would only make others wait.
        if !waiter.unheard.load(Ordering::Relaxed) && !client.session.is_gone() {
            put_back(&mut client.connection, &waiter.args);
        }
        self.queues.again.push(token);
        self.send_home(token);
    }
}

fn put_back(connection: &mut Connection, request: &[Vec<u8>]) {
    assert!(!connection.flow.is_running(), "nothing is parsed while a client waits");
    let mut bytes = Vec::new();
    encode_command(&mut bytes, request);
    // The next request may be partly decoded. It is decoded again.
    if let Some(split) = std::mem::take(connection.codec.resp()).split {
        bytes.extend_from_slice(&split.bytes);
    }
    bytes.extend_from_slice(&connection.input);
    connection.input = bytes.into();
}
