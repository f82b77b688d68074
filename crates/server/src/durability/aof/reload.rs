//! DEBUG LOADAOF: the AOF is forced to disk, the data forgotten, and read back from the files as a start would. It
//! happens in the exclusive section, on the thread that owns the files.

use std::sync::Arc;

use larder_base::rng::Rng;
use larder_engine::restrictions::Restriction;
use larder_protocol::reply::Reply;
use larder_store::DbIndex;

use super::Writer;
use crate::blocking::Waiter;
use crate::durability::aof_files::{open, reason_of};
use crate::durability::aof_load;
use crate::durability::aof_log::Trouble;
use crate::durability::host::DurabilityHost;
use crate::node::Node;
use crate::node::client_slots::Others;
use crate::node::worker_messages::WorkerMessage;
use crate::system::clock::now;
use crate::system::log::{notice, warning};

impl Writer {
    /// Reads the data back, if somebody asked for it. While a rewrite runs they wait: the AOF may have no base yet.
    pub(super) fn reload(&mut self) {
        if self.rewrite.is_some() || self.reloads.is_empty() {
            return;
        }
        let server = Arc::clone(&self.server);
        let result = server.node().exclusively(|states| self.read_back(&*server, states));
        if matches!(result, Ok(true)) && self.log.is_some() {
            self.begin_again();
        }
        match &result {
            Ok(_) => notice("Append Only File loaded by DEBUG LOADAOF"),
            Err(reason) => warning(&format!("DEBUG LOADAOF failed: {reason}")),
        }
        for waiter in std::mem::take(&mut self.reloads) {
            answer(server.node(), waiter, result.is_ok());
        }
        server.node().wake_all();
    }

    /// Returns whether the data is not what it was: no log is written, or the end of the AOF was missing.
    pub(super) fn read_back(
        &mut self,
        server: &dyn DurabilityHost,
        states: &mut Others<'_>,
    ) -> Result<bool, String> {
        // A copy of the primary's data is on its way into the store.
        if server.engine().restrictions.has(Restriction::Loading)
            && (!self.unread || server.is_replica())
        {
            return Err("data is being loaded".to_owned());
        }
        let config = server.node().config();
        let opened;
        let set = match &mut self.log {
            Some(log) if log.begins => return Err("the log has no base yet".to_owned()),
            Some(log) => {
                let drained = log.drain(server, &config, None);
                drained.and_then(|()| Ok(log.sync(server)?)).map_err(|trouble| match trouble {
                    Trouble::Disk(error) => reason_of(&error),
                    Trouble::Lost => "the journal began anew".to_owned(),
                })?;
                &log.set
            }
            None if server.durability().aof.status().on => {
                return Err("the log cannot be written".to_owned());
            }
            None => {
                opened = open(&config)?.1.ok_or("there is no append-only file")?;
                &opened
            }
        };
        let applier_state = states.last_mut().ok_or("no state")?;
        let loaded = aof_load::reload(server, set, applier_state);
        if loaded.is_err() || self.unread {
            // No client is served, and nothing takes the place of what is on disk, until it was read or a copy came.
            server.engine().restrictions.set(Restriction::Loading, loaded.is_err());
            server.refresh_pause();
        }
        self.unread = loaded.is_err();
        let other = match &loaded {
            Ok(loaded) => self.log.is_none() || loaded.cut.is_some(),
            // A primary's history is still what its log and its replicas have.
            Err(_) => server.is_replica(),
        };
        if other {
            server.disown_history(states);
        }
        serve_waiting(server, states);
        loaded.map(|_| other)
    }
}

/// Those who wait for keys find them now.
fn serve_waiting(server: &dyn DurabilityHost, states: &mut Others<'_>) {
    let Some(applier_state) = states.last_mut() else { return };
    if server.engine().journal.is_active() && !server.engine().journal.records_effects() {
        return;
    }
    let databases =
        (0..server.engine().keyspace.databases()).filter_map(|db| u8::try_from(db).ok());
    let mut ready =
        databases.flat_map(|db| server.engine().blocked.waited_for(DbIndex(db))).collect();
    let mut rng = Rng::new(now().0.cast_unsigned());
    server.node().serve_ready(&mut ready, now(), &mut applier_state.stats, &mut rng);
}

fn answer(node: &Node, waiter: Arc<Waiter>, fine: bool) {
    if !waiter.end() {
        return;
    }
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, waiter.version);
    if fine {
        reply.ok();
    } else {
        reply.error("ERR Error trying to load the AOF files, check server logs.");
    }
    let address = waiter.address;
    node.post(address.worker, WorkerMessage::Served(address.token, out.into(), Some(waiter)));
}
