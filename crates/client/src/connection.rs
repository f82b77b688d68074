//! One connection: callers append commands to a common buffer, one task writes what has gathered and hands out
//! the replies in order. Knows no cluster and no retry.
//!
//! Lock order: the state's mutex is a leaf; nothing is called under it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep};

use crate::command::{Command, cmd};
use crate::decode::{Decoder, Frame};
use crate::error::{Error, Result};
use crate::value::Value;

/// Room for one read; small, since texts that are slices keep their buffer alive.
const READ_BYTES: usize = 16 * 1024;
/// An emptied buffer larger than this is given back.
const BUFFER_KEPT: usize = 1 << 20;
/// While the socket takes no more, deadlines are looked at this often.
const BLOCKED_CHECK: Duration = Duration::from_millis(20);

/// Bounds of one connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) commands: usize,
    pub(crate) bytes: usize,
    pub(crate) reply: usize,
    /// A server that owes a reply and sends nothing for so long is taken for dead.
    pub(crate) silence: Duration,
}

/// What reaches the owner of a connection besides replies.
pub(crate) enum Event {
    /// A message outside of the order of replies.
    Push(Vec<Value>),
    /// The connection ended; nothing follows.
    Closed(Error),
}

/// Receives events, in the order in which the server sent them and its replies.
pub(crate) type OnEvent = Box<dyn Fn(Event) + Send + Sync>;

/// A connection as its callers see it. Dropping it ends the connection.
pub(crate) struct Connection {
    shared: Arc<Shared>,
    /// A caller has sent a write here, so `WAIT` must be sent here, too.
    written: AtomicBool,
    /// Held while a `WAIT` blocks the connection: other commands queue behind one at most.
    pub(crate) wait_turn: tokio::sync::Mutex<()>,
}

struct Shared {
    address: Arc<str>,
    limits: Limits,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Commands not yet taken by the task, and who waits for them.
    out: Vec<u8>,
    queue: Vec<Pending>,
    /// Commands sent and not answered, as of the task's last look.
    in_flight: usize,
    /// Set while the task sleeps.
    waker: Option<Waker>,
    closed: Option<Error>,
}

struct Pending {
    waiter: Waiter,
    deadline: Instant,
}

enum Waiter {
    One(oneshot::Sender<Result<Value>>),
    /// Several replies that belong together.
    Many {
        sender: oneshot::Sender<Result<Vec<Value>>>,
        got: Vec<Value>,
        wanted: usize,
    },
    /// Confirmations of a subscription come as pushes of this kind.
    Confirmation {
        sender: oneshot::Sender<Result<Value>>,
        kind: &'static str,
        wanted: usize,
    },
    /// The caller was told that time is up; so many replies are still to come and belong to nobody.
    Nobody(usize),
}

impl Waiter {
    fn fail(self, error: Error) {
        // A caller that is gone needs no answer.
        match self {
            Self::One(sender) | Self::Confirmation { sender, .. } => drop(sender.send(Err(error))),
            Self::Many { sender, .. } => drop(sender.send(Err(error))),
            Self::Nobody(_) => {}
        }
    }

    fn replies_owed(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Many { got, wanted, .. } => wanted.saturating_sub(got.len()),
            // Unknown; see `Connection::confirm`.
            Self::Confirmation { .. } => 0,
            Self::Nobody(left) => *left,
        }
    }
}

impl Connection {
    /// Starts the task that serves `stream`.
    pub(crate) fn start<S>(stream: S, address: Arc<str>, limits: Limits, on_event: OnEvent) -> Self
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let shared = Arc::new(Shared { address, limits, state: Mutex::default() });
        let task = Task {
            stream,
            shared: shared.clone(),
            on_event,
            decoder: Decoder::new(limits.reply),
            input: BytesMut::with_capacity(READ_BYTES),
            output: Vec::new(),
            written: 0,
            in_flight: VecDeque::new(),
            timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
            timer_at: None,
            heard: Instant::now(),
            flushing: false,
        };
        tokio::spawn(task.run());
        Self { shared, written: AtomicBool::new(false), wait_turn: tokio::sync::Mutex::default() }
    }

    /// Notes whether a caller's command that goes out here is a write.
    pub(crate) fn note_use(&self, command: &Command) {
        if !self.has_written() && !command.route().read_only {
            self.written.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn has_written(&self) -> bool {
        self.written.load(Ordering::Relaxed)
    }

    /// Sends one command or one transaction, behind `ASKING` if `asking` says so, and returns the replies to
    /// `commands`.
    pub(crate) async fn call(
        &self,
        asking: bool,
        commands: &[&Command],
        deadline: Instant,
    ) -> Result<Vec<Value>> {
        if !asking {
            return self.send_all(commands, deadline)?.await;
        }
        let first = cmd("ASKING");
        let all = [&[&first], commands].concat();
        let mut replies = self.send_all(&all, deadline)?.await?.into_iter();
        // If ASKING is not permitted, the other replies only redirect back to the sender of the ASK.
        replies.next().map(Value::into::<()>).transpose()?;
        Ok(replies.collect())
    }

    /// Queues a command; the reply comes through the channel. A refusal is a [`Value::Error`].
    pub(crate) fn send(&self, command: &Command, deadline: Instant) -> Result<Reply<Value>> {
        let (sender, receiver) = oneshot::channel();
        self.push(Waiter::One(sender), deadline, command.len(), |out| command.encode(out))?;
        Ok(Reply(receiver))
    }

    /// Queues commands with nobody else's in between; the channel gives all replies at once.
    pub(crate) fn send_all(
        &self,
        commands: &[&Command],
        deadline: Instant,
    ) -> Result<Reply<Vec<Value>>> {
        let (sender, receiver) = oneshot::channel();
        if commands.is_empty() {
            drop(sender.send(Ok(Vec::new())));
            return Ok(Reply(receiver));
        }
        let wanted = commands.len();
        let waiter = Waiter::Many { sender, got: Vec::with_capacity(wanted), wanted };
        let bytes = commands.iter().map(|command| command.len()).sum();
        self.push(waiter, deadline, bytes, |out| {
            for command in commands {
                command.encode(out);
            }
        })?;
        Ok(Reply(receiver))
    }

    /// Queues a command that is confirmed by `wanted` pushes of a kind, or refused by a reply. After a time-out
    /// the connection is of no more use, since nobody knows which of the two is still to come.
    pub(crate) fn confirm(
        &self,
        command: &Command,
        kind: &'static str,
        wanted: usize,
        deadline: Instant,
    ) -> Result<Reply<Value>> {
        let (sender, receiver) = oneshot::channel();
        let waiter = Waiter::Confirmation { sender, kind, wanted };
        self.push(waiter, deadline, command.len(), |out| command.encode(out))?;
        Ok(Reply(receiver))
    }

    /// Why the connection ended, if it did.
    pub(crate) fn closed(&self) -> Option<Error> {
        self.shared.state.lock().closed.clone()
    }

    /// Commands that wait for this connection.
    pub(crate) fn load(&self) -> usize {
        let state = self.shared.state.lock();
        state.queue.len() + state.in_flight
    }

    /// Ends the connection; callers that still wait get `error`.
    pub(crate) fn close(&self, error: Error) {
        let mut state = self.shared.state.lock();
        state.closed.get_or_insert(error);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn push(
        &self,
        waiter: Waiter,
        deadline: Instant,
        bytes: usize,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Result<()> {
        let mut state = self.shared.state.lock();
        if let Some(error) = &state.closed {
            return Err(unsent(error.clone()));
        }
        let limits = &self.shared.limits;
        let waiting = state.queue.len() + state.in_flight;
        let too_long =
            !state.out.is_empty() && state.out.len().saturating_add(bytes) > limits.bytes;
        if waiting >= limits.commands || too_long {
            return Err(Error::Overloaded { address: self.shared.address.clone() });
        }
        encode(&mut state.out);
        state.queue.push(Pending { waiter, deadline });
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }
}

/// A reply to come. The connection's task answers every waiter, at its deadline at last.
pub(crate) struct Reply<T>(oneshot::Receiver<Result<T>>);

impl<T> Future for Reply<T> {
    type Output = Result<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let received = ready!(Pin::new(&mut self.0).poll(cx));
        Poll::Ready(received.unwrap_or_else(|_| {
            let cause = "the connection's task has panicked".into();
            Err(Error::Disconnected { address: "the server".into(), cause, sent: true })
        }))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close(self.shared.ended("closed by this client", true));
    }
}

impl Shared {
    fn ended(&self, cause: impl ToString, sent: bool) -> Error {
        let cause = cause.to_string().into();
        Error::Disconnected { address: self.address.clone(), cause, sent }
    }
}

/// The same error for a command that never left.
fn unsent(error: Error) -> Error {
    match error {
        Error::Disconnected { address, cause, .. } => {
            Error::Disconnected { address, cause, sent: false }
        }
        Error::Protocol { address, cause } => Error::Disconnected { address, cause, sent: false },
        other => other,
    }
}

/// The one task that reads and writes.
struct Task<S> {
    stream: S,
    shared: Arc<Shared>,
    on_event: OnEvent,
    decoder: Decoder,
    input: BytesMut,
    output: Vec<u8>,
    written: usize,
    in_flight: VecDeque<Pending>,
    timer: Pin<Box<Sleep>>,
    timer_at: Option<Instant>,
    /// When the server last sent anything, as far as a deadline needs to know.
    heard: Instant,
    flushing: bool,
}

/// Why the task stopped polling.
enum Step {
    /// Commands have come in.
    Gather,
    End(Error),
}

impl<S: AsyncRead + AsyncWrite + Unpin> Task<S> {
    async fn run(mut self) {
        let error = loop {
            match poll_fn(|cx| self.poll(cx)).await {
                Step::Gather => {
                    // Callers that are ready to run add their commands first: one write for all of them.
                    tokio::task::yield_now().await;
                    self.gather();
                }
                Step::End(error) => break error,
            }
        };
        // `drop` tells the callers.
        self.shared.state.lock().closed.get_or_insert(error);
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Step> {
        loop {
            let moved = match self.poll_stream(cx) {
                Ok(moved) => moved,
                Err(error) => return Poll::Ready(Step::End(error)),
            };
            if let Err(error) = self.poll_timer(cx) {
                return Poll::Ready(Step::End(error));
            }
            let mut state = self.shared.state.lock();
            state.in_flight = self.in_flight.len();
            if let Some(error) = &state.closed {
                return Poll::Ready(Step::End(error.clone()));
            }
            if self.output.is_empty() && !state.queue.is_empty() {
                return Poll::Ready(Step::Gather);
            }
            if !moved {
                state.waker = Some(cx.waker().clone());
                return Poll::Pending;
            }
        }
    }

    /// Writes and reads what the socket allows; tells whether it may allow more at once.
    fn poll_stream(&mut self, cx: &mut Context<'_>) -> Result<bool> {
        let mut moved = false;
        if !self.output.is_empty() || self.flushing {
            match self.poll_write(cx) {
                Poll::Ready(Ok(())) => moved = true,
                Poll::Ready(Err(error)) => return Err(self.shared.ended(error, true)),
                Poll::Pending => self.arm(Instant::now() + BLOCKED_CHECK),
            }
        }
        match self.poll_read(cx) {
            Poll::Ready(Ok(0)) => Err(self.shared.ended("the server closed it", true)),
            Poll::Ready(Ok(_)) => self.deliver().map(|()| true),
            Poll::Ready(Err(error)) => Err(self.shared.ended(error, true)),
            Poll::Pending => Ok(moved),
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        while let Some(rest @ [_, ..]) = self.output.get(self.written..) {
            let n = ready!(Pin::new(&mut self.stream).poll_write(cx, rest))?;
            if n == 0 {
                return Poll::Ready(Err(std::io::ErrorKind::WriteZero.into()));
            }
            self.written += n;
        }
        self.output.clear();
        self.written = 0;
        if self.output.capacity() > BUFFER_KEPT {
            self.output = Vec::new();
        }
        self.flushing = true;
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.flushing = false;
        Poll::Ready(Ok(()))
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<std::io::Result<usize>> {
        // A long reply gets room as it comes: at least as much as it already took.
        if self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(self.input.len().max(READ_BYTES));
        }
        let read = self.stream.read_buf(&mut self.input);
        tokio::pin!(read);
        read.poll(cx)
    }

    fn deliver(&mut self) -> Result<()> {
        self.heard = Instant::now();
        loop {
            match self.decoder.next(&mut self.input) {
                Ok(Some(Frame::Reply(value))) => self.reply(value)?,
                Ok(Some(Frame::Push(items))) => self.push(items),
                Ok(None) => return Ok(()),
                Err(cause) => return Err(self.nonsense(cause)),
            }
        }
    }

    fn nonsense(&self, cause: impl ToString) -> Error {
        let cause = cause.to_string().into();
        Error::Protocol { address: self.shared.address.clone(), cause }
    }

    /// Gives a reply to the oldest open command.
    fn reply(&mut self, value: Value) -> Result<()> {
        let Some(Pending { waiter, deadline }) = self.in_flight.pop_front() else {
            return Err(self.nonsense(format!("a reply that nobody asked for: {value:?}")));
        };
        let rest = match waiter {
            Waiter::One(sender) | Waiter::Confirmation { sender, .. } => {
                drop(sender.send(Ok(value)));
                return Ok(());
            }
            Waiter::Many { sender, mut got, wanted } => {
                got.push(value);
                if got.len() == wanted {
                    drop(sender.send(Ok(got)));
                    return Ok(());
                }
                Waiter::Many { sender, got, wanted }
            }
            Waiter::Nobody(0 | 1) => return Ok(()),
            Waiter::Nobody(left) => Waiter::Nobody(left - 1),
        };
        self.in_flight.push_front(Pending { waiter: rest, deadline });
        Ok(())
    }

    fn push(&mut self, items: Vec<Value>) {
        if let Some(Pending { waiter: Waiter::Confirmation { kind, wanted, .. }, .. }) =
            self.in_flight.front_mut()
            && items.first().and_then(Value::as_bytes) == Some(kind.as_bytes())
        {
            *wanted = wanted.saturating_sub(1);
            if *wanted == 0
                && let Some(Pending { waiter: Waiter::Confirmation { sender, .. }, .. }) =
                    self.in_flight.pop_front()
            {
                drop(sender.send(Ok(Value::Null)));
            }
        }
        (self.on_event)(Event::Push(items));
    }

    /// Takes the commands that have come in.
    fn gather(&mut self) {
        let mut state = self.shared.state.lock();
        std::mem::swap(&mut self.output, &mut state.out);
        let earliest = state.queue.iter().map(|pending| pending.deadline).min();
        self.in_flight.extend(state.queue.drain(..));
        state.in_flight = self.in_flight.len();
        drop(state);
        if let Some(earliest) = earliest {
            self.arm(earliest);
        }
    }

    /// Sees to it that the timer goes off at `at` or before.
    fn arm(&mut self, at: Instant) {
        if self.timer_at.is_none_or(|set| at < set) {
            self.timer_at = Some(at);
            self.timer.as_mut().reset(at);
        }
    }

    fn poll_timer(&mut self, cx: &mut Context<'_>) -> Result<()> {
        while self.timer_at.is_some() && self.timer.as_mut().poll(cx).is_ready() {
            self.timer_at = None;
            let now = Instant::now();
            if let Some(next) = self.expire(now) {
                self.arm(next);
            }
            if self.in_flight.front().is_some_and(|first| first.deadline <= now) {
                let silent = self.heard + self.shared.limits.silence;
                if silent <= now {
                    return Err(self.shared.ended("it owes replies and sends nothing", true));
                }
                self.arm(silent);
            }
        }
        Ok(())
    }

    /// Tells callers whose time is up, and returns the next deadline.
    fn expire(&mut self, now: Instant) -> Option<Instant> {
        let mut next = None;
        let mut late = Vec::new();
        let mut state = self.shared.state.lock();
        for pending in self.in_flight.iter_mut().chain(state.queue.iter_mut()) {
            if matches!(pending.waiter, Waiter::Nobody(_)) {
                continue;
            }
            if pending.deadline <= now {
                let owed = pending.waiter.replies_owed();
                late.push(std::mem::replace(&mut pending.waiter, Waiter::Nobody(owed)));
            } else {
                next =
                    Some(next.map_or(pending.deadline, |next: Instant| next.min(pending.deadline)));
            }
        }
        drop(state);
        for waiter in late {
            let address = self.shared.address.clone();
            waiter.fail(Error::Timeout { address, timeout: Duration::ZERO, cause: None });
        }
        next
    }
}

/// However the task ends, by an error, with its runtime or by a panic, the callers hear of it.
impl<S> Drop for Task<S> {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        let shutdown = || self.shared.ended("its runtime has shut down", true);
        let error = state.closed.get_or_insert_with(shutdown).clone();
        state.out = Vec::new();
        let queue = std::mem::take(&mut state.queue);
        drop(state);
        for pending in self.in_flight.drain(..) {
            pending.waiter.fail(error.clone());
        }
        for pending in queue {
            pending.waiter.fail(unsent(error.clone()));
        }
        (self.on_event)(Event::Closed(error));
    }
}
