//! A node that shuts down, was removed or has lost its slots sends its forwarding clients to other nodes. `course` decides when,
//! and `spread` does so for a primary whose cluster has grown.
//! `shutdown` closes the ports, and `worker::draining` closes the clients. This is the state that they share.

pub mod course;
mod spread;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_cluster::routing::Intake;
use parking_lot::Mutex;

use self::course::{Course, Facts, Orders, Scope};
use self::spread::Spread;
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

/// The closing of forwarding clients. Nothing else is locked under its locks.
#[derive(Default)]
pub struct Drain {
    state: Mutex<(Course, Orders)>,
    is_on: AtomicBool,
    /// Each client of the forwarding port holds a copy of the first. Those that are being spread hold the second instead.
    port_clients: Mutex<(Arc<()>, Arc<()>)>,
    spread: Mutex<Spread>,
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
        if service == Service::Forwarding {
            Arc::clone(&self.port_clients.lock().0)
        } else {
            self.presence()
        }
    }

    /// Takes a connection out of the clients that are being spread.
    pub fn spare(&self, connection: &mut Connection) {
        connection.forwarding.presence = Some(self.presence_on(Service::Forwarding));
    }

    /// Whether a connection belongs to these clients.
    pub fn covers(&self, scope: Scope, connection: &Connection) -> bool {
        connection.forwarding.presence.as_ref().is_some_and(|presence| match scope {
            Scope::Nothing => false,
            Scope::Earlier => Arc::ptr_eq(presence, &self.port_clients.lock().1),
            Scope::Forwarding => !Arc::ptr_eq(presence, &self.others),
            Scope::All => true,
        })
    }

    pub(super) fn has_port_clients(&self) -> bool {
        let clients = self.port_clients.lock();
        Arc::strong_count(&clients.0) > 1 || Arc::strong_count(&clients.1) > 1
    }

    pub(super) fn has_clients(&self) -> bool {
        self.has_port_clients() || Arc::strong_count(&self.others) > 1
    }

    /// Whether clients are being closed, or the port is kept closed after that.
    pub fn is_running(&self) -> bool {
        self.state.lock().0.is_running()
    }

    /// Returns the former orders and the new ones.
    pub(super) fn review(&self, facts: Facts) -> (Orders, Orders) {
        let (course, orders) = &mut *self.state.lock();
        let (new, spreading) = (course.review(facts, uptime_ms()), self.review_spread(facts));
        let new = if new == Orders::default() { spreading } else { new };
        let closes = match new.closed_clients {
            Scope::Nothing => false,
            Scope::Forwarding => facts.has_clients,
            Scope::Earlier | Scope::All => true,
        };
        self.is_on.store(closes || new.pauses_pops, Ordering::Relaxed);
        (std::mem::replace(orders, new), new)
    }

    /// Whether this node may run writes of Sentinel clients, after a review with these facts.
    pub(super) fn intake(&self, facts: Facts) -> Intake {
        self.state.lock().0.intake(facts, uptime_ms())
    }

    fn review_spread(&self, facts: Facts) -> Orders {
        let (mut spread, now) = (self.spread.lock(), uptime_ms());
        let (present, earlier) = &mut *self.port_clients.lock();
        if spread.begins(facts, now) {
            *earlier = std::mem::take(present);
        }
        spread.orders(Arc::strong_count(earlier) > 1, now)
    }

    /// Records that the caller has closed all ports, and has the clients closed without waiting for the next review.
    pub(super) fn close_all(&self) {
        let (_, orders) = &mut *self.state.lock();
        (orders.closed_ports, orders.closed_clients) = (Scope::All, Scope::All);
        self.is_on.store(true, Ordering::Relaxed);
    }
}
