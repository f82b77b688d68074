//! Makes the snapshot that a replica has received a part of its AOF, so that its files are complete when its sync is.
//!
//! A full snapshot becomes the base, which saves a rewrite. Changed keys become an increment of the old AOF. Other programs cannot
//! read such an increment, so a rewrite replaces it in the background. Where neither works, the AOF waits for a rewrite.

use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};

use larder_cluster::replication::{Offset, ReplicationId};
use larder_persist::aof::set::{LogSet, TEMPORARY};
use larder_store::DbIndex;

use super::aof_files::{Started, reason_of, select};
use super::files::{FolderDisk, Temporary};
use super::journal::Reader;
use crate::config::Config;
use crate::system::log::warning;
use crate::system::writeback;

/// A snapshot in the AOF's folder. It is deleted unless the AOF adopts it.
pub struct SnapshotFile {
    file: Temporary,
    len: u64,
}

/// A snapshot that has been loaded, and the point at which the journal goes on from it.
pub struct Received {
    /// The snapshot, synced.
    pub file: SnapshotFile,
    /// For changed keys: where the journal was before them.
    pub changes_since: Option<Offset>,
    /// The primary's replication ID.
    pub history: ReplicationId,
    /// The database that the stream is in.
    pub database: DbIndex,
    /// Keeps the journal from that point on, until the AOF has taken it.
    pub reader: Reader,
}

impl SnapshotFile {
    /// An empty file for a snapshot that is loaded as it arrives. `None` if the AOF would not adopt it.
    pub fn create(config: &Config) -> Option<SnapshotFile> {
        let file = Temporary::create(&config.appenddirname, name(config)?);
        Some(SnapshotFile { file: file.inspect_err(give_up).ok()?, len: 0 })
    }

    /// Moves a complete snapshot of this length into the AOF's folder, and syncs it. `None` if the AOF cannot adopt it.
    pub fn take(config: &Config, received: &Temporary, len: u64) -> Option<SnapshotFile> {
        let file = received.move_to(&config.appenddirname, name(config)?);
        SnapshotFile { file: file.inspect_err(give_up).ok()?, len }.finish()
    }

    /// `None` if the disk fails. The sync goes on without the file then.
    pub fn append(mut self, bytes: &[u8]) -> Option<SnapshotFile> {
        let range = self.len..self.len + bytes.len() as u64;
        self.len = range.end;
        let mut file = self.file.file();
        let written = file.write_all(bytes).and_then(|()| writeback::keep_up(file, range));
        written.inspect_err(give_up).ok().map(|()| self)
    }

    /// Syncs the file. `None` if that fails, or if a start would not recognise it as a snapshot.
    pub fn finish(self) -> Option<SnapshotFile> {
        let mut first = [0];
        let file = self.file.file();
        file.read_exact_at(&mut first, 0)
            .and_then(|()| file.sync_data())
            .inspect_err(give_up)
            .ok()?;
        matches!(first, [b'R' | b'V']).then_some(self)
    }
}

/// Each file gets a name of its own, because the thread may still hold that of the last sync.
fn name(config: &Config) -> Option<String> {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let name = format!("{TEMPORARY}sync-{}.rdb", COUNT.fetch_add(1, Ordering::Relaxed));
    let is_wanted = config.appendonly && config.aof_use_rdb_preamble;
    is_wanted.then_some(name)
}

pub(super) fn give_up(error: &io::Error) {
    warning(&format!(
        "The received snapshot cannot become a part of the append-only file, which is rewritten instead: {}",
        reason_of(error)
    ));
}

impl Received {
    /// Names the snapshot and a new increment in the manifest, in one step. A start finds either the old data or the new.
    pub(super) fn install(&self, set: &mut LogSet<FolderDisk>) -> io::Result<()> {
        let (mark, first) = (self.reader.position().0, select(Some(self.database)));
        let changes =
            self.changes_since.map(|_| set.name_changes(self.file.file.name())).transpose()?;
        set.begin_anew(mark, &first)?;
        set.place(self.history.as_str(), mark)?;
        match changes {
            Some(changes) => set.install_changes(changes),
            None => set.install_base(self.file.file.name(), true, set.increment()),
        }
    }

    /// The AOF after [`Received::install`]. `old_bytes` is the size of the AOF before.
    pub(super) fn into_started(self, set: LogSet<FolderDisk>, old_bytes: u64) -> Started {
        let before = self.file.len + self.changes_since.map_or(0, |_| old_bytes);
        Started { set, reader: self.reader, before }
    }
}
