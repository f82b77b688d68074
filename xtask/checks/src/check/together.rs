//! One test of the whole program, with real processes. The sweep sends every request to every port of a node in every
//! role. The swarm runs random combinations of features, clients and faults under one checker. A third part strains the
//! memory of a full cache.

pub mod expected;
pub mod memory;
mod swarm;
mod sweep;

use anyhow::Result;
use clap::Parser;
use larder_checks::Subject;

use expected::Expected;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    #[command(subcommand)]
    part: Option<Part>,
}

#[derive(Parser)]
enum Part {
    /// Every request to every port of a node in every role.
    Sweep(sweep::Args),
    /// Random combinations of features, clients and faults.
    Swarm(swarm::Args),
    /// Careless clients and snapshots on a full cache, with and without the storage tier.
    Memory,
}

/// Runs the part that the arguments name, or all with their defaults.
pub fn run(args: &Args) -> Result<()> {
    let (subject, expected) = (args.subject.tested(), Expected::load()?);
    let play = |part: &Part| match part {
        Part::Sweep(args) => sweep::run(&subject, args, &expected),
        Part::Swarm(args) => swarm::run(&subject, args, &expected),
        Part::Memory => memory::run(&subject),
    };
    match &args.part {
        Some(part) => play(part),
        None => ["sweep", "memory", "swarm"]
            .into_iter()
            .try_for_each(|name| play(&Part::parse_from(["together", name]))),
    }
}
