//! The gate of the storage tier. It pins the keys of a request, and starts the reads of their cold values. A request that
//! must wait is parked with [`Wait::Storage`], and passes all gates again once its values are in memory.
//!
//! A request that needs no value, such as SET, still waits for a read that an earlier request of another client waits for.
//! Requests on one key thus keep their order, while those on other keys overtake.

use std::sync::Arc;
use std::time::Duration;

use larder_commands::rules::{Replay, Special, Touches};
use larder_commands::{Args, CommandError};
use larder_engine::Engine;
use larder_engine::request::Key;
use larder_store::DbIndex;
use larder_store::cold::{Presence, Unreadable};
use larder_store::keyspace::Located;
use larder_tier::{Claim, Location, Waiter};

use super::outcome::{Outcome, Retry, Stop};
use super::queue;
use super::runner::{Call, CommandRunner};
use crate::client::flow::Wait;
use crate::client::session::Session;
use crate::node::disk_wait;
use crate::node::slot_wait;
use crate::node::worker_messages::{WorkerHandle, WorkerMessage};
use crate::request::Request;
use crate::scheduler::queues::Resource;
use crate::server::Server;
use crate::tier::{self, Runtime};

/// No further request starts reads while so many bytes wait for the disk.
const UNFINISHED_BYTES_MAX: usize = 16 << 20;
/// Nothing is read ahead if all reads together would hold more bytes.
const AHEAD_BYTES_MAX: usize = 8 << 20;
/// Reads ahead for one connection.
const AHEAD_MAX: usize = 128;

const TOO_LARGE: CommandError = CommandError::text(
    "OOM The values that this request needs from the storage tier are larger than 'maxmemory'. Ask for fewer keys at once",
);

/// Tells a worker to look at a parked connection again, when its last clone is dropped.
struct WakeUp {
    workers: Arc<Vec<WorkerHandle>>,
    worker: usize,
    token: u64,
}

impl Drop for WakeUp {
    fn drop(&mut self) {
        if let Some(worker) = self.workers.get(self.worker) {
            worker.post(WorkerMessage::Fetched(self.token));
            worker.mailbox.wake();
        }
    }
}

/// One pass over the keys of a request.
struct Fetching<'f> {
    server: &'f Server,
    tier: &'f Runtime,
    claim: &'f mut Claim,
    /// The worker and the token of the connection.
    address: (usize, u64),
    /// Decided once, so that a wide request gets all its reads.
    may_start: bool,
    /// The request already waits behind all earlier ones.
    is_queued: bool,
}

impl<'f> Fetching<'f> {
    fn begin<'w: 'f>(
        runner: &CommandRunner<'w>,
        claim: &'f mut Option<Box<Claim>>,
        token: u64,
    ) -> Option<Self> {
        let (server, tier) = (runner.server, runner.server.tier.get()?);
        let claim = claim.get_or_insert_with(|| Box::new(Claim::new(&tier.reads)));
        let may_start = tier.reads.unfinished_bytes() < UNFINISHED_BYTES_MAX;
        Some(Fetching {
            server,
            tier,
            claim,
            address: (runner.worker, token),
            may_start,
            is_queued: false,
        })
    }

    fn request(&mut self, db: DbIndex, request: &Request<'_>) -> Result<(), Stop> {
        let (is_used, is_merged) =
            (request.uses_values(), request.is_merged(&self.server.node.engine));
        request.keys.iter().try_for_each(|Key { name, at, .. }| {
            let travels =
                is_merged && self.server.node.engine.regions.settings.prefix_mode(name).is_some();
            self.key(db, name, *at, is_used || travels)
        })
    }

    /// Requests that run in a row. SELECT and SWAPDB among them decide where the keys of the later ones are now.
    fn requests(&mut self, mut db: DbIndex, requests: &[Request<'_>]) -> Result<(), Stop> {
        let mut swaps: Vec<[DbIndex; 2]> = Vec::new();
        let before = |swaps: &[[DbIndex; 2]], db| {
            swaps.iter().rev().fold(db, |db, &[a, b]| match db {
                _ if db == a => b,
                _ if db == b => a,
                _ => db,
            })
        };
        for request in requests {
            let rules = &request.entry.command.rules;
            let database = |at| queue::database_at(&self.server.node.engine, request.args, at);
            if let Touches::NextDatabase = rules.touches {
                db = database(1).unwrap_or(db);
            } else if rules.replay == Replay::Swap
                && let (Some(a), Some(b)) = (database(1), database(2))
            {
                swaps.push([a, b]);
                [a, b].into_iter().try_for_each(|db| self.waiters(db, before(&swaps, db)))?;
            }
            self.request(before(&swaps, db), request)?;
        }
        Ok(())
    }

    /// The requests of the clients that are blocked in `db`, which SWAPDB is about to serve with the keys of `source`.
    fn waiters(&mut self, db: DbIndex, source: DbIndex) -> Result<(), Stop> {
        let server = self.server;
        server.node.engine.blocked.waiters_in(db).iter().try_for_each(|waiter| {
            let words: Vec<&[u8]> = waiter.args.iter().map(Vec::as_slice).collect();
            let request = Request::resolve(
                &server.node.engine.keyspace,
                waiter.entry,
                Args::new(&words),
                None,
            );
            self.request(source, &request)
        })
    }

    /// Keys that a command has learned of while it ran.
    fn keys<'k>(
        &mut self,
        keys: impl IntoIterator<Item = (DbIndex, &'k [u8])>,
    ) -> Result<(), Stop> {
        let keyspace = &self.server.node.engine.keyspace;
        keys.into_iter().try_for_each(|(db, key)| self.key(db, key, keyspace.locate(key), true))
    }

    fn key(&mut self, db: DbIndex, key: &[u8], at: Located, is_used: bool) -> Result<(), Stop> {
        if !is_used && self.tier.reads.held_bytes() == 0 {
            return Ok(());
        }
        let follows_others = self.claim.pin(at.hash);
        if !is_used && !follows_others {
            return Ok(());
        }
        let location =
            match find(&self.server.node.engine, self.tier, db, key, at, slot_wait::patience()) {
                Presence::Memory => return Ok(()),
                Presence::Disk(location) => location,
                Presence::Busy => {
                    return Err(Stop::Wait(slot_wait::give_up(Resource::Slot(db, at.slot))));
                }
            };
        let read = match is_used {
            true if self.is_too_large() => return Err(TOO_LARGE.into()),
            true if !self.may_read(&location) => {
                // Behind a disk that hangs, one request after another would wait for its own timeout.
                let is_hopeless = self.tier.fails_reads();
                return Err(if is_hopeless {
                    CommandError::from(Unreadable::Disk).into()
                } else {
                    Stop::Wait(Wait::Background)
                });
            }
            true => Some(self.claim.read(location, key, tier::micros())),
            false => None,
        };
        // The others may wait for further reads, or may have been woken and not have run yet.
        if follows_others || read.as_ref().is_some_and(|read| read.result().is_none()) {
            let (workers, (worker, token)) = (&self.server.node.workers, self.address);
            let wake_up =
                || Arc::new(WakeUp { workers: Arc::clone(workers), worker, token }) as Waiter;
            let waiter = self.claim.waiter.get_or_insert_with(wake_up);
            read.into_iter().for_each(|read| read.add_waiter(waiter));
            if follows_others && !std::mem::replace(&mut self.is_queued, true) {
                self.tier.reads.queue_behind_all(waiter);
            }
        }
        Ok(())
    }

    fn may_read(&mut self, location: &Location) -> bool {
        self.claim.has(location)
            || (self.may_start
                && self.claim.may_read(location, self.tier.read_bytes_max(), tier::micros()))
    }

    fn is_too_large(&self) -> bool {
        self.claim.bytes() > self.tier.request_bytes_max()
    }

    /// Why the request cannot run.
    fn fault(&self) -> Option<CommandError> {
        let failure = self.claim.failure().map(|it| tier::unreadable(it).into());
        failure.or_else(|| self.is_too_large().then_some(TOO_LARGE))
    }

    /// The verdict for a command that has begun: when it must run again, or `None` if its values are in memory.
    fn retry(self, found: Result<(), Stop>) -> Result<Option<Retry>, CommandError> {
        if let Some(fault) = self.fault() {
            self.claim.waiter = None;
            return Err(fault);
        }
        Ok(match self.verdict(found) {
            Ok(()) => None,
            Err(Stop::Wait(wait)) => Some(Retry::After(wait)),
            Err(_) => Some(Retry::After(Wait::Background)),
        })
    }

    fn verdict(self, found: Result<(), Stop>) -> Result<(), Stop> {
        match self.fault().map(Stop::from).or(found.err()) {
            Some(stop) => {
                self.claim.waiter = None;
                Err(stop)
            }
            None if self.claim.waiter.is_some() => Err(Stop::Wait(Wait::Storage)),
            None => Ok(()),
        }
    }
}

fn find(
    engine: &Engine,
    tier: &Runtime,
    db: DbIndex,
    key: &[u8],
    at: Located,
    patience: Duration,
) -> Presence<Location> {
    engine.keyspace.presence(db, at, key, patience, |address| tier.storage.locate(address))
}

impl CommandRunner<'_> {
    /// Makes sure that a request can run without the disk.
    ///
    /// # Errors
    /// If it must wait, or one of its values is not available.
    #[inline(never)]
    pub(super) fn fetch_values(
        &mut self,
        session: &mut Session,
        token: u64,
        request: &Request<'_>,
    ) -> Result<(), Stop> {
        let multi = session.multi.as_ref();
        let ended = multi.filter(|multi| request.entry.is_exec && !multi.broken);
        let rules = &request.entry.command.rules;
        let is_queued = multi.is_some() && !rules.has(Special::NotQueued);
        let has_keys = !request.keys.is_empty() || ended.is_some() || rules.replay == Replay::Swap;
        if is_queued || !has_keys {
            return Ok(());
        }
        let Some(mut fetching) = Fetching::begin(self, &mut session.running.claim, token) else {
            return Ok(());
        };
        let found = match ended.map(queue::words_of) {
            Some(words) => fetching.request(session.db, request).and_then(|()| {
                fetching.requests(session.db, &queue::resolve(&self.server.node.engine, &words))
            }),
            None => fetching.requests(session.db, std::slice::from_ref(request)),
        };
        fetching.verdict(found)
    }

    /// Fetches and pins the keys for which a command with [`Special::FindsKeys`] has given up. Returns when it runs again.
    ///
    /// # Errors
    /// If a value is not available.
    #[cold]
    pub(super) fn fetch_found(
        &mut self,
        session: &mut Session,
        token: u64,
        keys: &[Box<[u8]>],
    ) -> Result<Retry, CommandError> {
        let Some(mut fetching) = Fetching::begin(self, &mut session.running.claim, token) else {
            unreachable!("there is no cold value without a tier")
        };
        let found = fetching.keys(keys.iter().map(|key| (session.db, &**key)));
        Ok(fetching.retry(found)?.unwrap_or(Retry::After(Wait::Turn)))
    }
}

impl Call<'_, '_, '_> {
    /// Fetches and pins keys that a control command has learned of while it runs. If that returns false, the command must
    /// return at once without a reply, and runs again later. It holds no slot.
    ///
    /// # Errors
    /// If a value is not available.
    pub fn fetch<'k>(
        &mut self,
        keys: impl IntoIterator<Item = (DbIndex, &'k [u8])>,
    ) -> Result<bool, CommandError> {
        let (keyspace, claim) =
            (&self.runner.server.node.engine.keyspace, &mut self.session.running.claim);
        let Some(mut fetching) = Fetching::begin(self.runner, claim, self.token) else {
            return Ok(true);
        };
        let found = if self.in_exec || self.others.is_some() {
            // There is no way back from here.
            let _excused = disk_wait::allow();
            fetching.tier.wait_for(&fetching.tier.claim_all(fetching.claim, keyspace, keys));
            Ok(())
        } else {
            fetching.keys(keys)
        };
        let Some(retry) = fetching.retry(found)? else { return Ok(true) };
        self.retry = Some(retry);
        Ok(false)
    }
}

/// Releases the pins and the values of a request, unless it runs again on this node or blocks.
#[inline]
pub(super) fn settle(session: &mut Session, outcome: &Outcome) {
    if let Some(claim) = &mut session.running.claim {
        match outcome {
            // The departed client may be queued behind these pins.
            Outcome::Retry(Retry::After(Wait::For(Resource::Departed(_)))) => claim.end_request(),
            Outcome::Retry(
                Retry::After(
                    Wait::Storage | Wait::Background | Wait::Throttle | Wait::Turn | Wait::For(_),
                )
                | Retry::Exclusive
                | Retry::Long
                | Retry::Reports,
            ) => {}
            Outcome::Waits => claim.end_turn(),
            _ => claim.end_request(),
        }
    }
}

/// Starts the read for a key that a later request of a parked session names. False if no more should be read ahead.
pub fn read_ahead(server: &Server, session: &mut Session, key: &[u8], at: Located) -> bool {
    let (Some(tier), Some(claim)) = (server.tier.get(), &mut session.running.claim) else {
        return false;
    };
    if claim.ahead() >= AHEAD_MAX {
        return false;
    }
    if let Presence::Disk(location) =
        find(&server.node.engine, tier, session.db, key, at, Duration::ZERO)
    {
        let bytes_max = AHEAD_BYTES_MAX.min(tier.read_bytes_max() / 2);
        if tier.reads.held_bytes() + location.address.len as usize > bytes_max {
            return false;
        }
        claim.read_ahead(location, key, tier::micros());
    }
    true
}
