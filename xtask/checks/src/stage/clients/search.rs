//! A semantic cache: it stores hashes with vectors, searches them on any node, and checks every result against its own writes.
//!
//! It is the only writer of its keys. So a key that a result lacks, and that still exists afterwards, has existed during the whole
//! query. That tells a short result from an evicted key.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_base::Rng;
use larder_testing::Reply;

use super::super::app::App;
use super::super::ledger::{Outcome, Promise};
use super::super::replies::{elements, number, string};
use super::super::shared::{HOME, TAGS};
use super::Workload;

/// The keys of a group share a slot, and are written together. Each group has one key, unless `--vectors` asks for more.
const GROUPS: usize = 240;
const DIMENSIONS: usize = 12;
const WRITES_PER_STEP: usize = 12;
/// The first steps also write each group once.
const FILLED_PER_STEP: usize = 30;
const TTL_MS: u64 = 300;
const NEIGHBOURS: usize = 10;
/// The most keys that are looked up after one query, because its result lacks them.
const LOOKUPS_MAX: usize = 40;
const AUDIT_QUERIES: u64 = 20;
const RECALL_MIN: f64 = 0.98;
/// Distances that differ by less count as equal, because the server rounds them in another way.
const ROUNDING: f64 = 1e-5;
/// Queries must not keep the keys from being evicted.
const NO_TOUCH: &str = "CLIENT NO-TOUCH ON";

type Vector = [[u8; 4]; DIMENSIONS];
/// The version of each key, by the key's number.
type Versions = BTreeMap<usize, u64>;

/// Replaces, deletes and expires its keys all the time.
#[derive(Default)]
pub struct Searches {
    has_index: bool,
    /// The number of keys that were written so far. Each stores its number as its version, from which its vector derives.
    writes: u64,
    /// The state of each key. Its number modulo [`GROUPS`] is its group.
    keys: Vec<State>,
    /// The groups before this one have been written.
    filled: usize,
    phase: Observations,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Absent,
    /// It holds this version, unless it has been evicted.
    Holds(u64, Vector),
    /// It holds this version, at most until that moment.
    Expires(u64, Instant),
    /// Its next write makes it certain again.
    Unknown,
    /// It may yet get a write whose outcome is unknown.
    Doubtful,
}

/// What the queries of one phase have shown. A contradiction is a fault only if the phase may lose no write.
#[derive(Default)]
struct Observations {
    outdated: Option<String>,
    short: Option<String>,
    /// The queries for neighbours, and the keys that they should have found and did not.
    queries: u32,
    misses: u32,
    /// The keys that were found to be gone.
    evicted: u32,
}

fn key(number: usize) -> String {
    // Most groups have slots of their own. The others follow the tags, whose slots the events move.
    let group = number % GROUPS;
    match TAGS.get(group % (3 * TAGS.len())) {
        Some(tag) => format!("l:answer:{tag}:{number}"),
        None => format!("l:answer:{{{group}}}:{number}"),
    }
}

/// A vector whose bytes are letters, so that it fits into a command line. Its numbers lie between 2 and 4.
fn vector(seed: u64) -> Vector {
    let mut rng = Rng::new(seed);
    let mut letter = || b'a' + rng.below(26).to_le_bytes()[0];
    std::array::from_fn(|_| [letter(), letter(), letter(), b'@'])
}

fn text(vector: &Vector) -> String {
    vector.as_flattened().iter().copied().map(char::from).collect()
}

fn distance(a: &Vector, b: &Vector) -> f64 {
    let number = |bytes: &[u8; 4]| f64::from(f32::from_le_bytes(*bytes));
    a.iter().zip(b).map(|(a, b)| (number(a) - number(b)).powi(2)).sum()
}

/// The keys of a reply.
///
/// # Errors
/// A key is doubled or lacks its field, or the total is not the number of keys.
fn versions(reply: &Reply) -> Result<Versions> {
    let (total, rows) = elements(reply).split_first().context("the reply is empty")?;
    let mut found = BTreeMap::new();
    for [key, fields] in rows.as_chunks().0 {
        let key = string(key).context("a result has no key")?;
        let version = elements(fields).get(1).and_then(number);
        let version = version.with_context(|| format!("{key} has no fields"))?;
        let at = key.rsplit(':').next().unwrap_or_default().parse()?;
        ensure!(found.insert(at, version.unsigned_abs()).is_none(), "{key} is doubled");
    }
    let is_right = number(total) == i64::try_from(found.len()).ok();
    ensure!(is_right, "the total is {total:?} for {} keys", found.len());
    Ok(found)
}

impl Searches {
    /// Creates the index, again after its server has lost all data.
    fn create(&mut self, app: &mut App<'_>) {
        let line = format!(
            "FT.CREATE answers PREFIX 1 l:answer: SCHEMA number NUMERIC vector VECTOR HNSW 6 TYPE FLOAT32 DIM {DIMENSIONS} \
             DISTANCE_METRIC L2"
        );
        let excuses = ["already exists", "NOQUORUM", "UNCERTAIN"];
        self.has_index = app.run_anywhere(&[&line], &excuses).reply().is_some()
            || app.last_error().contains(excuses[0]);
    }

    fn members(&self, group: usize) -> impl Iterator<Item = usize> + use<> {
        (group..self.keys.len()).step_by(GROUPS)
    }

    fn write(&mut self, app: &mut App<'_>, group: usize) {
        let (mut commands, mut states) = (Vec::new(), Vec::new());
        for at in self.members(group) {
            self.writes += 1;
            let (key, version, vector) = (key(at), self.writes, vector(self.writes));
            let set = format!("HSET {key} number {at} version {version} vector {}", text(&vector));
            let (delete, expire) = (format!("DEL {key}"), format!("PEXPIRE {key} {TTL_MS}"));
            let (lines, state) = match app.rng.below(8) {
                0 => (vec![delete], State::Absent),
                1 => (vec![set, expire], State::Expires(version, Instant::now())),
                2..5 => (vec![set, format!("PERSIST {key}")], State::Holds(version, vector)),
                _ => (vec![delete, set], State::Holds(version, vector)),
            };
            commands.extend(lines);
            states.push((at, state));
        }
        let outcome = app.transact(HOME, &key(group), &commands);
        let end = Instant::now() + Duration::from_millis(TTL_MS + 10);
        for (at, state) in states {
            self.keys[at] = match (&outcome, self.keys[at], state) {
                (Outcome::Unknown, ..) | (_, State::Doubtful, _) => State::Doubtful,
                (Outcome::Refused, old, _) => old,
                (Outcome::Done(_), _, State::Expires(version, _)) => State::Expires(version, end),
                (Outcome::Done(_), _, new) => new,
            };
        }
    }

    /// Runs a query, and checks that it shows no dead key and no old version.
    fn search(&mut self, app: &mut App<'_>, query: &str, options: &str) -> Option<Versions> {
        let line = format!("FT.SEARCH answers {query} RETURN 1 version DIALECT 2 {options}");
        let (begun, excuses) = (Instant::now(), ["no such index", "Timeout"]);
        let Some(reply) = app.run_anywhere(&[NO_TOUCH, &line], &excuses).reply() else {
            self.has_index &= !app.last_error().contains(excuses[0]);
            return None;
        };
        let malformed = |error| app.stage.report("search-result-malformed", format!("{error}"));
        let found = versions(&reply).map_err(malformed).ok()?;
        for (at, shown) in &found {
            let state = self.keys[*at];
            let is_current = match state {
                State::Absent => false,
                State::Holds(version, _) => version == *shown,
                State::Expires(version, end) => {
                    version == *shown && (begun < end || app.stage.steps_clock)
                }
                State::Unknown | State::Doubtful => true,
            };
            if !is_current {
                let text = format!("{} is {state:?}, but a search shows version {shown}", key(*at));
                self.phase.outdated.get_or_insert(text);
            }
        }
        Some(found)
    }

    /// Whether a key certainly still exists. One that was evicted must not show in any later result.
    fn is_left(&mut self, app: &mut App<'_>, at: usize) -> bool {
        let key = key(at);
        // Outside a cluster, a former primary still answers reads, and may not have the eviction yet.
        app.forget_route(HOME, &key);
        let count = app.run(HOME, &key, &format!("EXISTS {key}")).reply().as_ref().and_then(number);
        if count == Some(0) && matches!(self.keys[at], State::Holds(..)) {
            self.keys[at] = State::Absent;
            self.phase.evicted += 1;
        }
        count == Some(1)
    }

    /// Lists one key of each group.
    fn list(&mut self, app: &mut App<'_>) {
        let first = GROUPS * app.rng.below_usize(self.keys.len() / GROUPS);
        let query = format!("@number:[{first}\t({}]", first + GROUPS);
        // A ghost would never be missed, so some keys are looked up beforehand.
        for _ in 0..2 {
            let at = first + app.rng.below_usize(GROUPS);
            self.is_left(app, at);
        }
        let Some(found) = self.search(app, &query, &format!("LIMIT 0 {GROUPS}")) else { return };
        let lacks =
            |at: &usize| matches!(self.keys[*at], State::Holds(..)) && !found.contains_key(at);
        let missing: Vec<usize> = (first..first + GROUPS).filter(lacks).take(LOOKUPS_MAX).collect();
        if let Some(at) = missing.into_iter().find(|at| self.is_left(app, *at)) {
            self.phase.short.get_or_insert(format!("{} exists, but a search lacks it", key(at)));
        }
    }

    /// Searches the neighbours of a vector. Returns whether the query was answered.
    fn find_nearest(&mut self, app: &mut App<'_>, query: &Vector) -> bool {
        let knn = format!("*=>[KNN\t{NEIGHBOURS}\t@vector\t$q]");
        let Some(found) = self.search(app, &knn, &format!("PARAMS 2 q {}", text(query))) else {
            return false;
        };
        let mut shown: Vec<f64> = found.values().map(|it| distance(query, &vector(*it))).collect();
        shown.resize(NEIGHBOURS, f64::INFINITY);
        shown.sort_by(f64::total_cmp);
        let mut nearer = Vec::new();
        for (at, state) in self.keys.iter().enumerate().filter(|it| !found.contains_key(&it.0)) {
            if let State::Holds(_, vector) = state {
                let away = distance(query, vector) + ROUNDING;
                nearer.extend((away < shown[NEIGHBOURS - 1]).then_some((away, at)));
            }
        }
        nearer.sort_by(|a, b| a.0.total_cmp(&b.0));
        // Each key that was missed takes the place of the farthest result.
        for (away, at) in nearer.into_iter().take(LOOKUPS_MAX) {
            if shown.last().is_some_and(|farthest| away < *farthest) && self.is_left(app, at) {
                self.phase.misses += 1;
                if shown.pop().is_some_and(f64::is_infinite) {
                    let text = format!("{} exists, but KNN finds {} keys", key(at), found.len());
                    self.phase.short.get_or_insert(text);
                }
            }
        }
        self.phase.queries += 1;
        true
    }

    /// The version of every key that exists, read without the index.
    fn read_all(&self, app: &mut App<'_>) -> Result<Versions> {
        let mut all = BTreeMap::new();
        for group in 0..GROUPS {
            let reads: Vec<_> =
                self.members(group).map(|at| format!("HGET {} version", key(at))).collect();
            let reply = app.transact(HOME, &key(group), &reads).reply();
            let reply = reply.with_context(|| app.last_error().to_owned())?;
            for (at, version) in self.members(group).zip(elements(&reply)) {
                all.extend(number(version).map(|version| (at, version.unsigned_abs())));
            }
        }
        Ok(all)
    }

    /// Compares the whole index with the keys, and returns those. An attempt is void if a key has expired or was evicted during it.
    fn compare(&mut self, app: &mut App<'_>) -> Result<Versions> {
        self.create(app);
        ensure!(self.has_index, "{}", app.last_error());
        let before = self.read_all(app)?;
        let list = format!("FT.SEARCH answers * RETURN 1 version LIMIT 0 {}", self.keys.len());
        let reply = app.run_anywhere(&[NO_TOUCH, &list], &["Timeout"]).reply();
        let listed = versions(&reply.with_context(|| app.last_error().to_owned())?)?;
        ensure!(self.read_all(app)? == before, "the keys are still changing");
        if let Some(at) = (0..self.keys.len()).find(|at| listed.get(at) != before.get(at)) {
            let (key, shown, held) = (key(at), listed.get(&at), before.get(&at));
            let text = format!("{key} holds {held:?}, and a search shows {shown:?}");
            app.stage.report("index-differs", text);
        }
        Ok(before)
    }
}

impl Workload for Searches {
    fn step(&mut self, app: &mut App<'_>) {
        if !self.has_index {
            self.create(app);
        }
        if self.keys.is_empty() {
            self.keys = vec![State::Absent; app.stage.vectors.next_multiple_of(GROUPS).max(GROUPS)];
        }
        let filled = self.filled..(self.filled + FILLED_PER_STEP).min(GROUPS);
        self.filled = filled.end;
        filled.for_each(|group| self.write(app, group));
        for _ in 0..WRITES_PER_STEP {
            // The last groups are seldom written, so a full cache evicts them.
            let group = app.rng.below_usize(GROUPS).min(app.rng.below_usize(GROUPS));
            self.write(app, group);
        }
        let query = vector(app.rng.next_u64());
        self.find_nearest(app, &query);
        self.list(app);
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        let stage = app.stage;
        if !promise.is_current {
            self.phase = Observations::default();
        }
        let held = stage.eventually("index-differs", || self.compare(app))?;
        for (at, state) in self.keys.iter_mut().enumerate() {
            // A key with another version may have a TTL.
            *state = match (*state, held.get(&at)) {
                (State::Doubtful, _) => State::Doubtful,
                (State::Holds(version, _), Some(found)) if version == *found => *state,
                (_, Some(_)) => State::Unknown,
                (_, None) => State::Absent,
            };
        }
        for query in (0..AUDIT_QUERIES).map(|seed| vector(u64::MAX - seed)) {
            stage.eventually("not-served", || {
                ensure!(self.find_nearest(app, &query), "{}", app.last_error());
                Ok(())
            })?;
        }
        let Observations { outdated, short, queries, misses, evicted } =
            std::mem::take(&mut self.phase);
        let recall = 1.0 - f64::from(misses) / f64::from(queries) / NEIGHBOURS as f64;
        let figures = format!("recall {recall:.3} in {queries} queries among {} keys", held.len());
        if stage.vectors > 0 {
            println!("  searches: {figures}; {evicted} keys were seen to be evicted");
        }
        for (name, finding) in [
            ("search-result-outdated", outdated),
            ("search-result-short", short),
            ("recall-is-low", (recall < RECALL_MIN).then_some(figures)),
        ] {
            finding.into_iter().for_each(|text| stage.report(name, text));
        }
        Ok(())
    }
}
