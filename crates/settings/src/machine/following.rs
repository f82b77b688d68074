//! A primary and its replicas outside a cluster. A replica takes its primary's map only if that loses no entry. A primary with an
//! old or empty folder takes back what its replicas once got from it. In every other case both keep their maps, because a former
//! primary that returns looks exactly like a server from a staging copy.

use larder_base::time::Millis;

use super::{Host, Machine, Peer};
use crate::file::{Notes, Stored};
use crate::map::Map;
use crate::view::Place;

/// A primary takes changes again if no replica has reported other settings for so long.
const REPORT_MS: i64 = 5000;

/// A replica holds entries that its primary lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Divergence {
    /// This replica has all of its primary's entries too.
    Ahead,
    /// This replica also lacks some, such as the deletion of a user.
    Apart,
    /// A replica of this primary has said so at this time.
    Reported(Millis),
}

impl Divergence {
    pub fn is_over(self, now: Millis) -> bool {
        matches!(self, Divergence::Reported(at) if now.since(at) >= REPORT_MS)
    }
}

impl Machine {
    /// The primary of this replica does not support settings, so there is nothing to compare with.
    pub fn primary_is_unsupported(&mut self) {
        if self.is_replica() {
            self.comparing = None;
        }
    }

    /// Takes over what the primary of this replica has said on the replication link, where no secret is needed.
    pub fn primary_holds_settings(&mut self, host: &mut dyn Host, holds: bool) {
        if self.is_replica() {
            self.primary_holds = holds;
            self.change_notes(host, |notes| notes.is_missing &= holds);
        }
    }

    /// No connection to the primary could be made.
    pub fn primary_is_down(&mut self) {
        self.call_soon(Peer::Primary);
    }

    pub(super) const fn is_replica(&self) -> bool {
        matches!(self.place, Place::Replica(_))
    }

    /// Whether this replica got its map from the primary that it has now.
    pub(super) fn follows_source(&self) -> bool {
        matches!(&self.place, Place::Replica(primary) if *primary == self.stored.notes.source)
    }

    /// Handles the primary's map, which is `None` if it equals this replica's. Returns the content of an offer, if one is due.
    pub(super) fn follow(&mut self, host: &mut dyn Host, theirs: Option<Map>) -> Option<Vec<u8>> {
        let Place::Replica(primary) = &self.place else { return None };
        let agreed = Notes { source: primary.clone(), ..Notes::default() };
        let (mut offer, mut divergence) = (None, None);
        match theirs {
            None if self.stored.map.is_empty() => {}
            None => self.change_notes(host, |notes| *notes = agreed),
            Some(map) if map.includes(&self.stored.map) => {
                self.install(
                    host,
                    Stored { secret: self.stored.secret.clone(), map, notes: agreed },
                );
            }
            Some(map) => {
                let is_ahead = self.stored.map.includes(&map);
                let returns = is_ahead && self.follows_source();
                offer = Some(if returns { self.stored.map.encode() } else { Vec::new() });
                divergence = Some(if is_ahead { Divergence::Ahead } else { Divergence::Apart })
                    .filter(|_| !returns);
                self.change_notes(host, |notes| notes.is_missing = false);
            }
        }
        (self.comparing, self.divergence) = (None, divergence);
        self.succession.agrees_with_primary = divergence.is_none();
        offer
    }

    /// Handles the offer of a replica, which is `None` if that has diverged.
    pub(super) fn take_back(&mut self, host: &mut dyn Host, theirs: Option<Map>) {
        match theirs {
            // Another replica was faster.
            Some(map) if self.stored.map.includes(&map) => {}
            Some(map) if map.includes(&self.stored.map) && self.restored.is_none() => {
                host.warn("This node has older settings than a present or former replica, and takes the newer ones");
                // As after any comparison, logins by the older settings must end.
                let comparing = self.comparing.replace(self.now);
                self.extend(host, map);
                self.comparing = comparing;
            }
            _ if matches!(self.place, Place::Primary(_)) => {
                self.divergence = Some(Divergence::Reported(self.now));
            }
            _ => {}
        }
    }
}
