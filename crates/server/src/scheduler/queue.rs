//! The oldest of the requests that wait for something. Each request brings its own age, so the order also holds among more requests
//! than there are places, and for one that has lost its place because its worker was late.

use std::time::{Duration, Instant};

use larder_base::SlotSet;
use larder_store::DbIndex;

/// The most requests that have a place.
pub(super) const PLACES: usize = 64;

/// What a request needs before it can run.
#[derive(Clone, Debug)]
pub struct Demand {
    /// The ID of its client.
    pub client: u64,
    /// The worker that serves the client, and that asks again if the request has to wait.
    pub worker: usize,
    /// The client's database.
    pub db: DbIndex,
    /// Its slots.
    pub slots: SlotSet,
    /// The expected size of its result, once the request is known to be long.
    pub bytes: Option<usize>,
    /// When it first asked.
    pub since: Instant,
}

impl Demand {
    fn is_before(&self, other: &Demand) -> bool {
        self.client != other.client && (self.since, self.client) < (other.since, other.client)
    }
}

/// Waiting requests, the oldest first, each with the time at which its place lapses.
#[derive(Default)]
pub(super) struct Queue(Vec<(Demand, Instant)>);

impl Queue {
    /// Gives a request its place for so long, unless all places are taken by older ones.
    pub fn enter(&mut self, demand: &Demand, kept: Duration, now: Instant) {
        self.0.retain(|(it, until)| it.client != demand.client && now < *until);
        let place = self.0.partition_point(|(it, _)| it.is_before(demand));
        if place < PLACES {
            self.0.truncate(PLACES - 1);
            self.0.insert(place, (demand.clone(), now + kept));
        }
    }

    /// Removes a client's request. Returns whether it had a place.
    pub fn leave(&mut self, client: u64) -> bool {
        self.0.extract_if(.., |(it, _)| it.client == client).next().is_some()
    }

    /// The requests that have a place.
    pub fn iter(&self, now: Instant) -> impl Iterator<Item = &Demand> {
        self.0.iter().filter(move |(_, until)| now < *until).map(|(demand, _)| demand)
    }

    /// Those that are older than this one.
    pub fn before(&self, demand: &Demand, now: Instant) -> impl Iterator<Item = &Demand> {
        self.iter(now).take_while(|it| it.is_before(demand))
    }
}
