//! The thread that writes nodes.conf, so that a slow or full disk does not silence the bus.
//!
//! It also keeps the empty file `nodes.conf.in-sync`, which exists while a replica's AOF keeps up with its primary. The marker is a
//! file of its own because a full disk can still delete one.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use larder_cluster::membership::Lasting;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::conf_file::ConfFile;
use crate::config::folder::sync_parent;
use crate::system::log::{notice, warning};
use crate::system::threads;
use crate::system::watchdog::Watchdog;

/// The pause after a failed attempt.
const RETRY: Duration = Duration::from_millis(200);
/// nodes.conf catches up with its second file after this time without a save, when a failover is likely to be over.
const QUIET: Duration = Duration::from_secs(5);

/// What the thread shares with the rest of the server.
#[derive(Default)]
pub(super) struct Saver {
    state: Mutex<State>,
    changed: Condvar,
    writing: Watchdog,
}

#[derive(Default)]
struct State {
    /// The newest text, until it is written.
    unsaved: Option<(Arc<str>, Lasting)>,
    /// The last text that was written.
    saved: Option<Arc<str>>,
    /// The bus waits for `unsaved`, or for a text that it has replaced.
    is_awaited: bool,
    is_disk_slow: bool,
    is_disk_full: bool,
    has_failed: bool,
    wants_marker: bool,
    is_ending: bool,
}

impl Saver {
    /// Starts the thread, which returns the file after [`Saver::end`].
    pub fn start(
        self: &Arc<Self>,
        mut conf: ConfFile,
        path: PathBuf,
    ) -> io::Result<JoinHandle<ConfFile>> {
        let (saver, marker) = (Arc::clone(self), path.with_added_extension("in-sync"));
        let mut has_marker = marker.exists();
        *self.state.lock() = State { wants_marker: has_marker, ..State::default() };
        threads::spawn("nodes-conf", move || {
            let mut state = saver.state.lock();
            while !state.is_ending {
                let wanted = state.wants_marker;
                if wanted == has_marker && state.unsaved.is_none() {
                    saver.rest(&mut state, &mut conf);
                    continue;
                }
                if wanted != has_marker
                    && MutexGuard::unlocked(&mut state, || mark(&marker, wanted)).is_ok()
                {
                    has_marker = wanted;
                }
                saver.write(&mut state, &mut conf, &path);
                if state.has_failed || wanted != has_marker {
                    saver.changed.wait_for(&mut state, RETRY);
                }
            }
            conf
        })
    }

    fn rest(&self, state: &mut MutexGuard<'_, State>, conf: &mut ConfFile) {
        let Some(text) = state.saved.clone().filter(|_| conf.is_behind()) else {
            return self.changed.wait(state);
        };
        let pause = if state.is_disk_full { RETRY } else { QUIET };
        if self.changed.wait_for(state, pause).timed_out() && state.unsaved.is_none() {
            // The text stays in the second file, so after a failure it is enough to try again later.
            let _ = MutexGuard::unlocked(state, || conf.replace(&text));
            state.is_disk_full = conf.is_full();
        }
    }

    fn write(&self, state: &mut MutexGuard<'_, State>, conf: &mut ConfFile, path: &Path) {
        let Some((text, lasting)) = state.unsaved.clone() else { return };
        let (had_failed, is_awaited) = (state.has_failed, state.is_awaited);
        if state.is_disk_slow {
            conf.expect_slow_sync();
        }
        let is_saved = MutexGuard::unlocked(state, || {
            let result = self.writing.during(true, || match is_awaited {
                true => conf.save(&text, lasting),
                false => conf.save_in_time(&text, lasting),
            });
            match (&result, had_failed) {
                (Ok(()), true) => notice("The cluster configuration can be saved again"),
                (Err(error), false) => warning(&format!(
                    "Could not save the cluster configuration {}: {error}. This node neither votes nor changes its role until it can.",
                    path.display()
                )),
                _ => {}
            }
            result.is_ok()
        });
        (state.has_failed, state.is_disk_full) = (!is_saved, conf.is_full());
        state.unsaved.take_if(|(newest, _)| is_saved && Arc::ptr_eq(newest, &text));
        if is_saved {
            state.saved = Some(text);
        }
        self.changed.notify_all();
    }

    /// Has a text written. It replaces any that is still waiting.
    pub fn submit(&self, text: &str, lasting: Lasting, is_awaited: bool, is_disk_slow: bool) {
        let mut state = self.state.lock();
        state.is_awaited = is_awaited || state.is_awaited && state.unsaved.is_some();
        state.is_disk_slow = is_disk_slow;
        let lasting = state.unsaved.as_ref().map_or(lasting, |(_, earlier)| lasting.max(*earlier));
        state.unsaved = Some((text.into(), lasting));
        self.changed.notify_all();
    }

    /// Waits until the newest text is written. Returns false if the time runs out first.
    pub fn wait(&self, at_most: Duration) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |it| it.unsaved.is_some(), at_most);
        state.unsaved.is_none()
    }

    /// Whether the last attempt has failed, and for how many milliseconds the present one has run.
    pub fn trouble(&self) -> (bool, Option<i64>) {
        (self.state.lock().has_failed, self.writing.lasts(0))
    }

    /// Whether the last text had to go into the room that the second file has reserved.
    pub fn is_disk_full(&self) -> bool {
        self.state.lock().is_disk_full
    }

    pub fn has_marker(&self) -> bool {
        self.state.lock().wants_marker
    }

    pub fn set_marker(&self, wanted: bool) {
        if std::mem::replace(&mut self.state.lock().wants_marker, wanted) != wanted {
            self.changed.notify_all();
        }
    }

    /// Lets the thread end after its present attempt.
    pub fn end(&self) {
        self.state.lock().is_ending = true;
        self.changed.notify_all();
    }
}

/// Only the removal must survive a power cut.
fn mark(path: &Path, exists: bool) -> io::Result<()> {
    if exists {
        return std::fs::write(path, "");
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => sync_parent(path),
    }
}
