//! Measures the keys of a server, or of all shards of a cluster, and adds them up in a tree. It uses only commands that do not
//! count as a use of a key, so the order of eviction stays as it is.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use larder_base::Rng;
use larder_cluster::layout::{Address, Node};
use larder_remote::{Cause, Connection, Error};
use serde::Serialize;

use super::figures::Measured;
use super::rows::{Breakdown, whole};
use super::sampling::{self, Order, Page, STEP_KEYS};
use super::tree::Tree;
use crate::{Info, Pool, Value};

/// The size of the first sample, unless the user names one.
const FIRST_SAMPLE: u64 = 50_000;
/// If sizes vary so much that a share has a larger error, a second sample aims at the wanted one, within these bounds.
const ERROR_MAX: f64 = 0.015;
const ERROR_WANTED: f64 = 0.01;
const SAMPLE_MAX: u64 = 1_000_000;
const TIME_BUDGET: Duration = Duration::from_secs(3);
/// Even a small database beside large ones gets so many samples.
const DATABASE_SAMPLE_MIN: f64 = 200.0;

/// How many keys are measured.
#[derive(Clone, Copy, Debug)]
pub enum Extent {
    /// A sample whose size suits the data.
    Automatic,
    /// A sample of about this size.
    Sample(u64),
    /// Every key.
    All,
}

/// What to measure.
pub struct Request<'r> {
    /// How many keys.
    pub extent: Extent,
    /// The only database to look at.
    pub db: Option<u32>,
    /// The levels of the tree.
    pub levels: usize,
    /// Called after each batch of keys, from any thread.
    pub progress: &'r (dyn Fn(Progress) + Sync),
}

/// How far a census has come.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// The keys that have been looked at.
    pub done: u64,
    /// About so many will be.
    pub planned: u64,
}

/// The answer to "what fills my cache?". It serialises as the output of `larder keys --json`.
#[derive(Debug, Serialize)]
pub struct Census {
    /// Whether every key was measured.
    pub exact: bool,
    /// The keys that were measured.
    pub measured_keys: u64,
    /// The servers that were asked.
    pub servers: usize,
    /// The memory that these servers use for data, and `cold_bytes`; `None` if the census covers only some of their keys.
    pub dataset_bytes: Option<u64>,
    /// The keys of these servers whose values are on disk.
    pub cold_keys: u64,
    /// The memory that those values would take. It is part of the keys' sizes.
    pub cold_bytes: u64,
    /// About so many keys are left out, because the user may not read them.
    pub unreadable_keys: u64,
    /// The shards that are left out, because none of their nodes answers.
    pub missing_shards: Vec<String>,
    /// The figures.
    #[serde(flatten)]
    pub breakdown: Breakdown,
}

/// A server that holds one share of the keys.
struct Source {
    address: Address,
    info: Info,
    order: Order,
    /// A cluster's replica answers only after READONLY.
    needs_readonly: bool,
}

/// The servers of a cache.
#[derive(Default)]
struct Sources {
    answering: Vec<Source>,
    missing_shards: Vec<String>,
}

/// Selects keys by their database, name and measures.
type Filter<'f> = &'f (dyn Fn(u32, &[u8], &Measured) -> bool + Sync);

/// What all threads of one pass add to.
#[derive(Default)]
struct Tally {
    tree: Tree,
    looked_at: u64,
    measured: u64,
    unreadable: f64,
    /// The first refusal, to report if no key at all could be measured.
    refusal: Option<Error>,
}

/// One pass over all sources.
struct Pass<'p> {
    request: &'p Request<'p>,
    counts: Filter<'p>,
    /// The share of the keys to measure.
    rate: f64,
    planned: u64,
    tally: Mutex<Tally>,
}

impl Census {
    /// Measures the cache that the server at `seed` belongs to. A server outside a cluster is measured itself, even a replica.
    ///
    /// # Errors
    /// A server stops answering, or refuses a command that is needed.
    pub fn take(pool: &mut Pool, seed: &Address, request: &Request<'_>) -> Result<Census, Error> {
        let sources = Sources::find(pool, seed)?;
        let began = Instant::now();
        let size = match request.extent {
            Extent::Automatic => FIRST_SAMPLE,
            Extent::Sample(size) => size,
            Extent::All => u64::MAX,
        };
        let first = sources.measure(pool, request, size, &|_, _, _| true)?;
        let errors = first.breakdown.prefixes.iter().map(|row| row.byte_share_error);
        let error = errors.fold(0.0, f64::max);
        let affordable = TIME_BUDGET.div_duration_f64(began.elapsed()) - 1.0;
        if !matches!(request.extent, Extent::Automatic) || error <= ERROR_MAX || affordable < 2.0 {
            return Ok(first);
        }
        let larger = whole(size as f64 * (error / ERROR_WANTED).powi(2).min(affordable));
        sources.measure(pool, request, larger.min(SAMPLE_MAX), &|_, _, _| true)
    }

    /// Takes a small sample on one primary, and counts only the selected keys.
    pub(super) fn of_primary(
        pool: &mut Pool,
        node: &Node,
        info: &Info,
        counts: Filter<'_>,
    ) -> Result<Census, Error> {
        const SAMPLE: u64 = 5000;
        let slots = (info.text("cluster_enabled") == "1").then_some(&node.slots);
        let (address, order) = (node.address.clone(), Order::of(info, slots));
        let source = Source { address, info: info.clone(), order, needs_readonly: false };
        let request =
            Request { extent: Extent::Sample(SAMPLE), db: None, levels: 1, progress: &|_| {} };
        Sources { answering: vec![source], ..Sources::default() }
            .measure(pool, &request, SAMPLE, counts)
    }
}

impl Sources {
    fn find(pool: &mut Pool, seed: &Address) -> Result<Sources, Error> {
        let (info, mut sources) = (Info::parse(&pool.text(seed, &["INFO"])?), Sources::default());
        if info.text("cluster_enabled") != "1" && !info.is_forwarding_port() {
            if info.text("loading") == "1" {
                // Its keys are incomplete, and it says so in its own words.
                pool.call(seed, &["SCAN", "0"])?;
            }
            let (address, order) = (seed.clone(), Order::of(&info, None));
            sources.answering.push(Source { address, info, order, needs_readonly: false });
            return Ok(sources);
        }
        let survey = pool.survey(seed)?;
        for owner in survey.layout.owners() {
            let replicas = survey.layout.nodes.iter().filter(|it| it.primary() == Some(owner.id));
            let source = std::iter::once(owner).chain(replicas).find_map(|node| {
                let info = survey.info(node.id).filter(|it| it.text("loading") != "1")?.clone();
                let order = Order::of(&info, Some(&owner.slots));
                let needs_readonly = !node.is_primary();
                Some(Source { address: node.address.clone(), info, order, needs_readonly })
            });
            match source {
                Some(source) => sources.answering.push(source),
                None => sources.missing_shards.push(owner.address.to_string()),
            }
        }
        Ok(sources)
    }

    fn measure(
        &self,
        pool: &mut Pool,
        request: &Request<'_>,
        size: u64,
        counts: Filter<'_>,
    ) -> Result<Census, Error> {
        let sources = &self.answering;
        let databases = sources.iter().flat_map(|source| source.databases(request));
        let keys: u64 = databases.map(|(_, keys)| keys).sum();
        let rate = if size >= keys { 1.0 } else { size as f64 / keys as f64 };
        let pass = Pass { request, counts, rate, planned: size.min(keys), tally: Mutex::default() };
        let addresses: Vec<Address> = sources.iter().map(|it| it.address.clone()).collect();
        let results = pool.each_numbered(&addresses, |number, connection| {
            sources.get(number).map_or(Ok(()), |source| pass.visit(source, connection))
        });
        results.into_iter().collect::<Result<(), Error>>()?;
        let tally = pass.tally.into_inner().unwrap_or_else(PoisonError::into_inner);
        if let Some(refusal) = tally.refusal.filter(|_| tally.measured == 0) {
            return Err(refusal);
        }
        let unreadable_keys = whole(tally.unreadable);
        let dataset = sources.iter().map(|source| source.info.dataset_bytes());
        let is_whole = request.db.is_none() && unreadable_keys == 0;
        Ok(Census {
            exact: size >= keys,
            measured_keys: tally.measured,
            servers: sources.len(),
            dataset_bytes: dataset.sum::<Option<u64>>().filter(|_| is_whole),
            cold_keys: sources.iter().filter_map(|it| Some(it.info.storage()?.cold_keys)).sum(),
            cold_bytes: sources.iter().map(|it| it.info.cold_bytes()).sum(),
            unreadable_keys,
            missing_shards: self.missing_shards.clone(),
            breakdown: tally.tree.breakdown(request.levels),
        })
    }
}

impl Source {
    /// The databases to measure, with their numbers of keys.
    fn databases(&self, request: &Request<'_>) -> Vec<(u32, u64)> {
        let mut databases = self.info.databases();
        databases.retain(|(db, keys)| *keys > 0 && request.db.is_none_or(|only| only == *db));
        databases
    }
}

/// The connection to a source, while one of its databases is selected.
struct Reader<'r> {
    connection: &'r mut Connection,
    db: u32,
    /// False under LFU, and once the server has refused to tell.
    asks_idle: bool,
}

impl Pass<'_> {
    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn visit(&self, source: &Source, connection: &mut Connection) -> Result<(), Error> {
        if source.needs_readonly {
            connection.call(&["READONLY"])?;
        }
        let mut rng = Rng::new(RandomState::new().hash_one(0));
        let asks_idle = !source.info.text("maxmemory_policy").ends_with("lfu");
        let may_hide_keys =
            !source.info.text("larder_version").is_empty() && is_confined(connection)?;
        let mut reader = Reader { connection, db: 0, asks_idle };
        for (db, keys) in source.databases(self.request) {
            match reader.select(db) {
                Err(error) if error.has_code("NOPERM") => {
                    self.tally().refuse(error, keys as f64);
                    continue;
                }
                result => result?,
            }
            let rate = self.rate.max(DATABASE_SAMPLE_MIN / keys as f64);
            let listed = if rate >= 1.0 {
                self.measure_all(&mut reader)? as f64
            } else {
                // The node counts all keys of an unsharded database in slot 0, but scans them by their own slots.
                let is_unsharded = source.info.unsharded().has(db.into());
                let order = if is_unsharded { &Order::UncountedSlots } else { &source.order };
                let connection = &mut *reader.connection;
                let (names, listed) = match may_hide_keys {
                    true => sampling::draw_listed(connection, order, keys, rate, &mut rng)?,
                    false => {
                        (sampling::draw(connection, order, keys, rate, &mut rng)?, keys as f64)
                    }
                };
                let weight = (listed / names.len() as f64).max(1.0);
                names.chunks(STEP_KEYS).try_for_each(|it| self.measure(&mut reader, it, weight))?;
                listed
            };
            if may_hide_keys {
                self.tally().unreadable += (keys as f64 - listed).max(0.0);
            }
        }
        // The pool keeps the connection.
        reader.select(0)
    }

    /// Returns the number of names that were listed.
    fn measure_all(&self, reader: &mut Reader<'_>) -> Result<usize, Error> {
        let (mut cursor, mut listed) = (0, 0);
        loop {
            let page = Page::ask(reader.connection, cursor)?;
            self.measure(reader, &page.names, 1.0)?;
            (cursor, listed) = (page.cursor, listed + page.names.len());
            if cursor == 0 {
                return Ok(listed);
            }
        }
    }

    fn measure(
        &self,
        reader: &mut Reader<'_>,
        names: &[Vec<u8>],
        weight: f64,
    ) -> Result<(), Error> {
        let answers = reader.ask(names)?;
        let mut tally = self.tally();
        for (name, answer) in names.iter().zip(answers) {
            match answer {
                Ok(Some(key)) => {
                    if (self.counts)(reader.db, name, &key) {
                        tally.tree.add_key(reader.db, name, key, weight);
                    }
                    tally.measured += 1;
                }
                // The key has expired, or has left with its slot.
                Ok(None) => {}
                Err(error) if ["MOVED", "ASK"].iter().any(|code| error.has_code(code)) => {}
                Err(error) if error.has_code("NOPERM") => tally.refuse(error, weight),
                Err(error) => return Err(error),
            }
        }
        tally.looked_at += names.len() as u64;
        let done = tally.looked_at;
        (self.request.progress)(Progress { done, planned: self.planned.max(done) });
        Ok(())
    }
}

/// Whether the user may read only some keys. With `acl-filter-listings`, SCAN then hides the others. Such a user can usually read
/// neither that option nor its own rules, so this asks about a key that only the pattern `*` is likely to match.
fn is_confined(connection: &mut Connection) -> Result<bool, Error> {
    match connection.call(&["MEMORY", "USAGE", "?larder-keys-probe?"]) {
        Err(error) if error.reply().is_some() => Ok(error.has_code("NOPERM")),
        reply => reply.map(|_| false),
    }
}

impl Tally {
    fn refuse(&mut self, error: Error, keys: f64) {
        self.unreadable += keys;
        self.refusal.get_or_insert(error);
    }
}

type Answer = Result<Option<Measured>, Error>;

impl Reader<'_> {
    fn select(&mut self, db: u32) -> Result<(), Error> {
        if db != self.db {
            self.connection.call(&["SELECT", &db.to_string()])?;
            self.db = db;
        }
        Ok(())
    }

    /// Asks about each key, in one pipeline.
    fn ask(&mut self, names: &[Vec<u8>]) -> Result<Vec<Answer>, Error> {
        let (mut commands, asks_idle) = (Vec::<Vec<&[u8]>>::new(), self.asks_idle);
        for name in names {
            commands.extend([vec![b"MEMORY", &b"USAGE"[..], name], vec![&b"PTTL"[..], name]]);
            commands.extend(asks_idle.then(|| vec![b"OBJECT", &b"IDLETIME"[..], name]));
        }
        let mut replies = self.connection.pipeline(&commands)?.into_iter();
        let mut next = || {
            let missing = || self.connection.error(Cause::Closed);
            let reply: Value = self.connection.checked(replies.next().ok_or_else(missing)?)?;
            Ok(reply.as_integer())
        };
        let mut answers = Vec::new();
        for _ in names {
            let (bytes, ttl): (Result<_, Error>, Result<_, Error>) = (next(), next());
            let idle = if asks_idle { next() } else { Ok(None) };
            self.asks_idle &= idle.is_ok() || bytes.is_err() || ttl.is_err();
            answers.push(bytes.and_then(|bytes| Ok(measured(bytes, ttl?, idle.ok().flatten()))));
        }
        Ok(answers)
    }
}

fn measured(bytes: Option<i64>, ttl: Option<i64>, idle: Option<i64>) -> Option<Measured> {
    const NO_TTL: i64 = -1;
    Some(Measured {
        bytes: u64::try_from(bytes?).ok()?,
        has_ttl: ttl.filter(|ttl| *ttl >= NO_TTL)? != NO_TTL,
        idle_seconds: idle.and_then(|idle| u64::try_from(idle).ok()),
    })
}
