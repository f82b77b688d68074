//! Collects the keys and tags of the cached values that a running loader reads.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::client::Client;

use super::parts::{Form, Inherited, Names, Parts};
use super::tag_names;

/// The most stamps that a value inherits. Each hit reads them.
const PARTS_MAX: usize = 1024;
/// A tag's key may have this length, so that the most parts still fit into an entry.
const KEY_BYTES_MAX: usize = 512;

/// What a running load has inherited so far.
pub(super) struct Inheritance {
    client: Client,
    pub(super) form: Form,
    /// The load around this one gets the names at once, because its loader may catch an error of this one.
    outer: Option<Arc<Inheritance>>,
    /// `None` once a tag could not be recorded. The value is then not stored.
    found: Mutex<Option<(Parts, Names)>>,
    /// The time of the oldest data.
    as_of: Mutex<Option<Instant>>,
}

impl Inheritance {
    pub(super) fn new(client: &Client, form: Form, outer: Option<Arc<Self>>) -> Arc<Self> {
        let outer = outer.filter(|it| form != Form::Stamps && it.form != Form::Stamps);
        let found = Mutex::new(Some(Default::default()));
        Arc::new(Self { client: client.clone(), form, outer, found, as_of: Mutex::default() })
    }

    /// Whether the tags of that client's caches are invalidated where this load's value is stored.
    pub(super) fn reaches(&self, client: &Client) -> bool {
        let (own, other) = (&self.client.inner.config, &client.inner.config);
        own.database == other.database && own.servers.iter().any(|it| other.servers.contains(it))
    }

    /// Takes over what a part depends on.
    pub(super) fn add(&self, more: &Inherited) {
        if let Some(outer) = &self.outer {
            outer.add(more);
        }
        if let Some(time) = more.as_of() {
            let mut as_of = self.as_of.lock();
            *as_of = Some(as_of.map_or(time, |it| it.min(time)));
        }
        let mut found = self.found.lock();
        *found = found.take().filter(|_| *more != Inherited::Unknown).and_then(|(parts, names)| {
            Some(match self.form {
                Form::Stamps => (with_stamps(parts, more.parts()?)?, names),
                Form::Names | Form::NamesOfCopy => (parts, with_names(names, more)?),
            })
        });
    }

    /// Ends a load that began at `started`, and whose own data may be `age` older.
    pub(super) fn finish(&self, started: Instant, age: Duration, is_followed: bool) -> Inherited {
        if self.form != Form::Stamps && (is_followed || !age.is_zero()) {
            self.add(&Inherited::from_time(started.checked_sub(age)));
        }
        match self.found.lock().take() {
            None => Inherited::Unknown,
            Some((parts, _)) if self.form == Form::Stamps => parts.into(),
            Some((_, names)) => match *self.as_of.lock() {
                None => names.into(),
                time => Inherited::Named(names.into(), time),
            },
        }
    }
}

/// Of two stamps of one tag the first stays, because the value holds data from that time.
fn with_stamps(mut parts: Parts, more: &Parts) -> Option<Parts> {
    for (key, stamp) in more {
        parts.entry(key.clone()).or_insert(*stamp);
    }
    (parts.len() <= PARTS_MAX && more.keys().all(|it| it.len() <= KEY_BYTES_MAX)).then_some(parts)
}

/// An invalidation deletes a tag's stamp before it invalidates its name, so the name can stand for the stamp.
fn with_names(mut names: Names, more: &Inherited) -> Option<Names> {
    names.extend(more.names().cloned());
    for key in more.keys() {
        names.insert(tag_names::of_stamp(key)?);
    }
    Some(names)
}
