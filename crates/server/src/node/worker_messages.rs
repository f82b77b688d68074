//! What others write to a worker, and how they see it: its state and its mailbox, with bounds on what waits there. It
//! does not know what the worker makes of its messages.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use larder_base::limits;
use larder_base::time::Millis;
use larder_engine::host::Tokens;
use larder_net::{Mailbox, Stream};
use larder_store::expiry::Tick;
use parking_lot::Mutex;
use rustix::process::Pid;

use super::client_slots::WorkerState;
use crate::blocking::Waiter;
use crate::client::connection::{Admitted, Client};
use crate::pubsub::Message;
use crate::telemetry::reports::Lent;
use crate::working_memory::backlog::Backlog;
use crate::working_memory::shared::SHARED_BYTES_MIN;
use crate::working_memory::{Account, Ledger};

/// A message to a worker. However busy it is, few can wait for it: one of a connection that is accepted, served or
/// closed, since each is marked when the message is written; messages by their bytes; and one about listeners.
pub enum WorkerMessage {
    /// A fresh connection to serve.
    Accepted(Stream, Admitted),
    /// A published message, an invalidation: to be encoded for the client's protocol. Whether no message to this worker
    /// had brought it before.
    Deliver(u64, Arc<Message>, bool),
    /// The reply of a command that had waited, and who waited if it was a key that ended the wait.
    Served(u64, ServedReply, Option<Arc<Waiter>>),
    /// The slot that this forwarding connection is blocked on is no longer served here.
    Rerouted(u64),
    /// A forwarded request of this connection can go on: CLIENT UNBLOCK has named it, or its turn to run or to be gathered has come.
    Interrupted(u64),
    /// The reads from the storage tier that this connection waits for have ended.
    Fetched(u64),
    /// A connection that becomes a trunk on this worker.
    Trunk(Box<Client>, Option<Vec<u8>>),
    /// This connection came from another worker, or back from a long script.
    Moved(u64),
    /// A connection that was let in and served while a script held the worker up.
    Attended(Box<Client>),
    /// Close this connection.
    Close(u64),
    /// The same, because what it was to be told found no room.
    Overrun(u64),
    /// A long request of this worker has ended.
    LongRequestEnded,
    /// The turn of this request in the scheduler's queues has come. It is void if the request no longer waits.
    Wake(u64),
    /// The worker takes this share of the slots over, and deletes what has been due in it since this tick.
    Sweep(usize, Tick),
    /// There are new listening sockets.
    BoundListeners,
}

/// The reply to a command that had waited.
pub enum ServedReply {
    /// Its bytes.
    Own(Vec<u8>),
    /// A large one. One write can wake many clients, whose equal replies then exist once.
    Shared(Box<Backlog>),
}

impl ServedReply {
    /// A reply that other clients may get too.
    pub fn shared(ledger: &Arc<Ledger>, bytes: Vec<u8>) -> ServedReply {
        if bytes.len() < SHARED_BYTES_MIN {
            return bytes.into();
        }
        let mut backlog = Box::<Backlog>::default();
        // No user has a name with a space.
        backlog.push_output(ledger, Account::Replies, b"blocked clients", bytes, 0);
        ServedReply::Shared(backlog)
    }

    /// The bytes.
    pub fn into_bytes(self) -> Vec<u8> {
        match self {
            ServedReply::Own(bytes) => bytes,
            ServedReply::Shared(backlog) => backlog.parts().collect::<Vec<_>>().concat(),
        }
    }
}

impl From<Vec<u8>> for ServedReply {
    fn from(bytes: Vec<u8>) -> ServedReply {
        ServedReply::Own(bytes)
    }
}

impl WorkerMessage {
    /// The connection of the worker that it is about.
    pub fn token(&self) -> Option<u64> {
        match self {
            Self::Deliver(token, ..)
            | Self::Served(token, ..)
            | Self::Rerouted(token)
            | Self::Interrupted(token)
            | Self::Fetched(token)
            | Self::Moved(token)
            | Self::Close(token)
            | Self::Overrun(token) => Some(*token),
            Self::Accepted(..)
            | Self::Attended(_)
            | Self::Trunk(..)
            | Self::Sweep(..)
            | Self::LongRequestEnded
            | Self::Wake(_)
            | Self::BoundListeners => None,
        }
    }

    /// The same message for a connection that has a new token.
    #[must_use]
    pub fn readdressed(mut self, new: u64) -> WorkerMessage {
        match &mut self {
            Self::Deliver(token, ..)
            | Self::Served(token, ..)
            | Self::Rerouted(token)
            | Self::Interrupted(token)
            | Self::Fetched(token)
            | Self::Moved(token)
            | Self::Close(token)
            | Self::Overrun(token) => *token = new,
            Self::Accepted(..)
            | Self::Attended(_)
            | Self::Trunk(..)
            | Self::Sweep(..)
            | Self::LongRequestEnded
            | Self::Wake(_)
            | Self::BoundListeners => {}
        }
        self
    }
}

/// A worker's state while a stand-in has it. The worker's own lock stays with the script's thread.
pub struct StandInState {
    /// The state, which the stand-in locks for each loop turn.
    pub state: Mutex<WorkerState>,
    /// The script's connection and counters, as they were when the stand-in started.
    pub lent: Lent,
}

/// One worker, as others see it. It shares no cache line with its neighbours.
#[repr(align(128))]
pub struct WorkerHandle {
    /// The worker's state; the lock order in architecture/server.md says who may lock it when.
    pub state: Mutex<WorkerState>,
    /// The stand-ins of the worker, for readers of metrics. The last one has the state.
    pub stand_ins: Mutex<Vec<Arc<StandInState>>>,
    /// Messages to the worker.
    pub mailbox: Mailbox<WorkerMessage>,
    /// The number of its thread, once that runs.
    pub thread: OnceLock<Pid>,
    /// Bytes that the waiting messages will be for the connections that hear them.
    messages: AtomicUsize,
    /// Bytes that the waiting messages take until then: one that many hear is there once.
    held: AtomicUsize,
    /// Connections for which a message found no room.
    overrun: Mutex<HashSet<u64>>,
    /// A message about listeners is on its way.
    listeners: AtomicBool,
    /// When its present turn began; the end of time between two.
    turn: AtomicI64,
    /// It has ended a turn since the last probe.
    has_answered: AtomicBool,
    /// It has no connection, and sleeps until it gets a message.
    is_dormant: AtomicBool,
}

impl WorkerHandle {
    /// A worker without messages.
    pub fn new(mailbox: Mailbox<WorkerMessage>) -> WorkerHandle {
        WorkerHandle {
            state: Mutex::default(),
            stand_ins: Mutex::default(),
            mailbox,
            thread: OnceLock::new(),
            messages: AtomicUsize::new(0),
            held: AtomicUsize::new(0),
            overrun: Mutex::default(),
            listeners: AtomicBool::new(false),
            turn: AtomicI64::new(Millis::MAX.get()),
            has_answered: AtomicBool::new(true),
            is_dormant: AtomicBool::new(false),
        }
    }

    /// A turn of its event loop begins then, or is over.
    pub fn note_turn(&self, begun: Option<Millis>) {
        self.turn.store(begun.unwrap_or(Millis::MAX).get(), Ordering::Relaxed);
    }

    /// A turn is complete, which answers the probe.
    #[inline]
    pub fn answer(&self) {
        self.has_answered.store(true, Ordering::Relaxed);
    }

    /// Whether it has answered since the last call, or has nothing to answer.
    pub(super) fn take_answer(&self) -> bool {
        let is_idle = self.is_dormant.load(Ordering::Relaxed) && self.mailbox.is_empty();
        self.has_answered.swap(is_idle, Ordering::Relaxed) || is_idle
    }

    /// Runs the wait of a dormant worker.
    pub fn while_dormant<R>(&self, wait: impl FnOnce() -> R) -> R {
        self.is_dormant.store(true, Ordering::Relaxed);
        let result = wait();
        self.is_dormant.store(false, Ordering::Relaxed);
        result
    }

    /// Makes it turn its event loop, unless it has neither connections nor messages.
    pub fn wake_unless_dormant(&self) {
        if !(self.is_dormant.load(Ordering::Relaxed) && self.mailbox.is_empty()) {
            self.mailbox.wake();
        }
    }

    /// Whether it is still in a turn that began before then.
    pub fn is_busy_since(&self, then: Millis) -> bool {
        self.turn.load(Ordering::Relaxed) < then.get()
    }

    /// Puts a message in.
    pub fn post(&self, mail: WorkerMessage) {
        if matches!(mail, WorkerMessage::BoundListeners)
            && self.listeners.swap(true, Ordering::AcqRel)
        {
            return;
        }
        self.mailbox.push(mail);
    }

    /// Puts in what some of its connections are to hear. A worker that is busy for long must not let what others tell its clients grow
    /// without end: a client for which there is no room is closed, rather than served with a gap. Only the `first` message with a
    /// message can find none: the others bring nothing new. False if it did.
    pub fn tell(&self, tokens: Tokens<'_>, message: &Arc<Message>, mut first: bool) -> bool {
        let Some(others) = tokens.len().checked_sub(1) else { return true };
        let held = held_for(message, first) + others * held_for(message, false);
        let waiting = self.held.fetch_add(held, Ordering::Relaxed);
        if first && waiting.saturating_add(held) > limits::WORKER_MESSAGES_BYTES_MAX {
            self.held.fetch_sub(held, Ordering::Relaxed);
            let mut overrun = self.overrun.lock();
            self.mailbox
                .extend(tokens.filter(|it| overrun.insert(*it)).map(WorkerMessage::Overrun));
            return false;
        }
        self.messages.fetch_add(tokens.len() * work_for(message), Ordering::Relaxed);
        self.mailbox.extend(tokens.map(|token| {
            WorkerMessage::Deliver(token, Arc::clone(message), std::mem::take(&mut first))
        }));
        true
    }

    /// The worker is about to look at the listeners: whatever changes from now on is written of again.
    pub fn sync_listeners(&self) {
        self.listeners.store(false, Ordering::Release);
    }

    /// A message left the mailbox, as `tell` put it in.
    pub fn hand_over(&self, message: &Message, first: bool) {
        self.messages.fetch_sub(work_for(message), Ordering::Relaxed);
        self.held.fetch_sub(held_for(message, first), Ordering::Relaxed);
    }

    /// The same for the messages that the worker has delivered.
    #[inline]
    pub fn settle(&self, delivered: &mut Delivered) {
        if delivered.held > 0 {
            let Delivered { work, held } = std::mem::take(delivered);
            self.messages.fetch_sub(work, Ordering::Relaxed);
            self.held.fetch_sub(held, Ordering::Relaxed);
        }
    }

    /// Takes out what waits here for one of its connections to hear, in its order.
    pub fn messages_for(&self, token: u64) -> Vec<Arc<Message>> {
        let mut inbox = Vec::new();
        let is_for_it =
            |mail: &WorkerMessage| matches!(mail, WorkerMessage::Deliver(to, ..) if *to == token);
        self.mailbox.drain_if(&mut inbox, is_for_it);
        let mut messages = Vec::with_capacity(inbox.len());
        for mail in inbox {
            if let WorkerMessage::Deliver(_, message, first) = mail {
                self.hand_over(&message, first);
                messages.push(message);
            }
        }
        messages
    }

    /// The worker closes a connection for which a message found no room.
    pub fn forget_overrun(&self, token: u64) {
        self.overrun.lock().remove(&token);
    }

    /// The bytes of the messages that wait for its connections.
    #[inline]
    pub fn mail_bytes(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Whether so many messages wait that a turn should end for them.
    #[inline]
    pub fn has_much_to_tell(&self) -> bool {
        self.messages.load(Ordering::Relaxed) > limits::TURN_MESSAGES_BYTES_MAX
    }
}

/// Messages that have left the mailbox and are still counted. Publishers write the same counters, so they are updated in batches.
#[derive(Default)]
pub struct Delivered {
    work: usize,
    held: usize,
}

impl Delivered {
    /// Adds a message of this worker, as `tell` put it in.
    pub fn add(&mut self, worker: &WorkerHandle, message: &Message, first: bool) {
        self.work += work_for(message);
        self.held += held_for(message, first);
        if self.work >= 64 * limits::KIB {
            worker.settle(self);
        }
    }
}

/// A short message counts as a kilobyte, so that the entries in the mailbox take little memory before a turn ends.
fn work_for(message: &Message) -> usize {
    message.weight().max(limits::KIB)
}

/// What a message with a message adds to what a worker holds.
fn held_for(message: &Message, first: bool) -> usize {
    size_of::<WorkerMessage>() + if first { message.weight() } else { 0 }
}

#[cfg(test)]
mod tests {
    use larder_net::Reactor;

    use super::*;
    use crate::durability::apply::tests::server;
    use crate::pubsub::{Address, Space};

    #[test]
    fn what_a_busy_worker_is_to_tell_does_not_grow_without_end() {
        const SIZE: usize = 1 << 20;
        let reactor = Reactor::new().unwrap();
        let handle = WorkerHandle::new(Mailbox::new(reactor.waker()));
        let message = || Arc::new(Message::Raw(vec![0; SIZE]));
        let room = limits::WORKER_MESSAGES_BYTES_MAX / SIZE;
        for _ in 0..3 * room {
            handle.tell(&mut [7].into_iter(), &message(), true);
        }
        assert!(handle.has_much_to_tell());
        let mut inbox = Vec::new();
        handle.mailbox.drain(&mut inbox);
        let last = inbox.pop();
        assert!(
            matches!(last, Some(WorkerMessage::Overrun(7))),
            "told once, after what found room"
        );
        assert_eq!(inbox.len(), room - 1);
        for mail in inbox {
            let WorkerMessage::Deliver(7, message, first) = mail else { panic!("another letter") };
            handle.hand_over(&message, first);
        }
        handle.forget_overrun(7);
        assert!(!handle.has_much_to_tell());
        assert!(handle.tell(&mut [7].into_iter(), &message(), true));
    }

    #[test]
    fn one_message_about_listeners_waits() {
        let reactor = Reactor::new().unwrap();
        let handle = WorkerHandle::new(Mailbox::new(reactor.waker()));
        (0..5).for_each(|_| handle.post(WorkerMessage::BoundListeners));
        assert_eq!(handle.mailbox.len(), 1);
        handle.sync_listeners();
        handle.post(WorkerMessage::BoundListeners);
        assert_eq!(handle.mailbox.len(), 2);
    }

    #[test]
    fn what_many_hear_takes_room_once_at_each_worker() {
        let reactors = [(); 2].map(|()| Reactor::new().unwrap());
        let mut server = server();
        let worker = |reactor: &Reactor| WorkerHandle::new(Mailbox::new(reactor.waker()));
        server.node.set_workers(reactors.iter().map(worker).collect());
        for token in 0..600 {
            let who = Address { worker: usize::from(token % 2 == 0), token };
            let mut pubsub = server.node.engine.pubsub.write();
            pubsub.subscribe(Space::Channel, b"news", who);
            pubsub.subscribe(Space::Pattern, b"*", who);
        }
        (0..20)
            .for_each(|_| assert_eq!(server.node.engine.publish(b"news", &vec![0; 1 << 20]), 1200));
        for worker in server.node.workers.iter() {
            let mut inbox = Vec::new();
            worker.mailbox.drain(&mut inbox);
            assert_eq!(inbox.len(), 20 * 600);
            assert!(worker.has_much_to_tell());
            for mail in inbox {
                let WorkerMessage::Deliver(_, message, first) = mail else {
                    panic!("another letter")
                };
                worker.hand_over(&message, first);
            }
            assert!(!worker.has_much_to_tell());
        }
    }
}
