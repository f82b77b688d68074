//! The event loop's waiting place: the system's event source, level-triggered, and a waker for other threads. It knows
//! descriptors and tokens, never what is behind them.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

#[cfg_attr(target_os = "linux", path = "reactor/epoll.rs")]
#[cfg_attr(not(target_os = "linux"), path = "reactor/kqueue.rs")]
mod source;

use source::{Bell, Source};

/// What the caller calls a registered descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Token(pub u64);

/// The token of the reactor's own waker; callers must not use it.
const BELL: u64 = u64::MAX;
/// Events taken from the system at once.
const EVENTS_MAX: usize = 512;

/// The longest wait handed to the system, which refuses what exceeds 31 bits of milliseconds; waking
/// early is within the meaning of `Wait::AtMost`.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// What to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interest {
    /// Bytes to read.
    Read,
    /// Bytes to read, told once per arrival: connections are reported in the order in which their bytes came. With
    /// `Read` the system keeps those that it has just reported in its list, ahead of bytes that come sooner elsewhere.
    /// The caller must remember what it leaves unread.
    Arrivals,
    /// Room to write.
    Write,
    /// Both.
    Both,
    /// Only that the peer sends nothing more: it shows as readable.
    End,
    /// Only that the peer goes away.
    Hangup,
}

/// How long to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Not at all.
    Now,
    /// At most this long.
    AtMost(Duration),
    /// Until something happens.
    Forever,
}

/// One thing that happened.
#[derive(Clone, Copy, Debug)]
pub struct Event {
    /// The token of its descriptor.
    pub token: Token,
    /// There are bytes, or the end of the stream.
    pub readable: bool,
    /// The peer sends nothing more: the end of the stream comes behind the bytes, if any.
    pub ended: bool,
    /// There is room.
    pub writable: bool,
    /// The connection broke. Where only bytes to read are waited for, some systems leave it to the reading to tell.
    pub closed: bool,
}

/// The event source and the waker.
pub struct Reactor {
    source: Source,
    waker: Waker,
}

impl Reactor {
    /// A reactor with nothing registered.
    ///
    /// # Errors
    /// When the system has no descriptors left.
    pub fn new() -> io::Result<Reactor> {
        let source = Source::new()?;
        let waker =
            Waker { bell: source.bell().clone(), pending: Arc::new(AtomicBool::new(false)) };
        Ok(Reactor { source, waker })
    }

    /// A handle that wakes this reactor from any thread.
    pub fn waker(&self) -> Waker {
        self.waker.clone()
    }

    /// Starts watching a descriptor.
    ///
    /// # Errors
    /// What the system says.
    pub fn register(&self, fd: impl AsFd, token: Token, interest: Interest) -> io::Result<()> {
        self.source.register(fd, token, interest)
    }

    /// Changes what is waited for.
    ///
    /// # Errors
    /// What the system says.
    pub fn modify(&self, fd: impl AsFd, token: Token, interest: Interest) -> io::Result<()> {
        self.source.modify(fd, token, interest)
    }

    /// Stops watching a descriptor. Closing it does the same.
    pub fn deregister(&self, fd: impl AsFd) {
        self.source.deregister(fd);
    }

    /// Waits and fills `events` (cleared first). Whether the waker ended the wait: it is taken here, and who waits on without
    /// looking at what it was for would sleep through it.
    ///
    /// # Errors
    /// What the system says; interruption by a signal is no error.
    pub fn poll(&mut self, wait: Wait, events: &mut Vec<Event>) -> io::Result<bool> {
        events.clear();
        let limit = match wait {
            Wait::Now => Some(Duration::ZERO),
            Wait::AtMost(time) => Some(time.min(WAIT_MAX)),
            Wait::Forever => None,
        };
        let woken = self.source.wait(limit, events)?;
        if woken {
            self.waker.drain();
        }
        Ok(woken)
    }
}

/// Wakes a reactor; further wakes before it has woken cost no system call.
#[derive(Clone)]
pub struct Waker {
    bell: Bell,
    pending: Arc<AtomicBool>,
}

impl Waker {
    /// Wakes.
    pub fn wake(&self) {
        if !self.pending.swap(true, Ordering::AcqRel) {
            self.bell.ring();
        }
    }

    fn drain(&self) {
        self.bell.silence();
        // The order matters: the mark falls after the bell is silent, or the event of a wake in
        // between would be swallowed with the mark left up. And it is a swap, not a store: a waker that
        // still found the mark up wrote no event, so what it did before waking must be visible to
        // whatever the owner looks at next, which only a read-modify-write promises.
        self.pending.swap(false, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wakes_once_for_many_wakes() {
        let mut reactor = Reactor::new().unwrap();
        let waker = reactor.waker();
        let mut events = Vec::new();
        for _ in 0..3 {
            waker.wake();
        }
        assert!(reactor.poll(Wait::Forever, &mut events).unwrap());
        assert!(events.is_empty());
        let started = std::time::Instant::now();
        reactor.poll(Wait::AtMost(Duration::from_millis(5)), &mut events).unwrap();
        assert!(started.elapsed() >= Duration::from_millis(4), "the wake was not taken");
    }

    #[test]
    fn connections_are_reported_in_the_order_in_which_their_bytes_arrive() {
        use std::io::{Read, Write};
        use std::os::unix::net::UnixStream;
        let (mut reactor, mut events) = (Reactor::new().unwrap(), Vec::new());
        let pairs = [(); 3].map(|()| UnixStream::pair().unwrap());
        for (number, (ours, _)) in pairs.iter().enumerate() {
            reactor.register(ours, Token(number as u64), Interest::Arrivals).unwrap();
        }
        let mut shown = |order: [usize; 3]| {
            for number in order {
                (&pairs[number].1).write_all(b"x").unwrap();
            }
            reactor.poll(Wait::Forever, &mut events).unwrap();
            events.iter().for_each(|event| {
                let (ours, _) = &pairs[usize::try_from(event.token.0).unwrap()];
                assert_eq!((&*ours).read(&mut [0; 8]).unwrap(), 1);
            });
            events.iter().map(|event| event.token.0).collect::<Vec<_>>()
        };
        assert_eq!(shown([0, 1, 2]), [0, 1, 2]);
        assert_eq!(shown([2, 1, 0]), [2, 1, 0]);
        assert_eq!(shown([1, 2, 0]), [1, 2, 0]);
    }

    #[test]
    fn an_endless_limit_is_no_error() {
        let (mut reactor, mut events) = (Reactor::new().unwrap(), Vec::new());
        reactor.waker().wake();
        reactor.poll(Wait::AtMost(Duration::MAX), &mut events).unwrap();
    }

    #[test]
    fn no_wake_is_lost_between_threads() {
        use std::sync::atomic::AtomicUsize;
        const LETTERS: usize = 20_000;
        let mut reactor = Reactor::new().unwrap();
        let (waker, sent) = (reactor.waker(), Arc::new(AtomicUsize::new(0)));
        let sender = Arc::clone(&sent);
        let thread = std::thread::spawn(move || {
            for number in 1..=LETTERS {
                sender.store(number, Ordering::Release);
                waker.wake();
            }
        });
        let mut events = Vec::new();
        while sent.load(Ordering::Acquire) < LETTERS {
            let started = std::time::Instant::now();
            reactor.poll(Wait::AtMost(Duration::from_secs(60)), &mut events).unwrap();
            assert!(started.elapsed() < Duration::from_secs(59), "a wake was lost");
        }
        thread.join().unwrap();
    }
}
