//! The thread that looks after compressed strings: it trains dictionaries, and runs the passes of `store::compression`.

mod catching_up;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use larder_compression::Samples;
use larder_store::compression::{Census, Outcome, Pass, Plan};
use larder_store::settings::Compression;
use larder_store::{DbIndex, Keyspace};

pub use self::catching_up::{Arrivals, FirstTraining};
use super::chores::{self, HOLD};
use super::{Node, NodeHost};
use crate::system::clock::Instant;
use crate::system::log::notice;

const LOOK: Duration = Duration::from_millis(200);
/// Heats are halved at least this often while any key is hot.
const COOL_EVERY: Duration = Duration::from_secs(60);
/// The pause before training is tried again. It doubles whenever training gains nothing.
const TRAIN_EVERY: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(1800)];
/// Samples are spread so that about this many keys are drawn.
const SAMPLED_KEYS: usize = 8192;
/// A walk that finds nothing to do takes a hundredth of a core, and work takes half of one.
const IDLE_REST: u32 = 99;
/// What compressing one string may take before the rest of a turn counts as a walk.
const WORK_EACH: Duration = Duration::from_micros(50);

/// Starts the thread, which ends with the server.
///
/// # Errors
/// If the system has no thread.
pub fn start<S: NodeHost>(server: &Arc<S>) -> io::Result<()> {
    let now = Instant::now();
    let mut keeper = Keeper {
        options: None,
        census: Census::default(),
        cooled: now,
        trained: (now, 0),
        train_every: TRAIN_EVERY[0],
        has_new_dictionary: false,
        passes: 0,
    };
    chores::start("compress", server, move |server| {
        keeper.look(server.node());
        LOOK
    })
}

/// What the thread remembers between two passes.
struct Keeper {
    options: Option<Compression>,
    census: Census,
    cooled: Instant,
    /// When training was last tried, and the bytes of the heap then.
    trained: (Instant, usize),
    train_every: Duration,
    has_new_dictionary: bool,
    passes: u64,
}

impl Keeper {
    fn look(&mut self, node: &Node) {
        let options = node.engine.settings.compression;
        let are_new = std::mem::replace(&mut self.options, options) != options;
        let Some(options) = options else { return };
        node.budget.first_training.look(node, options);
        let used = larder_heap::used();
        if are_new || used / 2 > self.trained.1 {
            self.train_every = TRAIN_EVERY[0];
        }
        let trains =
            are_new || (self.trained.0.elapsed() >= self.train_every && used != self.trained.1);
        let plan = Plan {
            cools: self.census.is_warm()
                || (self.census.hot > 0 && self.cooled.elapsed() >= COOL_EVERY),
            retries: std::mem::take(&mut self.has_new_dictionary) || are_new,
            samples_one_in: trains.then(|| samples_one_in(&node.engine.keyspace)),
        };
        if !(node.engine.keyspace.take_heated() || plan.cools || plan.retries || trains) {
            return;
        }
        self.passes += 1;
        let pass = Pass::new(options, &self.census, plan, self.passes);
        let Some(outcome) = run(node, pass, options, trains) else { return };
        self.census = outcome.census;
        if plan.cools {
            self.cooled = Instant::now();
        }
        if trains {
            self.has_new_dictionary = train(&outcome.samples, options);
            self.trained = (Instant::now(), used);
            self.train_every = (2 * self.train_every).min(TRAIN_EVERY[1]);
        }
        larder_compression::retire_unused();
    }
}

/// The share of the strings that gives enough samples.
fn samples_one_in(keyspace: &Keyspace) -> u64 {
    let databases = (0..=u8::MAX).take(keyspace.databases());
    let keys: usize = databases.map(|db| keyspace.len(DbIndex(db))).sum();
    (keys / SAMPLED_KEYS).max(1) as u64
}

/// Returns whether there is a new dictionary.
fn train(samples: &Samples, options: Compression) -> bool {
    let is_new = samples.train(options.method);
    if is_new {
        notice("Trained a new dictionary for value compression");
    }
    is_new
}

/// `None` if the options changed meanwhile. A pass for samples hurries, because memory waits for its dictionary.
fn run(node: &Node, mut pass: Pass, options: Compression, hurries: bool) -> Option<Outcome> {
    let is_wanted =
        || node.engine.settings.compression == Some(options) && !node.stopping.load(Relaxed);
    while is_wanted() {
        // Writes may be waiting for it, and this pass can take minutes.
        node.budget.first_training.look(node, options);
        let (begun, before) = (Instant::now(), pass.outcome().worked_on);
        while begun.elapsed() < 4 * HOLD {
            let until = Instant::now() + HOLD;
            if !pass.step(&node.engine.keyspace, || Instant::now() < until) {
                return Some(std::mem::take(pass.outcome()));
            }
        }
        let turn = begun.elapsed().min(8 * HOLD);
        let worked = u32::try_from(pass.outcome().worked_on - before).unwrap_or(u32::MAX);
        let walked = turn.saturating_sub(WORK_EACH.saturating_mul(worked));
        std::thread::sleep(turn + walked * if hurries { IDLE_REST / 10 } else { IDLE_REST });
    }
    None
}
