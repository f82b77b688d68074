//! Which clients may come in, and what is held back: limits on connections, protected mode, CLIENT PAUSE.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_base::time::Millis;
use larder_commands::rules::{Replay, Special};
use larder_commands::{Args, Command, Flags};
use larder_engine::registry::{Entry, RegisteredCommand};
use larder_engine::request::may_write;
use larder_engine::restrictions::Restriction;
use larder_net::{PeerAddr, Stream};

use super::held_settings::needs_settings;
use super::protected_mode;
use crate::client::codec::Codec;
use crate::client::connection::{Admitted, Client, Connection, Service};
use crate::client::memcached::MemcachedCodec;
use crate::client::queued::Queued;
use crate::client::session::{PortRole, Session, Via};
use crate::client::trunk::{Multiplexed, TrunkStream};
use crate::node::functions::FunctionRegistry;
use crate::node::script_flags::declares_writes;
use crate::server::Server;
use crate::system::descriptors::TRUNKS_MAX;

impl Server {
    /// Whether a pause, the throttle or the pacing holds this request back. What would be refused anyway is refused at once.
    pub fn holds(&self, session: &Session, entry: Entry, args: Args<'_>, now: Millis) -> bool {
        let RegisteredCommand { command, is_exec, .. } = entry;
        // The client that would end the pause must not have to wait for its end.
        if command.row(args).rules.has(Special::EndsPause) {
            return false;
        }
        if self.node.engine.restrictions.has(Restriction::BrieflyComparing)
            && (command.flags.has(Flags::NO_AUTH) || needs_settings(command.row(args)))
        {
            return true;
        }
        let runs = |test: &dyn Fn(Entry, Args<'_>) -> bool| {
            let mut queued = session.multi.iter().flat_map(|multi| &multi.queue);
            let passes = |queued: &Queued| {
                let words = queued.words();
                let args = Args::new(&words);
                self.node.engine.registry.find(args.at(0)).is_some_and(|entry| test(entry, args))
            };
            test(entry, args) || *is_exec && queued.any(passes)
        };
        let writes = runs(&|entry, args| self.may_write(entry.command, args));
        let awaits_replica = self.node.engine.restrictions.has(Restriction::AwaitingReplica);
        self.is_paused(writes, now)
            || self.holds_pop(session, command)
            || (writes && awaits_replica && runs(&|entry, _| entry.runs_scripts))
            || (writes && command.flags.has(Flags::BLOCKING) && self.cluster.is_draining())
            || (writes && self.node.is_throttled())
            || self.cluster.slot_jobs.pauses_reads(now)
            // A hit is a read for its client, and a miss adds only a small lease.
            || (writes && !command.flags.has(Flags::HIT_ONLY_READS) && self.paces_write())
    }

    /// Whether a write must wait because writers have outrun the replicas.
    fn paces_write(&self) -> bool {
        self.node.engine.restrictions.has(Restriction::Outrunning)
            && self.replication.pacing.holds_write()
    }

    /// Whether a drain holds this request back, because it could take a job just before its client is closed.
    pub fn holds_pop(&self, session: &Session, command: &Command) -> bool {
        self.node.engine.restrictions.has(Restriction::Parting)
            && session.via == Via::Forwarding
            && !session.is_proxied
            && session.port == PortRole::General
            && session.multi.is_none()
            && command.flags.has(Flags::BLOCKING)
            && may_write(command.flags)
    }

    /// Whether a request may add to the journal.
    fn may_write(&self, command: &Command, args: Args<'_>) -> bool {
        if command.rules.replay == Replay::Functions {
            return FunctionRegistry::is_change(args);
        }
        may_write(command.flags)
            && declares_writes(&self.node.scripts.known, &self.node.functions, command, args)
                != Some(false)
    }

    /// Whether a connection may stay: answers and drops it if not.
    pub fn admit(&self, stream: &Stream, service: Service) -> Option<Admitted> {
        // Best effort: the connection is closed anyway.
        self.admit_peer(stream.peer(), service, |line| drop(stream.write(line)))
    }

    pub(super) fn admit_peer(
        &self,
        peer: &PeerAddr,
        service: Service,
        refuse: impl FnOnce(&[u8]),
    ) -> Option<Admitted> {
        if service == Service::Sentinel && self.cluster.lacks_directory() {
            return None;
        }
        let config = self.node.config();
        let unauthenticated = self.protected.load(Ordering::Relaxed);
        let denial =
            protected_mode::refusal(config.protected_mode, peer).filter(|_| !unauthenticated);
        let is_denied = denial.is_some();
        let refusal = if self.has_room_for_client() {
            denial
        } else {
            Some("ERR max number of clients reached")
        };
        let may_enter_reserve = || {
            !is_denied
                && service == Service::Resp
                && self.node.connected.reserve.has_room()
                && self.users.has_privileged_login()
        };
        if let Some(text) = refusal.filter(|_| !may_enter_reserve()) {
            self.node.connected.rejected.fetch_add(1, Ordering::Relaxed);
            let line = match service {
                Service::Memcached if is_denied => format!("SERVER_ERROR {text}\r\n"),
                Service::Memcached => "ERROR Too many open connections\r\n".to_owned(),
                Service::Resp | Service::Forwarding | Service::Reader | Service::Sentinel => {
                    format!("-{text}\r\n")
                }
            };
            refuse(line.as_bytes());
            return None;
        }
        self.node.connected.open.fetch_add(1, Ordering::AcqRel);
        self.reports.note_admitted();
        // Counted here, not where it is given a slot: a burst is admitted before the first of it has a client slot.
        self.node
            .connected
            .unauthenticated
            .fetch_add(usize::from(unauthenticated), Ordering::Relaxed);
        let id = self.node.connected.next_id();
        Some(Admitted { id, unauthenticated, service, refusal, has_given_up: false })
    }

    /// Undoes [`Server::admit`] for a connection that never reaches a worker.
    pub(super) fn abandon(&self, admitted: Admitted) {
        let counts = &self.node.connected;
        counts.unauthenticated.fetch_sub(admitted.unauthenticated.into(), Ordering::Relaxed);
        counts.open.fetch_sub(1, Ordering::AcqRel);
        self.reports.note_abandoned();
    }

    /// Whether fewer than `maxclients` connections are open, apart from trunks and those in the reserve.
    pub fn has_room_for_client(&self) -> bool {
        let open = self.node.connected.open.load(Ordering::Acquire);
        let trunks = self.node.connected.trunks.load(Ordering::Acquire).min(TRUNKS_MAX);
        open.saturating_sub(self.node.connected.reserve.guests() + trunks)
            < self.maxclients.load(Ordering::Relaxed)
    }

    /// Whether less than a tenth of `maxclients` is left.
    pub fn is_nearly_full(&self) -> bool {
        let limit = self.maxclients.load(Ordering::Relaxed);
        self.node.connected.open.load(Ordering::Acquire) >= limit - limit / 10
    }

    /// Whether the server is full, and over a quarter of its connections have not logged in. As long as there is room, any number
    /// of clients may log in at once, as they do after a failover.
    pub fn is_full_of_unauthenticated(&self) -> bool {
        !self.has_room_for_client()
            && self.node.connected.unauthenticated.load(Ordering::Relaxed)
                > self.maxclients.load(Ordering::Relaxed) / 4
    }

    /// The client of a connection that may stay.
    pub fn client_of(&self, stream: Stream, admitted: Admitted, now: Millis) -> Client {
        stream.set_keepalive(self.node.config().tcp_keepalive);
        let mut client = self.client_over(Arc::new(stream), admitted, now);
        client.connection.shows_certificate = client.connection.stream.is_tls();
        client
    }

    pub(super) fn client_over(
        &self,
        stream: Arc<Stream>,
        admitted: Admitted,
        now: Millis,
    ) -> Client {
        let Admitted { id, unauthenticated, service, refusal, has_given_up } = admitted;
        // No password may be asked for any more since it was let in.
        let known = !unauthenticated || !self.protected.load(Ordering::Acquire);
        let mut client = Client::over(stream, id, known, now);
        client.session.log_in(self.users.default_user());
        client.session.login.guest = refusal.map(|refusal| {
            self.node.connected.reserve.enter(id, &client.connection.stream, refusal, now)
        });
        match service {
            Service::Reader => client.session.set_port(PortRole::Reader),
            Service::Sentinel => {
                client.session.set_port(PortRole::Sentinel);
                client.session.login.is_optional = self.node.config().sentinel_anonymous;
            }
            Service::Resp | Service::Forwarding | Service::Memcached => {}
        }
        if service.forwards() && self.cluster.is_on() {
            client.session.via = Via::Forwarding;
            client.connection.forwarding.presence = Some(self.shutdown.drain.presence_on(service));
        }
        if has_given_up {
            client.connection.replies.give_up();
        }
        if service == Service::Memcached {
            client.connection.codec =
                Codec::Memcached(Box::new(MemcachedCodec::new(&self.node.config())));
        }
        client.connection.unauthenticated = unauthenticated;
        client
    }

    /// The client of a new stream on a trunk; `None` if it is refused, or the trunk has been killed. Another node's streams take
    /// the trunk's user and protocol version. They do not count against `maxclients`: the node at the other end has admitted their clients.
    pub fn client_of_stream(
        &self,
        trunk: &Client,
        stream: TrunkStream,
        now: Millis,
    ) -> Option<Client> {
        let parent = Some(&trunk.session).filter(|session| !session.is_closing())?;
        if stream.trunk.proxy.is_some() {
            return self.client_of_proxy(stream, now);
        }
        let id = self.node.connected.next_id();
        let mut session = Session::new(id, parent.remote.clone(), true, now);
        session.log_in(parent.login.user.clone()?);
        (session.via, session.version) = (Via::Link, parent.version);
        session.audience = parent.audience;
        // The other node would only repeat an evicted stream's reads. It evicts the client itself.
        session.modes.no_evict = true;
        session.stream = Some(stream.id);
        let mut connection = Connection::new(Arc::clone(&trunk.connection.stream));
        connection.multiplexed = Some(Multiplexed::Stream(stream));
        connection.charge.is_stream = true;
        Some(Client { connection, session })
    }
}
