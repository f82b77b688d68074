//! One test of the whole program, with real processes. The sweep sends every request to every port of a node in every
//! role. The swarm runs random combinations of features, clients and faults under one checker.

mod expected;
mod swarm;
mod sweep;

use anyhow::Result;

use expected::Expected;

/// Runs the part that the first argument names, or both.
pub fn run(args: &[String]) -> Result<()> {
    let expected = Expected::load()?;
    match args.first().map(String::as_str) {
        Some("sweep") => sweep::run(args, &expected),
        Some("swarm") => swarm::run(args, &expected),
        _ => sweep::run(args, &expected).and_then(|()| swarm::run(args, &expected)),
    }
}
