//! Reserved connection slots that let an administrator log in when `maxclients` is reached. A connection's user is unknown until
//! it authenticates, so any connection may take a slot. When all are taken, the oldest connection with the weakest [`Proof`] is
//! closed to admit a new one. `dispatch::limits` decides which logins and commands count as proof.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use larder_base::limits::{RESERVE_LOGIN_MS_MAX, RESERVED_CONNECTIONS};
use larder_base::time::Millis;
use larder_net::Stream;
use parking_lot::Mutex;

/// How far a connection has shown that it is an administrator's. The lowest is closed first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proof {
    /// It has not logged in.
    None,
    /// Its user may administer, but applications often share such a user.
    Login,
    /// It has sent an administrative command, and keeps its place.
    Command,
}

struct Place {
    id: u64,
    stream: Arc<Stream>,
    since: Millis,
    proof: Proof,
    refusal: &'static str,
}

/// The connections in the reserve, the oldest first. The lock is a leaf.
#[derive(Default)]
pub struct Reserve {
    places: Mutex<Vec<Place>>,
    guests: AtomicUsize,
    /// Connections that were closed to make room, or because they did not log in.
    pub closed: AtomicU64,
}

impl Reserve {
    /// How many of the open connections were admitted to the reserve.
    pub fn guests(&self) -> usize {
        self.guests.load(Ordering::Acquire)
    }

    /// Whether a new connection can get a place.
    pub fn has_room(&self) -> bool {
        let places = self.places.lock();
        places.iter().filter(|place| place.proof == Proof::Command).count() < RESERVED_CONNECTIONS
    }

    /// Gives a connection a place. `refusal` is the error that it would have got without the reserve.
    pub fn enter(
        self: &Arc<Self>,
        id: u64,
        stream: &Arc<Stream>,
        refusal: &'static str,
        now: Millis,
    ) -> Guest {
        self.guests.fetch_add(1, Ordering::AcqRel);
        let mut places = self.places.lock();
        let stream = Arc::clone(stream);
        let place = Place { id, stream, since: now, proof: Proof::None, refusal };
        let weakest = places.iter().enumerate().min_by_key(|(_, place)| place.proof);
        let closed = match weakest.filter(|_| places.len() >= RESERVED_CONNECTIONS) {
            Some((_, weakest)) if weakest.proof == Proof::Command => Some(place),
            displaced => {
                let at = displaced.map(|(at, _)| at);
                places.push(place);
                at.map(|at| places.remove(at))
            }
        };
        drop(places);
        closed.inspect(|place| self.close(place));
        Guest { reserve: Arc::clone(self), id, proof: Proof::None, refusal }
    }

    /// Closes the connections that have not logged in in time.
    pub fn close_overdue(&self, now: Millis) {
        if self.guests() == 0 {
            return;
        }
        let is_overdue = |place: &mut Place| {
            place.proof == Proof::None && now.since(place.since) > RESERVE_LOGIN_MS_MAX
        };
        let overdue: Vec<Place> = self.places.lock().extract_if(.., is_overdue).collect();
        overdue.iter().for_each(|place| self.close(place));
    }

    /// Ends a connection. Its worker then finds the end of the stream.
    fn close(&self, place: &Place) {
        self.closed.fetch_add(1, Ordering::Relaxed);
        // After a login, the error could pass for the reply to a command that has run.
        if place.proof == Proof::None {
            let _ = place.stream.write(format!("-{}\r\n", place.refusal).as_bytes());
        }
        place.stream.shutdown();
    }
}

/// A session's place in the reserve. Dropping it frees the place, and the connection then counts against `maxclients`.
pub struct Guest {
    reserve: Arc<Reserve>,
    id: u64,
    proof: Proof,
    /// The error for a client that may not stay.
    pub refusal: &'static str,
}

impl Guest {
    /// What the connection has shown.
    pub fn proof(&self) -> Proof {
        self.proof
    }

    /// Records what the connection has shown, unless it has shown more before.
    pub fn prove(&mut self, proof: Proof) {
        if proof > self.proof {
            self.proof = proof;
            let mut places = self.reserve.places.lock();
            places.iter_mut().filter(|it| it.id == self.id).for_each(|place| place.proof = proof);
        }
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        self.reserve.places.lock().retain(|place| place.id != self.id);
        self.reserve.guests.fetch_sub(1, Ordering::AcqRel);
    }
}
