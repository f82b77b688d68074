//! MIGRATE: keys go to another server, by its own RESTORE, and are deleted here once it and its replicas have them. No client is blocked meanwhile: a key
//! that was changed on the way is sent again, the second time with its slot locked, so a key that is written all the time
//! moves, too. It runs in a thread of its own, and its client waits for the answer; only within a transaction it holds
//! everybody up.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_cluster::layout::Address;
use larder_commands::{Args, dump_record};
use larder_engine::Engine;
use larder_engine::reporting::Ready;
use larder_persist::rdb::NoteOptions;
use larder_protocol::encode::encode_command;
use larder_protocol::reply::{Reply, Version};
use larder_store::key_history::{Reason, Signature};
use larder_store::{DbIndex, ExpiryMode, Interest, View};
use parking_lot::MutexGuard;

use super::connections::{Connections, KEPT};
use super::host::ClusterHost;
use super::in_flight::Claim;
use super::peer::{Auth, Peer, PeerError};
use super::slots;
use crate::execution::{Caller, Execution, Origin};
use crate::request::Request;
use crate::system::clock::now;

/// Between two looks at whether writes are still paused.
const PAUSE_LOOK: Duration = Duration::from_millis(1);

/// What is asked for.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    /// The target's host.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// The database there.
    pub db: i64,
    /// For each exchange with it.
    pub timeout: Duration,
    /// The keys stay here.
    pub copy: bool,
    /// Keys that are there already are replaced.
    pub replace: bool,
    /// User and password for the target.
    pub auth: Option<Auth>,
    /// The keys.
    pub keys: Vec<Vec<u8>>,
}

impl Connections {
    fn take(&self, server: &dyn ClusterHost, wanted: &Wanted) -> Result<Peer, PeerError> {
        let (address, auth) = (Address::new(&wanted.host, wanted.port), wanted.auth.as_ref());
        let kept = {
            let mut idle = self.idle.lock();
            idle.retain(|(_, since)| since.elapsed() < KEPT);
            let at = idle.iter().position(|(peer, _)| peer.is_for(&address, auth));
            at.map(|at| idle.swap_remove(at).0)
        };
        if let Some(mut peer) = kept
            && peer.is_open()
        {
            return Ok(peer);
        }
        // Servers of a cluster move keys as they speak on its bus.
        let tls =
            server.node().certificates.current().filter(|_| server.node().config().tls_cluster);
        Peer::connect(server.node(), &address, auth.cloned(), tls.as_ref(), wanted.timeout)
    }
}

/// A key on its way.
struct Moving<'w> {
    key: &'w [u8],
    /// Set when the key changes here.
    changed: Arc<AtomicBool>,
}

/// Why keys did not move.
#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    /// The target did not take them.
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// A replica of the target did not confirm the keys.
    #[error(
        "NOREPLICAS A replica of the target did not confirm the keys within the timeout, so they stay here. Check the target's replicas, or use a longer timeout"
    )]
    NoReplicas,
    /// A transaction cannot wait for another MIGRATE.
    #[error("TRYAGAIN Another MIGRATE is moving one of the keys")]
    Claimed,
    /// A cold value is not available.
    #[error("IOERR {0}")]
    Unreadable(#[from] larder_store::Unreadable),
    /// A failover or REPLICAOF came in between.
    #[error(
        "ERR This server became a replica while keys were being moved. They may be on both servers: send MIGRATE with REPLACE to the primary"
    )]
    Demoted,
}

/// One MIGRATE.
struct Migration<'m> {
    server: &'m dyn ClusterHost,
    db: DbIndex,
    wanted: &'m Wanted,
    claim: Claim<'m>,
    /// A writable replica may move keys of its own.
    was_replica: bool,
}

/// Moves keys; the answer for the client.
pub fn run(server: &dyn ClusterHost, db: DbIndex, wanted: &Wanted) -> Vec<u8> {
    let was_replica = server.replication().is_replica() && !server.cluster().is_on();
    let claim = server.cluster().in_flight.claim(db, &wanted.keys);
    let moving: Vec<Moving<'_>> =
        wanted.keys.iter().map(|key| watch(server.engine(), db, key)).collect();
    let result = Migration { server, db, wanted, claim, was_replica }.run(&moving);
    for one in &moving {
        forget(server.engine(), db, one);
    }
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, Version::Resp2);
    match result {
        Ok(true) => reply.ok(),
        Ok(false) => reply.simple("NOKEY"),
        Err(error) => reply.error(&error.to_string()),
    }
    out
}

/// Moves keys within a transaction or a script: in the exclusive section, so none of them changes. `delete` is given each key that the
/// target has taken. False if there is none of the keys.
///
/// # Errors
/// Why some or all of them stay.
pub fn run_alone(
    server: &dyn ClusterHost,
    db: DbIndex,
    wanted: &Wanted,
    mut delete: impl FnMut(&[u8]),
) -> Result<bool, MigrateError> {
    let claim =
        server.cluster().in_flight.try_claim(db, &wanted.keys).ok_or(MigrateError::Claimed)?;
    let moving: Vec<Moving<'_>> =
        wanted.keys.iter().map(|key| Moving { key, changed: Arc::default() }).collect();
    let migration = Migration { server, db, wanted, claim, was_replica: false };
    migration.send(&moving, |_, arrived| {
        arrived.iter().for_each(|one| delete(one.key));
        if let Some(shared) = server.myself()
            && server.cluster().is_on()
            && server.engine().blocked.keys() > 0
        {
            // Clients that wait for the keys can be redirected only after this exclusive section.
            let moved: Vec<Ready> =
                arrived.iter().map(|one| Ready { db, key: one.key.to_vec() }).collect();
            slots::in_background(server.node(), move || {
                slots::redirect_waiting_for(&*shared, &moved)
            });
        }
        Ok(())
    })
}

impl<'m> Migration<'m> {
    /// False if there is none of the keys.
    fn run(&self, moving: &[Moving<'_>]) -> Result<bool, MigrateError> {
        self.send(moving, |peer, arrived| {
            // What the target has taken goes here, unless it has changed since.
            let changed = self.delete_unchanged(arrived)?;
            if changed.is_empty() { Ok(()) } else { self.move_locked(peer, &changed) }
        })
    }

    /// Sends the keys that are here, and has `finish` remove those that arrived; false if there are none.
    fn send(
        &self,
        moving: &[Moving<'_>],
        finish: impl FnOnce(&mut Peer, &[&Moving<'_>]) -> Result<(), MigrateError>,
    ) -> Result<bool, MigrateError> {
        let Migration { server, wanted, .. } = *self;
        let first = self.requests(moving)?;
        if first.iter().all(Option::is_none) {
            return Ok(false);
        }
        let mut peer = server.cluster().migrations.take(server, wanted)?;
        let (sent, refusal) = peer.restore(&wanted.db.to_string(), first)?;
        if !wanted.copy {
            let arrived = arrived(moving.iter(), &sent);
            self.await_replicas(&mut peer, &arrived)?;
            finish(&mut peer, &arrived)?;
        }
        server.cluster().migrations.keep(peer);
        refusal.map_or(Ok(true), |text| Err(PeerError::Refused(text).into()))
    }

    /// Waits until the target's replicas have the keys: after a failover there, the keys would be lost otherwise. If a replica does
    /// not confirm in time, the keys stay here and are deleted at the target, where they would become stale.
    fn await_replicas(&self, peer: &mut Peer, sent: &[&Moving<'_>]) -> Result<(), MigrateError> {
        if sent.is_empty() || peer.replicas_confirm()? {
            return Ok(());
        }
        let deletions = sent.iter().map(|one| Some(deletion(self.server, one.key)));
        peer.restore(&self.wanted.db.to_string(), deletions.collect())?;
        Err(MigrateError::NoReplicas)
    }

    /// What creates the keys there; `None` for one that is not here.
    fn requests(&self, moving: &[Moving<'_>]) -> Result<Vec<Option<Vec<u8>>>, MigrateError> {
        let mut view = self.view_of(moving.iter());
        view.set_expiry_mode(ExpiryMode::Hide);
        let request_of = |one: &Moving<'_>| {
            let request = request(self.server, &mut view, one.key, self.wanted.replace)?;
            self.claim.hold(one.key);
            Some(request)
        };
        let requests = moving.iter().map(request_of).collect();
        view.take_unreadable().map_or(Ok(requests), |reason| Err(reason.into()))
    }

    /// Deletes keys that have not changed since they were sent; returns the others.
    fn delete_unchanged<'a, 'w>(
        &self,
        arrived: &[&'a Moving<'w>],
    ) -> Result<Vec<&'a Moving<'w>>, MigrateError> {
        // Under the locks of their slots: what is unchanged now is deleted as it was sent.
        self.write(arrived, |execution| {
            let (unchanged, changed): (Vec<&Moving<'_>>, Vec<&Moving<'_>>) =
                arrived.iter().copied().partition(|one| !one.changed.load(Ordering::Acquire));
            unchanged.iter().for_each(|one| self.delete(execution, one.key));
            Ok(changed)
        })
    }

    /// Moves keys that are changed too often to be caught otherwise: others wait for their slots until the target has them.
    fn move_locked(&self, peer: &mut Peer, moving: &[&Moving<'_>]) -> Result<(), MigrateError> {
        let (server, again) = (self.server, Wanted { replace: true, ..self.wanted.clone() });
        self.write(moving, |execution| {
            // All are read before any is deleted: MIGRATE may name a key twice. One that a client has deleted must not live on there.
            let requests = moving.iter().map(|one| {
                let request = request(server, execution.keys(), one.key, again.replace);
                request.or_else(|| Some(deletion(server, one.key)))
            });
            let requests = requests.collect();
            execution.keys().take_unreadable().map_or(Ok(()), Err)?;
            let (sent, refusal) = peer.restore(&again.db.to_string(), requests)?;
            let arrived = arrived(moving.iter().copied(), &sent);
            self.await_replicas(peer, &arrived)?;
            for one in arrived {
                self.delete(execution, one.key);
            }
            refusal.map_or(Ok(()), |text| Err(PeerError::Refused(text).into()))
        })
    }

    /// Changes keys as a client would: not while writes are paused, since a replica may be about to take over at that offset.
    fn write<T>(
        &self,
        moving: &[&Moving<'_>],
        work: impl FnOnce(&mut Execution<'_, '_>) -> Result<T, MigrateError>,
    ) -> Result<T, MigrateError> {
        let server = self.server;
        let mut applier_state = server.node().applier_state.lock();
        while server.is_paused(true, now()) {
            MutexGuard::unlocked(&mut applier_state, || std::thread::sleep(PAUSE_LOOK));
        }
        if server.replication().is_replica() && !self.was_replica {
            return Err(MigrateError::Demoted);
        }
        let (mut ready, mut rng, mut out) = (Vec::new(), Rng::new(1), Vec::new());
        let (reply, view) =
            (Reply::new(&mut out, Version::Resp2), || self.view_of(moving.iter().copied()));
        let mut execution =
            Execution::begin(server.engine(), Origin::Server, Caller::NONE, reply, &mut rng, view);
        let result = work(&mut execution);
        // A key that moves with its slot is not gone.
        let is_gone = !server.cluster().is_on() || {
            let (table, keyspace) = (server.cluster().table(), &server.engine().keyspace);
            let mut slots = moving.iter().map(|one| keyspace.routing_slot_of(self.db, one.key));
            slots.any(|slot| !table.migrating.contains_key(&slot.get()))
        };
        let signature = || is_gone.then(|| Signature::default().because(Reason::Migrated));
        execution.commit_signed(&mut applier_state.stats, &mut ready, signature);
        drop(execution);
        if !ready.is_empty() {
            if server.cluster().is_on() {
                MutexGuard::unlocked(&mut applier_state, || {
                    slots::redirect_waiting_for(server, &ready);
                });
            }
            server.node().serve_ready(&mut ready, now(), &mut applier_state.stats, &mut rng);
        }
        result
    }

    /// Deletes a key so that replicas, caches and listeners hear of it. From now on its clients are sent to the target.
    fn delete(&self, execution: &mut Execution<'_, '_>, key: &[u8]) {
        let (server, words) = (self.server, [b"DEL", key]);
        if let Some(entry) = server.engine().registry.find_recorded(b"del") {
            let request =
                Request::resolve(&server.engine().keyspace, entry, Args::new(&words), None);
            // It cannot be refused: the key may only be gone already.
            let _ = execution.call(&request, &mut Vec::new());
        }
        self.claim.release(key);
    }

    fn view_of<'a>(&self, moving: impl Iterator<Item = &'a Moving<'a>>) -> View<'m> {
        let Migration { server, db, .. } = *self;
        let places: Vec<_> = moving.map(|one| server.engine().keyspace.locate(one.key)).collect();
        server.engine().keyspace.view(&server.engine().settings, db, &places, now())
    }
}

/// The keys that the target has accepted.
fn arrived<T>(moving: impl Iterator<Item = T>, accepted: &[bool]) -> Vec<T> {
    moving.zip(accepted).filter(|(_, accepted)| **accepted).map(|(one, _)| one).collect()
}

/// The RESTORE that creates a key on another server; `None` if the key is absent or unreadable.
pub(super) fn request(
    server: &dyn ClusterHost,
    view: &mut View<'_>,
    key: &[u8],
    replaces: bool,
) -> Option<Vec<u8>> {
    let (moment, history) = (view.now(), view.history(key).filter(|_| server.cluster().is_on()));
    let record = view.record(key)?;
    // An absolute time would mean another moment by the target's clock.
    let ttl = record.deadline().map_or(0, |when: Millis| when.since(moment).max(1)).to_string();
    let payload = dump_record(record, &server.engine().settings).ok()?;
    let verb: &[u8] = if server.cluster().is_on() { b"RESTORE-ASKING" } else { b"RESTORE" };
    let note = record.note().filter(|note| note.is_durable()).map(NoteOptions::new);
    let mut words: Vec<&[u8]> = vec![verb, key, ttl.as_bytes(), &payload];
    if replaces {
        words.push(b"REPLACE");
    }
    words.extend(note.iter().flat_map(NoteOptions::words));
    // Other servers go by the last IDLETIME, which is the plain idle time.
    let history = history.filter(|_| note.is_none());
    let idle_times = history.map(|it| [it.number(), it.idle_ms() / 1000].map(|it| it.to_string()));
    words
        .extend(idle_times.iter().flatten().flat_map(|it| [b"IDLETIME".as_slice(), it.as_bytes()]));
    let mut bytes = Vec::with_capacity(payload.len() + key.len() + 64);
    encode_command(&mut bytes, &words);
    Some(bytes)
}

fn deletion(server: &dyn ClusterHost, key: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    if server.cluster().is_on() {
        encode_command(&mut bytes, &[b"ASKING"]);
    }
    encode_command(&mut bytes, &[&b"DEL"[..], key]);
    bytes
}

/// Watches a key for every change, also for those that a client's WATCH ignores, such as a read by a consumer group.
fn watch<'w>(engine: &Engine, db: DbIndex, key: &'w [u8]) -> Moving<'w> {
    let changed = Arc::new(AtomicBool::new(false));
    let at = engine.keyspace.locate(key);
    let mut view = engine.keyspace.view(&engine.settings, db, &[at], now());
    view.set_expiry_mode(ExpiryMode::Hide);
    view.set_interest(key, Interest::WATCHED, true);
    for table in [&engine.watch, &engine.migrating] {
        table.add(db, key, &changed);
    }
    Moving { key, changed }
}

fn forget(engine: &Engine, db: DbIndex, one: &Moving<'_>) {
    for table in [&engine.watch, &engine.migrating] {
        table.remove(db, one.key, &one.changed);
    }
}
