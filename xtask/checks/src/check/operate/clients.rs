//! Clients that a planned change must not disturb: any error, closed connection or wrong value is a finding.

use anyhow::{Result, ensure};

use crate::stage::app::App;
use crate::stage::clients::Workload;
use crate::stage::ledger::{Outcome, Promise, Tally};
use crate::stage::replies::number;
use crate::stage::round::Actor;
use crate::stage::shared::{HOME, Port, Stage, nap};

pub const LIBRARY: &str = "#!lua name=check\nredis.register_function('read', function(keys) return redis.call('GET', keys[1]) end)";
const COUNTERS: usize = 100;
/// The fixed keys have so many hash tags.
const GROUPS: usize = 200;

/// Increments counters in turn. Each reply must follow from the one before.
pub struct Undisturbed {
    name: &'static str,
    tallies: Vec<Tally>,
    steps: usize,
}

impl Undisturbed {
    pub fn actor(name: &'static str, port: Port) -> Actor {
        let client = Undisturbed { name, tallies: vec![Tally::default(); COUNTERS], steps: 0 };
        Actor { name, client: Box::new(client), ports: vec![port] }
    }

    fn count(&mut self, app: &mut App<'_>, at: usize) -> Result<()> {
        app.keep_map()?;
        let (key, tally) = (format!("{}:{at}", self.name), &mut self.tallies[at]);
        let mut commands = vec![(format!("INCR {key}"), 1)];
        // Every shard, also a new one, must have the function.
        commands.extend(at.is_multiple_of(8).then(|| (format!("FCALL read 1 {key}"), 0)));
        for (command, amount) in commands {
            let outcome = app.run(HOME, &key, &command);
            tally.record(&outcome, amount);
            let Outcome::Done(reply) = outcome else {
                anyhow::bail!("{command}: {}", app.last_error())
            };
            ensure!(
                number(&reply) == Some(tally.least()),
                "{command}: {reply}, not {}",
                tally.least()
            );
        }
        Ok(())
    }
}

impl Workload for Undisturbed {
    fn step(&mut self, app: &mut App<'_>) {
        self.steps += 1;
        if let Err(error) = self.count(app, self.steps % COUNTERS) {
            app.stage.report("client-disturbed", format!("{error:#}"));
        }
        nap(4);
    }

    fn naps(&self) -> bool {
        false
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        app.keep_map()?;
        for (at, tally) in self.tallies.iter_mut().enumerate() {
            let key = format!("{}:{at}", self.name);
            let value = app.insist(HOME, &key, &format!("FCALL read 1 {key}"))?;
            app.note(tally.audit(&key, number(&value).unwrap_or(0), promise.local));
        }
        Ok(())
    }
}

/// So many keys that never change.
pub struct FixedKeys(usize);

impl FixedKeys {
    pub fn write(stage: &Stage, count: usize) -> Result<FixedKeys> {
        let mut app = App::new(stage, Port::Usual, 0);
        app.keep_map()?;
        for (keys, values) in FixedKeys(count).groups() {
            let pairs = keys.iter().zip(values).map(|(key, value)| format!(" {key} {value}"));
            app.insist(HOME, &keys[0], &format!("MSET{}", pairs.collect::<String>()))?;
        }
        Ok(FixedKeys(count))
    }

    /// The keys and the values of each hash tag.
    fn groups(&self) -> impl Iterator<Item = (Vec<String>, Vec<String>)> + use<> {
        let count = self.0;
        (0..GROUPS.min(count)).map(move |tag| {
            let pair = |number| (format!("fixed:{{{tag}}}{number}"), format!("{number:0100}"));
            (tag..count).step_by(GROUPS).map(pair).unzip()
        })
    }
}

impl Workload for FixedKeys {
    fn step(&mut self, app: &mut App<'_>) {
        app.run(HOME, "fixed:{0}0", "GET fixed:{0}0");
    }

    fn audit(&mut self, app: &mut App<'_>, _: &Promise) -> Result<()> {
        app.keep_map()?;
        for (keys, values) in self.groups() {
            if app.insist(HOME, &keys[0], &format!("MGET {}", keys.join(" ")))?.texts() != values {
                app.stage.report("wrong-value", format!("{} or another key of its slot", keys[0]));
            }
        }
        Ok(())
    }
}
