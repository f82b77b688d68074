//! Plays one plan on the stage, and collects its findings.

use anyhow::{Result, ensure};

use super::plan::Plan;
use super::refusals;
use crate::stage::clients::{FORWARDING, Filler, PROXY};
use crate::stage::events::{Event, regions, snapshots, storage};
use crate::stage::features::{FULL, NOEVICTION, REGIONS};
use crate::stage::recipe::Recipe;
use crate::stage::round::{Actor, Round};
use crate::stage::shared::{Finding, HOME, Port};
use crate::stage::world::World;

/// The clients that bring a port into a round.
const PORTS: [(&str, Port); 2] = [(FORWARDING, Port::Forwarding), (PROXY, Port::Entrance)];

/// How a round went.
#[derive(Default)]
pub struct Report {
    /// The events that were played and audited.
    pub events: Vec<&'static str>,
    /// Each finding, with the phase in which it appeared.
    pub findings: Vec<(&'static str, Finding)>,
}

impl Report {
    /// Records the findings of a phase, and returns whether the round can go on.
    fn close(&mut self, world: &mut World, phase: &'static str, result: Result<()>) -> bool {
        // An exit explains whatever else has gone wrong.
        let fatal = world.check_processes().and(result).err().map(|error| {
            error.downcast().unwrap_or_else(|it| Finding { name: "error", text: format!("{it:#}") })
        });
        let goes_on = fatal.is_none();
        let mut state = world.stage.state();
        self.findings.extend(state.findings.drain(..).chain(fatal).map(|it| (phase, it)));
        goes_on
    }
}

pub fn play(plan: &Plan, recipe: Recipe) -> Result<Report> {
    let world = &mut World::new(recipe)?;
    let mut round = Round::new(actors(plan));
    let mut report = Report::default();
    let begun = begin(world, &mut round);
    if !report.close(world, "start", begun) {
        return Ok(report);
    }
    for event in &plan.events {
        let played = phase(world, &mut round, event);
        if !report.close(world, event.row.name, played) {
            return Ok(report);
        }
        report.events.push(event.row.name);
    }
    let healthy = check_status(world);
    report.close(world, "end", healthy);
    Ok(report)
}

/// A client that brings a port stays there, and all others take turns at the ports of the round.
fn actors(plan: &Plan) -> Vec<Actor> {
    let ports_of = |names: &[&str]| -> Vec<Port> {
        PORTS.iter().filter(|(name, _)| names.contains(name)).map(|(_, port)| *port).collect()
    };
    let all = [ports_of(&plan.cast()), vec![Port::Usual]].concat();
    let mut actors = Vec::new();
    for row in &plan.clients {
        let name = row.row.name;
        let ports = Some(ports_of(&[name])).filter(|own| !own.is_empty()).unwrap_or(all.clone());
        actors.extend((row.make)().into_iter().map(|client| Actor {
            name,
            client,
            ports: ports.clone(),
        }));
    }
    if plan.features.has_any(FULL) {
        let client = Box::new(Filler::new(plan.features.has(NOEVICTION)));
        actors.push(Actor { name: "filler", client, ports: all });
    }
    actors
}

/// The first phase gives the servers their first data, and tries the refused pairs.
fn begin(world: &mut World, round: &mut Round) -> Result<()> {
    world.form()?;
    if world.features.has(REGIONS) {
        regions::set_up(world)?;
    }
    round.work(world, "start", false, refusals::check)?;
    audit(world, round, true)
}

fn phase(world: &mut World, round: &mut Round, event: &Event) -> Result<()> {
    let is_idle = world.features.has_any(event.is_idle_with);
    round.work(world, event.row.name, is_idle, event.play)?;
    audit(world, round, false)
}

fn audit(world: &mut World, round: &mut Round, is_first_phase: bool) -> Result<()> {
    round.audit(world)?;
    snapshots::check_bound(world)?;
    storage::check(world, is_first_phase)
}

/// The tools must call a healthy world healthy.
fn check_status(world: &mut World) -> Result<()> {
    world.eventually("status-is-wrong", |world| {
        let seed = world.address(HOME);
        // One or two shards without keepers, and full nodes, are at risk.
        let run = world.try_tool(&format!("cluster status {seed}"))?;
        ensure!(run.is_success || run.output.contains("at risk"), "{}", run.output);
        if world.features.has(REGIONS) {
            let run = world.try_tool(&format!("geo status {seed}"))?;
            ensure!(run.is_success, "{}", run.output);
        }
        Ok(())
    })
}
