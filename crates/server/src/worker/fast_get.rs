//! GETs of strings that are there, which is most of what a cache is asked: answered in a few steps, where nothing is going on
//! that would make more of them. All others go the way of every command, in `dispatch`.

use larder_commands::string;
use larder_engine::restrictions::Restriction::{Loading, Monitored, Paused, Stale};
use larder_protocol::reply::{Reply, Version};
use larder_store::Text;
use parking_lot::MutexGuard;

use super::batch::Batch;
use super::{Worker, WorkerState};
use crate::client::{Client, ReplyMode};
use crate::clock::Ticks;
use crate::recorder::{CommandRecorder, CompletedCommand};
use crate::server::Server;

/// Whether a GET of this client is no more than that. It holds for all GETs up to its next other command: what other clients
/// change meanwhile (MONITOR, CLIENT PAUSE) counts as if it came after them.
pub(super) fn fast_path_allowed(server: &Server, client: &Client) -> bool {
    let listens = client.version == Version::Resp2 && client.subscription_count() > 0;
    let own = client.authenticated
        && !client.is_limited
        && client.multi.is_none()
        && client.tracker.is_none()
        && client.reply_mode == ReplyMode::On
        && !client.no_touch
        && !(client.redirects && server.keyspace.is_passive())
        && !listens;
    own && !server.restrictions.has_any([Paused, Loading, Stale, Monitored])
        && server.reply_max(client) == usize::MAX
        && !server.is_out_of_memory()
}

impl Worker {
    /// Answers a GET; false if there is more to it: then nothing has happened.
    #[inline]
    pub(super) fn try_fast_get(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        client: &mut Client,
        batch: &Batch,
        (piece, request): (usize, usize),
    ) -> bool {
        let server = &self.server;
        let answer = batch.with_args(piece, request, |parsed, args| {
            let (entry, at) = (parsed.entry?, parsed.at?);
            if !server.cluster.is_open(at.slot) || !server.cluster.is_before_deadline(self.now) {
                return None;
            }
            let start = client.out.len();
            let mut reply = Reply::new(&mut client.out, client.version);
            let see = |text: Text<'_>| string::answer(&mut reply, text);
            let place = (client.db, at);
            server.keyspace.try_fast_get(&server.settings, place, args.at(1), self.now, see)?;
            if server.gate.is_closing() {
                server.gate.depend(&mut client.depends, server.journal.end_of_slot(at.slot));
            }
            client.last_command = (entry.command.name, "");
            let ended = Ticks::now();
            let nanos = ended.nanos_since(self.clock);
            self.clock = ended;
            let WorkerState { stats, commands, .. } = &mut **state;
            stats.hits += 1;
            let reply = client.out.get(start..).unwrap_or(&[]);
            CommandRecorder { server, stats, commands, now: self.now }
                .enter(client, &CompletedCommand { entry, args, nanos, failed: false, reply });
            Some(())
        });
        answer.flatten().is_some()
    }
}
