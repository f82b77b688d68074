//! Random faults. Each run draws how much of each kind it has.

use larder_base::Rng;

use super::data::Data;
use super::world::{Weather, World};
use crate::membership::{Command, FailoverKind};
use crate::routing::Role;

/// What can happen in a run, in thousandths per step of 50 ms.
#[derive(Clone, Debug)]
pub struct Plan {
    crash: u64,
    freeze: u64,
    cut: u64,
    command: u64,
    /// Whether a crashed process comes back with its data (a snapshot or a log).
    pub keeps_data: bool,
    /// Whether it comes back with its nodes.conf.
    pub keeps_conf: bool,
    /// Longest outage in milliseconds.
    outage_ms_max: u64,
}

impl Plan {
    pub fn draw(rng: &mut Rng) -> (Plan, Weather) {
        let mut rate = |max: u64| if rng.below(3) == 0 { 0 } else { rng.below(max) };
        let (crash, freeze, cut, command) = (rate(40), rate(30), rate(60), rate(20));
        let (loss, duplication, reordering) = (rate(20), rate(20), rate(20));
        let delay_ms_max = 1 + rate(30);
        let plan = Plan {
            crash,
            freeze,
            cut,
            command,
            keeps_data: rng.below(2) == 0,
            keeps_conf: rng.below(5) != 0,
            outage_ms_max: 100 + rng.below(4000),
        };
        (plan, Weather { delay_ms_max, loss, duplication, reordering, ..Weather::default() })
    }
}

/// Something that ends by itself.
enum Outage {
    Down(usize),
    Cut(usize, usize),
}

/// Faults under way.
pub struct Trouble {
    plan: Plan,
    outages: Vec<(i64, Outage)>,
}

impl Trouble {
    pub fn new(plan: Plan) -> Trouble {
        Trouble { plan, outages: Vec::new() }
    }

    /// One step of 50 ms.
    pub fn step(&mut self, world: &mut World) {
        self.recover(world, false);
        for node in std::mem::take(&mut world.torn) {
            self.outages.push((world.now + 200, Outage::Down(node)));
        }
        let until = world.now + 50 + world.rng.below(self.plan.outage_ms_max).cast_signed();
        let node = world.rng.below_usize(world.nodes.len());
        let other = world.rng.below_usize(world.nodes.len());
        let hit = |world: &mut World, rate: u64| world.rng.below(1000) < rate;
        if hit(world, self.plan.crash) && self.may_crash(world, node) {
            let silently = world.rng.below(2) == 0;
            world.log(node, "crashes");
            world.stop(node, silently);
            if !self.plan.keeps_data {
                world.nodes[node].data = Data::empty(&mut world.rng);
            }
            if !self.plan.keeps_conf {
                world.nodes[node].disk = None;
            }
            self.outages.push((until, Outage::Down(node)));
        }
        if hit(world, self.plan.freeze) {
            world.log(node, &format!("stands still until {until}"));
            world.nodes[node].frozen_until = until;
        }
        if hit(world, self.plan.cut) && node != other {
            world.log(node, &format!("cannot send to node {other} until {until}"));
            world.weather.cuts.insert((node, other));
            self.outages.push((until, Outage::Cut(node, other)));
        }
        if hit(world, self.plan.command) && world.nodes[node].is_up(world.now) {
            // An epoch that was taken without a vote may be that of an election elsewhere, so users do that in quiet times.
            let quiet = self.outages.is_empty() && world.check_coverage().is_ok();
            // Nor at a node that has lost its nodes.conf and is not back yet: there it orders the slots to be taken from their owner.
            let core = world.nodes[node].core.as_ref();
            let presumes = core.is_some_and(|core| {
                core.config_epoch() == 0 && !core.routing().own_slots.is_empty()
            });
            random_command(world, node, quiet && !presumes);
        }
    }

    /// A shard that has lost all its data cannot come back, nor can a cluster of which a majority has lost its identity. So such
    /// a crash needs a cluster that has recovered from the one before, and a replica in step.
    fn may_crash(&self, world: &World, node: usize) -> bool {
        if world.nodes[node].core.is_none() {
            return false;
        }
        if self.plan.keeps_data && self.plan.keeps_conf {
            return true;
        }
        let Some(core) = &world.nodes[node].core else { return false };
        let own = core.my_id();
        let followed = world.nodes.iter().any(|other| {
            let table = other.core.as_ref().map(|core| core.routing());
            other.link_up
                && table.is_some_and(
                    |t| matches!(t.role, Role::Replica { primary, .. } if primary == own),
                )
        });
        self.outages.is_empty()
            && world.check_coverage().is_ok()
            && (followed || core.routing().own_slots.is_empty())
    }

    /// Ends what is over, or everything.
    pub fn recover(&mut self, world: &mut World, all: bool) {
        let now = world.now;
        let (over, going_on) =
            std::mem::take(&mut self.outages).into_iter().partition(|(end, _)| all || *end <= now);
        self.outages = going_on;
        for (_, outage) in over {
            match outage {
                Outage::Down(node) => {
                    world.log(node, "starts again");
                    world.start(node);
                }
                Outage::Cut(from, to) => {
                    world.weather.cuts.remove(&(from, to));
                }
            }
        }
        if all {
            for node in std::mem::take(&mut world.torn) {
                world.start(node);
            }
            for node in &mut world.nodes {
                node.frozen_until = node.frozen_until.min(now);
            }
            world.weather = Weather { delay_ms_max: 2, ..Weather::default() };
        }
    }
}

/// What operators do at the worst moment.
fn random_command(world: &mut World, node: usize, quiet: bool) {
    let command = match world.rng.below(4) {
        0 => Command::Failover(FailoverKind::Coordinated),
        1 => Command::Failover(FailoverKind::Force),
        2 if quiet => Command::BumpEpoch,
        _ => Command::SaveConfig,
    };
    if matches!(command, Command::Failover(FailoverKind::Force)) {
        world.accept_losses(node);
    }
    world.log(node, &format!("{command:?}"));
    world.command(node, command);
}
