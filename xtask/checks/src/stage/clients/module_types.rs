//! Clients of Bloom filters and JSON documents, whose every write can be found again.

use std::collections::BTreeSet;

use anyhow::Result;
use larder_base::Rng;

use super::super::app::App;
use super::super::ledger::{Entries, Promise};
use super::super::replies::{elements, number, string};
use super::super::shared::{HOME, TAGS};
use super::Workload;

const FILTER: &str = "l:{a}kept-filter";
const LOG: &str = "l:{b}kept-json-log";

/// Adds numbered items to a filter that grows by many layers.
#[derive(Default)]
pub struct Filter(Entries);

/// Small layers give about three false positives in a thousand at any error rate, so each write leaves several items.
const ITEMS_PER_WRITE: usize = 3;

/// The items are unrelated, because Redis's hash often makes false positives of short items that differ in one letter together.
fn items(write: usize) -> String {
    let mut rng = Rng::new(write as u64);
    [(); ITEMS_PER_WRITE].map(|()| format!("{:x}", rng.next_u64())).join(" ")
}

impl Workload for Filter {
    fn step(&mut self, app: &mut App<'_>) {
        let command =
            format!("BF.INSERT {FILTER} CAPACITY 8 ERROR 1e-18 ITEMS {}", items(self.0.count()));
        self.0.record(&app.run(HOME, FILTER, &command));
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        let items: Vec<String> = (0..=self.0.count()).map(items).collect();
        let reply =
            app.insist(HOME, FILTER, &format!("BF.MEXISTS {FILTER} {}", items.join(" ")))?;
        let found = elements(&reply);
        let has_all = |write: usize| {
            let answers = &found[ITEMS_PER_WRITE * write..][..ITEMS_PER_WRITE];
            answers.iter().all(|it| number(it) == Some(1))
        };
        app.note(self.0.audit("filter", promise.local, has_all));
        if app.stage.state().sites.len() > 1 {
            let node = app.entry(HOME);
            audit_refusal(app, node)?;
        }
        Ok(())
    }
}

/// A filter on a shared prefix is refused by name. A node that does not serve the key may answer with another error.
fn audit_refusal(app: &mut App<'_>, node: u16) -> Result<()> {
    let mut wire = app.connect(node)?;
    for tag in TAGS {
        let reply = wire.try_ask_any(format!("BF.ADD s:{tag}filter item"))?;
        let text = reply.text();
        if reply.as_error().is_none() || text.starts_with("ERR") && !text.contains("Bloom filters")
        {
            app.stage.report("not-refused-by-name", format!("a shared filter: {reply:?}"));
        }
    }
    Ok(())
}

/// Appends numbered entries to a local document, which outgrows its record, and writes shared documents once each.
#[derive(Default)]
pub struct Json {
    log: Entries,
    shared: Entries,
}

fn shared_key(number: usize) -> String {
    format!("s:{}kept-json-{number}", TAGS[number % TAGS.len()])
}

fn document(number: usize) -> String {
    format!("[{number},[{}null]]", "true,".repeat(number % 50))
}

impl Workload for Json {
    fn step(&mut self, app: &mut App<'_>) {
        let padding = "1000000,".repeat(200);
        let entry = format!("JSON.ARRAPPEND {LOG} $ [{},{padding}0]", self.log.count());
        self.log.record(&app.transact(HOME, LOG, &[format!("JSON.SET {LOG} $ [] NX"), entry]));
        let (site, number) = (app.site(), self.shared.count());
        let key = shared_key(number);
        let command = format!("JSON.SET {key} $ {}", document(number));
        // A new group takes documents once it has found that all its nodes can read them.
        self.shared.record(&app.run_excused(site, &key, &command, &["cannot be shared until"]));
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        let log = string(&app.insist(HOME, LOG, &format!("JSON.GET {LOG} $[*][0]"))?);
        let log = log.unwrap_or_default();
        let entries: Vec<usize> = log.split(['[', ',', ']']).flat_map(str::parse).collect();
        let distinct: BTreeSet<usize> = entries.iter().copied().collect();
        if distinct.len() < entries.len() {
            app.stage.report("entry-doubled", log);
        }
        app.note(self.log.audit("json-log", promise.local, |it| distinct.contains(&it)));
        let mut found = Vec::new();
        for number in 0..self.shared.count() {
            let key = shared_key(number);
            let text = string(&app.insist(HOME, &key, &format!("JSON.GET {key}"))?);
            if text.as_ref().is_some_and(|text| *text != document(number)) {
                app.stage.report("wrong-value", format!("{key} is {text:?}"));
            }
            found.push(text.is_some());
        }
        app.note(self.shared.audit("s:json", promise.shared, |it| found[it]));
        Ok(())
    }
}
