//! Clients whose every write can be found again: transactions, documents and a queue.

use std::collections::BTreeSet;

use anyhow::Result;
use larder_testing::Reply;

use super::super::app::App;
use super::super::ledger::{Entries, Promise};
use super::super::replies::{elements, number, string};
use super::super::shared::{HOME, TAGS};
use super::Workload;

/// The key of a numbered write. No client deletes or changes a key that has `kept` in its name.
fn key(prefix: &str, name: &str, number: usize) -> String {
    format!("{prefix}:{}kept-{name}-{number}", TAGS[number % TAGS.len()])
}

/// The values of the first `count` keys of a series.
fn read_all(
    app: &mut App<'_>,
    prefix: &str,
    name: &str,
    count: usize,
) -> Result<Vec<Option<String>>> {
    let mut values = vec![None; count];
    for (first, tag) in TAGS.iter().enumerate().take(count) {
        let numbers = (first..count).step_by(TAGS.len());
        let keys: Vec<String> = numbers.clone().map(|number| key(prefix, name, number)).collect();
        let reply = app.insist(HOME, tag, &format!("MGET {}", keys.join(" ")))?;
        numbers.zip(elements(&reply)).for_each(|(number, value)| values[number] = string(value));
    }
    Ok(values)
}

/// Transactions that each write two local keys and a shared one.
#[derive(Default)]
pub struct Transactions {
    entries: Entries,
    /// The transactions of earlier phases.
    audited: usize,
}

const PARTS: [(&str, &str); 3] = [("l", "debit"), ("s", "receipt"), ("l", "credit")];

impl Workload for Transactions {
    fn step(&mut self, app: &mut App<'_>) {
        let number = self.entries.count();
        let keys = PARTS.map(|(prefix, name)| key(prefix, name, number));
        let writes = keys.each_ref().map(|key| format!("SET {key} {number}"));
        self.entries.record(&app.transact(HOME, &keys[0], &writes));
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        let count = self.entries.count();
        let [debits, receipts, credits] =
            PARTS.map(|(prefix, name)| read_all(app, prefix, name, count));
        let (debits, receipts, credits) = (debits?, receipts?, credits?);
        app.note(self.entries.audit("transactions", promise.local, |it| debits[it].is_some()));
        let first = std::mem::replace(&mut self.audited, count);
        for number in (0..count).filter(|_| !promise.evicts) {
            let [debit, receipt, credit] = [&debits, &receipts, &credits].map(|it| &it[number]);
            // Outside no-loss mode, another region may bring back the shared part of a lost transaction.
            let may_return = debit.is_none() && !(promise.is_no_loss && number >= first);
            if debit != credit || (debit != receipt && !may_return) {
                let text = format!("{number}: local {debit:?} and {credit:?}, shared {receipt:?}");
                app.stage.report("half-a-transaction", text);
            }
        }
        Ok(())
    }
}

/// Values that compress well, written once to a local key and once to a shared key.
#[derive(Default)]
pub struct Documents([Entries; 2]);

const DOCUMENT_PREFIXES: [&str; 2] = ["l", "s"];

fn document(number: usize) -> String {
    format!(r#"{{"id":{number},"state":"shipped","items":[1,2,3]}}"#).repeat(4 + number % 8)
}

impl Workload for Documents {
    fn step(&mut self, app: &mut App<'_>) {
        let which = app.rng.below_usize(2);
        let (prefix, number) = (DOCUMENT_PREFIXES[which], self.0[which].count());
        let (site, key) =
            (if prefix == "s" { app.site() } else { HOME }, key(prefix, "page", number));
        self.0[which].record(&app.run(site, &key, &format!("SET {key} {}", document(number))));
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        for (prefix, entries) in DOCUMENT_PREFIXES.into_iter().zip(&mut self.0) {
            let (values, what) =
                (read_all(app, prefix, "page", entries.count())?, format!("{prefix}:page"));
            app.note(entries.audit(&what, promise.keeps(&what), |it| values[it].is_some()));
            for (number, value) in values.iter().enumerate() {
                if value.as_ref().is_some_and(|value| *value != document(number)) {
                    app.stage.report("wrong-value", format!("{what} {number} is {value:?}"));
                }
            }
        }
        Ok(())
    }
}

const WAITING: &str = "l:{a}jobs-waiting";
const TAKEN: &str = "l:{a}jobs-taken";

/// Pushes numbered jobs. Each must be in exactly one of the two lists.
#[derive(Default)]
pub struct Producer(Entries);

/// Waits for jobs, and moves them to the second list.
pub struct Consumer;

impl Workload for Producer {
    fn step(&mut self, app: &mut App<'_>) {
        self.0.record(&app.run(HOME, WAITING, &format!("RPUSH {WAITING} {}", self.0.count())));
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        let mut jobs: Vec<Reply> = Vec::new();
        for list in [WAITING, TAKEN] {
            jobs.extend_from_slice(elements(&app.insist(
                HOME,
                list,
                &format!("LRANGE {list} 0 -1"),
            )?));
        }
        let distinct: BTreeSet<i64> = jobs.iter().filter_map(number).collect();
        if distinct.len() < jobs.len() {
            let text = format!("{} jobs, of which {} differ", jobs.len(), distinct.len());
            app.stage.report("job-doubled", text);
        }
        app.note(self.0.audit("jobs", promise.local, |it| distinct.contains(&(it as i64))));
        Ok(())
    }
}

impl Workload for Consumer {
    fn step(&mut self, app: &mut App<'_>) {
        // Twice, so that the consumer is faster than the producer and really blocks.
        for _ in 0..2 {
            app.run(HOME, WAITING, &format!("BLMOVE {WAITING} {TAKEN} LEFT RIGHT 0.1"));
        }
    }
}
