//! Begins a new AOF while the server runs: from a snapshot of its own, or from the one that a sync has brought.

use std::sync::Arc;

use larder_persist::aof::set::{LogSet, TEMPORARY};

use super::{AGAIN, Writer, promise_to_gate};
use crate::client::depends::Depends;
use crate::durability::aof_files::{Started, reason_of, select};
use crate::durability::aof_log::Log;
use crate::durability::cut::{Cut, cut};
use crate::durability::data_folder::open_to_replace;
use crate::durability::files::FolderDisk;
use crate::durability::host::DurabilityHost;
use crate::durability::journal::Mode;
use crate::durability::received::{self, Received};
use crate::durability::{rdb_file, rewrite};
use crate::node::client_slots::Others;
use crate::system::clock::Instant;
use crate::system::log::{notice, warning};

impl Writer {
    /// Begins a log while the server runs: its base is what there is at a cut.
    pub(super) fn begin(&mut self) {
        let begun = open_to_replace(&*self.server);
        if let Err(reason) = begun.and_then(|set| self.begin_with(set)) {
            self.begin_later(&reason);
        }
    }

    /// The AOF could not be begun: says so, for nothing is kept before it is.
    pub(super) fn begin_later(&mut self, reason: &str) {
        warning(&format!("The append-only file cannot be begun, it is tried again: {reason}"));
        self.not_before = Instant::now() + AGAIN;
        rewrite::note_failure(&*self.server);
    }

    /// The journal has restarted, as a replica's does after a full sync, so the AOF must restart too.
    pub(super) fn begin_again(&mut self) {
        notice("The journal has restarted, so the append-only file restarts too");
        self.cancel();
        promise_to_gate(&*self.server, true, false);
        let Some(mut log) = self.log.take() else { return };
        log.abandon_sync();
        self.owed = true;
        let Some(set) = self.adopt_received(log) else { return };
        if let Err(reason) = self.begin_with(set) {
            self.begin_later(&reason);
        }
    }

    /// Goes on from the snapshot of a sync. Returns the files if they need a rewrite instead.
    fn adopt_received(&mut self, old: Log) -> Option<LogSet<FolderDisk>> {
        let server = Arc::clone(&self.server);
        let (aof, old_bytes) = (&server.durability().aof, old.before + old.set.len());
        // The sync restarts the journal and offers its snapshot in one exclusive section.
        let received = server.node().exclusively(|states| {
            forget_dependencies(&*server, states);
            aof.received.lock().take()
        });
        // Changed keys complete only an AOF that has all earlier writes.
        let is_whole = !old.begins && !server.durability().gate.is_failing();
        let fits = |it: &Received| {
            it.reader.is_current(&server.engine().journal)
                && it.changes_since.is_none_or(|since| is_whole && old.position >= since)
        };
        let received = received.filter(fits);
        let mut set = old.set;
        let Some(received) = received else { return Some(set) };
        if let Err(error) = aof.syncs.during(|| received.install(&mut set)) {
            received::give_up(&error);
            return Some(set);
        }
        rewrite::collect(server.node(), &mut set);
        // A rewrite gives the files the format that other servers expect in this folder.
        let has_own_format = server.durability().saves.has_own_format(&server.node().config());
        let needs_rewrite = received.changes_since.is_some() || has_own_format;
        let history = received.history;
        let started = received.into_started(set, old_bytes);
        aof.note(|status| {
            (status.base_size, status.again) = (started.before, false);
            status.scheduled |= needs_rewrite;
        });
        self.log.insert(Log::new(started, &*server)).told = Some(history);
        self.owed = false;
        notice("The snapshot from the primary is now a part of the append-only file");
        None
    }

    pub(super) fn begin_with(&mut self, mut set: LogSet<FolderDisk>) -> Result<(), String> {
        let server = Arc::clone(&self.server);
        self.cancel();
        // Until it has begun nothing takes the journal, and nobody must wait for that.
        server.durability().gate.set_taken(None);
        // No worker is stopped, and no snapshot made, for a disk that is full.
        let trial = set.disk().try_out(&format!("{TEMPORARY}trial.aof"));
        if let Err(error) = trial {
            let reason = reason_of(&error);
            if self.owed {
                server.durability().gate.set_failure(Some(reason.clone()));
            }
            return Err(reason);
        }
        server.durability().aof.round.set(false);
        server.durability().aof.syncs.set_running(false);
        let made = server.node().exclusively(|states| {
            forget_dependencies(&*server, states);
            // The snapshot of a sync is of no use to a rewrite.
            server.durability().aof.received.lock().take();
            if !server.engine().journal.is_active() {
                server.set_journal(Mode::Own, None);
            }
            cut(server.node())
        });
        let Ok(Cut { snapshot, offset, database, reader }) = made else {
            // Writes that are refused for want of room stay so: there was some for a trial, which is no log.
            return Err("too many snapshots at once".to_owned());
        };
        let begun = set.begin_anew(offset.0, &select(database));
        let (Ok(()), Some(reader)) = (&begun, reader) else {
            rdb_file::finish(server.engine(), snapshot);
            return Err(begun.err().map_or("no journal".to_owned(), |error| reason_of(&error)));
        };
        let from = set.increment();
        // Before it says how much of the journal is on disk, which counts once there is a base.
        server.durability().aof.note(|status| (status.on, status.begins) = (true, true));
        let mut log = Log::new(Started { set, reader, before: 0 }, &*server);
        log.begins = true;
        self.log = Some(log);
        self.rewrite = rewrite::spawn(&server, snapshot, from, None);
        // Where no thread was to be had, another attempt is due.
        server.durability().aof.note(|status| status.again = self.rewrite.is_none());
        Ok(())
    }
}

/// What output depends on may be places in a journal that is no more. The base will have all of it.
fn forget_dependencies(server: &dyn DurabilityHost, states: &mut Others<'_>) {
    let client_slots = states.iter_mut().flat_map(|state| state.clients.iter_mut());
    client_slots.filter_map(|client_slot| client_slot.client.as_mut()).for_each(|client| {
        // In no-loss mode they also stand for what the replicas must acknowledge.
        if !server.durability().gate.awaits_replicas() {
            let failures = client.session.delivery.depends.failures;
            client.session.delivery.depends = Depends { failures, ..Depends::default() };
        }
    });
}
