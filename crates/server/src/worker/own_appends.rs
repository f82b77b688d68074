//! Lets a worker's thread write the AOF, although a hanging disk must not stop the event loop: a handover needs it, and reads go on.
//!
//! A blocked write cannot be interrupted. So the thread first parks its worker in a shared slot, the bench. If the write takes too long,
//! the main thread starts a replacement thread, the stand-in, which runs the event loop until the write has returned.
//! Waking the AOF's thread for each write instead would
//! almost double the time of a SET.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_base::time::Millis;
use parking_lot::Mutex;

use super::Worker;
use crate::durability::aof_lending::STALL_MS;
use crate::server::Server;
use crate::system::clock::uptime_ms;
use crate::system::log::warning;
use crate::system::threads;

/// The place where one worker waits for its thread.
#[derive(Default)]
pub struct Bench {
    /// A stand-in holds this lock for as long as it has the worker.
    worker: Mutex<Option<Box<Worker>>>,
    absence: Mutex<Absence>,
    /// The worker's own thread wants it back.
    is_wanted: AtomicBool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Absence {
    #[default]
    None,
    Since(Millis),
    /// A stand-in has been called.
    Covered,
}

impl Bench {
    /// Runs `write` without the worker. The caller must not hold the worker's state.
    pub(super) fn during(&self, worker: Box<Worker>, write: impl FnOnce()) -> Box<Worker> {
        let waker = worker.reactor.waker();
        *self.worker.lock() = Some(worker);
        *self.absence.lock() = Absence::Since(uptime_ms());
        write();
        let is_covered = std::mem::take(&mut *self.absence.lock()) == Absence::Covered;
        if is_covered {
            self.is_wanted.store(true, Ordering::Release);
            waker.wake();
        }
        let Some(mut worker) = self.worker.lock().take() else {
            unreachable!("only its own thread takes a worker from the bench")
        };
        if is_covered {
            self.is_wanted.store(false, Ordering::Release);
            worker.take_time();
        }
        worker
    }

    /// Calls a stand-in if the write has stalled. Call it about ten times a second.
    pub fn review(self: &Arc<Self>, server: &Server) {
        let mut absence = self.absence.lock();
        if !matches!(*absence, Absence::Since(at) if uptime_ms().since(at) >= STALL_MS) {
            return;
        }
        server.aof_lending.note_stall();
        let bench = Arc::clone(self);
        // Without a thread, the next review tries again.
        if threads::spawn("stand-in", move || bench.stand_in()).is_ok() {
            *absence = Absence::Covered;
        }
    }

    fn stand_in(&self) {
        let mut place = self.worker.lock();
        // The write may have returned, and the next one would not ask for its worker.
        let is_needed = *self.absence.lock() == Absence::Covered;
        let Some(worker) = place.as_mut().filter(|_| is_needed) else { return };
        let server = Arc::clone(&worker.server);
        let Some(handle) = server.node.workers.get(worker.number) else { return };
        if let Err(error) = worker.serve(&handle.state, &self.is_wanted) {
            warning(&format!("The event loop of a worker broke: {error}"));
            server.node.stop();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;

    use larder_net::{Mailbox, Reactor};
    use larder_testing::{Folder, PATIENCE, until};

    use super::*;
    use crate::config::Config;
    use crate::durability::apply::tests::server;
    use crate::node::listening::BoundListeners;
    use crate::node::worker_messages::WorkerHandle;

    #[test]
    fn a_stand_in_serves_for_as_long_as_a_write_hangs() {
        let (mut server, reactor) = (server(), Reactor::new().unwrap());
        let folder = Folder::new("bench");
        let mut config = Config::default();
        (config.port, config.unixsocket) = (0, Some(folder.path("socket").display().to_string()));
        server.listeners = BoundListeners::open(&config, None).unwrap();
        server.node.set_workers(vec![WorkerHandle::new(Mailbox::new(reactor.waker()))]);
        let (server, bench) = (Arc::new(server), Arc::<Bench>::default());
        let mut worker = Box::new(Worker::new(Arc::clone(&server), 0, reactor, 1));
        worker.watch_listeners().unwrap();
        let mut client = UnixStream::connect(folder.path("socket")).unwrap();
        client.set_read_timeout(Some(PATIENCE)).unwrap();
        for count in [b":1\r\n", b":2\r\n"] {
            worker = bench.during(worker, || {
                client.write_all(b"INCR count\r\n").unwrap();
                until("a stand-in is called", || {
                    bench.review(&server);
                    *bench.absence.lock() == Absence::Covered
                });
                let mut reply = [0; 4];
                client.read_exact(&mut reply).unwrap();
                assert_eq!(&reply, count);
            });
        }
        assert!(!server.aof_lending.is_quick(), "the next writes are left to the AOF's thread");
    }
}
