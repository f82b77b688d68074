//! Rewriting the append-only file: when it is due, the thread that writes a snapshot as the new base, and how it
//! ends. Nothing forks, and nobody waits: what happens meanwhile is in the increment that began at the cut.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use larder_cluster::layout::WorkKind;
use larder_persist::aof::set::{LogSet, TEMPORARY};
use larder_persist::disk::Disk;
use larder_persist::rdb::WriteError;
use larder_store::snapshot::Snapshot;
use parking_lot::Mutex;

use super::aof_files::reason_of;
use super::aof_log::Log;
use super::data_folder::open_to_replace;
use super::files::{FolderDisk, FolderFile};
use super::host::DurabilityHost;
use super::save_state::SaveError;
use super::{aof_base, cut, rdb_file};
use crate::config::Config;
use crate::node::Node;
use crate::system::clock::Instant;
use crate::system::log::{notice, warning};
use crate::system::thread_priority::{self, Share};
use crate::system::threads;
use crate::system::writeback::Flushing;

/// After so many failures in a row the automatic rewrites become rarer.
const FAILURES_FREE: u64 = 3;
/// The longest time between two of them then.
const PAUSE_MAX: Duration = Duration::from_hours(1);
/// The same while the AOF has no base: until it has one, a start would find nothing of what is acknowledged.
const PAUSE_WITHOUT_BASE: Duration = Duration::from_secs(10);

/// A rewrite that runs.
pub(super) struct Rewrite {
    begun: Instant,
    temporary: String,
    rdb: bool,
    /// The increment that begins at the cut.
    from: u64,
    /// The files, where no log is written meanwhile.
    alone: Option<LogSet<FolderDisk>>,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    cancelled: AtomicBool,
    result: Mutex<Option<Result<u64, SaveError>>>,
}

/// Whether a rewrite is to begin: one was asked for, or the AOF has grown.
pub(super) fn is_due(server: &dyn DurabilityHost) -> bool {
    // One after the other on the disk, as with Redis. And while copies for replicas take all lanes, an attempt would
    // only stop everybody for a moment.
    if server.durability().saves.is_running() || !server.engine().keyspace.has_free_lane() {
        return false;
    }
    if server.engine().restrictions.has_any(cut::UNSAVABLE) {
        return false;
    }
    let (config, status) = (server.node().config(), server.durability().aof.status());
    if status.scheduled {
        return true;
    }
    // What nobody asked for becomes rarer where it fails.
    let pause = match status.failures.checked_sub(FAILURES_FREE) {
        None => Duration::ZERO,
        Some(_) if status.begins => PAUSE_WITHOUT_BASE,
        Some(more) => Duration::from_secs(60 << more.min(6)).min(PAUSE_MAX),
    };
    if status.rewrite_ended.is_some_and(|ended| ended.elapsed() < pause) {
        return false;
    }
    if status.again {
        return true;
    }
    if !status.on || status.begins || config.auto_aof_rewrite_percentage == 0 {
        return false;
    }
    let base = status.base_size.max(1);
    let grown = status.size > config.auto_aof_rewrite_min_size
        && status.size.saturating_sub(base) as u128 * 100
            >= u128::from(base) * u128::from(config.auto_aof_rewrite_percentage);
    if !grown {
        return false;
    }
    notice(&format!(
        "Starting automatic rewriting of AOF on {}% growth",
        status.size.saturating_sub(base) * 100 / base
    ));
    true
}

/// Begins to write a snapshot as the base.
pub(super) fn spawn(
    server: &Arc<dyn DurabilityHost>,
    snapshot: Snapshot,
    from: u64,
    alone: Option<LogSet<FolderDisk>>,
) -> Option<Rewrite> {
    let config = server.node().config();
    let temporary = format!("{TEMPORARY}bg-{}.aof", std::process::id());
    let rdb = config.aof_use_rdb_preamble;
    let state = Arc::new(State::default());
    let (theirs, shared, name) = (Arc::clone(server), Arc::clone(&state), temporary.clone());
    let handed = Arc::new(Mutex::new(Some(snapshot)));
    let taken = Arc::clone(&handed);
    let thread = threads::spawn("rewrite", move || {
        thread_priority::give_way(Share::Quarter);
        let Some(mut snapshot) = taken.lock().take() else { return };
        let result = base(&*theirs, &config, &mut snapshot, &name, rdb, &shared.cancelled);
        *shared.result.lock() = Some(result);
        theirs.engine().journal.wake();
        // A long walk where it was given up, for which nobody has to wait.
        rdb_file::finish(theirs.engine(), snapshot);
    });
    if let Err(error) = thread {
        warning(&format!("No thread to rewrite the append-only file: {error}"));
        if let Some(snapshot) = handed.lock().take() {
            rdb_file::finish(server.engine(), snapshot);
        }
        note_failure(&**server);
        return None;
    }
    notice("Background append only file rewriting started");
    let begun = Instant::now();
    server.durability().aof.note(|status| {
        (status.rewriting, status.scheduled, status.again) = (Some(begun), false, false);
    });
    Some(Rewrite { begun, temporary, rdb, from, alone, state })
}

/// A rewrite where no log is written: the result is a base and nothing more.
pub(super) fn alone(server: &Arc<dyn DurabilityHost>) -> Option<Rewrite> {
    let set = match open_to_replace(&**server) {
        Ok(set) => set,
        Err(reason) => {
            warning(&format!("Can't rewrite the append only file: {reason}"));
            note_failure(&**server);
            return None;
        }
    };
    let snapshot = server.node().exclusively(|states| {
        let snapshot = cut::whole(server.node()).ok()?;
        server.durability().aof.note_last_change(states.iter().map(|it| it.stats.dirty).sum());
        Some(snapshot)
    })?;
    spawn(server, snapshot, u64::MAX, Some(set))
}

/// Writes the base beside the AOF, and forces it to disk.
fn base(
    server: &dyn DurabilityHost,
    config: &Config,
    snapshot: &mut Snapshot,
    name: &str,
    rdb: bool,
    cancelled: &AtomicBool,
) -> Result<u64, SaveError> {
    let mut attempt = || {
        let disk = FolderDisk::new(Path::new(&config.appenddirname))?;
        let FolderFile { file } = disk.create(name)?;
        let mut sink = Flushing::new(&file, config.aof_rewrite_incremental_fsync);
        let is_new = server.durability().aof.status().begins;
        let meter = server.node().long_work.begin(if is_new {
            WorkKind::NewAof
        } else {
            WorkKind::Rewrite
        });
        let progress = |seen, all| {
            meter.advance(seen as u64, all as u64);
            match cancelled.load(Ordering::Relaxed) {
                true => Err(super::pace::given_up()),
                false => Ok(()),
            }
        };
        if rdb {
            server.durability().saves.note_field_deadlines(&server.engine().keyspace);
            rdb_file::write_data_file(
                server,
                config,
                snapshot,
                &[("aof-base", "1")],
                &mut sink,
                progress,
            )?;
        } else {
            aof_base::write(server, snapshot, &mut sink, progress)?;
        }
        file.sync_data()?;
        Ok(file.metadata()?.len())
    };
    let result = attempt();
    if let Err(error) = &result {
        server.durability().saves.note_failure(error);
    }
    result
}

impl Rewrite {
    /// Whether it is for the AOF that is written, not one by itself.
    pub(super) fn is_of_log(&self) -> bool {
        self.alone.is_none()
    }

    /// Whether the base is there, or failed.
    pub(super) fn is_done(&self) -> bool {
        self.state.result.lock().is_some()
    }

    /// The rewrite is not wanted any more.
    pub(super) fn cancel(self, server: &dyn DurabilityHost) {
        self.state.cancelled.store(true, Ordering::Relaxed);
        // It is soon over; the next one writes to a file of the same name.
        while !self.is_done() {
            std::thread::sleep(Duration::from_millis(1));
        }
        remove(server.node(), &self.temporary);
        server.durability().aof.note(|status| status.rewriting = None);
    }

    /// Makes what was written the base of the AOF. Returns why it cannot, unless the next attempt is known to do better.
    pub(super) fn finish(
        mut self,
        server: &dyn DurabilityHost,
        log: Option<&mut Log>,
    ) -> Option<String> {
        let result = self.state.result.lock().take()?;
        let again = matches!(result, Err(SaveError::Write(WriteError::FieldDeadlines(_))));
        let installed = result.map_err(|error| reason_of(&error)).and_then(|bytes| {
            let set = match (&mut self.alone, log) {
                (Some(set), _) => set,
                (None, Some(log)) => {
                    let set = install(&mut log.set, &self)?;
                    log.before = bytes;
                    log.begins = false;
                    collect(server.node(), set);
                    let size = bytes + log.set.len();
                    server
                        .durability()
                        .aof
                        .note(|status| (status.size, status.base_size) = (size, size));
                    return Ok(());
                }
                (None, None) => return Err("the log was closed".to_owned()),
            };
            let (temporary, rdb, from) = (&self.temporary, self.rdb, self.from);
            set.install_base(temporary, rdb, from).map_err(|error| reason_of(&error))?;
            collect(server.node(), set);
            Ok(())
        });
        let took = self.begun.elapsed().as_secs();
        match installed {
            Ok(()) => {
                notice("Background AOF rewrite finished successfully");
                server.durability().aof.note(|status| {
                    (status.rewriting, status.last_rewrite_s) = (None, Some(took));
                    (status.last_rewrite_ok, status.failures) = (true, 0);
                    status.rewrites += 1;
                    status.rewrite_ended = Some(Instant::now());
                });
                None
            }
            Err(reason) => {
                remove(server.node(), &self.temporary);
                warning(&format!(
                    "Background AOF rewrite failed, the log stays as it was: {reason}"
                ));
                note_failure(server);
                server.durability().aof.note(|status| {
                    (status.last_rewrite_s, status.again) = (Some(took), again);
                });
                (!again).then_some(reason)
            }
        }
    }
}

fn install<'s>(
    set: &'s mut LogSet<FolderDisk>,
    rewrite: &Rewrite,
) -> Result<&'s mut LogSet<FolderDisk>, String> {
    set.install_base(&rewrite.temporary, rewrite.rdb, rewrite.from)
        .map_err(|error| reason_of(&error))?;
    Ok(set)
}

/// Deletes what was replaced, where that is wanted.
pub(super) fn collect(node: &Node, set: &mut LogSet<FolderDisk>) {
    if !node.config().aof_disable_auto_gc
        && let Err(error) = set.collect()
    {
        warning(&format!("Old files of the log could not be deleted: {}", reason_of(&error)));
    }
}

fn remove(node: &Node, name: &str) {
    // It may never have been there.
    let folder = node.config().appenddirname.clone();
    let _ = FolderDisk::new(Path::new(&folder)).and_then(|disk| disk.remove(name));
}

/// A rewrite failed.
pub(super) fn note_failure(server: &dyn DurabilityHost) {
    server.durability().aof.note(|status| {
        (status.rewriting, status.scheduled, status.last_rewrite_ok) = (None, false, false);
        status.failures += 1;
        status.rewrite_ended = Some(Instant::now());
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durability::apply::tests::server;

    #[test]
    fn a_rewrite_that_keeps_failing_is_tried_again_after_a_pause_only() {
        let server = server();
        let is_due = |failures: u64, scheduled: bool| {
            server.durability.aof.note(|status| {
                (status.failures, status.rewrite_ended) = (failures, Some(Instant::now()));
                (status.scheduled, status.again) = (scheduled, true);
            });
            super::is_due(&server)
        };
        assert!(is_due(1, false));
        assert!(!is_due(FAILURES_FREE, false));
        assert!(is_due(FAILURES_FREE, true), "somebody asks for it");
    }

    #[test]
    fn a_log_without_a_base_does_not_wait_long_for_one() {
        let server = server();
        let is_due_after = |pause: Duration, begins: bool| {
            server.durability.aof.note(|status| {
                (status.on, status.begins, status.again) = (true, begins, true);
                (status.failures, status.rewrite_ended) = (1000, Instant::now().checked_sub(pause));
            });
            is_due(&server)
        };
        assert!(!is_due_after(Duration::from_secs(1), true));
        assert!(is_due_after(PAUSE_WITHOUT_BASE, true));
        assert!(!is_due_after(PAUSE_WITHOUT_BASE, false));
    }

    #[test]
    fn a_log_that_is_whole_is_not_replaced_by_what_is_loaded_so_far() {
        let server = server();
        server.durability.aof.note(|status| status.scheduled = true);
        let is_due_while = |loads: bool| {
            server
                .node
                .engine
                .restrictions
                .set(larder_engine::restrictions::Restriction::Loading, loads);
            is_due(&server)
        };
        assert_eq!([true, false].map(is_due_while), [false, true]);
    }
}
