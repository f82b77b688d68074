//! MIGRATE: keys go to another server, by its own RESTORE, and are deleted here once it has them. Nobody waits meanwhile: a key
//! that was changed on the way is sent again, the second time with its slot locked, so a key that is written all the time
//! moves, too. It runs in a thread of its own, and its client waits for the answer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_commands::{Args, Context, Effects, dump_record};
use larder_protocol::encode::encode_command;
use larder_protocol::reply::{Reply, Version};
use larder_store::{DbIndex, ExpiryMode, Interest, View};
use parking_lot::Mutex;

use super::peer::{Peer, PeerError};
use crate::by_slot;
use crate::execution::{self, Recording};
use crate::request::Request;
use crate::server::{Server, now};

/// Idle connections that are kept for the next MIGRATE, and for how long.
const KEPT_MAX: usize = 16;
const KEPT: Duration = Duration::from_secs(10);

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
    pub auth: Option<(Option<Vec<u8>>, Vec<u8>)>,
    /// The keys.
    pub keys: Vec<Vec<u8>>,
}

/// Connections to targets, kept for a while: a slot is moved by thousands of calls.
#[derive(Default)]
pub struct Connections {
    idle: Mutex<Vec<(Peer, Instant)>>,
}

impl Connections {
    /// How many are kept now.
    pub fn count(&self) -> usize {
        let mut idle = self.idle.lock();
        idle.retain(|(_, since)| since.elapsed() < KEPT);
        idle.len()
    }

    fn take(&self, server: &Server, wanted: &Wanted) -> Result<Peer, PeerError> {
        let kept = {
            let mut idle = self.idle.lock();
            idle.retain(|(_, since)| since.elapsed() < KEPT);
            let fits =
                |(peer, _): &(Peer, Instant)| peer.is_for(&wanted.host, wanted.port, &wanted.auth);
            let at = idle.iter().position(fits);
            at.map(|at| idle.swap_remove(at).0)
        };
        if let Some(peer) = kept {
            return Ok(peer);
        }
        // Servers of a cluster move keys as they speak on its bus.
        let tls = server.certificates.current().filter(|_| server.config().tls_cluster);
        let Wanted { host, port, auth, timeout, .. } = wanted;
        Peer::connect(host, *port, auth.clone(), tls.as_ref(), *timeout)
    }

    fn keep(&self, peer: Peer) {
        let mut idle = self.idle.lock();
        if idle.len() < KEPT_MAX {
            idle.push((peer, Instant::now()));
        }
    }
}

/// A key on its way.
struct Moving<'w> {
    key: &'w [u8],
    /// Set when the key changes here.
    changed: Arc<AtomicBool>,
}

/// Moves keys; the answer for the client.
pub fn run(server: &Server, db: DbIndex, wanted: &Wanted) -> Vec<u8> {
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, Version::Resp2);
    match try_run(server, db, wanted) {
        Ok(true) => reply.ok(),
        Ok(false) => reply.simple("NOKEY"),
        Err(error) => reply.error(&error.to_string()),
    }
    out
}

/// False if there is none of the keys.
fn try_run(server: &Server, db: DbIndex, wanted: &Wanted) -> Result<bool, PeerError> {
    let moving: Vec<Moving<'_>> = wanted.keys.iter().map(|key| watch(server, db, key)).collect();
    let result = move_watched(server, db, wanted, &moving);
    for one in &moving {
        forget(server, db, one);
    }
    result
}

fn move_watched(
    server: &Server,
    db: DbIndex,
    wanted: &Wanted,
    moving: &[Moving<'_>],
) -> Result<bool, PeerError> {
    let first = {
        let mut view = view_of(server, db, moving);
        requests(server, &mut view, moving, wanted)
    };
    if first.iter().all(Option::is_none) {
        return Ok(false);
    }
    let mut peer = server.cluster.migrations.take(server, wanted)?;
    let select = wanted.db.to_string();
    let (sent, refusal) = peer.restore(&select, first)?;
    if !wanted.copy {
        // What the target has taken goes here, unless it has changed since.
        let arrived: Vec<&Moving<'_>> =
            moving.iter().zip(&sent).filter(|(_, sent)| **sent).map(|(one, _)| one).collect();
        let changed = delete_unchanged(server, db, &arrived);
        if !changed.is_empty() {
            move_locked(server, db, wanted, &mut peer, &changed)?;
        }
    }
    server.cluster.migrations.keep(peer);
    refusal.map_or(Ok(true), |text| Err(PeerError::Refused(text)))
}

/// Deletes keys that have not changed since they were sent; returns the others.
fn delete_unchanged<'m, 'w>(
    server: &Server,
    db: DbIndex,
    arrived: &[&'m Moving<'w>],
) -> Vec<&'m Moving<'w>> {
    let mut applier_state = server.applier_state.lock();
    let (mut ready, mut rng, mut out) = (Vec::new(), Rng::new(1), Vec::new());
    let places: Vec<_> = arrived.iter().map(|one| server.keyspace.locate(one.key)).collect();
    let view = server.keyspace.view(&server.settings, db, &places, now());
    let mut context = context(server, view, &mut rng, &mut out);
    // Under the locks of their slots: what is unchanged now is deleted as it was sent.
    let (unchanged, changed): (Vec<&Moving<'_>>, Vec<&Moving<'_>>) =
        arrived.iter().copied().partition(|one| !one.changed.load(Ordering::Acquire));
    for one in unchanged {
        delete(server, &mut context, one.key);
    }
    execution::commit(server, &mut context.keys, 0, &mut applier_state.stats, &mut ready);
    changed
}

/// Moves keys that are changed too often to be caught otherwise: others wait for their slots until the target has them.
fn move_locked(
    server: &Server,
    db: DbIndex,
    wanted: &Wanted,
    peer: &mut Peer,
    moving: &[&Moving<'_>],
) -> Result<(), PeerError> {
    let mut applier_state = server.applier_state.lock();
    let (mut ready, mut rng, mut out) = (Vec::new(), Rng::new(1), Vec::new());
    let places: Vec<_> = moving.iter().map(|one| server.keyspace.locate(one.key)).collect();
    let view = server.keyspace.view(&server.settings, db, &places, now());
    let mut context = context(server, view, &mut rng, &mut out);
    let again = Wanted { replace: true, ..wanted.clone() };
    let result = moving.iter().try_for_each(|one| {
        // A key that was deleted meanwhile must not live on there.
        let request = request(server, &mut context.keys, one.key, &again)
            .unwrap_or_else(|| deletion(server, one.key));
        let (_, refusal) = peer.restore(&wanted.db.to_string(), vec![Some(request)])?;
        if let Some(text) = refusal {
            return Err(PeerError::Refused(text));
        }
        delete(server, &mut context, one.key);
        Ok(())
    });
    execution::commit(server, &mut context.keys, 0, &mut applier_state.stats, &mut ready);
    result
}

/// What a data command needs to run outside of any worker.
pub(super) fn context<'a>(
    server: &'a Server,
    keys: View<'a>,
    rng: &'a mut Rng,
    out: &'a mut Vec<u8>,
) -> Context<'a> {
    Context {
        keys,
        reply: Reply::new(out, Version::Resp2),
        effects: Effects::new(server.journal.records_effects()),
        rng,
        settings: &server.settings,
        may_block: false,
        in_script: false,
        ready: None,
        reply_max: usize::MAX,
    }
}

/// Deletes a key as a client would, so that replicas, caches and listeners hear of it.
fn delete(server: &Server, context: &mut Context<'_>, key: &[u8]) {
    let words: [&[u8]; 2] = [b"DEL", key];
    if let Some(entry) = server.registry.find_recorded(b"del") {
        let request = Request::resolve(&server.keyspace, entry, Args::new(&words), None);
        // It cannot be refused: the key may only be gone already.
        let _ = execution::run(server, context, &request, Recording::Alone);
        context.effects = Effects::new(server.journal.records_effects());
    }
}

fn view_of<'s>(server: &'s Server, db: DbIndex, moving: &[Moving<'_>]) -> View<'s> {
    let places: Vec<_> = moving.iter().map(|one| server.keyspace.locate(one.key)).collect();
    let mut view = server.keyspace.view(&server.settings, db, &places, now());
    view.set_expiry_mode(ExpiryMode::Hide);
    view
}

/// What creates the keys there; `None` for one that is not here.
fn requests(
    server: &Server,
    view: &mut View<'_>,
    moving: &[Moving<'_>],
    wanted: &Wanted,
) -> Vec<Option<Vec<u8>>> {
    moving.iter().map(|one| request(server, view, one.key, wanted)).collect()
}

fn request(server: &Server, view: &mut View<'_>, key: &[u8], wanted: &Wanted) -> Option<Vec<u8>> {
    let moment = view.now();
    let record = view.record(key)?;
    // An absolute time would mean another moment by the target's clock.
    let ttl = record.deadline().map_or(0, |when: Millis| when.since(moment).max(1)).to_string();
    let payload = dump_record(record, &server.settings).ok()?;
    let verb: &[u8] = if server.cluster.is_on() { b"RESTORE-ASKING" } else { b"RESTORE" };
    let mut words: Vec<&[u8]> = vec![verb, key, ttl.as_bytes(), &payload];
    if wanted.replace {
        words.push(b"REPLACE");
    }
    let mut bytes = Vec::with_capacity(payload.len() + key.len() + 64);
    encode_command(&mut bytes, &words);
    Some(bytes)
}

fn deletion(server: &Server, key: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    if server.cluster.is_on() {
        encode_command(&mut bytes, &[b"ASKING"]);
    }
    encode_command(&mut bytes, &[&b"DEL"[..], key]);
    bytes
}

/// From now on it is known whether the key changes here, as for a client's WATCH.
fn watch<'w>(server: &Server, db: DbIndex, key: &'w [u8]) -> Moving<'w> {
    let changed = Arc::new(AtomicBool::new(false));
    let at = server.keyspace.locate(key);
    let mut view = server.keyspace.view(&server.settings, db, &[at], now());
    view.set_expiry_mode(ExpiryMode::Hide);
    view.set_interest(key, Interest::WATCHED, true);
    server.watch.lock().entry(by_slot::name(db, key)).or_default().push(Arc::clone(&changed));
    Moving { key, changed }
}

fn forget(server: &Server, db: DbIndex, one: &Moving<'_>) {
    let mut watch = server.watch.lock();
    let name = by_slot::name(db, one.key);
    if let Some(flags) = watch.get_mut(&name) {
        flags.retain(|other| !Arc::ptr_eq(other, &one.changed));
        if flags.is_empty() {
            watch.remove(&name);
        }
    }
}
