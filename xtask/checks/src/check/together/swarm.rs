//! The swarm.

use anyhow::{Result, bail};

use super::expected::Expected;

/// Runs it.
pub fn run(_args: &[String], _expected: &Expected) -> Result<()> {
    bail!("the swarm is not built yet")
}
