//! Gives no job to a trunk that has fallen silent, because other workers can take it now. A proxy's blocked requests wait in
//! their clients' input until the trunk speaks again. An entry node gets a refusal, and repeats them itself.

use std::sync::Arc;

use larder_base::time::Millis;
use larder_commands::Args;
use larder_engine::Engine;
use larder_forward::waiting::Timeout;
use larder_protocol::{Value, encode_command};
use parking_lot::MutexGuard;

use super::Worker;
use super::blocked_requests::{remaining_request, takes_job};
use crate::client::connection::Client;
use crate::client::flow::{Peer, Wait};
use crate::client::trunk::Trunk;
use crate::node::client_slots::WorkerState;

/// The entry node takes this code for a refusal, and sends the request again.
const REPEAT: &[u8] = b"-UNBLOCKED The forwarding node was silent when an element arrived\r\n";
/// The streams of a silent trunk are looked at so often, because requests that it has sent earlier may still begin to wait.
const SEARCH_MS: i64 = 1000;

/// What a worker remembers of a trunk's silence.
#[derive(Default)]
pub(super) struct Silence {
    /// In the order in which they run again.
    suspended: Vec<Suspended>,
    /// The ping that follows the last of them.
    ping: u64,
    searched_at: Millis,
}

/// A request at the front of its client's input.
struct Suspended {
    token: u64,
    len: usize,
    since: Millis,
}

impl Worker {
    /// Looks for silent trunks at each tick.
    pub(super) fn review_silences(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let now = self.now;
        let mut silent = Vec::new();
        for (trunk, silence) in self.trunks.silences() {
            if trunk.is_silent(now) && now.since(silence.searched_at).abs() >= SEARCH_MS {
                silence.searched_at = now;
                silent.push(Arc::clone(trunk));
            } else {
                trunk.probe(now);
            }
        }
        for token in silent.iter().flat_map(|trunk| trunk.tokens()) {
            self.withdraw_request(state, token);
        }
    }

    fn withdraw_request(&mut self, state: &mut MutexGuard<'_, WorkerState>, token: u64) {
        let Some(client) = state.client(token) else { return };
        let is_proxied = client.session.is_proxied;
        let waiter = client.session.waiting.clone().filter(|it| takes_job(it) && it.end());
        if let Some(waiter) = waiter {
            self.server.node.engine.blocked.remove(&waiter);
            self.repeat_later(state, token);
        } else if is_proxied && client.connection.replies.recall(usize::MAX, self.now) {
            // Another node has the request, and gives it back to `suspend_request`.
            self.forwarder.touch(token);
        }
    }

    /// A client's wait has been ended without a result, because its trunk is silent.
    pub(super) fn repeat_later(&mut self, state: &mut MutexGuard<'_, WorkerState>, token: u64) {
        let Some(client) = state.client(token).filter(|it| it.session.is_proxied) else {
            return self.on_served(state, token, REPEAT, None);
        };
        let Some(waiter) = client.session.waiting.take() else { return };
        self.timers.cancel(&waiter, token);
        client.session.keep_unheard(&waiter);
        let mut request = Vec::new();
        encode_command(&mut request, &remaining_request(&waiter, self.now));
        self.suspend_request(client, token, request);
    }

    /// Puts a request back into the input of a proxy's client, where it waits until the proxy has answered a ping.
    pub(super) fn suspend_request(&mut self, client: &mut Client, token: u64, request: Vec<u8>) {
        let Some(trunk) = client.connection.proxied().map(|it| Arc::clone(&it.trunk)) else {
            unreachable!("only a proxy's request is suspended")
        };
        if let Some(silence) = self.trunks.silence_of(trunk.number) {
            silence.suspended.push(Suspended { token, len: request.len(), since: self.now });
            silence.ping = trunk.ping(self.now);
        }
        client.connection.unread(request);
        self.suspend(client, token, Wait::Proxy, 1);
    }

    /// Runs the suspended requests again once their proxy has said which clients have left.
    pub(super) fn resume_requests(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        trunk: &Trunk,
    ) {
        let Some(silence) = self.trunks.silence_of(trunk.number) else { return };
        if silence.suspended.is_empty()
            || !trunk.pings(|it| it.is_answered(silence.ping) && !it.may_be_stale())
        {
            return;
        }
        for Suspended { token, len, since } in std::mem::take(&mut silence.suspended) {
            let is_held = |it: &&mut Client| it.connection.flow.wait() == Some(Wait::Proxy);
            let Some(client) = state.client(token).filter(is_held) else { continue };
            if client.connection.flow.peer() != Peer::Present {
                self.close(state, token);
                continue;
            }
            let mut input = std::mem::take(&mut client.connection.input).into_bytes();
            let shorter = input
                .get(..len)
                .and_then(|it| after_waiting(&self.server.node.engine, it, self.now.since(since)));
            if let Some(request) = shorter {
                input.splice(..len, request);
            }
            client.connection.unread(input);
            self.wake(client, token);
        }
    }
}

/// A blocking request whose timeout counts so many milliseconds as spent.
fn after_waiting(engine: &Engine, request: &[u8], spent_ms: i64) -> Option<Vec<u8>> {
    let (Value::Array(values), _) = larder_protocol::parse(request).ok()?? else { return None };
    let words: Vec<&[u8]> = values.iter().filter_map(Value::as_bytes).collect();
    let rules = &engine.registry.find(words.first()?)?.command.rules;
    let timeout = Timeout::of(rules.forwarding, Args::new(&words))?;
    let mut words: Vec<Vec<u8>> = words.into_iter().map(<[u8]>::to_vec).collect();
    timeout.spend(&mut words, spent_ms);
    let mut shorter = Vec::new();
    encode_command(&mut shorter, &words);
    Some(shorter)
}
