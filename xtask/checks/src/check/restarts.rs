//! Kills the primary of a shard under load, and starts it again at once or after a random delay, with full, older or no data. No
//! acknowledged write may be lost, and neither node of the shard may answer with an older value at any moment.

use anyhow::{Context, Result};
use larder_checks::Subject;

use crate::stage::app::App;
use crate::stage::clients::Workload;
use crate::stage::clients::counters::Counters;
use crate::stage::ledger::{Outcome, Promise, Tally};
use crate::stage::node::Node;
use crate::stage::recipe::Recipe;
use crate::stage::replies::number;
use crate::stage::round::{Actor, Round};
use crate::stage::shared::{HOME, Port, nap};
use crate::stage::world::{Shard, World};

/// The primary that owns this key is killed.
const KEY: &str = "l:{a}at-each-node";

/// With the default, the keepers replace a crashed primary before a busy machine has started it again. With this, they wait a third of it.
const NODE_TIMEOUT_MS: u64 = 18_000;

type Damage = fn(&Node) -> Result<()>;

/// What the primary finds on its disk, in turn.
const FILES: [(&str, Damage); 3] =
    [("full", |_| Ok(())), ("older", Node::rewind_aof), ("no", Node::lose_data)];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The number of restarts.
    #[arg(long, default_value_t = 6)]
    rounds: usize,
    /// The seed of the random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Runs it.
pub fn run(args: &Args) -> Result<()> {
    let recipe = Recipe {
        options: format!("cluster-node-timeout {NODE_TIMEOUT_MS}"),
        seed: args.seed,
        ..Recipe::deployed(&args.subject.tested(), "restarts")
    };
    crate::stage::play(recipe, |world| {
        let client = Box::new(AtEachNode { nodes: shard(world)?.nodes(), ..Default::default() });
        let direct = Actor { name: "at-each-node", client, ports: vec![Port::Usual] };
        let client = Counters::boxed("proxied".to_owned());
        let proxied = Actor { name: "proxied", client, ports: vec![Port::Entrance] };
        let mut round = Round::new(vec![direct, proxied]);
        for (number, (files, damage)) in (0..args.rounds).zip(FILES.into_iter().cycle()) {
            let is_prompt = (number / FILES.len()).is_multiple_of(2);
            let delay = if is_prompt { 0 } else { world.rng.below(NODE_TIMEOUT_MS / 2) };
            // Each restart stands for itself, however many there are.
            round.has_excused = false;
            let name = format!("{files} data, back after {delay} ms");
            round.phase(world, &name, |world| restart(world, damage, delay))?;
        }
        Ok(())
    })
}

fn shard(world: &mut World) -> Result<Shard> {
    world.eventually("not-served", |world| {
        let owns_key = |shard: &Shard| world.ask(shard.primary, &format!("EXISTS {KEY}")).is_ok();
        world.shards(HOME)?.into_iter().find(owns_key).context("no shard serves the key")
    })
}

fn restart(world: &mut World, damage: Damage, delay_ms: u64) -> Result<()> {
    let primary = shard(world)?.primary;
    world.pause(&[primary])?;
    world.node(primary)?.copy_aof()?;
    world.resume(&[primary])?;
    world.damage.has_crashed = true;
    world.kill_in_a_rush(primary)?;
    damage(world.node(primary)?)?;
    nap(delay_ms);
    world.start(&[primary])
}

/// Reads and increments one counter at the nodes of its shard in turn, whichever is the primary.
#[derive(Default)]
struct AtEachNode {
    nodes: Vec<u16>,
    tally: Tally,
    /// An answer of this phase that lacked an acknowledged increment.
    stale: Option<String>,
}

impl Workload for AtEachNode {
    fn step(&mut self, app: &mut App<'_>) {
        for node in &self.nodes {
            for (command, amount) in [("GET", 0), ("INCR", 1)] {
                let outcome = app.run_at(*node, &format!("{command} {KEY}"));
                self.tally.record(&outcome, amount);
                let Outcome::Done(reply) = outcome else { continue };
                let least = self.tally.least();
                if number(&reply).unwrap_or(0) < least {
                    self.stale.get_or_insert(format!("{command} on {node}: {reply}, not {least}"));
                }
            }
        }
        nap(1);
    }

    fn naps(&self) -> bool {
        false
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        let value = number(&app.insist(HOME, KEY, &format!("GET {KEY}"))?).unwrap_or(0);
        app.note(self.tally.audit(KEY, value, promise.local));
        if let Some(text) = self.stale.take().filter(|_| promise.is_current) {
            app.stage.report("stale-read", text);
        }
        Ok(())
    }
}
