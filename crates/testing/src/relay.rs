//! A TCP relay on loopback that stands for a long-distance link: it delays all bytes, and can be cut.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::ports::free_port;

/// The reads that may be in flight in one direction.
const IN_FLIGHT: usize = 1024;

/// A relay to one port. It stops when it is dropped.
pub struct Relay {
    /// The port that it listens on.
    pub port: u16,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    is_cut: bool,
    is_dropped: bool,
    open: Vec<TcpStream>,
}

impl Relay {
    /// Relays to a loopback port, with this delay in each direction.
    pub fn to(target: u16, delay: Duration) -> io::Result<Relay> {
        let port = free_port();
        let listener = TcpListener::bind(("127.0.0.1", port))?;
        let relay = Relay { port, state: Arc::default() };
        let state = Arc::clone(&relay.state);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let mut state = lock(&state);
                if state.is_dropped {
                    return;
                }
                if !state.is_cut {
                    // A connection that cannot be relayed is closed.
                    let _ = join(client, target, delay, &mut state);
                }
            }
        });
        Ok(relay)
    }

    /// Closes all connections and refuses new ones, or ends that.
    pub fn set_cut(&self, is_cut: bool) {
        let mut state = lock(&self.state);
        state.is_cut = is_cut;
        if is_cut {
            state.open.drain(..).for_each(|stream| drop(stream.shutdown(Shutdown::Both)));
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.set_cut(true);
        lock(&self.state).is_dropped = true;
        // This wakes the thread that accepts.
        let _ = TcpStream::connect(("127.0.0.1", self.port));
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn join(client: TcpStream, target: u16, delay: Duration, state: &mut State) -> io::Result<()> {
    let server = TcpStream::connect(("127.0.0.1", target))?;
    for (from, to) in [(&client, &server), (&server, &client)] {
        to.set_nodelay(true)?;
        carry(from.try_clone()?, to.try_clone()?, delay);
    }
    state.open.retain(|stream| stream.peer_addr().is_ok());
    state.open.extend([client, server]);
    Ok(())
}

fn carry(mut from: TcpStream, mut to: TcpStream, delay: Duration) {
    let (sender, queue) = sync_channel::<(Instant, Vec<u8>)>(IN_FLIGHT);
    std::thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            let bytes = buffer.get(..count).unwrap_or_default().to_vec();
            if sender.send((Instant::now() + delay, bytes)).is_err() {
                return;
            }
        }
    });
    std::thread::spawn(move || {
        for (due, bytes) in queue {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}
