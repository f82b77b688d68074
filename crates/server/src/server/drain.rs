//! A node that shuts down, was removed or has lost its slots sends its forwarding clients to other nodes. `course` decides when,
//! `shutdown` closes the ports, and `worker::draining` closes the clients. This is the state that they share.

pub mod course;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use self::course::{Course, Facts, Orders, Scope};
use crate::client::connection::{Connection, Service};
use crate::config::Config;
use crate::system::clock::uptime_ms;

/// The longest wait for the replies that forwarding clients are owed: half of `shutdown-timeout`.
pub fn drain_ms_max(config: &Config) -> i64 {
    i64::from(config.shutdown_timeout) * 500
}

/// The time between two checks of the load balancer, if clients follow the primary.
pub(super) fn check_interval_ms(config: &Config) -> Option<i64> {
    config.forward_follow_primary.then_some(config.forward_check_interval)
}

/// The closing of forwarding clients. Its lock is a leaf.
#[derive(Default)]
pub struct Drain {
    state: Mutex<(Course, Orders)>,
    is_on: AtomicBool,
    /// Each client of the forwarding port holds a copy.
    port_clients: Arc<()>,
    /// Everything else that a shutdown waits for holds a copy.
    others: Arc<()>,
}

impl Drain {
    /// Whether the workers have orders.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// What the drain demands now.
    pub fn orders(&self) -> Orders {
        self.state.lock().1
    }

    /// Whether the node has just started, and has not opened its forwarding port yet.
    pub fn is_returning(&self) -> bool {
        self.state.lock().0.is_returning()
    }

    /// Makes a shutdown wait for as long as the caller keeps the pointer.
    pub fn presence(&self) -> Arc<()> {
        Arc::clone(&self.others)
    }

    /// The same for a client of this service.
    pub(super) fn presence_on(&self, service: Service) -> Arc<()> {
        Arc::clone(if service == Service::Forwarding { &self.port_clients } else { &self.others })
    }

    /// Whether a connection belongs to these clients.
    pub fn covers(&self, scope: Scope, connection: &Connection) -> bool {
        connection.forwarding.presence.as_ref().is_some_and(|presence| match scope {
            Scope::Nothing => false,
            Scope::Forwarding => Arc::ptr_eq(presence, &self.port_clients),
            Scope::All => true,
        })
    }

    pub(super) fn has_port_clients(&self) -> bool {
        Arc::strong_count(&self.port_clients) > 1
    }

    pub(super) fn has_clients(&self) -> bool {
        self.has_port_clients() || Arc::strong_count(&self.others) > 1
    }

    pub(super) fn is_running(&self) -> bool {
        self.state.lock().0.is_running()
    }

    /// Returns the former orders and the new ones.
    pub(super) fn review(&self, facts: Facts) -> (Orders, Orders) {
        let (course, orders) = &mut *self.state.lock();
        let new = course.review(facts, uptime_ms());
        let closes = match new.closed_clients {
            Scope::Nothing => false,
            Scope::Forwarding => facts.has_clients,
            Scope::All => true,
        };
        self.is_on.store(closes || new.pauses_pops, Ordering::Relaxed);
        (std::mem::replace(orders, new), new)
    }

    /// Records that the caller has closed all ports, and has the clients closed without waiting for the next review.
    pub(super) fn close_all(&self) {
        let (_, orders) = &mut *self.state.lock();
        (orders.closed_ports, orders.closed_clients) = (Scope::All, Scope::All);
        self.is_on.store(true, Ordering::Relaxed);
    }
}
