//! GETs of strings that are there and hits of CACHE.GET, which is most of what a cache is asked: answered in a few steps, where nothing is going on
//! that would make more of them. All others go the way of every command, in `dispatch`.

use larder_commands::{Flags, cache, string};
use larder_engine::restrictions::Restriction::{Loading, Monitored, Paused, Stale};
use larder_protocol::reply::{Reply, Version};
use larder_store::Text;
use parking_lot::MutexGuard;

use super::Worker;
use super::batch::Batch;
use crate::client::connection::Client;
use crate::client::session::ReplyMode;
use crate::dispatch::recorder::{CommandRecorder, CompletedCommand};
use crate::node::client_slots::WorkerState;
use crate::server::Server;
use crate::system::clock::Ticks;

/// Whether a GET of this client is no more than that. It holds for all GETs up to its next other command: what other clients
/// change meanwhile (MONITOR, CLIENT PAUSE) counts as if it came after them.
pub(super) fn fast_path_allowed(server: &Server, client: &Client) -> bool {
    let listens =
        client.session.version == Version::Resp2 && client.session.subscription_count() > 0;
    let own = client.session.login.authenticated
        && !client.session.login.is_limited
        && client.session.multi.is_none()
        && client.connection.replies.is_empty()
        && client.session.tracker.is_none()
        && client.session.modes.reply_mode == ReplyMode::On
        && !client.session.modes.no_touch
        && !(client.session.modes.redirects && server.keyspace.is_passive())
        && !listens;
    own && !server.restrictions.has_any([Paused, Loading, Stale, Monitored])
        && server.reply_max(&client.session) == usize::MAX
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
            let start = client.session.out.len();
            let mut reply = Reply::new(&mut client.session.out, client.session.version);
            let is_cache_get = entry.command.flags.has(Flags::WRITE);
            let see = |text: Text<'_>| {
                if is_cache_get {
                    // A replica refuses it, as it does every command that may write.
                    let is_primary = !server.keyspace.is_passive();
                    return is_primary && cache::answer_hit(&mut reply, args, text, self.now);
                }
                string::answer(&mut reply, text);
                true
            };
            let place = (client.session.db, at);
            if !server.keyspace.try_fast_get(&server.settings, place, args.at(1), self.now, see)? {
                return None;
            }
            if server.durability.gate.is_closing() {
                server.durability.gate.depend(
                    &mut client.session.delivery.depends,
                    server.journal.end_of_slot(at.slot),
                );
            }
            client.session.last_command = (entry.command.name, "");
            let ended = Ticks::now();
            let nanos = ended.nanos_since(self.clock);
            self.clock = ended;
            let WorkerState { stats, commands, .. } = &mut **state;
            stats.hits += 1;
            stats.cache_loads_saved += u64::from(is_cache_get);
            let reply = client.session.out.get(start..).unwrap_or(&[]);
            CommandRecorder { server, stats, commands, now: self.now }.enter(
                &client.session,
                &CompletedCommand { entry, args, nanos, failed: false, reply },
            );
            Some(())
        });
        answer.flatten().is_some()
    }
}
