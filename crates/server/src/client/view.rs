//! A client as CLIENT LIST, ACL LOG and INFO describe it: a session, and its connection if it has one.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_base::time::Millis;
use larder_net::Interest;
use larder_protocol::reply::Version;

use super::connection::{Client, Connection};
use super::flow::Wait;
use super::names::Names;
use super::session::{FIRST_BUFFER, Role, Session};
use crate::blocking::Waiter;
use crate::tracking::Mode;

/// Both parts of a client, borrowed.
#[derive(Clone, Copy)]
pub struct ClientView<'c> {
    /// The session.
    pub session: &'c Session,
    /// Its connection; `None` for a session without a socket.
    pub connection: Option<&'c Connection>,
}

impl Client {
    /// The client, to be described.
    #[inline]
    pub fn view(&self) -> ClientView<'_> {
        ClientView { session: &self.session, connection: Some(&self.connection) }
    }
}

impl ClientView<'_> {
    /// The address that the client connected to; empty without a connection.
    pub fn local_address(&self) -> &str {
        self.connection.map_or("", |connection| connection.stream.local())
    }

    /// Bytes that were received and have not run yet.
    pub fn input_len(&self) -> usize {
        self.connection.map_or(0, |connection| connection.input.len())
    }

    /// Bytes that the client holds, its buffers included.
    pub fn memory(&self) -> usize {
        let session = self.session;
        let of_connection =
            self.connection.map_or(0, |Connection { input, codec, replies, .. }| {
                input.capacity() + codec.memory() + replies.memory()
            });
        size_of::<Client>()
            + of_connection
            + session.out.capacity()
            + session.delivery.backlog.len()
            + session.multi.as_ref().map_or(0, |multi| multi.bytes)
            + session.waiting.as_ref().map_or(0, |waiter| waiter.memory())
            + session.subscriptions.iter().map(Names::memory).sum::<usize>()
            + session.watches.keys.len() * Names::EACH
            + session.watches.bytes
            + session.name.capacity()
            + session.sender.as_ref().map_or(0, |sender| sender.memory())
            + session.tracker.as_ref().map_or(0, |tracker| tracker.prefixes.memory())
    }

    /// Whether it waits for a key, or for the end of a pause: no more, once somebody ended the wait, even if
    /// the answer is still on its way. A request that waits for a slot or for memory is not blocked: it has
    /// not begun, so CLIENT UNBLOCK cannot end it.
    pub fn is_blocked(&self) -> bool {
        let session = self.session;
        let waits = |waiter: &Arc<Waiter>| !waiter.ended.load(Ordering::Acquire);
        let is_held = |connection: &Connection| {
            connection.flow.held_by() == Some(Wait::Pause) || connection.replies.blocks()
        };
        session.waiting.as_ref().is_some_and(waits) || self.connection.is_some_and(is_held)
    }

    /// How many keys it watches, here and on other nodes.
    pub fn watched_keys(&self) -> usize {
        let remote = self.connection.and_then(|it| it.forwarding.watch.as_ref());
        self.session.watches.keys.len() + remote.map_or(0, |watch| watch.keys.len())
    }

    /// The letters of CLIENT LIST's `flags`.
    pub fn flags(&self) -> String {
        let session = self.session;
        let dirty = session.watches.changed.as_ref().is_some_and(|w| w.load(Ordering::Acquire));
        let broken = session.tracker.as_ref().is_some_and(|t| t.broken.load(Ordering::Acquire));
        let broadcast = session.tracker.as_ref().is_some_and(|t| t.mode == Mode::Broadcast);
        let all = [
            (session.replication.role == Role::Replica, 'S'),
            (session.modes.monitor, 'O'),
            (session.replication.role == Role::Primary, 'M'),
            (session.subscription_count() > 0, 'P'),
            (session.multi.is_some(), 'x'),
            (self.is_blocked(), 'b'),
            (session.tracker.is_some(), 't'),
            (broken, 'R'),
            (broadcast, 'B'),
            (dirty, 'd'),
            (session.is_closing(), 'c'),
            (self.local_address().starts_with('/'), 'U'),
            (session.modes.no_evict, 'e'),
            (session.modes.no_touch, 'T'),
        ];
        let text: String = all.iter().filter(|(on, _)| *on).map(|(_, letter)| *letter).collect();
        if text.is_empty() { "N".to_owned() } else { text }
    }

    /// The line of CLIENT LIST.
    pub fn describe(&self, now: Millis) -> String {
        let (ClientView { session, connection }, flags) = (*self, self.flags());
        let redirect = session
            .tracker
            .as_ref()
            .map_or(-1, |tracker| tracker.redirect.map_or(0, |id| i64::try_from(id).unwrap_or(0)));
        let multi =
            session.multi.as_ref().map_or(-1, |m| i64::try_from(m.queue.len()).unwrap_or(0));
        format!(
            "id={} addr={} laddr={} fd=0 name={} age={} idle={} flags={} capa={} db={} sub={} psub={} ssub={} \
             multi={} watch={} qbuf={} qbuf-free={} argv-mem={} multi-mem={} rbs={} rbp={} obl={} oll={} omem={} \
             tot-mem={} events={} cmd={} user={} redir={} resp={} lib-name={} lib-ver={} \
             tot-net-in={} tot-net-out={} tot-cmds={}",
            session.id,
            session.remote.address,
            self.local_address(),
            String::from_utf8_lossy(&session.name),
            now.since(session.since) / 1000,
            now.since(session.active) / 1000,
            flags,
            if session.modes.redirects { "r" } else { "" },
            session.db.0,
            session.subscriptions[0].len(),
            session.subscriptions[1].len(),
            session.subscriptions[2].len(),
            multi,
            self.watched_keys(),
            self.input_len(),
            connection.map_or(0, |connection| connection.input.capacity() - connection.input.len()),
            connection.map_or(0, |connection| connection.codec.memory()),
            session.multi.as_ref().map_or(0, |multi| multi.bytes),
            session.out.capacity(),
            session.unsent(),
            session.unsent().min(FIRST_BUFFER),
            session.output_blocks(),
            session.output_memory(),
            self.memory(),
            match connection.map_or(Interest::Arrivals, |connection| connection.interest) {
                Interest::Read | Interest::Arrivals | Interest::End | Interest::Hangup => "r",
                Interest::Write => "w",
                Interest::Both => "rw",
            },
            match session.last_command {
                (name, "") => name.to_owned(),
                (name, sub) => format!("{name}|{sub}"),
            },
            String::from_utf8_lossy(session.username()),
            redirect,
            if session.version == Version::Resp3 { 3 } else { 2 },
            String::from_utf8_lossy(&session.lib.0),
            String::from_utf8_lossy(&session.lib.1),
            session.totals.received,
            session.totals.sent,
            session.totals.commands,
        )
    }
}
