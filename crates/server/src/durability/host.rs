//! The state of the durability runtime, and all that the runtime needs from the layers above it.

use larder_cluster::membership::CommandError;
use larder_cluster::replication::{Ancestry, Offset, Position, ReplicationId};
use larder_commands::Args;
use larder_engine::journal::{Journal, Mode};
use larder_engine::restrictions::Restrictions;

use super::aof_state::{Aof, LAG_BYTES_MAX};
use super::folder_state::DataFolder;
use super::gate::CommitGate;
use super::incomplete::Incomplete;
use super::last_backup::LastBackup;
use super::point::Point;
use super::progress::Progress;
use super::save_state::Saves;
use crate::node::client_slots::Others;
use crate::search::SearchHost;
use crate::system::clock::now;

/// Snapshots, the AOF and the commit gate.
pub struct Durability {
    /// How saving to disk stands.
    pub saves: Saves,
    /// What is known about the files.
    pub folder: DataFolder,
    /// When the last backup was taken.
    pub last_backup: LastBackup,
    /// Whether a restore or an import has not ended.
    pub incomplete: Incomplete,
    /// How far the loading is.
    pub load_progress: Progress,
    /// The append-only file, which is written from the journal.
    pub aof: Aof,
    /// The commit gate: which replies may leave.
    pub gate: CommitGate,
}

impl Durability {
    /// The state of a server that has neither loaded nor saved anything.
    pub fn new(restrictions: &Restrictions) -> Durability {
        Durability {
            saves: Saves::new(now().0 / 1000, restrictions.clone()),
            folder: DataFolder::default(),
            last_backup: LastBackup::default(),
            incomplete: Incomplete::default(),
            load_progress: Progress::default(),
            aof: Aof::default(),
            gate: CommitGate::new(restrictions.clone()),
        }
    }

    /// Up to where the journal is on this server's disk, if it is kept there. A log that has no base yet is as good as none:
    /// a start would not find it.
    pub fn durable(&self) -> Option<Offset> {
        let taken = self.gate.taken().filter(|_| !self.aof.status().begins);
        taken.map(|_| self.gate.durable())
    }

    /// Whether the append-only file lags far behind.
    #[inline]
    pub fn log_lags(&self, journal: &Journal) -> bool {
        let taken = self.gate.taken().unwrap_or(journal.end());
        journal.end().since(taken) > LAG_BYTES_MAX
    }
}

/// The server as the durability runtime sees it: the layers below, its own state, and the calls that reach replication
/// and the cluster.
pub trait DurabilityHost: SearchHost {
    /// The runtime's state.
    fn durability(&self) -> &Durability;

    /// Brings regions.conf up to date with settings that have just changed. A failure is logged and retried.
    fn save_region_settings(&self);

    /// Sets the writer of the journal, and its offset if that begins again. Only in the exclusive section.
    fn set_journal(&self, mode: Mode, from: Option<Offset>);

    /// Something that pauses writes or expiry has begun or ended.
    fn refresh_pause(&self);

    /// About how many workers' cores are not needed for clients at this moment.
    fn idle_workers(&self) -> usize;

    /// Whether this server replicates another.
    fn is_replica(&self) -> bool;

    /// A number that grows whenever the primary changes.
    fn primary_generation(&self) -> u64;

    /// Whether replication needs the journal, even without an AOF.
    fn needs_history(&self) -> bool;

    /// The present replication ID.
    fn history_id(&self) -> ReplicationId;

    /// The point of the replication history that the data is at. Only in the exclusive section.
    fn history_point(&self) -> Option<Point>;

    /// The ancestors of a position in the present history, if this is a cluster node and there are any.
    fn ancestry_at(&self, position: Position) -> Option<Ancestry>;

    /// The ID of this cluster node.
    fn node_id(&self) -> Option<String>;

    /// The loaded data is at this point of a history. Only in the exclusive section.
    fn resume_history(&self, point: Point);

    /// The data no longer matches its history, so every replica needs a full sync.
    fn disown_history(&self, states: &mut Others<'_>);

    /// Ends the full syncs that are running, which frees their snapshots.
    fn cancel_full_syncs(&self);

    /// More of the journal may be on disk: answers the clients in WAITAOF.
    fn check_waits(&self);

    /// A database was flushed, which fails the slot migrations that are running.
    fn note_flush(&self);

    /// Applies a CLUSTER command from a primary's stream.
    ///
    /// # Errors
    /// Its arguments are malformed.
    fn replay_cluster_command(&self, args: Args<'_>) -> Result<(), CommandError>;
}
