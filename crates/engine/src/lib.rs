//! The data plane as a library: which command, which keys, run it, record what it did, and tell all who watch, cache or wait
//! for a key. It knows no socket, no thread and no file; time and randomness are arguments, and what it needs of the program
//! around it stands in [`Host`].

pub mod blocking;
pub mod by_slot;
pub mod changed;
pub mod counts;
pub mod events;
pub mod execution;
pub mod host;
pub mod import_guards;
pub mod journal;
pub mod own_deadlines;
pub mod pubsub;
pub mod record;
mod region_writes;
pub mod regions;
pub mod registry;
pub mod reporting;
pub mod request;
pub mod restrictions;
pub mod tracking;
pub mod versions;
pub mod watching;

use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use larder_store::sharded::{ReadMostly, Sharded};
use larder_store::{Keyspace, Settings};

use blocking::Blocked;
use changed::Changed;
use host::Host;
use import_guards::ImportGuards;
use journal::Journal;
use own_deadlines::OwnDeadlines;
use pubsub::PubSub;
use record::EffectLog;
use regions::Regions;
use registry::Registry;
use restrictions::Restrictions;
use tracking::Tracking;
use versions::Versions;
use watching::WatchTable;

/// The data, its journal, and the tables of the clients that watch, cache or wait for keys.
pub struct Engine {
    /// The data.
    pub keyspace: Keyspace,
    /// The part of the configuration that the data depends on. Members and fields are keyed by the hasher as keys are: no client may
    /// choose where they fall.
    pub settings: Versions<Settings>,
    /// Commands by name.
    pub registry: Registry,
    /// All changes of the data in their order, for the log and the replicas.
    pub journal: Journal,
    /// Which keys changed, further back than the journal reaches.
    pub changed: Changed,
    /// Deadlines that clients set in a replica.
    pub own_deadlines: OwnDeadlines,
    /// Watched keys.
    pub watch: WatchTable,
    /// The keys that MIGRATE is sending. They are in `watch` as well.
    pub migrating: WatchTable,
    /// Keeps imports from overwriting what clients write.
    pub import_guards: ImportGuards,
    /// Clients that wait for keys.
    pub blocked: Blocked,
    /// Channels and patterns.
    pub pubsub: ReadMostly<PubSub>,
    /// Held while a message is posted, by the hash of its channel, so that all subscribers get one order.
    channel_order: Sharded<()>,
    /// Client-side caching.
    pub tracking: Tracking,
    /// Wanted keyspace notifications.
    pub events: AtomicU32,
    /// What holds requests back now.
    pub restrictions: Restrictions,
    /// The settings and marks of this region.
    pub regions: Arc<Regions>,
    /// The program around it.
    pub host: Arc<dyn Host>,
}

impl Engine {
    /// An engine over this data.
    pub fn new(
        keyspace: Keyspace,
        settings: Settings,
        registry: Registry,
        host: Arc<dyn Host>,
    ) -> Engine {
        let regions = Arc::new(Regions::default());
        let guard = Arc::clone(&regions);
        keyspace.guard_expiry(Box::new(move |db, key, deadline| guard.keeps(db, key, deadline)));
        let filter = Arc::clone(&regions);
        keyspace
            .reads()
            .set_filter(Box::new(move |db, key| filter.is_shared(larder_store::DbIndex(db), key)));
        Engine {
            keyspace,
            settings: Versions::new(settings),
            registry,
            journal: Journal::default(),
            changed: Changed::default(),
            own_deadlines: OwnDeadlines::default(),
            watch: WatchTable::default(),
            migrating: WatchTable::default(),
            import_guards: ImportGuards::default(),
            blocked: Blocked::default(),
            pubsub: ReadMostly::default(),
            channel_order: Sharded::default(),
            tracking: Tracking::default(),
            events: AtomicU32::new(0),
            restrictions: Restrictions::default(),
            regions,
            host,
        }
    }

    /// Where effects are recorded.
    #[inline]
    pub fn effect_log(&self) -> EffectLog<'_> {
        EffectLog { journal: &self.journal, changed: &self.changed, regions: &self.regions }
    }
}

#[cfg(test)]
mod tests;
