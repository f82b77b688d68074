//! What has happened, as one node saw it. An event is one line of text: in the reply to `INFO timeline`, and in the file that outlives a
//! restart. No event holds a password, a rule, an option's value, a tag, a pattern or the name of a key.

mod changes;
pub mod copies;
pub mod merging;

use std::collections::{BTreeSet, VecDeque};

use larder_admin::keys::printable;
use larder_cluster::{NodeId, SlotSet};
use serde::{Deserialize, Serialize};

pub use self::changes::{Silence, Topology};
pub use self::copies::COPY_OPTION;
use self::copies::NodeEvents;
use crate::lines;

/// Begins the name of each line.
pub const LINE: &str = "event_";
/// A shorter standstill is no event.
pub const STANDSTILL_MS_MIN: u64 = 1000;
/// Each kind keeps so many events, so that a flood of flushes pushes no failover out.
const KIND_EVENTS_MAX: usize = 50;
/// A client's equal commands are one event while they follow each other within this time.
const REPEAT_MS: u64 = 5000;
const NAME_BYTES_MAX: usize = 64;

/// One line of the timeline.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Event {
    time_ms: u64,
    /// The time of its last repetition.
    last_ms: u64,
    kind: Kind,
    /// `{node}` stands for the node that recorded it, and `{user}` for `subject`.
    text: String,
    /// What has changed in the cluster, and its new state. All nodes record such an event, each when it learns of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    fact: Option<(String, String)>,
    /// The user that was changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<String>,
    /// The keys that it has removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<u64>,
    /// The requests that were refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    requests: Option<u64>,
    repeats: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<Cause>,
    /// It began so long before it was recorded.
    #[serde(skip)]
    lasted_ms: u64,
    /// The source, the target and all slots of a move so far.
    #[serde(skip)]
    moved: Option<(NodeId, NodeId, Box<SlotSet>)>,
}

/// What an event is about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A replica became a primary, or the reverse.
    Failover,
    /// Slots went to another shard.
    Move,
    /// A node, a link or the cluster stopped working.
    Failure,
    /// It works again.
    Recovery,
    /// Another change of the cluster's shape.
    #[default]
    Change,
    /// A node started.
    Start,
    /// It started, and its last run had no [`Kind::Stop`].
    Crash,
    /// It was shut down.
    Stop,
    /// Its process or one of its workers did not run for a while.
    Standstill,
    /// CLIENT PAUSE held requests back.
    Pause,
    /// Writes got errors for a while.
    Refusal,
    /// A database lost all its keys.
    Flush,
    /// CACHE.INVALIDATE deleted many keys.
    Invalidation,
    /// A user was changed.
    Users,
    /// An option was changed.
    Options,
}

/// The client behind an event. Parts that the viewer may not see are `None`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Cause {
    user: Option<String>,
    address: Option<String>,
    name: Option<String>,
}

/// The names that a viewer may list.
#[derive(Clone, Copy)]
pub struct Sight {
    /// Those of users.
    pub users: bool,
    /// The addresses and names of clients.
    pub clients: bool,
}

impl Sight {
    /// All names.
    pub const ALL: Sight = Sight { users: true, clients: true };
}

impl Cause {
    /// A client with its user, address and name.
    #[must_use]
    pub fn new(user: &[u8], address: String, name: &[u8]) -> Cause {
        let name = (!name.is_empty()).then(|| short(name));
        Cause { user: Some(short(user)), address: Some(address), name }
    }

    /// The same for all connections of one program.
    fn program(&self) -> [Option<&str>; 3] {
        let host = self.address.as_deref().map(|it| it.rsplit_once(':').map_or(it, |it| it.0));
        [self.user.as_deref(), host, self.name.as_deref()]
    }
}

fn short(name: &[u8]) -> String {
    printable(name.get(..NAME_BYTES_MAX).unwrap_or(name))
}

impl Event {
    /// An event with this sentence.
    #[must_use]
    pub fn new(kind: Kind, text: String) -> Event {
        Event { kind, text, ..Event::default() }
    }

    /// The flush of one database, or of all.
    #[must_use]
    pub fn flush(db: Option<u8>, keys: u64) -> Event {
        let which = db.map_or("All databases were".to_owned(), |db| format!("Database {db} was"));
        Event { keys: Some(keys), ..Event::new(Kind::Flush, format!("{which} flushed.")) }
    }

    /// An invalidation that has deleted so many keys.
    #[must_use]
    pub fn invalidation(db: u8, keys: u64) -> Event {
        let text = format!("CACHE.INVALIDATE ran in database {db}.");
        Event { keys: Some(keys), ..Event::new(Kind::Invalidation, text) }
    }

    /// A change of a user. `what` is the predicate of its sentence.
    #[must_use]
    pub fn user(what: &str, name: &[u8]) -> Event {
        Event { subject: Some(short(name)), ..Event::new(Kind::Users, format!("{{user}} {what}.")) }
    }

    /// A change of an option.
    #[must_use]
    pub fn option(name: &'static str, what: &str) -> Event {
        Event::new(Kind::Options, format!("The option {name} {what}."))
    }

    /// A standstill that has just ended. `part` precedes the node's name.
    #[must_use]
    pub fn standstill(part: &str, lasted_ms: u64) -> Event {
        let seconds = lasted_ms as f64 / 1000.0;
        let text = format!("{part} {{node}} did not run for about {seconds:.1} s.");
        Event { lasted_ms, ..Event::new(Kind::Standstill, text) }
    }

    /// A CLIENT PAUSE that has just begun.
    #[must_use]
    pub fn pause(only_writes: bool, ms: u64) -> Event {
        let (held, seconds) =
            (if only_writes { "writes" } else { "all commands" }, ms as f64 / 1000.0);
        Event::new(Kind::Pause, format!("CLIENT PAUSE held {held} for up to {seconds} s."))
    }

    /// Requests that have just got the error `code`. Those that follow each other become one event.
    #[must_use]
    pub fn refusal(code: &str, cause: &str, requests: u64) -> Event {
        let text = format!("Requests got the error {code}, because {cause}.");
        Event { requests: Some(requests), ..Event::new(Kind::Refusal, text) }
    }

    /// The same event with its client.
    #[must_use]
    pub fn by(self, cause: Cause) -> Event {
        Event { cause: Some(cause), ..self }
    }

    fn seen_with(mut self, sight: Sight) -> Event {
        self.subject.take_if(|_| !sight.users);
        if let Some(Cause { user, address, name }) = &mut self.cause {
            user.take_if(|_| !sight.users);
            address.take_if(|_| !sight.clients);
            name.take_if(|_| !sight.clients);
        }
        self
    }

    /// Whether the same client has sent the same command as for an earlier event, and soon after it, or whether a refusal lasts.
    fn goes_on(&self, earlier: &Event) -> bool {
        let is_same = |(a, b): (&Cause, &Cause)| a.program() == b.program();
        (&self.text, &self.subject) == (&earlier.text, &earlier.subject)
            && self.time_ms <= earlier.last_ms.saturating_add(REPEAT_MS)
            && (self.kind == Kind::Refusal
                || self.cause.as_ref().zip(earlier.cause.as_ref()).is_some_and(is_same))
    }

    fn absorb(&mut self, later: &Event) {
        self.last_ms = self.last_ms.max(later.last_ms);
        self.keys = self.keys.zip(later.keys).map(|(a, b)| a.saturating_add(b));
        self.requests = self.requests.zip(later.requests).map(|(a, b)| a.saturating_add(b));
    }
}

/// One node's events, the oldest first.
#[derive(Default)]
pub struct Timeline {
    events: VecDeque<Event>,
    last: Option<Topology>,
    /// The nodes whose failure it has recorded, and that are not back.
    down: BTreeSet<NodeId>,
    /// The events of other nodes, those that came last at the end.
    copies: VecDeque<NodeEvents>,
    revision: u64,
    /// It has changed since the server last stored it.
    pub is_unsaved: bool,
}

impl Timeline {
    /// Records an event at this Unix time.
    pub fn add(&mut self, mut event: Event, now_ms: u64) {
        (event.time_ms, event.last_ms) = (now_ms.saturating_sub(event.lasted_ms), now_ms);
        self.is_unsaved = true;
        self.revision += u64::from(event.fact.is_none());
        match self.events.iter_mut().rev().find(|earlier| event.goes_on(earlier)) {
            Some(earlier) => {
                earlier.absorb(&event);
                earlier.repeats = earlier.repeats.saturating_add(1);
            }
            None => self.push(event),
        }
    }

    fn push(&mut self, event: Event) {
        let is_alike = |other: &Event| other.kind == event.kind;
        if self.events.iter().filter(|it| is_alike(it)).count() >= KIND_EVENTS_MAX
            && let Some(oldest) = self.events.iter().position(is_alike)
        {
            self.events.remove(oldest);
        }
        self.events.push_back(event);
    }

    /// Puts the events of earlier runs, and the start of this one, before those that there are.
    pub fn restore(&mut self, text: &str, started_ms: u64) {
        self.restore_copies(text);
        let own = std::mem::take(&mut self.events);
        lines::read(LINE, text).for_each(|event| self.push(event));
        let is_of_run =
            |event: &&Event| matches!(event.kind, Kind::Start | Kind::Crash | Kind::Stop);
        let (kind, more) = match self.events.iter().rfind(is_of_run) {
            Some(last) if last.kind != Kind::Stop => {
                (Kind::Crash, " Its last run had no shutdown, as after a crash or a kill.")
            }
            _ => (Kind::Start, ""),
        };
        self.add(Event::new(kind, format!("Node {{node}} started.{more}")), started_ms);
        own.into_iter().for_each(|event| self.push(event));
    }

    /// All lines as a viewer may see them, each ended as in INFO.
    #[must_use]
    pub fn text(&self, sight: Sight) -> String {
        lines::write(LINE, self.events.iter().map(|event| event.clone().seen_with(sight)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_flushes_is_bounded_and_leaves_the_failover() {
        let mut timeline = Timeline::default();
        timeline.add(Event::new(Kind::Failover, String::new()), 0);
        for turn in 0..500 {
            let cause = Cause::new(b"app", format!("10.0.0.9:{turn}"), b"cron");
            timeline.add(Event::flush(None, 10).by(cause), turn / 5 * 60_000 + turn % 5);
        }
        assert_eq!((timeline.events.len(), timeline.events[0].kind), (51, Kind::Failover));
        assert_eq!((timeline.events[50].keys, timeline.events[50].repeats), (Some(50), 4));
    }

    #[test]
    fn refusals_are_one_event_until_they_stop() {
        let mut timeline = Timeline::default();
        for now_ms in [0, 2000, 4000, 6000, 60_000] {
            timeline.add(Event::refusal("OOM", "memory was full", 10), now_ms);
        }
        let periods = timeline.events.iter().map(|it| (it.time_ms, it.last_ms, it.requests));
        assert_eq!(Vec::from_iter(periods), [(0, 6000, Some(40)), (60_000, 60_000, Some(10))]);
    }

    #[test]
    fn a_run_without_a_shutdown_is_reported_by_the_next_one() {
        let restart = |old: &Timeline| {
            let mut new = Timeline::default();
            new.restore(&old.text(Sight::ALL), 1);
            new
        };
        let mut second = restart(&restart(&Timeline::default()));
        second.add(Event::new(Kind::Stop, String::new()), 2);
        let kinds: Vec<Kind> = restart(&second).events.iter().map(|event| event.kind).collect();
        assert_eq!(kinds, [Kind::Start, Kind::Crash, Kind::Stop, Kind::Start]);
    }
}
