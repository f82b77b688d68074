//! Finds the flushes and mass deletions among the commands of an AOF, for `larder check`. It runs no command.
//!
//! Expiry and eviction are logged as deletions of single keys too. So only deletions that follow each other closely count as one
//! mass deletion.

use std::collections::VecDeque;

use larder_commands::rules::{Replay, Rules};
use larder_commands::sharing::{Rule, Shared};
use larder_engine::registry::Registry;

use crate::control::table;

/// A mass deletion names at least so many keys.
const KEYS_MIN: u64 = 100;
/// So many of the last flushes are kept, and so many of the last mass deletions.
const KEPT: usize = 100;
/// A run of deletions ends when this many other commands have come, net of one for every two deleted keys. A script that deletes
/// many keys at a time needs longer between two of its commands.
const PATIENCE: [u64; 2] = [10, 10_000];
/// A command with so many keys is a script's, which needs as long for its next one however many it names.
const BULK_MIN: u64 = 10;

/// A flush, or a run of deletions.
#[derive(Clone, Debug)]
pub struct Deletion {
    /// The name of its file; empty if that was checked alone.
    pub file: String,
    /// The offset of its first command in that file.
    pub offset: u64,
    /// The second at which that was written, if the AOF records it.
    pub time: Option<i64>,
    /// The command.
    pub name: &'static str,
    /// The selected database.
    pub database: String,
    /// The keys of a mass deletion.
    pub keys: Option<Keys>,
    /// The offset of its last command.
    last_offset: u64,
}

/// What a mass deletion names.
#[derive(Clone, Debug)]
pub struct Keys {
    /// Their number.
    pub count: u64,
    /// The first one.
    pub first: Vec<u8>,
    /// The last one.
    pub last: Vec<u8>,
    /// Each of its commands names several.
    are_grouped: bool,
}

/// A run of deletions that may go on.
struct Run {
    deletion: Deletion,
    /// Twice the number of other commands that it outlasts.
    credit: u64,
}

/// Takes the commands of an AOF in their order.
pub struct Finder {
    registry: Registry,
    file: String,
    database: String,
    flushes: VecDeque<Deletion>,
    masses: VecDeque<Deletion>,
    /// Of single keys, and of several keys for each command.
    runs: [Option<Run>; 2],
}

impl Default for Finder {
    fn default() -> Finder {
        Finder {
            registry: table::registry(&[]),
            file: String::new(),
            database: "0".to_owned(),
            flushes: VecDeque::new(),
            masses: VecDeque::new(),
            runs: [None, None],
        }
    }
}

impl Finder {
    /// The commands that follow are those of this file.
    pub fn begin_file(&mut self, name: &str) {
        self.end_runs(|_| true);
        (self.file, self.database) = (name.to_owned(), "0".to_owned());
    }

    /// Takes the next command.
    pub fn take(&mut self, offset: u64, time: Option<i64>, args: &[Vec<u8>]) {
        let Some((name, keys)) = args.split_first() else { return };
        let Some(command) = self.registry.find_recorded(name).map(|entry| entry.command) else {
            return;
        };
        let here = |finder: &Finder, keys| Deletion {
            file: finder.file.clone(),
            offset,
            time,
            name: command.name,
            database: finder.database.clone(),
            keys,
            last_offset: offset,
        };
        match (command.rules.replay, keys) {
            (Replay::Select, [number]) => {
                self.database = String::from_utf8_lossy(number).into_owned()
            }
            (Replay::FlushAll | Replay::FlushDatabase, _) => {
                let flush = here(self, None);
                keep(&mut self.flushes, flush);
            }
            (Replay::Begin | Replay::Commit, _) => {}
            (_, [first, ..]) if is_deletion(&command.rules) => {
                let (are_grouped, last) = (keys.len() > 1, keys.last().unwrap_or(first).clone());
                let fresh =
                    here(self, Some(Keys { count: 0, first: first.clone(), last, are_grouped }));
                self.extend_run(fresh, keys.len() as u64);
            }
            _ => self.pass_time(),
        }
    }

    /// Adds a command with so many keys to the run of its kind, or begins one.
    fn extend_run(&mut self, fresh: Deletion, count: u64) {
        let [singles, groups] = &mut self.runs;
        let [few, many] = PATIENCE;
        let (place, patience) = if count > 1 { (groups, many) } else { (singles, few) };
        if place.as_ref().is_some_and(|run| {
            (run.deletion.name, &run.deletion.database) != (fresh.name, &fresh.database)
        }) {
            // Another client's deletion has come between.
            if place.as_ref().is_some_and(|run| run.credit > count) {
                return self.pass_time();
            }
            close(&mut self.masses, place);
        }
        let run = place.get_or_insert_with(|| Run { deletion: fresh.clone(), credit: 0 });
        let gain = if count >= BULK_MIN { 2 * patience } else { count };
        run.credit = (run.credit + gain).min(2 * patience);
        run.deletion.last_offset = fresh.offset;
        if let Some((keys, new)) = run.deletion.keys.as_mut().zip(fresh.keys) {
            (keys.count, keys.last) = (keys.count + count, new.last);
        }
    }

    fn pass_time(&mut self) {
        self.runs.iter_mut().flatten().for_each(|run| run.credit = run.credit.saturating_sub(2));
        self.end_runs(|run| run.credit == 0);
    }

    fn end_runs(&mut self, ends: impl Fn(&Run) -> bool) {
        for place in self.runs.iter_mut().filter(|place| place.as_ref().is_some_and(&ends)) {
            close(&mut self.masses, place);
        }
    }

    /// The last mass deletions, and then the last flushes.
    pub fn found(&mut self) -> Vec<Deletion> {
        self.end_runs(|_| true);
        self.masses.iter().chain(&self.flushes).cloned().collect()
    }

    /// Whether the command that it has just taken is a part of this deletion.
    pub fn is_part(&self, deletion: &Deletion, offset: u64, args: &[Vec<u8>]) -> bool {
        deletion.file == self.file
            && (deletion.offset..=deletion.last_offset).contains(&offset)
            && deletion.database == self.database
            && args.first().is_some_and(|name| name.eq_ignore_ascii_case(deletion.name.as_bytes()))
            && deletion.keys.as_ref().is_none_or(|keys| keys.are_grouped == (args.len() > 2))
    }
}

fn is_deletion(rules: &Rules) -> bool {
    matches!(rules.shared, Shared::Always(Rule::Delete))
}

fn close(masses: &mut VecDeque<Deletion>, run: &mut Option<Run>) {
    let is_mass = |run: &Run| run.deletion.keys.as_ref().is_some_and(|keys| keys.count >= KEYS_MIN);
    if let Some(run) = run.take().filter(is_mass) {
        keep(masses, run.deletion);
    }
}

fn keep(last: &mut VecDeque<Deletion>, deletion: Deletion) {
    if last.len() == KEPT {
        last.pop_front();
    }
    last.push_back(deletion);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(lines: impl IntoIterator<Item = String>) -> Vec<(u64, &'static str, u64)> {
        let mut finder = Finder::default();
        for (offset, line) in (0..).zip(lines) {
            let args: Vec<Vec<u8>> = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
            finder.take(offset, None, &args);
        }
        let row = |it: Deletion| (it.offset, it.name, it.keys.map_or(0, |keys| keys.count));
        finder.found().into_iter().map(row).collect()
    }

    #[test]
    fn the_evictions_of_a_full_cache_are_no_mass_deletion_and_hide_none() {
        let busy =
            |count| (0..count).flat_map(|n| [format!("SET k{n} v"), format!("UNLINK old{n}")]);
        assert_eq!(found(busy(5000)), []);
        let beside_clients = |_| [format!("DEL{}", " key".repeat(20))].into_iter().chain(busy(300));
        assert_eq!(found((0..50).flat_map(beside_clients)), [(0, "del", 1000)]);
        let batch = || [format!("DEL{}", " key".repeat(80))];
        let script = batch().into_iter().chain(busy(5)).chain(batch()).chain(busy(500));
        let one_by_one = (0..300).map(|n| format!("DEL k{n}"));
        let all = script.chain(one_by_one).chain(["FLUSHALL".to_owned()]);
        assert_eq!(found(all), [(1012, "del", 300), (0, "del", 160), (1312, "flushall", 0)]);
    }
}
