//! A semantic cache: it stores hashes with vectors, searches them on any node, and checks every result against its own writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_base::Rng;
use larder_protocol::response::Value;

use super::super::app::App;
use super::super::ledger::{Keeps, Outcome, Promise};
use super::super::stage::{HOME, TAGS};
use super::super::wire::{elements, number, string};
use super::Client;

const KEYS: usize = 240;
const DIMENSIONS: usize = 12;
const WRITES_PER_STEP: usize = 12;
const TTL_MS: u64 = 300;
const NEIGHBOURS: usize = 10;
const RECALL_QUERIES: u64 = 30;
const RECALL_MIN: f64 = 0.98;
const LIST: &str = "FT.SEARCH answers * RETURN 1 version LIMIT 0 1000";

/// Replaces, deletes and expires its keys all the time.
#[derive(Default)]
pub struct Searches {
    has_index: bool,
    /// The number of writes so far. Each write stores its number, from which its vector derives.
    writes: u64,
    /// The keys whose state is certain.
    known: BTreeMap<String, State>,
    /// Keys that may yet get a write whose outcome is unknown.
    doubtful: BTreeSet<String>,
    /// The first results of this phase that contradict `known`. They are faults only if the phase may lose no write or no key.
    outdated: Option<String>,
    short: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Absent,
    Holds(u64),
    /// It holds this version, at most until that moment.
    Expires(u64, Instant),
}

fn key(number: usize) -> String {
    // Most keys have slots of their own. The others follow the tags, whose slots the events move.
    match TAGS.get(number % (3 * TAGS.len())) {
        Some(tag) => format!("l:answer:{tag}{number}"),
        None => format!("l:answer:{number}"),
    }
}

/// A vector whose bytes are letters, so that it fits into a command line. Its numbers lie between 2 and 4.
fn vector(seed: u64) -> String {
    let mut rng = Rng::new(seed);
    let mut letter = || char::from(b'a' + rng.below(26).to_le_bytes()[0]);
    (0..DIMENSIONS).flat_map(|_| [letter(), letter(), letter(), '@']).collect()
}

fn distance(a: &str, b: &str) -> f64 {
    let numbers = |text: &str| -> Vec<f64> {
        text.as_bytes().as_chunks().0.iter().map(|it| f32::from_le_bytes(*it).into()).collect()
    };
    numbers(a).into_iter().zip(numbers(b)).map(|(a, b)| (a - b) * (a - b)).sum()
}

fn nearest(query: &str) -> String {
    format!(
        "FT.SEARCH answers *=>[KNN\t{NEIGHBOURS}\t@vector\t$q] RETURN 1 version PARAMS 2 q {query} DIALECT 2"
    )
}

/// The version of each key in a reply.
///
/// # Errors
/// A key is doubled or lacks its field, or the total is not the number of keys.
fn versions(reply: &Value) -> Result<BTreeMap<String, u64>> {
    let (total, rows) = elements(reply).split_first().context("the reply is empty")?;
    let mut found = BTreeMap::new();
    for [key, fields] in rows.as_chunks().0 {
        let key = string(key).context("a result has no key")?;
        let version = elements(fields).get(1).and_then(number);
        let version = version.with_context(|| format!("{key} has no fields"))?;
        ensure!(found.insert(key.clone(), version.unsigned_abs()).is_none(), "{key} is doubled");
    }
    let is_right = number(total) == i64::try_from(found.len()).ok();
    ensure!(is_right, "the total is {total:?} for {} keys", found.len());
    Ok(found)
}

impl Searches {
    /// Creates the index, again after its server has lost all data.
    fn create(&mut self, app: &mut App<'_>) {
        let line = format!(
            "FT.CREATE answers PREFIX 1 l:answer: SCHEMA version NUMERIC vector VECTOR HNSW 6 TYPE FLOAT32 DIM {DIMENSIONS} \
             DISTANCE_METRIC L2"
        );
        let excuses = ["already exists", "NOQUORUM", "UNCERTAIN"];
        self.has_index = app.run_anywhere(&line, &excuses).reply().is_some()
            || app.last_error().contains(excuses[0]);
    }

    fn write(&mut self, app: &mut App<'_>) {
        self.writes += 1;
        let (key, version) = (key(app.rng.below_usize(KEYS)), self.writes);
        let mut commands = vec![format!("DEL {key}")];
        let kind = app.rng.below(8);
        if kind > 0 {
            commands.push(format!("HSET {key} version {version} vector {}", vector(version)));
        }
        if kind == 1 {
            commands.push(format!("PEXPIRE {key} {TTL_MS}"));
        }
        let outcome = app.transact(HOME, &key, &commands);
        let state = match kind {
            0 => State::Absent,
            1 => State::Expires(version, Instant::now() + Duration::from_millis(TTL_MS + 10)),
            _ => State::Holds(version),
        };
        match outcome {
            Outcome::Done(_) => drop(self.known.insert(key, state)),
            Outcome::Unknown => drop(self.doubtful.insert(key)),
            Outcome::Refused => {}
        }
    }

    fn search(&mut self, app: &mut App<'_>, line: &str) {
        let begun = Instant::now();
        let excuses = ["no such index", "Timeout"];
        let Some(reply) = app.run_anywhere(line, &excuses).reply() else {
            self.has_index &= !app.last_error().contains(excuses[0]);
            return;
        };
        let found = match versions(&reply) {
            Ok(found) => found,
            Err(error) => return app.stage.report("search-result-malformed", format!("{error}")),
        };
        let mut present = 0;
        for (key, state) in self.known.iter().filter(|(key, _)| !self.doubtful.contains(*key)) {
            let text = || format!("{key} is {state:?}, but a search shows {:?}", found.get(key));
            let is_current = match (*state, found.get(key)) {
                (State::Holds(_), None) if line == LIST => {
                    self.short.get_or_insert_with(text);
                    true
                }
                (_, None) => true,
                (State::Holds(version), Some(shown)) => version == *shown,
                (State::Expires(version, end), Some(shown)) => {
                    version == *shown && (begun < end || app.stage.steps_clock)
                }
                (State::Absent, Some(_)) => false,
            };
            present += usize::from(matches!(state, State::Holds(_)));
            if !is_current {
                self.outdated.get_or_insert_with(text);
            }
        }
        if found.len() < present.min(NEIGHBOURS) {
            self.short.get_or_insert(format!("a search finds {} of {present} keys", found.len()));
        }
    }

    /// The version of every key that exists, read without the index.
    fn read_all(app: &mut App<'_>) -> Result<BTreeMap<String, u64>> {
        let mut all = BTreeMap::new();
        for key in (0..KEYS).map(key) {
            let version = number(&app.insist(HOME, &key, &format!("HGET {key} version"))?);
            all.extend(version.map(|version| (key, version.unsigned_abs())));
        }
        Ok(all)
    }

    /// Compares the index with the keys, and returns those. An attempt is void if a key has expired or was evicted during it.
    fn compare(&mut self, app: &mut App<'_>) -> Result<BTreeMap<String, u64>> {
        self.create(app);
        ensure!(self.has_index, "{}", app.last_error());
        let before = Searches::read_all(app)?;
        let listed = versions(&app.insist(HOME, "", LIST)?)?;
        let (mut hits, mut wanted) = (0u32, 0u32);
        for query in (0..RECALL_QUERIES).map(|seed| vector(u64::MAX - seed)) {
            let found = versions(&app.insist(HOME, "", &nearest(&query))?)?;
            let away = |version: &u64| distance(&query, &vector(*version));
            let mut best: Vec<f64> = before.values().map(away).collect();
            best.sort_by(f64::total_cmp);
            best.truncate(NEIGHBOURS);
            wanted += u32::try_from(best.len())?;
            let is_hit = |it: &(&String, &u64)| {
                before.get(it.0) == Some(it.1) && Some(&away(it.1)) <= best.last()
            };
            hits += u32::try_from(found.iter().filter(is_hit).count())?;
        }
        ensure!(Searches::read_all(app)? == before, "the keys are still changing");
        let differs = |key: &String| listed.get(key) != before.get(key);
        if let Some(key) = (0..KEYS).map(key).find(differs) {
            let (shown, held) = (listed.get(&key), before.get(&key));
            app.stage.report(
                "index-differs",
                format!("{key} holds {held:?}, and a search shows {shown:?}"),
            );
        }
        if f64::from(hits) < RECALL_MIN * f64::from(wanted) {
            app.stage
                .report("recall-is-low", format!("{hits} of the {wanted} nearest keys are found"));
        }
        Ok(before)
    }
}

impl Client for Searches {
    fn step(&mut self, app: &mut App<'_>) {
        if !self.has_index {
            self.create(app);
        }
        (0..WRITES_PER_STEP).for_each(|_| self.write(app));
        let query = nearest(&vector(app.rng.next_u64()));
        self.search(app, &query);
        self.search(app, LIST);
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        if let Some(text) = self.outdated.take().filter(|_| promise.is_current) {
            app.stage.report("search-result-outdated", text);
        }
        if let Some(text) = self.short.take().filter(|_| promise.local == Keeps::Acknowledged) {
            app.stage.report("search-result-short", text);
        }
        let stage = app.stage;
        let held = stage.eventually("index-differs", || self.compare(app))?;
        // A key that is still there may have a TTL, so only its next write makes it certain again.
        self.known.retain(|key, state| held.get(key).map(|it| State::Holds(*it)) == Some(*state));
        let absent = (0..KEYS).map(key).filter(|key| !held.contains_key(key));
        self.known.extend(absent.map(|key| (key, State::Absent)));
        Ok(())
    }
}
