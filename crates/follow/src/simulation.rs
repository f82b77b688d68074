//! Runs followers and marks against models of a database and a cache, through seeded faults. No hit may be outdated for longer
//! than the bound. Each [`Rule`] can be left out by falsifying an input of the production code, and the check must then fail.

mod cache;
mod database;

use larder_base::Rng;

use self::cache::{Cache, KEYS};
use self::database::{Database, SOURCE};
use crate::pgoutput::tests::encode;
use crate::pgoutput::{Message, Relation};
use crate::{Follower, Snapshot, Start};

/// The bound in steps. A beat takes a tenth of it.
const BOUND: u64 = 40;
/// The time of a step for the follower, which therefore keeps the commits of 120 steps.
const STEP_MS: u64 = 500;
const STEPS: u64 = 1500;

/// A rule that a run can leave out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// An entry lapses.
    Bound,
    /// The age of a load's data counts.
    Age,
    /// Only entries with known names are extended.
    KnownNames,
    /// No entry is extended that is stored while the names change.
    ChangingNames,
    /// A mark moves only if it has reached FROM.
    Position,
    /// A mark below OLDEST is reset.
    Oldest,
    /// So is one of another history.
    History,
    /// A commit is sent only once it is visible.
    Visibility,
    /// Each beat reads the catalog.
    Catalog,
    /// New names wait for the running transactions.
    Barrier,
    /// A column without old values is invalidated as a whole.
    Identity,
    /// The time is that before the beat, and not that of the request.
    BeatTime,
}

/// A follower's process.
struct Process {
    follower: Follower,
    history: u64,
    /// The number of the database's commits that it has read.
    read: usize,
    frozen_until: u64,
    /// Its stream brings nothing until then.
    stalled_until: u64,
    request: Option<cache::Running>,
}

struct World {
    rng: Rng,
    now: u64,
    without: Option<Rule>,
    database: Database,
    cache: Cache,
    processes: Vec<Process>,
}

/// What a run has seen.
#[derive(Default)]
struct Figures {
    outdated: u64,
    /// Hits of entries that were loaded more than a bound before.
    extended: u64,
}

impl World {
    fn lacks(&self, rule: Rule) -> bool {
        self.without == Some(rule)
    }

    fn start_follower(&mut self) {
        let (id, history) = (format!("f{}", self.rng.next_u64()), self.database.history);
        let told = if self.lacks(Rule::History) { 1 } else { history };
        let (position, has_company) = (self.database.position(), !self.processes.is_empty());
        let mut follower = Follower::new(Start { id, history: told, position, has_company });
        self.read_catalog(&mut follower);
        let read = self.database.log.len();
        self.processes.push(Process {
            follower,
            history,
            read,
            frozen_until: 0,
            stalled_until: 0,
            request: None,
        });
    }

    fn read_catalog(&mut self, follower: &mut Follower) {
        let barrier = if self.lacks(Rule::Barrier) { 0 } else { self.database.take_xid() };
        follower.set_catalog(self.database.catalog(), barrier);
    }

    fn disturb(&mut self) {
        let (now, length) = (self.now, self.rng.below(4 * BOUND));
        let count = self.processes.len();
        let chosen = self.rng.below_usize(count.max(1));
        match (self.rng.below(700), self.processes.get_mut(chosen)) {
            (0 | 1, Some(process)) => process.frozen_until = now + length,
            (2 | 3, Some(process)) => process.stalled_until = now + length,
            (4, Some(_)) => drop(self.processes.remove(chosen)),
            (5, _) if count < 2 => self.start_follower(),
            (5..40, None) => self.start_follower(),
            (40..46, _) => self.cache.fail_over(&mut self.rng, now),
            (46, _) => self.database.fail_over(&mut self.rng),
            (47..53, _) => self.database.migrate(&mut self.rng),
            (53..160, _) => self.database.begin_write(&mut self.rng, now),
            _ => {}
        }
        self.processes.retain(|it| it.history == self.database.history);
    }

    fn run_process(&mut self, process: &mut Process) {
        let follower = &mut process.follower;
        if let Some(running) = process.request.take() {
            match self.cache.go_on(running, &mut self.rng, self.now) {
                // The reply may be lost.
                Ok(outcome) if self.rng.below(20) > 0 => drop(follower.answer(outcome)),
                Ok(_) => {}
                Err(running) => process.request = Some(*running),
            }
            return;
        }
        if self.rng.below(BOUND / 10) == 0 {
            self.database.emit(&follower.beat(self.now));
        }
        while self.now >= process.stalled_until && process.read < self.database.log.len() {
            for mut bytes in self.database.log[process.read].messages.clone() {
                if let (true, Ok(Message::Relation(it))) =
                    (self.lacks(Rule::Identity), Message::decode(&bytes))
                {
                    let columns = it.columns.into_iter().map(|(name, _)| (name, true)).collect();
                    bytes = encode(&Message::Relation(Relation { columns, ..it }));
                }
                if follower.take(&bytes).unwrap() && !self.lacks(Rule::Catalog) {
                    self.read_catalog(follower);
                }
            }
            process.read += 1;
        }
        let snapshot = self.database.snapshot();
        let running = if self.lacks(Rule::Visibility) { Vec::new() } else { snapshot.running };
        follower.release(&Snapshot { running, ..snapshot }, self.now * STEP_MS);
        let Some(mut request) = follower.request() else { return };
        let advance = &mut request.advance;
        match self.without {
            Some(Rule::Position) => advance.from = advance.oldest,
            Some(Rule::Oldest) if advance.from == advance.oldest => {
                (advance.oldest, advance.from) = (0, 0)
            }
            Some(Rule::BeatTime) => advance.time = self.now,
            _ => {}
        }
        process.request = Some(self.cache.begin(SOURCE, &request, self.now));
    }

    fn read(&mut self, figures: &mut Figures) {
        let key = self.rng.below_usize(KEYS);
        let Some((value, loaded)) = self.cache.get(key, self.now) else {
            let age =
                if self.rng.below(4) == 0 { self.rng.below(BOUND / 2).min(self.now) } else { 0 };
            let value = self.database.value(key, self.now - age);
            let age = if self.lacks(Rule::Age) { 0 } else { age };
            return self.cache.begin_load(key, value, self.now - age, self.now + self.rng.below(3));
        };
        figures.extended += u64::from(loaded + BOUND < self.now);
        let is_recent = (self.now.saturating_sub(BOUND)..=self.now)
            .any(|it| self.database.value(key, it) == value);
        figures.outdated += u64::from(!is_recent);
    }
}

fn run(seed: u64, without: Option<Rule>) -> Figures {
    let (database, cache) = (Database::new(), Cache::new(without));
    let mut world =
        World { rng: Rng::new(seed), now: 0, without, database, cache, processes: Vec::new() };
    let mut figures = Figures::default();
    for now in 1..STEPS {
        world.now = now;
        world.disturb();
        world.database.step(now);
        let mut processes = std::mem::take(&mut world.processes);
        processes
            .iter_mut()
            .filter(|it| now >= it.frozen_until)
            .for_each(|it| world.run_process(it));
        world.processes = processes;
        (0..4).for_each(|_| world.read(&mut figures));
        world.cache.step(now);
    }
    figures
}

#[test]
fn no_hit_is_outdated_for_longer_than_the_bound() {
    let seeds = std::env::var("LARDER_SEEDS").map_or(30, |it| it.parse().unwrap());
    let mut extended = 0;
    for seed in 0..seeds {
        let figures = run(seed, None);
        assert_eq!(figures.outdated, 0, "seed {seed}");
        extended += figures.extended;
    }
    assert!(extended > seeds * STEPS / 4, "the marks have extended only {extended} hits");
}

#[test]
fn the_check_fails_without_any_one_rule() {
    use Rule::*;
    let rules = [
        Bound,
        Age,
        KnownNames,
        ChangingNames,
        Position,
        Oldest,
        History,
        Visibility,
        Catalog,
        Barrier,
        Identity,
        BeatTime,
    ];
    let is_missed = |rule: &Rule| (0..300).all(|seed| run(seed, Some(*rule)).outdated == 0);
    assert_eq!(Vec::from_iter(rules.into_iter().filter(is_missed)), []);
}
