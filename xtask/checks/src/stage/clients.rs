//! The table of clients. Each client keeps a record of its own writes, and audits it after every event.

mod careless;
pub mod counters;
mod expiring;
pub mod memcached;
mod module_types;
mod ports;
mod probes;
mod queues;
mod search;
mod tags;
mod values;

use anyhow::Result;

use super::app::App;
use super::features::{CLUSTER, REGIONS, Row};
use super::ledger::Promise;

pub use careless::Filler;

/// The client whose presence makes all others use the forwarding port in some phases.
pub const FORWARDING: &str = "forwarding-port";
/// The same for the proxy.
pub const PROXY: &str = "proxy";

/// Every client is served in so many steps before an event begins, and again after it.
pub const WARM_UP_STEPS: usize = 4;

/// One thread of load.
pub trait Workload: Send {
    /// Sends a few requests. Failures are part of the test, so they are recorded and not returned.
    fn step(&mut self, app: &mut App<'_>);

    /// Whether it sends without naps just before a crash.
    fn rushes(&self) -> bool {
        false
    }

    /// Whether it naps after each step, so that the load falls on a busy machine.
    fn naps(&self) -> bool {
        true
    }

    /// Gives back what would keep the servers from settling, at the end of a phase.
    fn rest(&mut self, _app: &mut App<'_>) {}

    /// Compares the data with its record, once all copies are equal.
    fn audit(&mut self, _app: &mut App<'_>, _promise: &Promise) -> Result<()> {
        Ok(())
    }
}

/// A kind of client.
pub struct ClientRow {
    pub row: Row,
    /// Makes its threads.
    pub make: fn() -> Vec<Box<dyn Workload>>,
}

/// All clients.
pub const CLIENTS: &[ClientRow] = &[
    client("counters", || (0..4).map(|it| counters::Counters::boxed(format!("n{it}"))).collect()),
    client(FORWARDING, || vec![counters::Counters::boxed("forwarded".to_owned())]),
    ClientRow {
        row: Row { name: PROXY, needs: &[CLUSTER] },
        make: || vec![counters::Counters::boxed("proxied".to_owned())],
    },
    client("memcached-port", one::<memcached::Items>),
    client("transactions", one::<values::Transactions>),
    client("documents", one::<values::Documents>),
    client("json", one::<module_types::Json>),
    client("bloom-filters", one::<module_types::Filter>),
    client("blocking-reads", || {
        let [producer, worker] = queues::pair();
        vec![Box::<values::Producer>::default(), Box::new(values::Consumer), producer, worker]
    }),
    client("shared-counters", one::<counters::SharedCounters>),
    client("leaderboard", one::<counters::Leaderboard>),
    client("keys-with-ttls", one::<expiring::Sessions>),
    client("leases", one::<expiring::Leases>),
    client("tags-and-patterns", tags::threads),
    client("searches", one::<search::Searches>),
    client("stops-reading", || {
        vec![Box::<careless::Deaf>::default(), Box::<careless::SlowScripts>::default()]
    }),
    client("readiness-probes", one::<probes::Readiness>),
    ClientRow { row: Row { name: "reader-port", needs: &[CLUSTER] }, make: one::<ports::Reader> },
    ClientRow {
        row: Row { name: "sentinel-port", needs: &[CLUSTER] },
        make: one::<ports::Sentinel>,
    },
    ClientRow {
        row: Row { name: "invalidations", needs: &[&[REGIONS]] },
        make: one::<expiring::Invalidations>,
    },
];

const fn client(name: &'static str, make: fn() -> Vec<Box<dyn Workload>>) -> ClientRow {
    ClientRow { row: Row { name, needs: &[] }, make }
}

fn one<C: Workload + Default + 'static>() -> Vec<Box<dyn Workload>> {
    vec![Box::<C>::default()]
}
