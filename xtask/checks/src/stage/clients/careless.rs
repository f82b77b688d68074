//! Clients that strain the servers: one stops reading, one runs slow scripts, and one keeps the memory full. The others must not suffer.

use anyhow::Result;
use larder_testing::Client;

use super::super::app::App;
use super::super::ledger::{Outcome, Promise, Tally};
use super::super::replies::number;
use super::super::shared::{HOME, TAGS, nap};
use super::{WARM_UP_STEPS, Workload};

/// Asks for more than its socket holds, or subscribes, and never reads.
#[derive(Default)]
pub struct Deaf {
    steps: u64,
    wires: Vec<Client>,
}

const LARGE: &str = "l:{d}ballast";

impl Workload for Deaf {
    fn step(&mut self, app: &mut App<'_>) {
        if self.steps.is_multiple_of(100) {
            self.wires.clear();
            app.run(HOME, LARGE, &format!("SETRANGE {LARGE} 100000 x"));
            let nodes = app.stage.state().sites[HOME].entries.clone();
            let reads = vec![format!("GET {LARGE}"); 60];
            for (node, requests) in
                [(app.pick(&nodes), &reads[..]), (app.pick(&nodes), &["SUBSCRIBE news".to_owned()])]
            {
                self.wires.extend(
                    app.connect(node)
                        .and_then(|mut wire| Ok(wire.try_send_all(requests).map(|_| wire)?)),
                );
            }
        }
        self.steps += 1;
        app.run(HOME, LARGE, &format!("PUBLISH news {}", "x".repeat(500)));
    }

    fn rest(&mut self, _app: &mut App<'_>) {
        *self = Deaf::default();
    }
}

/// Counts with a script that takes long enough for its worker to get a stand-in.
#[derive(Default)]
pub struct SlowScripts(Tally);

const COUNTER: &str = "l:{g}scripted";
/// Takes 15 ms, or less if the clock steps either way. Its words are separated by tabs, because spaces separate arguments.
const SLOW: &str = "local\tfunction\tnow()local\tt=redis.call('TIME')return\tt[1]*1e6+t[2]end\t\
                    local\tbegan=now()\twhile\tmath.abs(now()-began)<15e3\tdo\tend\t\
                    return\tredis.call('INCR',KEYS[1])";

impl Workload for SlowScripts {
    fn step(&mut self, app: &mut App<'_>) {
        // A failover can end while the script waits. The audit shows that it has then not counted.
        let (request, demoted) = (format!("EVAL {SLOW} 1 {COUNTER}"), "access a non local key");
        self.0.record(&app.run_excused(HOME, COUNTER, &request, &[demoted]), 1);
        nap(100);
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        let value = app.insist(HOME, COUNTER, &format!("GET {COUNTER}"))?;
        app.note(self.0.audit(COUNTER, number(&value).unwrap_or(0), promise.local));
        Ok(())
    }
}

/// Keeps every shard at `maxmemory`. SETRANGE makes large values with little traffic.
pub struct Filler {
    written: usize,
    /// Nothing is evicted, so the filler itself makes room for the other clients.
    makes_room: bool,
}

/// So many values hold more than three shards can.
const FILLING: usize = 600;
const VALUE_BYTES: usize = 64_000;

impl Filler {
    /// `makes_room`: the policy is `noeviction`.
    pub fn new(makes_room: bool) -> Filler {
        Filler { written: 0, makes_room }
    }

    /// Deletes the values of one hash tag among these numbers.
    fn delete(app: &mut App<'_>, numbers: impl Iterator<Item = usize>) {
        let keys: Vec<String> = numbers.step_by(TAGS.len()).map(Filler::key).collect();
        app.run(HOME, &keys[0], &format!("DEL {}", keys.join(" ")));
    }

    fn key(number: usize) -> String {
        format!("l:{}ballast-{}", TAGS[number % TAGS.len()], number % FILLING)
    }
}

impl Workload for Filler {
    fn step(&mut self, app: &mut App<'_>) {
        let is_filling = self.written < FILLING;
        let batch = if is_filling { FILLING / TAGS.len() / WARM_UP_STEPS } else { 1 };
        for first in self.written..self.written + TAGS.len() {
            let keys = (first..).step_by(TAGS.len()).take(batch).map(Filler::key);
            let fill =
                |key| [format!("SETRANGE {key} {VALUE_BYTES} x"), format!("EXPIRE {key} 1800")];
            let outcome =
                app.transact(HOME, &Filler::key(first), &keys.flat_map(fill).collect::<Vec<_>>());
            if matches!(outcome, Outcome::Refused) && self.makes_room {
                let some = first + TAGS.len() * app.rng.below_usize(FILLING);
                Filler::delete(app, some..some + 8 * TAGS.len());
            }
        }
        self.written += batch * TAGS.len();
        if !is_filling {
            nap(50);
        }
    }

    fn rest(&mut self, app: &mut App<'_>) {
        if self.makes_room {
            (0..TAGS.len()).for_each(|first| Filler::delete(app, first..FILLING));
            self.written = 0;
        }
    }
}
