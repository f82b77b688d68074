//! One node's part in holding the settings: its state and its entry points. `calls` runs the exchanges, `changes` the
//! operators' changes, and `comparing` decides when the node may serve.

mod calls;
mod changes;
mod comparing;

use std::collections::{BTreeMap, VecDeque};

use larder_base::time::Millis;

use self::calls::{Answering, Contact};
use self::changes::Changes;
pub use self::changes::{CHANGE_MS, ChangeError, Subject};
pub use self::comparing::{Access, Standing};
use crate::exchange::{Nonce, Secret, derive};
use crate::file::Stored;
use crate::map::{Edit, Map, NodeName};
use crate::view::{Member, Place, ShortDigest, Summary, View};

/// The number of digests that a node remembers as contained in its map.
const CONTAINED_MAX: usize = 256;
/// The time between two warnings about something that is retried.
const WARN_MS: i64 = 60_000;

/// The other side of an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peer {
    /// A member of the cluster, over the bus.
    Member(NodeName),
    /// The primary of this replica outside a cluster.
    Primary,
    /// A caller on the client port. It can only read, and gets at most one answer.
    Client,
}

/// What the machine needs from the program. Each call is complete when it returns.
pub trait Host {
    /// Replaces the file, so that it survives a power cut.
    ///
    /// # Errors
    /// The reason, for the operator.
    fn store(&mut self, stored: &Stored) -> Result<(), String>;
    /// Puts a stored map in force. `is_first` says that the node has not compared yet, so earlier logins may be outdated.
    fn apply(&mut self, map: &Map, is_first: bool);
    /// Puts this summary into all further messages on the bus. If it is urgent, all members should get one now.
    fn announce(&mut self, summary: Summary, is_urgent: bool);
    /// Sends a message, which may get lost.
    fn send(&mut self, to: Peer, message: Vec<u8>);
    /// Turns the oldest waiting change into edits of the newest map. `None` ends that change, and the host reports why.
    fn prepare(&mut self, map: &Map) -> Option<Vec<Edit>>;
    /// Ends the oldest waiting change.
    fn finish(&mut self, result: Result<(), ChangeError>);
    /// Logs a warning.
    fn warn(&mut self, line: &str);
    /// The wall clock, in milliseconds.
    fn wall_clock(&self) -> i64;
}

/// Why a node did not take a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretError {
    /// Its configuration has another one.
    Configured,
    /// It has stored another one.
    Stored,
    /// The file cannot be written.
    Disk(String),
}

/// The state machine. Call [`Machine::advance`] after every other input, and at least every 100 ms while it is not idle.
pub struct Machine {
    stored: Stored,
    configured: Option<Secret>,
    place: Place,
    now: Millis,
    nonce_key: [u8; 32],
    nonces: u64,
    /// Digests of maps of which this node's map has every entry or a newer one.
    contained: VecDeque<ShortDigest>,
    contacts: BTreeMap<Peer, Contact>,
    answering: VecDeque<Answering>,
    changes: Changes,
    /// Since when the node compares its settings with the others; `None` once that is done.
    comparing: Option<Millis>,
    /// The node was outside any cluster with slots, and has not compared since. Its map may be that of another cluster.
    is_joining: bool,
    /// The node has become a voter, and has not caught up with the other voters since.
    is_promoted: bool,
    /// The primary of this replica outside a cluster has said that it holds settings.
    primary_holds: bool,
    announced: Option<Summary>,
    warned: Option<Millis>,
}

impl Machine {
    /// A node that starts with the content of its file, which it has applied already. `nonce_key` is random.
    #[must_use]
    pub fn new(stored: Stored, place: Place, nonce_key: [u8; 32], now: Millis) -> Machine {
        Machine {
            contained: VecDeque::new(),
            stored,
            configured: None,
            place,
            now,
            nonce_key,
            nonces: 0,
            contacts: BTreeMap::new(),
            answering: VecDeque::new(),
            changes: Changes::default(),
            comparing: Some(now),
            is_joining: false,
            is_promoted: false,
            primary_holds: false,
            announced: None,
            warned: None,
        }
    }

    /// The summary for the first messages of a node that starts with this map.
    #[must_use]
    pub fn first_summary(map: &Map, has_configured_secret: bool) -> Summary {
        Summary { is_public: map.is_public() && !has_configured_secret, ..Summary::of(map) }
    }

    /// What the node has stored.
    #[must_use]
    pub const fn stored(&self) -> &Stored {
        &self.stored
    }

    /// Whether the node has yet to compare, as one that is in no cluster with slots always has.
    #[must_use]
    pub const fn is_comparing(&self) -> bool {
        self.comparing.is_some()
    }

    /// Whether time alone changes nothing.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let is_comparing = self.comparing.is_some() && self.view().is_none_or(|it| it.voters() > 0);
        !is_comparing && self.changes.is_empty() && self.wanted_peers().is_empty()
    }

    /// Takes over the configured secret, which has precedence over a stored one.
    pub fn configure(&mut self, secret: Option<Secret>) {
        if secret != self.configured {
            self.configured = secret;
            self.change_secret();
        }
    }

    /// Takes over the node's present role, and what it knows about the other members.
    pub fn observe(&mut self, place: Place) {
        if let (Some(before), Place::Cluster(view)) = (self.view(), &place) {
            self.is_promoted = view.is_voter && (self.is_promoted || !before.is_voter);
        }
        self.primary_holds &= place == Place::Replica;
        self.place = place;
    }

    /// Stores a secret that an operator gives to the node.
    ///
    /// # Errors
    /// If the node has another secret that may not be replaced, or cannot write its file.
    pub fn set_secret(
        &mut self,
        host: &mut dyn Host,
        secret: Secret,
        replaces: bool,
    ) -> Result<(), SecretError> {
        match self.secret() {
            Some(own) if *own == secret => return Ok(()),
            Some(_) if self.configured.is_some() => return Err(SecretError::Configured),
            Some(_) if !replaces => return Err(SecretError::Stored),
            Some(_) | None => {}
        }
        let stored = Stored { secret: Some(secret), map: self.stored.map.clone() };
        host.store(&stored).map_err(SecretError::Disk)?;
        self.stored = stored;
        self.change_secret();
        Ok(())
    }

    /// The node has left its cluster, so it discards the settings and the stored secret.
    pub fn reset(&mut self, host: &mut dyn Host) {
        self.forget_exchanges();
        if self.stored != Stored::default()
            && let Err(reason) = self.replace(host, Stored::default())
        {
            host.warn(&format!("The settings of the former cluster stay in force: {reason}"));
        }
    }

    /// Does everything that is due.
    pub fn advance(&mut self, host: &mut dyn Host, now: Millis) {
        self.now = self.now.max(now);
        self.compare(host);
        self.advance_changes(host);
        self.announce(host, false);
        self.start_calls(host);
    }

    /// A node that could not get the settings for lack of the secret must compare before it serves again.
    fn change_secret(&mut self) {
        let lacks = |member: &Member| self.lacks_settings_of(member);
        if self.primary_holds || self.view().is_some_and(|view| view.other_voters().any(lacks)) {
            self.comparing = Some(self.now);
        }
        self.forget_exchanges();
    }

    fn secret(&self) -> Option<&Secret> {
        self.configured.as_ref().or(self.stored.secret.as_ref())
    }

    /// Whether this node exchanges its map without the secret.
    fn is_public(&self) -> bool {
        self.configured.is_none() && self.view().is_some() && self.stored.map.is_public()
    }

    /// Whether a call to this member goes without the secret. A change of users or options must find out whether the voters have
    /// the secret before it writes anything.
    fn calls_in_public(&self, member: &Member) -> bool {
        self.is_public() && member.summary().is_public && !self.changes.needs_secret()
    }

    /// The secret for an exchange of this kind, if the node takes part in one.
    fn key(&self, is_public: bool) -> Option<Secret> {
        if is_public { self.is_public().then(Secret::public) } else { self.secret().cloned() }
    }

    const fn view(&self) -> Option<&View> {
        match &self.place {
            Place::Cluster(view) => Some(view),
            Place::Primary(_) | Place::Replica => None,
        }
    }

    /// Whether the node keeps its map from the others, because it may be that of another cluster.
    fn hides_map(&self) -> bool {
        self.is_joining && self.view().is_some_and(|view| !view.is_voter)
    }

    /// Whether this node's map has everything that the map with this summary has.
    fn contains(&self, theirs: Summary) -> bool {
        theirs.id.is_none()
            || theirs.digest == Summary::of(&self.stored.map).digest
            || self.contained.contains(&theirs.digest)
    }

    fn note_contained(&mut self, summary: Summary) {
        if !self.contains(summary) {
            self.contained.truncate(CONTAINED_MAX - 1);
            self.contained.push_front(summary.digest);
        }
    }

    /// Stores and applies a map that has everything of the present one.
    fn extend(&mut self, host: &mut dyn Host, map: Map) -> Result<(), String> {
        if map == self.stored.map {
            return Ok(());
        }
        let before = Summary::of(&self.stored.map);
        self.install(host, Stored { secret: self.stored.secret.clone(), map })?;
        self.note_contained(before);
        Ok(())
    }

    /// Stores and applies a map that is unrelated to the present one.
    fn replace(&mut self, host: &mut dyn Host, stored: Stored) -> Result<(), String> {
        self.install(host, stored)?;
        self.contained.clear();
        self.changes.start_over();
        self.restart_calls();
        Ok(())
    }

    fn install(&mut self, host: &mut dyn Host, stored: Stored) -> Result<(), String> {
        host.store(&stored)?;
        self.stored = stored;
        // Before any confirmation leaves: a node that starts after a change must not hear the former summary.
        self.announce(host, false);
        host.apply(&self.stored.map, self.comparing.is_some());
        Ok(())
    }

    fn announce(&mut self, host: &mut dyn Host, is_urgent: bool) {
        let Some(view) = self.view() else { return };
        let summary = Summary {
            voters: u16::try_from(view.voters()).unwrap_or(u16::MAX),
            is_behind: self.is_promoted,
            is_public: self.is_public(),
            ..if self.hides_map() { Summary::default() } else { Summary::of(&self.stored.map) }
        };
        let before = self.announced.replace(summary);
        let has_caught_up = before.is_some_and(|before| before.is_behind) && !summary.is_behind;
        if before != Some(summary) || is_urgent {
            host.announce(summary, is_urgent || has_caught_up);
        }
    }

    fn draw_nonce(&mut self) -> Nonce {
        self.nonces += 1;
        derive(&self.nonce_key, &[&self.nonces.to_be_bytes()])
    }

    fn warn_seldom(&mut self, host: &mut dyn Host, line: &str) {
        if self.warned.is_none_or(|at| self.now.since(at) >= WARN_MS) {
            self.warned = Some(self.now);
            host.warn(&format!("{line}. Further cases are not logged for a minute."));
        }
    }
}
