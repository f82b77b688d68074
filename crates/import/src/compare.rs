//! Finds the keys that differ between two sides. It must never write to either.
//!
//! A key that differs is only a suspect, because the sides are not read at one moment and one of them may lag. It is read again
//! until the sides agree, or until B shows a value that A had at an earlier reading.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use larder_admin::operation::Failure;
use larder_admin::replies::shown;
use larder_base::DatabaseSet;
use larder_base::Slot;
use parking_lot::Mutex;

use crate::abilities::Abilities;
use crate::changes::weight;
use crate::fingerprint::{Fingerprint, Fingerprints, Tolerance};
use crate::functions::Libraries;
use crate::memcached::{Items, Listing};
use crate::reader::Reader;
use crate::selection::{Key, Patterns, Selection};
use crate::side::{self, Endpoint, Protocol, Shape, Shard, Side};
use crate::stop::{Result, Stop};
use crate::walk::{Page, Walk};
use crate::wire::Wire;
use crate::worker::Rate;
use crate::{databases, indexes, plan};

const THREADS_MAX: usize = 4;
const PIECE_BYTES: usize = 512 << 10;
/// The suspects that one thread holds before it settles them.
const SUSPECT_BYTES_MAX: usize = 24 << 20;
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// The values of A that a suspect remembers.
const VALUES_KEPT: usize = 8;
/// memcached counts whole seconds, and PTTL depends on when it is asked.
const ROUGH_TTL_MS: u64 = 2500;
const REPORT_PERIOD: Duration = Duration::from_millis(200);

/// Two sides, and the keys to compare.
pub struct Comparison {
    /// The side that the other one should equal, such as the source of an import.
    pub a: Endpoint,
    /// The other side.
    pub b: Endpoint,
    /// The keys.
    pub patterns: Patterns,
    /// How long a key that differs is read again.
    pub patience: Duration,
    /// The most keys per second.
    pub rate: Option<u64>,
}

/// What a comparison reports while it runs.
pub enum Finding {
    /// A line that names a key or a library, and how it differs.
    Difference(String),
    /// The keys of A that have been compared so far.
    Progress(u64),
    /// Something that could not be compared.
    Note(String),
}

/// One side as a comparison sees it.
#[derive(Clone, Copy)]
pub struct Party<'a> {
    pub endpoint: &'a Endpoint,
    pub shape: &'a Shape,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Compares each key of a shard of A.
    KeysOfA,
    /// Looks for each key of a shard of B in A.
    KeysOfB,
}

struct Suspect {
    values_of_a: Vec<Fingerprint>,
    last_of_b: Fingerprint,
    is_changing: bool,
}

/// Reads the same keys from both sides.
pub struct Pair<'a> {
    a: Readers,
    b: Readers,
    selection: &'a Selection,
    pub tolerance: Tolerance,
}

/// Compares two sides, and returns the number of A's keys.
///
/// # Errors
/// A side cannot be read, or its primaries or slots have changed meanwhile.
pub fn compare(comparison: &Comparison, report: &mut dyn FnMut(Finding)) -> Result<u64, Failure> {
    let selection = side::selection(&comparison.a, &comparison.b, &comparison.patterns)?;
    let mut sides = [Side::to_read(&comparison.a), Side::new(&comparison.b)];
    let [shape_a, shape_b] = [sides[0].whole()?, sides[1].whole()?];
    for (side, shape) in sides.iter_mut().zip([&shape_a, &shape_b]) {
        side.certificate_warning(shape)
            .into_iter()
            .for_each(|text| report(Finding::Note(format!("Warning: {text}"))));
    }
    if comparison.a.db == comparison.b.db {
        plan::require_two_sides(&shape_a, &shape_b)?;
    }
    let (a, b) = (
        Party { endpoint: &comparison.a, shape: &shape_a },
        Party { endpoint: &comparison.b, shape: &shape_b },
    );
    let is_steady = |sides: &mut [Side; 2]| match sides[0].look()?.continues(&shape_a)
        && sides[1].look()?.continues(&shape_b)
    {
        true => Ok(()),
        false => {
            Err(Failure::new("A primary has changed or a slot is moving, so keys may be missed.")
                .advise("Run the command again when both sides are at rest."))
        }
    };
    is_steady(&mut sides)?;
    let terms = Terms {
        patience: comparison.patience,
        rate: comparison.rate,
        allows_missing: false,
        allows_extra: false,
    };
    let compared = compare_keys(terms, [a, b], &selection, report).map_err(Stop::into_failure)?;
    if compared == 0 && !selection.is_everything() {
        report(Finding::Note(
            "Warning: No key of A is selected. Check the patterns and the database.".to_owned(),
        ));
    }
    if selection.is_everything()
        && [a, b].iter().all(|party| party.endpoint.protocol == Protocol::Redis)
    {
        compare_libraries(&mut sides, [a, b], report).map_err(Stop::into_failure)?;
        compare_indexes(&mut sides, [a, b], report).map_err(Stop::into_failure)?;
    }
    is_steady(&mut sides)?;
    Ok(compared)
}

/// A key of the target that the source lacks or has with another value.
pub fn foreign_key(
    source: Party<'_>,
    target: Party<'_>,
    selection: &Selection,
    progress: &mut dyn FnMut(u64),
) -> Result<Option<Vec<u8>>> {
    let (mut pair, mut seen) = (Pair::open([source, target], selection)?, 0);
    for shard in &target.shape.shards {
        let mut keys =
            Keys::open(target, shard, selection, |db| selection.source_db(db).is_some())?;
        while let Some(page) = keys.next_page()? {
            let db = selection.source_db(page.db).unwrap_or(page.db);
            let found = pair.read(db, &page.keys)?;
            let differs = |[a, b]: &[Fingerprint; 2]| {
                !b.is_absent() && a.difference(b, pair.tolerance).is_some()
            };
            if let Some((name, _)) = page.keys.iter().zip(&found).find(|(_, both)| differs(both)) {
                return Ok(Some(name.clone()));
            }
            seen += page.keys.len() as u64;
            progress(seen);
        }
    }
    Ok(None)
}

fn compare_libraries(
    sides: &mut [Side; 2],
    [a, b]: [Party<'_>; 2],
    report: &mut dyn FnMut(Finding),
) -> Result<()> {
    let [side_a, side_b] = sides;
    let (mut names, wanted) = (BTreeSet::new(), Libraries::of(side_a, a.shape)?);
    for shard in &b.shape.shards {
        let (Some(wanted), Some(held)) = (&wanted, Libraries::on(side_b, shard)?) else {
            report(Finding::Note(
                "Function libraries were not compared, because a side refuses FUNCTION LIST."
                    .to_owned(),
            ));
            return Ok(());
        };
        names.extend(wanted.not_in(&held).chain(held.not_in(wanted)).cloned());
    }
    names.iter().for_each(|name| {
        report(Finding::Difference(format!("function library {name}: it differs, or is missing")))
    });
    Ok(())
}

/// Further indexes of B are no difference, because an import leaves them alone.
fn compare_indexes(
    [side_a, side_b]: &mut [Side; 2],
    [a, b]: [Party<'_>; 2],
    report: &mut dyn FnMut(Finding),
) -> Result<()> {
    let (wanted, held) = match (indexes::of(side_a, a.shape), indexes::of(side_b, b.shape)) {
        (Ok(None), _) if !indexes::shows_search(side_a, a.shape)? => return Ok(()),
        (Ok(Some(wanted)), Ok(held)) => (wanted, held.unwrap_or_default()),
        (Err(gap @ Stop::Gap(_)), _) | (_, Err(gap @ Stop::Gap(_))) => return Err(gap),
        _ => {
            report(Finding::Note(
                "Search indexes were not compared, because a side refuses to list them.".to_owned(),
            ));
            return Ok(());
        }
    };
    wanted.left_out.into_iter().for_each(|text| report(Finding::Note(text)));
    for index in &wanted.definitions {
        // FT.INFO omits options that the operator is asked to set on the target.
        let differs = !wanted.are_foreign && held.conflict(std::slice::from_ref(index)).is_some();
        if differs || held.find(&index.name).is_none() {
            report(Finding::Difference(format!(
                "search index {}: it differs, or is missing",
                index.name.escape_ascii()
            )));
        }
    }
    Ok(())
}

/// How keys are compared.
#[derive(Clone, Copy)]
pub struct Terms {
    pub patience: Duration,
    pub rate: Option<u64>,
    /// B may lack keys of A.
    pub allows_missing: bool,
    /// B may have keys that A lacks.
    pub allows_extra: bool,
}

/// The state that the threads of a comparison share.
struct Shared<'a> {
    parties: [Party<'a>; 2],
    selection: &'a Selection,
    terms: Terms,
    rate: Option<Rate>,
    tasks: Mutex<Vec<(Pass, &'a Shard)>>,
    compared: AtomicU64,
    has_failed: AtomicBool,
}

/// Returns the number of A's keys.
pub fn compare_keys(
    terms: Terms,
    parties: [Party<'_>; 2],
    selection: &Selection,
    report: &mut dyn FnMut(Finding),
) -> Result<u64> {
    let [a, b] = parties;
    let tasks: Vec<_> = b
        .shape
        .shards
        .iter()
        .filter(|_| !terms.allows_extra)
        .map(|it| (Pass::KeysOfB, it))
        .chain(a.shape.shards.iter().map(|it| (Pass::KeysOfA, it)))
        .collect();
    let threads = tasks.len().min(THREADS_MAX);
    let shared = &Shared {
        parties,
        selection,
        terms,
        rate: terms.rate.map(Rate::new),
        tasks: Mutex::new(tasks),
        compared: AtomicU64::new(0),
        has_failed: AtomicBool::new(false),
    };
    let (sender, lines) = mpsc::sync_channel(1024);
    std::thread::scope(|scope| {
        let work = |sender| {
            move || {
                shared
                    .work(&sender)
                    .inspect_err(|_| shared.has_failed.store(true, Ordering::Relaxed))
            }
        };
        let threads: Vec<_> =
            std::iter::repeat_n(sender, threads).map(|sender| scope.spawn(work(sender))).collect();
        loop {
            match lines.recv_timeout(REPORT_PERIOD) {
                Ok(line) => report(Finding::Difference(line)),
                Err(RecvTimeoutError::Timeout) => {
                    report(Finding::Progress(shared.compared.load(Ordering::Relaxed)))
                }
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        threads.into_iter().try_for_each(|thread| {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })?;
    Ok(shared.compared.load(Ordering::Relaxed))
}

impl Shared<'_> {
    fn work(&self, lines: &SyncSender<String>) -> Result<()> {
        let (mut pair, selection) = (Pair::open(self.parties, self.selection)?, self.selection);
        let (mut suspects, mut bytes) = (BTreeMap::new(), 0);
        let next_task = || self.tasks.lock().pop();
        while let Some((pass, shard)) = next_task() {
            let mut keys = match pass {
                Pass::KeysOfA => {
                    Keys::open(self.parties[0], shard, selection, |db| selection.has_db(db))?
                }
                Pass::KeysOfB => Keys::open(self.parties[1], shard, selection, |db| {
                    selection.source_db(db).is_some()
                })?,
            };
            while let Some(Page { mut db, keys: mut names }) = keys.next_page()? {
                if self.has_failed.load(Ordering::Relaxed) {
                    return Ok(());
                }
                std::thread::sleep(
                    self.rate.as_ref().map(|rate| rate.delay(names.len())).unwrap_or_default(),
                );
                if pass == Pass::KeysOfB {
                    db = selection.source_db(db).unwrap_or(db);
                    names = pair.a.absent(db, names)?;
                } else {
                    self.compared.fetch_add(names.len() as u64, Ordering::Relaxed);
                }
                for ([a, b], name) in pair.read(db, &names)?.into_iter().zip(names) {
                    let is_allowed = self.terms.allows_missing && b.is_absent();
                    if !is_allowed && a.difference(&b, pair.tolerance).is_some() {
                        let key = Key { db, name };
                        bytes += weight(&key) + 3 * size_of::<Fingerprint>();
                        suspects.insert(
                            key,
                            Suspect { values_of_a: vec![a], last_of_b: b, is_changing: false },
                        );
                    }
                }
                if bytes > SUSPECT_BYTES_MAX {
                    self.settle(&mut pair, std::mem::take(&mut suspects), lines)?;
                    bytes = 0;
                }
            }
        }
        self.settle(&mut pair, suspects, lines)
    }

    /// Reads the suspects again until they agree or the patience is over, and reports the rest.
    fn settle(
        &self,
        pair: &mut Pair<'_>,
        mut suspects: BTreeMap<Key, Suspect>,
        lines: &SyncSender<String>,
    ) -> Result<()> {
        let (begun, mut pause) = (Instant::now(), FIRST_PAUSE);
        while !suspects.is_empty() && begun.elapsed() < self.terms.patience {
            std::thread::sleep(pause);
            pause = (2 * pause).min(LONGEST_PAUSE);
            let keys: Vec<Key> = suspects.keys().cloned().collect();
            for batch in keys.chunk_by(|a, b| a.db == b.db).flat_map(|run| run.chunks(1000)) {
                let names: Vec<_> = batch.iter().map(|key| key.name.clone()).collect();
                for (key, both) in
                    batch.iter().zip(pair.read(batch.first().map_or(0, |key| key.db), &names)?)
                {
                    if suspects
                        .get_mut(key)
                        .is_some_and(|suspect| suspect.is_cleared_by(both, pair.tolerance))
                    {
                        suspects.remove(key);
                    }
                }
            }
        }
        for (Key { db, name }, suspect) in suspects {
            let how = suspect
                .values_of_a
                .last()
                .and_then(|a| a.difference(&suspect.last_of_b, pair.tolerance));
            let place = if db == 0 { String::new() } else { format!(" in database {db}") };
            let remark = if suspect.is_changing { " (it is still changing)" } else { "" };
            let name = if name.len() > 1000 {
                shown(&name) + "..."
            } else {
                name.escape_ascii().to_string()
            };
            // The receiver outlives all senders.
            let _ = lines.send(format!("'{name}'{place}: {}{remark}", how.unwrap_or_default()));
        }
        Ok(())
    }
}

impl Suspect {
    fn is_cleared_by(&mut self, [a, b]: [Fingerprint; 2], tolerance: Tolerance) -> bool {
        let agree = |x: &Fingerprint, y: &Fingerprint| x.difference(y, tolerance).is_none();
        let has_b_changed = !agree(&b, &self.last_of_b);
        if agree(&a, &b)
            || (has_b_changed && self.values_of_a.iter().any(|earlier| agree(earlier, &b)))
        {
            return true;
        }
        if self.values_of_a.last().is_none_or(|last| !agree(last, &a)) {
            self.values_of_a.drain(..self.values_of_a.len().saturating_sub(VALUES_KEPT - 1));
            self.values_of_a.push(a);
            self.is_changing = true;
        }
        self.is_changing |= has_b_changed;
        self.last_of_b = b;
        false
    }
}

impl<'a> Pair<'a> {
    pub fn open([a, b]: [Party<'_>; 2], selection: &'a Selection) -> Result<Pair<'a>> {
        let (a, b) = (Readers::open(a, selection)?, Readers::open(b, selection)?);
        let all = || a.nodes.iter().chain(&b.nodes).map(NodeReader::abilities);
        let tolerance = Tolerance {
            ttl_ms: if all().all(|it| it.expire_time) { 0 } else { ROUGH_TTL_MS },
            has_flags: all().all(|it| it.has_notes && it.dump),
        };
        Ok(Pair { a, b, selection, tolerance })
    }

    /// The fingerprints of each key in A and in B. `db` is A's.
    pub fn read(&mut self, db: u64, names: &[Vec<u8>]) -> Result<Vec<[Fingerprint; 2]>> {
        let now = side::now();
        let mut found = [Fingerprints::new(now), Fingerprints::new(now)];
        self.a.read(db, names, &mut found[0])?;
        self.b.read(self.selection.target_db(db), names, &mut found[1])?;
        let of = |side: &Fingerprints, name| {
            *side.by_name.get(name).unwrap_or_else(|| unreachable!("a reader skipped a key"))
        };
        Ok(names.iter().map(|name| found.each_ref().map(|side| of(side, name))).collect())
    }
}

/// The readers of all primaries of a side.
struct Readers {
    /// Empty outside a cluster.
    owners: Vec<usize>,
    unsharded: DatabaseSet,
    nodes: Vec<NodeReader>,
}

enum NodeReader {
    Redis(Box<Reader>),
    Memcached(Box<Items>),
}

impl NodeReader {
    fn abilities(&self) -> Abilities {
        match self {
            NodeReader::Redis(reader) => reader.abilities,
            NodeReader::Memcached(_) => {
                Abilities { has_notes: true, dump: true, ..Abilities::default() }
            }
        }
    }
}

impl Readers {
    fn open(party: Party<'_>, selection: &Selection) -> Result<Readers> {
        let open = |shard| match party.endpoint.protocol {
            Protocol::Redis => Ok(NodeReader::Redis(
                Reader::open(party.endpoint, shard, selection, PIECE_BYTES)?.into(),
            )),
            Protocol::Memcached => {
                Ok(NodeReader::Memcached(Items::open(party.endpoint, PIECE_BYTES)?.into()))
            }
        };
        let nodes = party.shape.shards.iter().map(open).collect::<Result<_>>()?;
        let owners = if party.shape.is_cluster { party.shape.owners() } else { Vec::new() };
        Ok(Readers { owners, unsharded: party.shape.unsharded(), nodes })
    }

    /// The names that each node owns, with those of a slot together.
    fn by_owner(&self, db: u64, mut names: Vec<Vec<u8>>) -> Vec<Vec<Vec<u8>>> {
        if self.owners.is_empty() {
            return vec![names];
        }
        names.sort_by_cached_key(|name| Slot::of_key(name).get());
        let mut parts = vec![Vec::new(); self.nodes.len()];
        for name in names {
            let owner = self
                .owners
                .get(self.unsharded.routing_slot(db, &name).index())
                .and_then(|owner| parts.get_mut(*owner));
            owner.unwrap_or_else(|| unreachable!("each slot has an owner")).push(name);
        }
        parts
    }

    fn read(&mut self, db: u64, names: &[Vec<u8>], found: &mut Fingerprints) -> Result<()> {
        for (names, node) in self.by_owner(db, names.to_vec()).into_iter().zip(&mut self.nodes) {
            let has_database = match node {
                NodeReader::Redis(reader) => reader.has_database(db)?,
                NodeReader::Memcached(_) => db == 0,
            };
            match node {
                _ if !has_database => found
                    .by_name
                    .extend(names.into_iter().map(|name| (name, Fingerprint::default()))),
                NodeReader::Redis(reader) => reader.read(db, &names, found)?,
                NodeReader::Memcached(items) => items.read(&names, found)?,
            }
        }
        Ok(())
    }

    fn absent(&mut self, db: u64, names: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>> {
        let mut absent = Vec::new();
        for (names, node) in self.by_owner(db, names).into_iter().zip(&mut self.nodes) {
            absent.extend(match node {
                NodeReader::Redis(reader) => reader.absent(db, names)?,
                NodeReader::Memcached(items) if db == 0 => items.absent(names)?,
                NodeReader::Memcached(_) => names,
            });
        }
        Ok(absent)
    }
}

/// The selected keys of one node.
enum Keys {
    Redis(Box<Walk>),
    Memcached(Box<Listing>),
}

impl Keys {
    fn open(
        party: Party<'_>,
        shard: &Shard,
        selection: &Selection,
        has_db: impl Fn(u64) -> bool,
    ) -> Result<Keys> {
        Ok(match party.endpoint.protocol {
            Protocol::Redis => {
                let mut wire = Wire::new(party.endpoint.open(&shard.read_from().address)?);
                // An import goes by INFO, so a comparison also asks each database of another product itself.
                let mut found = databases::listed(&shard.info);
                if !side::is_larder(&shard.info) {
                    found.extend(databases::probe(&mut wire.connection)?);
                }
                let databases: BTreeSet<u64> =
                    found.into_iter().map(|(db, _)| db).chain([0]).collect();
                let databases = databases.into_iter().filter(|db| has_db(*db)).collect();
                Keys::Redis(Walk::new(wire, databases, &shard.part_of(selection), u64::MAX).into())
            }
            Protocol::Memcached => {
                Keys::Memcached(Listing::open(party.endpoint, selection)?.into())
            }
        })
    }

    fn next_page(&mut self) -> Result<Option<Page>> {
        match self {
            Keys::Redis(walk) => walk.next_page(),
            Keys::Memcached(listing) => listing.next_page(),
        }
    }
}
