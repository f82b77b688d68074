//! The two states of a connection, for its input and its output, and the reasons for which a request
//! can wait. This module has no socket and reads no clock.

use larder_net::Interest;

use crate::scheduler::queues::{Position, Resource};
use crate::system::clock::Instant;

/// Why the next request of a connection does not run yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// It stands in one of the scheduler's queues.
    For(Resource),
    /// It has done a part of its work, and continues in the next loop turn.
    Turn,
    /// Another thread has work to finish first, whose end is not announced.
    Background,
    /// CLIENT PAUSE, a failover or a slot move holds it back.
    Pause,
    /// Writes wait until memory has been released.
    Throttle,
    /// Its user's `max-rate` is used up.
    Rate,
    /// Its values are being read from the storage tier.
    Storage,
    /// Other nodes have yet to answer earlier requests.
    Forwarded,
    /// The client has to read its replies first, or the next reply needs working memory.
    Output,
    /// Its proxy is silent, or has brought a subscriber whose messages have not all arrived here.
    Proxy,
}

impl Wait {
    /// Whether the request still runs after its connection has broken.
    pub fn runs_after_hangup(self) -> bool {
        match self {
            Wait::Pause | Wait::Rate | Wait::Proxy => false,
            Wait::For(_)
            | Wait::Turn
            | Wait::Background
            | Wait::Throttle
            | Wait::Storage
            | Wait::Forwarded
            | Wait::Output => true,
        }
    }

    /// Whether later writes must stay behind those of a client that hangs up during this wait.
    /// Paused requests are dropped, forwarding keeps its own order, and a client that has unread
    /// replies has not timed out.
    pub fn orders_writes(self) -> bool {
        match self {
            Wait::Pause | Wait::Forwarded | Wait::Output | Wait::Proxy => false,
            Wait::For(_)
            | Wait::Turn
            | Wait::Background
            | Wait::Throttle
            | Wait::Rate
            | Wait::Storage => true,
        }
    }
}

/// The state of a connection's requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Input {
    /// No whole request can run. A blocked command is part of the session, and leaves this state.
    #[default]
    Idle,
    /// The connection is in its worker's run queue.
    Ready,
    /// A batch has its input, on the event loop or on a thread for long requests.
    Running,
    Waiting(Wait),
}

/// The state of a connection's replies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Output {
    /// They leave as fast as the socket takes them.
    #[default]
    Flowing,
    /// They wait at the commit gate. Nothing more is read or run until they leave.
    Commit,
}

/// What is left of the other end of a connection. It only moves forward.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peer {
    /// It sends and reads.
    #[default]
    Present,
    /// The system has reported the end of its input, which reading has not reached yet.
    HungUp,
    /// All its input is read. It may still read replies.
    Ended,
    /// It cannot read any more, so replies are dropped.
    Gone,
}

/// A request from its first failed attempt until it runs.
pub struct Parked {
    /// The reason of the last failed attempt.
    pub wait: Wait,
    /// The time of the first one.
    pub since: Instant,
    /// Its position in the scheduler's queues.
    pub position: Option<Position>,
    /// When its worker tries it again, in nanoseconds of uptime.
    pub timer: Option<u64>,
}

/// Whether a connection may be read, run and written.
#[derive(Default)]
pub struct Flow {
    input: Input,
    /// The state of the replies.
    pub output: Output,
    peer: Peer,
    /// The socket has input that no further event will report.
    pub has_unread: bool,
    /// The next request, if the server has held it back.
    pub parked: Option<Box<Parked>>,
}

impl Flow {
    /// A batch takes the input.
    #[inline]
    pub fn start_running(&mut self) {
        debug_assert!(self.is_reading(), "only the run queue resumes a waiting connection");
        self.input = Input::Running;
    }

    /// The connection has left its batch, the run queue or its worker.
    #[inline]
    pub fn become_idle(&mut self) {
        self.input = Input::Idle;
    }

    /// The next request cannot run until the connection is woken.
    pub fn suspend(&mut self, wait: Wait) {
        self.input = Input::Waiting(wait);
    }

    /// Ends a wait. Returns whether the caller must put the connection into the run queue.
    pub fn wake(&mut self) -> bool {
        let is_asleep = matches!(self.input, Input::Idle | Input::Waiting(_));
        if is_asleep {
            self.input = Input::Ready;
        }
        is_asleep
    }

    /// The reason for which the connection is suspended.
    #[inline]
    pub fn wait(&self) -> Option<Wait> {
        if let Input::Waiting(wait) = self.input { Some(wait) } else { None }
    }

    /// Why the server has held the next request back, also after the connection has been woken.
    #[inline]
    pub fn held_by(&self) -> Option<Wait> {
        self.parked.as_ref().map(|parked| parked.wait)
    }

    /// Whether new input is taken in. A client may write a whole pipeline before it reads any reply.
    #[inline]
    pub fn is_reading(&self) -> bool {
        matches!(self.input, Input::Idle) || self.is_behind()
    }

    /// Whether it waits with [`Wait::Output`].
    #[inline]
    pub fn is_behind(&self) -> bool {
        matches!(self.input, Input::Waiting(Wait::Output))
    }

    /// Whether it is in the run queue.
    #[inline]
    pub fn is_ready(&self) -> bool {
        matches!(self.input, Input::Ready)
    }

    /// Whether a batch has its input.
    #[inline]
    pub fn is_running(&self) -> bool {
        matches!(self.input, Input::Running)
    }

    /// Whether its replies wait at the commit gate.
    #[inline]
    pub fn awaits_commit(&self) -> bool {
        self.output == Output::Commit
    }

    /// What is known of the peer.
    #[inline]
    pub fn peer(&self) -> Peer {
        self.peer
    }

    /// Records that the peer has reached at least this state.
    pub fn note_peer(&mut self, peer: Peer) {
        self.peer = self.peer.max(peer);
    }

    /// What the reactor must watch. A level-triggered interest must not include input that stays
    /// unread, because the event loop would spin.
    #[inline]
    pub fn interest(&self, has_unsent: bool, has_room_for_input: bool) -> Interest {
        match self.output {
            Output::Commit if self.peer == Peer::Present => Interest::End,
            Output::Commit => Interest::Hangup,
            Output::Flowing if !has_unsent => match self.held_by() {
                Some(Wait::Pause) => Interest::End,
                _ => Interest::Arrivals,
            },
            Output::Flowing
                if has_room_for_input && self.parked.is_none() && self.peer != Peer::Ended =>
            {
                Interest::Both
            }
            Output::Flowing => Interest::Write,
        }
    }
}
