//! Loaders that cache pages of a database's rows, and writers that change a row and invalidate its pages by tag or by pattern.
//! No page may be older than the last invalidation that was answered before it was read.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use anyhow::Result;

use super::super::app::App;
use super::super::ledger::Promise;
use super::super::replies::{elements, string};
use super::super::shared::HOME;
use super::Workload;

const ROWS: usize = 8;
/// A loader has so many loads under way, so that they overlap invalidations and events.
const LOADS: usize = 4;
/// Nothing expires while the copies are compared.
const HOUR_MS: u64 = 3_600_000;

#[derive(Default)]
struct Row {
    version: AtomicU64,
    /// The newest version whose invalidation was answered.
    promised: AtomicU64,
}

/// Two loaders, a writer for each kind of invalidation, and a further one so that invalidations of a tag overlap.
pub fn threads() -> Vec<Box<dyn Workload>> {
    let rows = Arc::<[Row; ROWS]>::default();
    let loader = || Box::new(Loader { rows: rows.clone(), loads: VecDeque::new(), stale: None });
    let writer = |selection| Box::new(Writer { rows: rows.clone(), selection });
    vec![loader(), loader(), writer("TAGS l:ROW"), writer("TAGS l:ROW"), writer("MATCH l:ROW:*")]
}

struct Writer {
    rows: Arc<[Row; ROWS]>,
    selection: &'static str,
}

impl Workload for Writer {
    fn step(&mut self, app: &mut App<'_>) {
        let number = app.rng.below_usize(ROWS);
        let row = &self.rows[number];
        let version = row.version.fetch_add(1, SeqCst) + 1;
        let selection = self.selection.replace("ROW", &format!("row-{number}"));
        let command = format!("CACHE.INVALIDATE {selection}");
        // A new group refuses it until its regions have surveyed each other.
        if app.run_anywhere(&[&command], &["not allowed in a region until"]).reply().is_some() {
            row.promised.fetch_max(version, SeqCst);
        }
    }
}

struct Loader {
    rows: Arc<[Row; ROWS]>,
    /// The row, the key, and the command that stores what was loaded.
    loads: VecDeque<(usize, String, String)>,
    stale: Option<String>,
}

impl Loader {
    fn read(&mut self, app: &mut App<'_>, number: usize, key: String) {
        let row = &self.rows[number];
        let promised = row.promised.load(SeqCst);
        let get = format!("CACHE.GET {key} LEASE {HOUR_MS}");
        let Some(reply) = app.run(HOME, &key, &get).reply() else { return };
        let field = |at: usize| elements(&reply).get(at).and_then(string);
        if let Some(page) = field(1)
            && !page.parse::<u64>().is_ok_and(|version| version >= promised)
        {
            self.stale = Some(format!("{key} has version {page} after {promised} was invalidated"));
        }
        if let Some(token) = field(2) {
            let version = row.version.load(SeqCst);
            let options = format!("TTL {HOUR_MS} TOKEN {token} TAGS 2 l:pages l:row-{number}");
            let set = format!("CACHE.SET {key} {version} {options}");
            self.loads.push_back((number, key, set));
        }
    }
}

impl Workload for Loader {
    fn step(&mut self, app: &mut App<'_>) {
        let number = app.rng.below_usize(ROWS);
        let key = format!("l:row-{number}:{}page-{}", app.tag(), app.rng.below(2));
        self.read(app, number, key);
        if self.loads.len() > LOADS
            && let Some((number, key, set)) = self.loads.pop_front()
        {
            app.run(HOME, &key, &set);
            self.read(app, number, key);
        }
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        if let Some(text) = self.stale.take().filter(|_| promise.is_current) {
            app.stage.report("stale-after-invalidation", text);
        }
        if !promise.is_current {
            // Deletions may have been lost, so only later invalidations count.
            self.rows.iter().for_each(|row| row.promised.store(0, SeqCst));
        }
        Ok(())
    }
}
