//! Starts the background thread of each feature once that feature is in use.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::control::search::definitions::drop_abandoned;
use crate::node::{compression, defragmentation, reclaiming};
use crate::observe::{sizing, unevictable};
use crate::search::upkeep;
use crate::server::Server;

struct Feature {
    is_used: fn(&Server) -> bool,
    start: fn(&Arc<Server>) -> io::Result<()>,
}

/// The features whose threads have not been started.
pub(super) struct Features(Vec<Feature>);

impl Features {
    pub fn new() -> Features {
        let has_limit = |server: &Server| server.node.maxmemory.load(Relaxed) > 0;
        Features(vec![
            Feature { is_used: |_| true, start: defragmentation::start },
            Feature { is_used: has_limit, start: reclaiming::start },
            Feature { is_used: has_limit, start: sizing::start },
            Feature {
                is_used: |server| {
                    let settings = &server.node.engine.settings;
                    settings.kept.is_some()
                        || settings.eviction.is_some()
                        || !server.node.engine.keyspace.unsharded().is_empty()
                },
                start: unevictable::start,
            },
            Feature {
                is_used: |server| server.node.engine.settings.compression.is_some(),
                start: compression::start,
            },
            Feature {
                is_used: |server| server.search.needs_upkeep(),
                start: |server| {
                    upkeep::start(server, drop_abandoned, Server::make_room_in_background)
                },
            },
        ])
    }

    /// Starts the threads that are needed now. After an error, the next call tries again.
    pub fn start_used(&mut self, server: &Arc<Server>) -> io::Result<()> {
        while let Some((at, feature)) =
            self.0.iter().enumerate().find(|(_, it)| (it.is_used)(server))
        {
            (feature.start)(server)?;
            self.0.remove(at);
        }
        Ok(())
    }
}
