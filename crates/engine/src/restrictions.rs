//! Whatever closes a gate for all clients sets a bit of one word, so that the usual request tests that word and goes on. It does not
//! know what a restriction forbids.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// A state of the server in which requests need a closer look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restriction {
    /// Writes are held back: what is due stays as it is.
    Paused,
    /// The data is being loaded: most commands must wait.
    Loading,
    /// New data of the primary is being loaded beside the old, which is served.
    LoadingBeside,
    /// Writes are refused: this server follows another.
    ReadOnly,
    /// Reads are refused: it has no link to the primary, and may not answer from what it has.
    Stale,
    /// Writes are refused: too few replicas are near.
    TooFewReplicas,
    /// The last save failed.
    SaveFailed,
    /// The append-only file cannot be written.
    AofFailing,
    /// A client is in MONITOR.
    Monitored,
    /// The server is one of several regions, so writes to some keys must travel.
    Region,
    /// Writes wait until snapshots or the AOF have released memory, or until compression has a dictionary.
    Throttled,
    /// Commands on data are refused: the node may lack the newest settings.
    Comparing,
    /// Logins and commands on data wait for a moment, while the node compares its settings.
    BrieflyComparing,
    /// The node must not become a primary: it lacks settings that its cluster or primary holds.
    Unelectable,
    /// The storage tier is on, so values may be on disk.
    Tiered,
    /// An import has armed a guard, which has to see every write.
    ImportGuard,
    /// Every request counts as long, for tests of the scheduler.
    AllLong,
    /// A client has hung up while it waited, and its writes go ahead of later ones.
    Departed,
    /// Blocking pops wait, so that no job is under way when a primary with a bad disk hands over.
    Draining,
    /// Blocking pops on the forwarding port wait, because its clients are about to be closed.
    Parting,
    /// Scripts that may write wait, because this node has replaced a stalled primary and has no replica yet.
    AwaitingReplica,
    /// Writers have outrun all replicas, and may use only a small share of the workers' time.
    Outrunning,
    /// A write of the primary failed after later ones were applied. The data is no state that the primary ever had, so it is
    /// neither served nor saved.
    Inconsistent,
    /// Some database is unsharded, so a request may try to join both kinds.
    Unsharded,
    /// Some database takes no writes, because it is about to change its kind.
    ClosedDatabase,
}

impl Restriction {
    const fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// The restrictions of one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestrictionSet(u32);

impl RestrictionSet {
    /// Whether it has any of these; one test of the word.
    #[inline]
    #[must_use]
    pub fn has_any<const N: usize>(self, these: [Restriction; N]) -> bool {
        self.0 & these.iter().fold(0, |mask, one| mask | one.bit()) != 0
    }
}

/// The restrictions in force. Clones share the word: each part of the server sets its own bits.
#[derive(Clone, Debug, Default)]
pub struct Restrictions(Arc<AtomicU32>);

impl Restrictions {
    /// Whether this one is in force.
    #[inline]
    #[must_use]
    pub fn has(&self, one: Restriction) -> bool {
        self.has_any([one])
    }

    /// Whether any of these is; one test of the word.
    #[inline]
    #[must_use]
    pub fn has_any<const N: usize>(&self, these: [Restriction; N]) -> bool {
        self.current().has_any(these)
    }

    /// Those of this moment.
    #[inline]
    #[must_use]
    pub fn current(&self) -> RestrictionSet {
        RestrictionSet(self.0.load(Ordering::Acquire))
    }

    /// Begins or ends one. Returns whether that is a change.
    pub fn set(&self, one: Restriction, on: bool) -> bool {
        let before = match on {
            true => self.0.fetch_or(one.bit(), Ordering::AcqRel),
            false => self.0.fetch_and(!one.bit(), Ordering::AcqRel),
        };
        (before & one.bit() != 0) != on
    }
}
