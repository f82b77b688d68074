//! What the event loops of a proxy share: they divide the clients, and report their figures for the probes and the metrics.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use larder_base::time::Millis;
use larder_http::metrics::{Labels, Sample, Unit, Value};
use larder_http::probes::Subject;
use larder_net::{Mailbox, Stream, Waker};
use larder_proxy::Figures;
use larder_server::system::clock::uptime_ms;

use super::entrances::ClientTls;

/// An event loop that has not ticked for so long is stuck.
const STUCK_MS: i64 = 30_000;

pub struct Crew {
    pub members: Vec<Member>,
    pub tls: Option<ClientTls>,
    /// The other descriptors are kept for dials.
    pub clients_max: usize,
    pub accepted: AtomicU64,
    pub refused: AtomicU64,
    pub is_ending: AtomicBool,
}

/// One event loop.
pub struct Member {
    /// Its clients, with those that are on their way to it.
    pub clients: AtomicUsize,
    /// Those, each with whether it is a reader.
    pub arrivals: Mailbox<(Stream, bool)>,
    report: Mutex<(Figures, Millis)>,
}

impl Member {
    pub fn new(waker: Waker) -> Member {
        let report = Mutex::new((Figures::default(), uptime_ms()));
        Member { clients: AtomicUsize::new(0), arrivals: Mailbox::new(waker), report }
    }

    pub fn report(&self, figures: Figures, now: Millis) {
        *self.report.lock().unwrap_or_else(PoisonError::into_inner) = (figures, now);
    }
}

impl Crew {
    /// Counts a new client for the loop with the fewest, preferably `own`, and returns its number; `None` if there is no room.
    pub fn assign(&self, own: usize) -> Option<(usize, &Member)> {
        let count = |member: &Member| member.clients.load(Ordering::Relaxed);
        if self.members.iter().map(count).sum::<usize>() >= self.clients_max {
            self.refused.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        let chosen =
            self.members.iter().enumerate().min_by_key(|(at, it)| (count(it), *at != own))?;
        chosen.1.clients.fetch_add(1, Ordering::Relaxed);
        self.accepted.fetch_add(1, Ordering::Relaxed);
        Some(chosen)
    }

    fn reports(&self) -> impl Iterator<Item = (Figures, Millis)> {
        self.members.iter().map(|it| *it.report.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Subject for Crew {
    fn liveness(&self) -> Result<(), &'static str> {
        let is_stuck = self.reports().any(|(_, at)| uptime_ms().since(at) > STUCK_MS);
        if is_stuck { Err("An event loop is stuck.") } else { Ok(()) }
    }

    fn readiness(&self) -> Result<(), &'static str> {
        if self.is_ending.load(Ordering::Relaxed) {
            return Err("The proxy is ending.");
        }
        let can_serve = self.reports().all(|(figures, _)| figures.can_serve);
        if can_serve {
            Ok(())
        } else {
            Err("The proxy reaches no node that serves. Its log says why.")
        }
    }

    fn samples(&self) -> Vec<Sample> {
        let sum = |figure: fn(&Figures) -> usize| {
            self.reports().map(|(figures, _)| figure(&figures)).sum::<usize>() as f64
        };
        let counter = |count: &AtomicU64| Value::Counter(count.load(Ordering::Relaxed) as f64);
        let nodes = self.reports().map(|(figures, _)| figures.nodes).min().unwrap_or(0);
        let rows = [
            (
                "ready",
                "1 if it reaches a node that serves.",
                Value::Gauge(self.readiness().is_ok().into()),
            ),
            ("nodes", "The nodes that answer it.", Value::Gauge(nodes as f64)),
            ("clients", "Open connections of clients.", Value::Gauge(sum(|it| it.clients))),
            ("waiting_clients", "Those without a node.", Value::Gauge(sum(|it| it.waiting))),
            ("lanes", "Further streams of clients to shards.", Value::Gauge(sum(|it| it.lanes))),
            (
                "buffered_bytes",
                "What counts against --maxmemory.",
                Value::Gauge(sum(|it| it.held_bytes)),
            ),
            ("connections", "Accepted connections.", counter(&self.accepted)),
            (
                "refused_connections",
                "Those refused for lack of descriptors.",
                counter(&self.refused),
            ),
            (
                "lost_clients",
                "Clients closed because their node was lost.",
                Value::Counter(sum(|it| it.lost_clients)),
            ),
        ];
        let sample = |(name, help, value): (&str, &str, Value)| Sample {
            name: format!("larder_proxy_{name}"),
            help: help.to_owned(),
            unit: Unit::Plain,
            labels: Labels::new(),
            value,
        };
        rows.map(sample).into()
    }
}
