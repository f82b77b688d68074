//! The clients that come through a proxy: their admission, the tickets with which they move, and what proxies learn of the cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_acl::{PasswordMark, User};
use larder_base::Slot;
use larder_base::address::Address;
use larder_base::hash::KeyHasher;
use larder_base::time::Millis;
use larder_cluster::SlotSet;
use larder_cluster::bus::ClusterSecret;
use larder_cluster::replication::Offset;
use larder_cluster::routing::{ClusterState, DownReason, RoutingNode, RoutingTable};
use larder_forward::ticket::{self, Heard, Ticket};
use larder_forward::trunk::lanes::Signal;
use larder_forward::trunk::proxied::{Directory, Member, Opening, Standing};
use larder_forward::trunk::scripts::Sources;
use larder_forward::written::{Unconfirmed, Written};
use larder_net::PeerAddr;
use larder_protocol::reply::Version;
use larder_script::{Script, ScriptDigest};
use larder_store::DbIndex;

use super::Server;
use super::drain::course::Scope;
use super::moving_subscribers::{are_allowed, listening_of};
use crate::client::connection::{Admitted, Client, Service};
use crate::client::dialect::{Audience, Library};
use crate::client::forwarding::Forwarding;
use crate::client::session::Session;
use crate::client::trunk::{Multiplexed, Trunk, TrunkStream};
use crate::system::log::verbose;

/// The trunk's address says nothing about such a client, so protected mode cannot judge it.
const NEEDS_PASSWORD: &[u8] = b"-DENIED The proxy serves other addresses than loopback only if the user default has a password or is off\r\n";

impl Server {
    /// Asks the proxies to connect again if their user has changed, and notes since when each owes that.
    pub fn watch_dials(&self, now: Millis) {
        let (users, round) = (self.users.all(), self.node.dial_round());
        let rules = |user: &User| user.describe(self.users.catalog);
        for trunk in self.node.connected.proxies.lock().values() {
            let mut dial = trunk.last_dial.lock();
            if dial.round != round {
                dial.owed_since.get_or_insert(now);
            }
            if let Some(seen) = &mut dial.user
                && let Some(present) = users.find(seen.name()).filter(|it| !Arc::ptr_eq(it, seen))
            {
                if rules(present) != rules(seen) {
                    self.node.connected.redials.fetch_add(1, Ordering::Relaxed);
                }
                *seen = Arc::clone(present);
            }
        }
    }

    /// Whether proxies must take their clients elsewhere.
    pub fn is_leaving(&self) -> bool {
        self.shutdown.drain.orders().closed_ports == Scope::All
            || self.cluster.is_leaving()
            || self.cluster.table().state == ClusterState::Down(DownReason::Removed)
    }

    /// The cluster as this node sees it, with the addresses that a client at the other end of the trunk would get.
    pub fn directory_for(&self, trunk: &Trunk) -> Directory {
        let (table, socket) = (self.cluster.table(), &trunk.socket);
        let me = table.myself();
        let standing = match table.state {
            _ if self.is_leaving() => Standing::Leaving,
            ClusterState::Ok if !table.own_slots.is_empty() => Standing::Owner,
            ClusterState::Ok if me.is_some_and(|it| it.serves_copy) => Standing::Copy,
            ClusterState::Ok => Standing::Relay,
            ClusterState::Down(DownReason::SlotsUncovered) => Standing::Uncovered,
            ClusterState::Down(_) => Standing::Doubtful,
        };
        let member = |node: &Arc<RoutingNode>| {
            let endpoint =
                if socket.peer().is_ipv6() { &node.endpoint_ipv6 } else { &node.endpoint };
            let host = endpoint.as_deref().filter(|it| !matches!(*it, "" | "?"));
            let port = node.client_ports.choose(socket.is_tls());
            let address = Address::new(host.unwrap_or(&node.host), port);
            Member { id: node.id, address, is_failed: node.is_failed }
        };
        Directory {
            standing,
            zone: me.map(|it| it.zone.clone()).unwrap_or_default(),
            shard: me.and_then(|it| it.shard),
            members: table.nodes.iter().map(member).collect(),
            slots: lane_slots(&table, standing),
            dial_round: self.node.dial_round(),
            run: Some(KeyHasher::new(0, 0).hash(self.run_id.as_bytes())),
        }
    }

    /// Admits a proxy's stream like a new connection. It inherits neither the login nor the certificate of the trunk.
    pub(super) fn client_of_proxy(&self, stream: TrunkStream, now: Millis) -> Option<Client> {
        let (opening, sources) = stream.take_opening();
        let opening = Opening::decode(&opening).ok()?;
        let service = if opening.is_reader { Service::Reader } else { Service::Forwarding };
        if stream.is_lane {
            return self.client_of_lane(stream, &opening, service, now);
        }
        if opening.is_remote && !self.protected.load(Ordering::Acquire) {
            drop(stream.write(NEEDS_PASSWORD));
            return None;
        }
        let admitted =
            self.admit_peer(stream.trunk.socket.peer(), service, |line| drop(stream.write(line)))?;
        let mut client = self.client_on(stream, &opening, admitted, now);
        if !opening.ticket.is_empty()
            && let Err(reason) = self.resume(&mut client, &opening.ticket, &sources, now)
        {
            let address = &client.session.remote.address;
            verbose(&format!("The client at {address} cannot move here: {reason}"));
            self.abandon(admitted);
            return None;
        }
        Some(client)
    }

    /// A lane needs no place among the clients, because its home has one. Each node's clients may have one here.
    fn client_of_lane(
        &self,
        stream: TrunkStream,
        opening: &Opening,
        service: Service,
        now: Millis,
    ) -> Option<Client> {
        let admitted = Admitted {
            id: self.node.connected.next_id(),
            unauthenticated: self.protected.load(Ordering::Acquire),
            service,
            refusal: None,
            has_given_up: false,
        };
        let mut client = self.client_on(stream, opening, admitted, now);
        client.session.is_lane = true;
        client.connection.unauthenticated = false;
        client.connection.forwarding.lane = Some(Arc::clone(&self.node.lanes));
        let lanes_max =
            self.maxclients.load(Ordering::Relaxed).saturating_mul(self.cluster.table().shards);
        let is_admitted = Arc::strong_count(&self.node.lanes) <= lanes_max.saturating_add(1)
            && self.resume(&mut client, &opening.ticket, &Sources::default(), now).is_ok()
            && client.session.login.authenticated;
        if !is_admitted {
            client.connection.proxied()?.signal(Signal::Halt, &[]);
        }
        is_admitted.then_some(client)
    }

    fn client_on(
        &self,
        stream: TrunkStream,
        opening: &Opening,
        admitted: Admitted,
        now: Millis,
    ) -> Client {
        let mut client = self.client_over(Arc::clone(&stream.trunk.socket), admitted, now);
        let Client { connection, session } = &mut client;
        if let PeerAddr::Tcp(address) = &mut session.remote.address {
            address.set_port(opening.port);
        }
        session.is_proxied = true;
        connection.multiplexed = Some(Multiplexed::Stream(stream));
        // Only a shutdown drains it. After a demotion, the proxy decides.
        connection.forwarding.presence = Some(self.shutdown.drain.presence());
        client
    }

    /// The ticket that opens a session's lanes, and its [digest](Ticket::session_digest); `None` if it cannot be signed.
    pub fn lane_ticket(&self, session: &Session, now: Millis) -> Option<(Vec<u8>, u64)> {
        let ticket = self.bare_ticket(session, now)?;
        Some((ticket.seal(self.ticket_secret().as_ref())?, ticket.session_digest()))
    }

    /// The number by which a ticket names a password. Without the cluster's secret, it is no help in guessing that.
    fn disguise(&self, password: PasswordMark) -> Option<u64> {
        let tag = self.ticket_secret()?.sign_ticket(&password.0.get().to_be_bytes());
        tag.first_chunk().copied().map(u64::from_be_bytes)
    }

    /// A session without its scripts, writes and subscriptions.
    fn bare_ticket(&self, session: &Session, now: Millis) -> Option<Ticket> {
        let needs_login =
            session.username() != larder_acl::DEFAULT || self.protected.load(Ordering::Acquire);
        let is_resp3 = session.version == Version::Resp3;
        let modes = &session.modes;
        Some(Ticket {
            issued: now,
            user: (session.login.authenticated && needs_login).then(|| session.username().to_vec()),
            db: session.db.0,
            switches: [is_resp3, modes.no_touch, modes.no_evict, modes.reads_here, modes.redirects],
            names: [&session.name, &session.lib.0, &session.lib.1].map(Vec::clone),
            scripts: Vec::new(),
            origin: self.cluster.table().myself()?.id,
            shard: None,
            last_write: None,
            unconfirmed: Unconfirmed::default(),
            digests: Vec::new(),
            password: session.login.password.and_then(|it| self.disguise(it)).unwrap_or(0),
            listening: None,
        })
    }

    /// The signed state of a session, and the scripts that travel beside it; `None` if it cannot move. A subscriber has `heard`
    /// these messages.
    pub fn ticket_for(
        &self,
        Client { connection, session }: &Client,
        heard: Option<&Heard>,
        now: Millis,
    ) -> Option<(Vec<u8>, Vec<Arc<Script>>)> {
        let known = &self.node.scripts.known;
        let mut shared: Vec<_> =
            connection.forwarding.scripts.iter().filter_map(|it| known.find(it)).collect();
        if shared.iter().map(|it| it.source().len()).sum::<usize>() > ticket::BYTES_MAX {
            return None;
        }
        let shares = connection.proxied()?.trunk.is_upgraded() && self.all_read_long_tickets();
        let enclosed = if shares { Vec::new() } else { std::mem::take(&mut shared) };
        let (table, part) = (self.cluster.table(), &session.replication);
        let me = table.myself()?;
        let last_write = part.last_write(self.replication.state().history.id, me.shard);
        let ticket = Ticket {
            scripts: enclosed.iter().map(|it| it.source().to_vec()).collect(),
            shard: last_write.and_then(|it| it.shard),
            last_write: last_write.map(|it| it.position),
            unconfirmed: part.written.export(part.last_write_end, me.id, &self.cluster.losses, now),
            digests: shared.iter().map(|it| it.digest().digits()).collect(),
            listening: listening_of(session, heard),
            ..self.bare_ticket(session, now)?
        };
        Some((ticket.seal(self.ticket_secret().as_ref())?, shared))
    }

    pub(super) fn ticket_secret(&self) -> Option<ClusterSecret> {
        ClusterSecret::new(self.node.config().cluster_secret.reveal()).or_else(|| {
            let stored = self.held_settings().state().stored.secret.clone()?;
            ClusterSecret::new(str::from_utf8(stored.reveal()).ok()?)
        })
    }

    fn resume(
        &self,
        client: &mut Client,
        ticket: &[u8],
        sources: &Sources,
        now: Millis,
    ) -> Result<(), String> {
        let Client { connection, session } = client;
        let ticket = Ticket::open(ticket, self.ticket_secret().as_ref(), now)
            .map_err(|invalid| invalid.to_string())?;
        if usize::from(ticket.db) >= self.node.engine.keyspace.databases() {
            return Err("this node lacks its database".to_owned());
        }
        self.resume_writes(session, &ticket)?;
        match &ticket.user {
            Some(name) => {
                let user = self.users.all().find(name).filter(|user| user.is_enabled()).cloned();
                let user = user.ok_or("its user does not exist here, or is disabled")?;
                let mut marks = user.passwords().iter().map(|it| it.mark(name));
                let password = marks.find(|it| self.disguise(*it) == Some(ticket.password));
                session.log_in(user);
                session.login.password = password;
                session.login.authenticated = true;
            }
            None => session.login.cleared = None,
        }
        self.resume_scripts(&mut connection.forwarding, &ticket, sources)?;
        if ticket.listening.as_ref().is_some_and(|it| !are_allowed(session, it)) {
            return Err("its user may no longer have its subscriptions".to_owned());
        }
        connection.forwarding.arriving = ticket.listening.map(Box::new);
        let (modes, is_resp3) = (&mut session.modes, ticket.switches[0]);
        [_, modes.no_touch, modes.no_evict, modes.reads_here, modes.redirects] = ticket.switches;
        [session.name, session.lib.0, session.lib.1] = ticket.names;
        session.audience = Audience::Client(Library::named(&session.lib.0));
        session.version = if is_resp3 { Version::Resp3 } else { Version::Resp2 };
        session.db = DbIndex(ticket.db);
        Ok(())
    }

    /// Only the ticket is signed, so it decides which of the proxy's `sources` are compiled.
    fn resume_scripts(
        &self,
        forwarding: &mut Forwarding,
        ticket: &Ticket,
        sources: &Sources,
    ) -> Result<(), &'static str> {
        let known = &self.node.scripts.known;
        let shared = ticket.digests.iter().map(|digits| {
            let digest = ScriptDigest::parse(digits)?;
            known.find(&digest).or_else(|| {
                let (_, source) = sources.scripts.iter().find(|(other, _)| other == digits)?;
                (ScriptDigest::of(source) == digest).then(|| known.eval(source).ok())?
            })
        });
        for script in ticket.scripts.iter().map(|source| known.eval(source).ok()).chain(shared) {
            let script = script.ok_or("one of its scripts is missing, or does not compile here")?;
            forwarding.note_script(*script.digest());
        }
        Ok(())
    }

    /// Takes over what WAIT must know. The primary of the same shard refuses a client whose last write it lacks, because a lone
    /// server that loses writes also loses its connections.
    fn resume_writes(&self, session: &mut Session, ticket: &Ticket) -> Result<(), &'static str> {
        let (table, end) = (self.cluster.table(), self.node.engine.journal.end());
        let me = table.myself().ok_or("this node is starting")?;
        let is_same_shard =
            me.id == ticket.origin || me.shard.is_some() && me.shard == ticket.shard;
        let last = ticket.last_write.filter(|_| is_same_shard);
        let is_owner = !table.own_slots.is_empty();
        let history = self.replication.state().history;
        if is_owner && last.is_some_and(|last| !history.can_continue(last, Offset(0), end)) {
            return Err("a failover has lost its last write");
        }
        let mut others = ticket.unconfirmed.clone();
        let has_written_here = is_owner && others.nodes.contains(&me.id);
        let is_inherited = is_owner && last.is_some() && others.nodes.contains(&ticket.origin);
        others
            .nodes
            .retain(|id| !(*id == me.id && is_owner || *id == ticket.origin && is_inherited));

        let part = &mut session.replication;
        let inherited = last.map_or(Offset(0), |it| it.offset);
        part.last_write_end = if has_written_here { end } else { inherited };
        let settled = if has_written_here || is_inherited { Offset(0) } else { inherited };
        let is_primary = |id| table.node(id).filter(|it| !it.is_failed).map(|it| !it.is_replica);
        part.written = Written::import(others, settled, &self.cluster.losses, is_primary);
        if let Some(last) = last.filter(|_| !is_owner) {
            // A replica may only be behind, so the primary to which the client moves next decides.
            part.leave_history(last.id, ticket.shard);
        }
        Ok(())
    }
}

/// The slots whose requests a lane gets answered here. With one shard, a client's own stream is as good.
fn lane_slots(table: &RoutingTable, standing: Standing) -> Option<SlotSet> {
    let mut slots = match standing {
        _ if table.shards < 2 => return None,
        Standing::Owner => table.own_slots.difference(&table.frozen),
        Standing::Copy => (0..).map_while(Slot::new).filter(|it| table.is_copied(*it)).collect(),
        Standing::Relay | Standing::Uncovered | Standing::Doubtful | Standing::Leaving => {
            return None;
        }
    };
    table.migrating.keys().copied().filter_map(Slot::new).for_each(|slot| _ = slots.remove(slot));
    Some(slots)
}
