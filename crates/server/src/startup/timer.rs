//! The main thread's sleep between two rounds of periodic jobs, and the signals that end it.

use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use larder_net::{Event, Interest, Reactor, Token, Wait};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::cluster::{self, Request};
use crate::replication::primary::LinkState;
use crate::server::{Server, shutdown};
use crate::system::clock::Instant;

/// The time between two rounds, unless the node is calm.
const ROUND: Duration = Duration::from_millis(100);

pub(super) struct Timer {
    /// The last signal to end that came; 0 = none.
    pub signalled: Arc<AtomicUsize>,
    /// Each such signal also writes to this socket.
    signals: UnixStream,
    reactor: Reactor,
    events: Vec<Event>,
    stirred_at: Instant,
}

impl Timer {
    pub fn new(server: &Server) -> io::Result<Timer> {
        let (signals, sender) = UnixStream::pair()?;
        signals.set_nonblocking(true)?;
        let signalled = Arc::new(AtomicUsize::new(0));
        for signal in [SIGTERM, SIGINT] {
            let number = usize::try_from(signal).unwrap_or(0);
            signal_hook::flag::register_usize(signal, Arc::clone(&signalled), number)?;
            signal_hook::low_level::pipe::register(signal, sender.try_clone()?)?;
        }
        // The terminal that it was started from may close: left alone, that signal ends a program at once, unsaved.
        signal_hook::flag::register(SIGHUP, Arc::default())?;
        let reactor = Reactor::new()?;
        reactor.register(&signals, Token(0), Interest::Read)?;
        server.node.calm.main.get_or_init(|| reactor.waker());
        Ok(Timer { signalled, signals, reactor, events: Vec::new(), stirred_at: Instant::now() })
    }

    /// Sleeps until the next round.
    pub fn sleep(&mut self, server: &Server) {
        let calm = &server.node.calm;
        if has_work(server) {
            calm.stir();
        }
        let was_calm = calm.is_calm();
        calm.review(&mut self.stirred_at);
        if calm.is_calm() {
            let pause = Wait::AtMost(calm.pause(ROUND));
            if self.reactor.poll(pause, &mut self.events).is_err() || !self.events.is_empty() {
                // Only `signalled` says which signal it was.
                let _ = self.signals.read(&mut [0; 64]);
                calm.stir();
            }
        } else if !was_calm {
            return shutdown::sleep(server, ROUND);
        }
        if !calm.is_calm() {
            server.node.workers.iter().for_each(|worker| worker.wake_unless_dormant());
            server.cluster.send(Request::Look);
        }
    }

    /// The signal that has come since the last call.
    pub fn take_signal(&self) -> Option<i32> {
        i32::try_from(self.signalled.swap(0, Ordering::AcqRel)).ok().filter(|signal| *signal != 0)
    }
}

/// Whether a job of the main thread waits for something that stirs no other thread.
fn has_work(server: &Server) -> bool {
    let (node, replication) = (&server.node, &server.replication);
    server.shutdown.is_wanted()
        || server.shutdown.drain.is_running()
        || !node.long_work.list().is_empty()
        || node.stalls.of_workers().is_some()
        || cluster::disk::fault_ms(server).is_some()
        || replication.is_replica() && replication.state().link != LinkState::Connected
        || replication.failover.is_running()
        || node.memcached.flush_at.lock().is_some()
        || server.tier.get().is_some()
        || node.engine.regions.is_on()
}
