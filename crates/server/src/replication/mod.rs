//! Replication: which history of changes this server writes or follows, who follows it, and what that forbids its
//! clients. The bytes of the stream are the journal's; what is said on a link, `cluster::replication` knows.
//!
//! The part that a server plays changes in the exclusive section only. The locks here are leaves.

pub mod batching;
pub mod drops;
pub mod failover;
pub mod failover_state;
pub mod feeding;
pub mod gathering;
pub mod history;
pub mod host;
pub mod in_sync;
pub mod lag;
pub mod lifecycle;
pub mod no_loss;
pub mod outlet;
pub mod own_deadlines;
pub mod pacing;
pub mod primary;
pub mod primary_link;
pub mod replicas;
pub mod roles;
pub mod show;
mod spool;
pub mod waiting;
pub mod waits;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_cluster::replication::{ReplicationHistory, ReplicationId};
use larder_commands::CommandError;
use larder_engine::journal::Journal;
use larder_engine::restrictions::{Restriction, Restrictions};
use larder_store::DbIndex;
use parking_lot::{Condvar, Mutex, MutexGuard};

use self::failover_state::Failover;
use self::gathering::Gathering;
use self::primary::{Intake, LinkState, Primary};
use self::waits::Waits;
use crate::client::connection::Client;
use crate::config::Config;
use crate::durability::point::Point;
use crate::node::Node;
use crate::system::clock::now;
use crate::system::clock::uptime_ms;
use larder_cluster::replication::Era;

/// The reply to a write on a replica or on the reader port.
pub const READ_ONLY_FAULT: CommandError =
    CommandError::text("READONLY You can't write against a read only replica.");

/// What may change; see [`Replication::state`].
pub struct State {
    /// The history that the journal holds.
    pub history: ReplicationHistory,
    /// The data is a point of that history: whoever holds the same point may continue.
    pub synced: bool,
    /// This replica could not run a write of its primary. It needs a full sync, and does not take over by itself until then.
    pub differs: bool,
    /// The server that is followed; `None`: this is a primary.
    pub primary: Option<Primary>,
    /// Grows with every change of the primary: a link of an older one ends.
    pub generation: u64,
    /// How the link is.
    pub link: LinkState,
    /// Whether writes of the primary may have arrived that are not applied yet.
    pub intake: Intake,
    /// Since when it is not connected.
    pub down_since: Option<Millis>,
    /// When a link last ended during its handshake, by the uptime.
    pub handshake_ended: Option<Millis>,
    /// The link to the present primary has been up at least once.
    pub has_linked: bool,
    /// The connection to the primary.
    pub peer: Option<Arc<Client>>,
    /// Bytes of a snapshot received, and of all that is announced.
    pub sync_bytes: [u64; 2],
    /// The hand-over of FAILOVER is asked for with the next PSYNC.
    pub asks_failover: bool,
    /// The point that the data was loaded at, if its file named one.
    pub loaded: Option<Point>,
    /// The next link continues a stream that is in this database.
    pub stream_database: Option<DbIndex>,
}

/// Counts since the start or CONFIG RESETSTAT.
#[derive(Default)]
pub struct Counts {
    /// Replicas that took all data.
    pub full: AtomicU64,
    /// Replicas that went on where they were.
    pub partial: AtomicU64,
    /// Replicas that were sent the changed keys alone.
    pub changes: AtomicU64,
    /// Replicas that could not.
    pub refused: AtomicU64,
    /// Bytes received from the primary.
    pub received: AtomicU64,
    /// Bytes sent to replicas.
    pub sent: AtomicU64,
    /// Requests of the primary that failed here.
    pub failed: AtomicU64,
}

/// See the head of this file.
pub struct Replication {
    state: Mutex<State>,
    /// Rung when the primary changes.
    bell: Condvar,
    /// Those who wait for a copy of the data.
    pub gathering: Gathering,
    /// Those who follow.
    pub replicas: replicas::Replicas,
    /// Slows writers down while none of them keeps up.
    pub pacing: pacing::Pacing,
    /// Which of them are in sync. It is locked before their list.
    pub in_sync: Mutex<in_sync::InSync>,
    /// Clients that wait for acknowledgements.
    pub waits: Waits,
    /// The hand-over that runs.
    pub failover: Failover,
    /// The orders and the acknowledgements of no-loss mode.
    pub no_loss: no_loss::NoLoss,
    /// Whether this replica may apply its stream in batches.
    pub batching: batching::Batching,
    /// Counters for INFO.
    pub counts: Counts,
    restrictions: Restrictions,
    /// When something came from the primary last.
    pub heard: AtomicI64,
    /// Bytes of the primary's stream that wait for the end of a pause.
    pub held_back: AtomicUsize,
    /// The history is kept for those who come back.
    pub kept: AtomicBool,
    /// The server ends without waiting for replicas (SHUTDOWN NOW).
    pub hurries: AtomicBool,
    /// The server ends, and nothing is recorded any more.
    pub over: AtomicBool,
    /// When the last replica left.
    alone_since: AtomicI64,
    pinged: AtomicI64,
}

impl Replication {
    /// A primary without replicas.
    pub fn new(restrictions: Restrictions) -> Replication {
        let state = State {
            history: ReplicationHistory::new(fresh_id()),
            synced: true,
            differs: false,
            primary: None,
            generation: 0,
            link: LinkState::Connect,
            intake: Intake::Idle,
            down_since: None,
            handshake_ended: None,
            has_linked: false,
            peer: None,
            sync_bytes: [0; 2],
            asks_failover: false,
            loaded: None,
            stream_database: None,
        };
        Replication {
            state: Mutex::new(state),
            bell: Condvar::new(),
            gathering: Gathering::default(),
            replicas: replicas::Replicas::default(),
            pacing: pacing::Pacing::default(),
            in_sync: Mutex::default(),
            waits: Waits::default(),
            failover: Failover::default(),
            no_loss: no_loss::NoLoss::default(),
            batching: batching::Batching::default(),
            counts: Counts::default(),
            restrictions,
            heard: AtomicI64::new(0),
            held_back: AtomicUsize::new(0),
            kept: AtomicBool::new(false),
            hurries: AtomicBool::new(false),
            over: AtomicBool::new(false),
            alone_since: AtomicI64::new(uptime_ms().0),
            pinged: AtomicI64::new(uptime_ms().0),
        }
    }
}

/// A random name for a history that begins.
pub fn fresh_id() -> ReplicationId {
    let mut bits = [0; 20];
    if getrandom::fill(&mut bits).is_err() {
        // A name that is unlikely twice is better than no server.
        let mut rng = Rng::new(now().0.cast_unsigned());
        bits.fill_with(|| rng.next_u64().to_le_bytes()[0]);
    }
    ReplicationId::from_bits(bits)
}

impl Replication {
    /// What may change. A leaf: nothing is locked while it is held.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Tells the thread that follows that the primary changed.
    pub fn ring(&self) {
        self.bell.notify_all();
    }

    /// Sleeps until the primary changes, or the time is over.
    pub fn wait_for_change(&self, state: &mut MutexGuard<'_, State>, at_most: Duration) {
        let _ = self.bell.wait_for(state, at_most);
    }

    /// Gives the journal to the sockets of the replicas that keep up. A reply may be sent only after this call, so that it
    /// shows nothing that they would lack after a crash of this process.
    #[inline]
    pub fn send_to_replicas(&self, journal: &Journal) {
        if !self.replicas.is_empty() {
            self.replicas.push(journal, &self.counts.sent);
        }
    }

    /// Starts or ends the limit on writers that outrun the replicas.
    pub fn review_pacing(&self, node: &Node) {
        self.pacing.review(node, |now| self.replicas.standings(&node.engine.journal, now));
    }

    /// Whether another server is followed.
    pub fn is_replica(&self) -> bool {
        self.state.lock().primary.is_some()
    }

    /// The journal begins to record: what was changed before is in no history that anybody could continue.
    pub fn begin_history(&self) {
        let mut state = self.state.lock();
        let id = Era::inherit(state.history.id, fresh_id());
        state.history.replace(id);
        state.synced = true;
    }

    /// What configuration and part in replication forbid from now on.
    pub fn refresh(&self, config: &Config) {
        let near = self.replicas.near(config.min_replicas_max_lag, uptime_ms());
        // Held to the end: whoever sees a new part says last what it forbids.
        let state = self.state.lock();
        let (follows, connected) = (state.primary.is_some(), state.link == LinkState::Connected);
        self.restrictions.set(Restriction::ReadOnly, follows && config.replica_read_only);
        self.restrictions
            .set(Restriction::Stale, follows && !connected && !config.replica_serve_stale_data);
        let wanted = config.min_replicas_to_write;
        let counts = wanted > 0 && config.min_replicas_max_lag > 0;
        let has_too_few = (counts && near < wanted) || self.no_loss.has_too_few();
        self.restrictions.set(Restriction::TooFewReplicas, has_too_few && !follows);
    }

    /// Judges a request while something is forbidden; `fresh`: it may not run without a link to the primary;
    /// `writes`: it may change data.
    ///
    /// # Errors
    /// Redis's, for what is forbidden.
    #[cold]
    pub fn admit(&self, fresh: bool, writes: bool) -> Result<(), CommandError> {
        if writes {
            self.check_replicas()?;
        }
        self.check_role(fresh, writes)
    }

    /// Whether enough replicas are connected for a write.
    ///
    /// # Errors
    /// The reply to the write.
    pub fn check_replicas(&self) -> Result<(), CommandError> {
        match self.restrictions.has(Restriction::TooFewReplicas) {
            true => Err(CommandError::text("NOREPLICAS Not enough good replicas to write.")),
            false => Ok(()),
        }
    }

    /// The part of [`admit`](Self::admit) that applies to a replica.
    ///
    /// # Errors
    /// The reply to the request.
    pub fn check_role(&self, fresh: bool, writes: bool) -> Result<(), CommandError> {
        const STALE_FAULT: CommandError = CommandError::text(
            "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
        );
        if writes && self.restrictions.has(Restriction::ReadOnly) {
            return Err(READ_ONLY_FAULT);
        }
        if fresh && self.restrictions.has(Restriction::Inconsistent) {
            return Err(CommandError::text(
                "MASTERDOWN This replica could not apply a write, and serves no data until its next full sync.",
            ));
        }
        if fresh && self.restrictions.has(Restriction::Stale) {
            return Err(STALE_FAULT);
        }
        Ok(())
    }

    /// Forgets the counters.
    pub fn reset_counts(&self) {
        let Counts { full, partial, changes, refused, received, sent, failed } = &self.counts;
        for count in [full, partial, changes, refused, received, sent, failed, &self.pacing.waits] {
            count.store(0, Ordering::Relaxed);
        }
    }
}
