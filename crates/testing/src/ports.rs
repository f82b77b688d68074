//! Loopback ports for the servers that tests start.

use std::collections::VecDeque;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The first port that is given away.
const FIRST: u16 = 11_000;
/// How many there are. The cluster bus of a server listens 10,000 ports higher, where none is given away; and all of
/// them are below those that the system gives to clients.
const COUNT: u16 = 10_000;
const BUS: u16 = 10_000;
/// So many ports stay locked, more than one test needs at the same time: a long run had too many open files.
const LOCKED_MAX: usize = 400;

/// A port of loopback for a server, with the one of its cluster bus.
///
/// # Panics
///
/// If no port is free.
pub fn free_port() -> u16 {
    free_ports(1)
}

/// The first of so many ports in a row.
///
/// The UDP port with the same number serves as the lock of each, so that tests of several processes, checkouts and
/// users run side by side without sharing a file.
///
/// # Panics
///
/// If there is no such row.
#[allow(clippy::panic, reason = "a test without a port has failed")]
pub fn free_ports(count: u16) -> u16 {
    static LOCKS: Mutex<VecDeque<UdpSocket>> = Mutex::new(VecDeque::new());
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let begin = std::process::id().wrapping_mul(131) % u32::from(COUNT);
    let begin = u16::try_from(begin).unwrap_or_default();
    for _ in 0..COUNT {
        let number = NEXT.fetch_add(count, Ordering::Relaxed) % COUNT;
        let first = FIRST + (begin + number) % COUNT;
        if first + count > FIRST + COUNT {
            continue;
        }
        let lock = |port: u16| {
            let lock = UdpSocket::bind(("127.0.0.1", port)).ok()?;
            (is_free(port) && is_free(port + BUS)).then_some(lock)
        };
        let locks: Option<Vec<UdpSocket>> = (first..first + count).map(lock).collect();
        if let Some(locks) = locks {
            let mut all = LOCKS.lock().unwrap_or_else(PoisonError::into_inner);
            all.extend(locks);
            let surplus = all.len().saturating_sub(LOCKED_MAX);
            all.drain(..surplus);
            return first;
        }
    }
    panic!("no {count} ports in a row are free");
}

/// Asks by connecting: a listener of ours would, for a moment, live on in any process that another thread starts.
fn is_free(port: u16) -> bool {
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    TcpStream::connect_timeout(&address, Duration::from_secs(1)).is_err()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn ports_are_given_once_and_only_with_that_of_their_bus() {
        let first = free_ports(3);
        let next = free_port();
        assert!(next < first || next >= first + 3);
        assert!(is_free(next));
        let _taken = TcpListener::bind(("127.0.0.1", next + BUS)).expect("the port of its bus");
        assert!(!is_free(next + BUS));
    }
}
