//! One node's part in holding the settings: its state and its entry points. `calls` and `answering` run the exchanges, `changes` the
//! operators' changes, and `comparing` decides when the node may serve. `following` and `succession` have the rules outside a cluster, and
//! `secrets` those for a node that lacks the secret.

mod answering;
mod calls;
mod changes;
mod comparing;
mod following;
mod secrets;
mod succession;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use larder_base::time::Millis;

use self::answering::Answering;
use self::calls::Contact;
use self::changes::Changes;
pub use self::changes::{CHANGE_MS, ChangeError, Subject};
pub use self::comparing::{Access, Policy, Standing};
use self::following::Divergence;
use self::secrets::Errands;
use self::succession::Succession;
use crate::exchange::{Nonce, Secret, derive};
use crate::file::{Notes, Stored};
use crate::map::{ClusterId, Edit, Map, NodeName};
use crate::view::{Member, Place, ShortDigest, Summary, View};

/// The number of digests that a node remembers as contained in its map.
const CONTAINED_MAX: usize = 256;
/// The time between two warnings about something that is retried.
const WARN_MS: i64 = 60_000;
/// The time between two attempts to write to a disk that has failed.
const STORE_AGAIN_MS: i64 = 1000;
/// The time that an operator has to give a restored map to the other nodes, before theirs count again.
const RESTORE_MS: i64 = 30_000;

/// The other side of an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peer {
    /// A member of the cluster, over the bus.
    Member(NodeName),
    /// The primary of this replica outside a cluster.
    Primary,
    /// An earlier primary of this node, whose address [`Machine::former_primary`] returns.
    Former(u64),
    /// A member of the cluster, over its client port.
    Listed(NodeName),
    /// A caller on the client port. Each of its messages gets at most one answer.
    Client,
}

/// What the machine needs from the program. Each call is complete when it returns.
pub trait Host {
    /// Replaces the file, so that it survives a power cut.
    ///
    /// # Errors
    /// The reason, for the operator.
    fn store(&mut self, stored: &Stored) -> Result<(), String>;
    /// Puts a map in force. `is_first` says that the node has not compared yet, so earlier logins may be outdated.
    fn apply(&mut self, map: &Map, is_first: bool);
    /// Puts this summary into all further messages on the bus. If it is urgent, all members should get one now.
    fn announce(&mut self, summary: Summary, is_urgent: bool);
    /// Sends a message, which may get lost.
    fn send(&mut self, to: Peer, message: Vec<u8>);
    /// Logs in to a peer as a replica does, and asks for the secret. An answer goes to [`Machine::take_fetched_secret`].
    fn fetch_secret(&mut self, from: Peer);
    /// Logs in to the primary in the same way, and gives it the secret if it has none.
    fn return_secret(&mut self, secret: &Secret);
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
    /// What is in force. It is on the disk too, unless `unstored` is set.
    stored: Stored,
    unstored: Option<Unstored>,
    policy: Policy,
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
    /// The comparison has taken too long, and the node serves meanwhile.
    has_opened: bool,
    /// The node has known a voter since it started or was reset.
    has_seen_voters: bool,
    /// The voters that have answered while this node loads its data.
    read_voters: BTreeSet<NodeName>,
    /// The ID of the cluster's map, while this node's map has another.
    prevailing_id: Option<ClusterId>,
    /// When an operator last replaced the map.
    restored: Option<Millis>,
    divergence: Option<Divergence>,
    errands: Errands,
    succession: Succession,
    /// The node has become a voter, and has not caught up with the other voters since.
    is_promoted: bool,
    /// The primary of this replica outside a cluster has said that it holds settings.
    primary_holds: bool,
    announced: Option<Summary>,
    warned: Option<Millis>,
}

/// The state of a node whose disk fails.
struct Unstored {
    /// The map in its file. The other members see only this one, so the node confirms nothing that a restart would lose.
    on_disk: Map,
    tried: Millis,
}

impl Machine {
    /// A node that starts with the content of its file, which it has applied already. `nonce_key` is random.
    #[must_use]
    pub fn new(
        stored: Stored,
        place: Place,
        policy: Policy,
        nonce_key: [u8; 32],
        now: Millis,
    ) -> Machine {
        Machine {
            contained: VecDeque::new(),
            stored,
            unstored: None,
            policy,
            configured: None,
            place,
            now,
            nonce_key,
            nonces: 0,
            contacts: BTreeMap::new(),
            answering: VecDeque::new(),
            changes: Changes::default(),
            comparing: Some(now),
            has_opened: false,
            has_seen_voters: false,
            read_voters: BTreeSet::new(),
            prevailing_id: None,
            restored: None,
            divergence: None,
            errands: Errands::default(),
            succession: Succession::default(),
            is_promoted: false,
            primary_holds: false,
            announced: None,
            warned: None,
        }
    }

    /// The summary for the first messages of a node that starts with this map.
    #[must_use]
    pub fn first_summary(stored: &Stored, has_configured_secret: bool) -> Summary {
        let is_public = stored.map.is_public() && !has_configured_secret;
        match stored.notes.is_joining {
            true => Summary { is_public, is_behind: true, ..Summary::default() },
            false => Summary { is_public, ..Summary::of(&stored.map) },
        }
    }

    /// What the node holds.
    #[must_use]
    pub const fn stored(&self) -> &Stored {
        &self.stored
    }

    /// Whether the node has yet to compare, as one that is in no cluster with slots always has.
    #[must_use]
    pub const fn is_comparing(&self) -> bool {
        self.comparing.is_some()
    }

    /// Whether the node has neither compared nor given up waiting for that.
    #[must_use]
    pub const fn is_starting(&self) -> bool {
        self.comparing.is_some() && !self.has_opened
    }

    /// Whether time alone changes nothing.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        (self.comparing.is_none() || self.is_alone())
            && self.changes.is_empty()
            && self.unstored.is_none()
            && self.restored.is_none()
            && self.divergence.is_none()
            && self.wanted_peers().is_empty()
            && self.closed_peers().is_empty()
    }

    /// Takes over the configured secret, which has precedence over a stored one.
    pub fn configure(&mut self, secret: Option<Secret>) {
        if secret != self.configured {
            self.configured = secret;
            self.change_secret();
        }
    }

    /// Takes over the node's present role, and what it knows about the other members.
    pub fn observe(&mut self, place: Place, now: Millis) {
        self.now = self.now.max(now);
        // A node that is alone is idle and gets no ticks, and that time must not count as waiting for its new cluster.
        if self.is_alone() {
            self.compare_again();
        }
        if let (Some(before), Place::Cluster(view)) = (self.view(), &place) {
            self.is_promoted = view.is_voter && (self.is_promoted || !before.is_voter);
        }
        if self.view().is_none() && place != self.place {
            self.succession.note_move(&self.place, &place);
            (self.primary_holds, self.divergence) = (false, None);
            self.errands = Errands::default();
            self.forget_exchanges();
            // The settings may have changed during a long load.
            if matches!(place, Place::Cluster(_)) {
                self.compare_again();
            }
        }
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
        let stored = Stored { secret: Some(secret), ..self.stored.clone() };
        host.store(&stored).map_err(SecretError::Disk)?;
        (self.stored, self.unstored) = (stored, None);
        self.change_secret();
        Ok(())
    }

    /// Takes the map and the secret that an operator has chosen, even if they are older.
    ///
    /// # Errors
    /// If the node cannot write its file. Nothing has changed then.
    pub fn restore(
        &mut self,
        host: &mut dyn Host,
        map: Map,
        secret: Option<Secret>,
    ) -> Result<(), String> {
        let secret = secret.filter(|_| self.configured.is_none());
        let stored = Stored { secret, map, notes: Notes::default() };
        host.store(&stored)?;
        (self.restored, self.divergence, self.unstored) = (Some(self.now), None, None);
        self.forget_exchanges();
        self.forget_map();
        self.enact(host, stored);
        Ok(())
    }

    /// A copy of the map with a new ID, which no longer merges with the original.
    pub fn renewed_map(&mut self) -> Map {
        let id = self.draw_id();
        self.stored.map.with_id(id)
    }

    /// The node has left its cluster, so it discards the settings and the stored secret.
    pub fn reset(&mut self, host: &mut dyn Host) {
        self.forget_exchanges();
        (self.has_seen_voters, self.restored, self.errands) = (false, None, Errands::default());
        self.forget_map();
        self.install(host, Stored::default());
    }

    /// Does everything that is due.
    pub fn advance(&mut self, host: &mut dyn Host, now: Millis) {
        self.now = self.now.max(now);
        self.restored.take_if(|at| now.since(*at) >= RESTORE_MS);
        self.divergence.take_if(|divergence| divergence.is_over(now));
        if self.unstored.as_ref().is_some_and(|it| now.since(it.tried) >= STORE_AGAIN_MS) {
            self.store(host, &self.stored.clone());
        }
        self.compare(host);
        self.review_missing(host);
        self.run_errands(host);
        self.advance_changes(host);
        self.announce(host, false);
        self.start_calls(host);
    }

    /// A node that could not get the settings for lack of the secret must compare before it serves again.
    fn change_secret(&mut self) {
        if self.stored.notes.is_missing {
            self.compare_again();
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
            Place::Primary(_) | Place::Replica(_) | Place::Loading { .. } => None,
        }
    }

    const fn is_clustered(&self) -> bool {
        matches!(self.place, Place::Cluster(_) | Place::Loading { .. })
    }

    /// Whether the node keeps its map from the others, because it may be that of another cluster.
    fn hides_map(&self) -> bool {
        self.stored.notes.is_joining && self.view().is_none_or(|view| !view.is_voter)
    }

    /// The map that this node shows to the other members, if any.
    fn shown_map(&self) -> Option<&Map> {
        let on_disk = self.unstored.as_ref().map_or(&self.stored.map, |it| &it.on_disk);
        (!self.hides_map()).then_some(on_disk)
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
    fn extend(&mut self, host: &mut dyn Host, map: Map) {
        let before = Summary::of(&self.stored.map);
        self.install(host, Stored { map, ..self.stored.clone() });
        self.note_contained(before);
    }

    /// Gives up a map that is not the cluster's.
    fn replace(&mut self, host: &mut dyn Host, map: Map) {
        if !map.includes(&self.stored.map) {
            host.warn("This node's settings were not those of its cluster, and are discarded");
        }
        self.compare_again();
        self.forget_map();
        let notes = Notes { is_joining: false, ..self.stored.notes.clone() };
        self.install(host, Stored { secret: self.stored.secret.clone(), map, notes });
    }

    /// Forgets what builds on the present map, because an unrelated one takes its place.
    fn forget_map(&mut self) {
        self.prevailing_id = None;
        self.contained.clear();
        self.changes.start_over();
        self.restart_calls();
    }

    fn change_notes(&mut self, host: &mut dyn Host, change: impl FnOnce(&mut Notes)) {
        let mut notes = self.stored.notes.clone();
        change(&mut notes);
        if notes != self.stored.notes {
            self.install(host, Stored { notes, ..self.stored.clone() });
        }
    }

    /// Puts a new state in force even if the disk fails: the other nodes may have dropped a password that this one still accepts.
    fn install(&mut self, host: &mut dyn Host, stored: Stored) {
        if stored != self.stored {
            self.store(host, &stored);
            self.enact(host, stored);
        }
    }

    fn store(&mut self, host: &mut dyn Host, stored: &Stored) {
        let before = self.unstored.take();
        if let Err(reason) = host.store(stored) {
            let on_disk = before.map_or_else(|| self.stored.map.clone(), |it| it.on_disk);
            self.unstored = Some(Unstored { on_disk, tried: self.now });
            self.warn_seldom(host, &format!("The settings are in force, but not stored. {reason}"));
        }
    }

    fn enact(&mut self, host: &mut dyn Host, stored: Stored) {
        let before = std::mem::replace(&mut self.stored, stored);
        // Before any confirmation leaves: a node that starts after a change must not hear the former summary.
        self.announce(host, false);
        if before.map != self.stored.map {
            host.apply(&self.stored.map, self.comparing.is_some() || before.notes.is_missing);
        }
    }

    fn announce(&mut self, host: &mut dyn Host, is_urgent: bool) {
        let Some(view) = self.view() else { return };
        let summary = Summary {
            voters: u16::try_from(view.voters()).unwrap_or(u16::MAX),
            is_behind: self.is_promoted,
            is_public: self.is_public(),
            ..self.shown_map().map(Summary::of).unwrap_or_default()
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

    fn draw_id(&mut self) -> ClusterId {
        let [a, b, c, d, ..] = self.draw_nonce();
        ClusterId::new(u32::from_be_bytes([a, b, c, d])).unwrap_or(ClusterId::MIN)
    }

    fn warn_seldom(&mut self, host: &mut dyn Host, line: &str) {
        if self.warned.is_none_or(|at| self.now.since(at) >= WARN_MS) {
            self.warned = Some(self.now);
            host.warn(&format!("{line}. Further cases are not logged for a minute."));
        }
    }
}
