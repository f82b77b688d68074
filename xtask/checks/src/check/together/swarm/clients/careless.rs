//! Clients that strain the servers: one stops reading, and one keeps the memory full. The others must not suffer.

use super::super::app::App;
use super::super::ledger::Outcome;
use super::super::stage::{HOME, TAGS, nap};
use super::super::wire::Wire;
use super::{Client, WARM_UP_STEPS};

/// Asks for more than its socket holds, or subscribes, and never reads.
#[derive(Default)]
pub struct Deaf {
    steps: u64,
    wires: Vec<Wire>,
}

const LARGE: &str = "l:{d}ballast";

impl Client for Deaf {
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
                    app.connect(node).and_then(|mut wire| wire.send(requests).map(|()| wire)),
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

impl Client for Filler {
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
