//! `cargo xtask measure libraries`: the CPU time of the Python and Node libraries beside their plain clients. tests/libraries/costs.py
//! has the rows.

use std::process::Command;

use anyhow::Result;
use larder_checks::Subject;

use crate::foreign::{self, root};

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
}

/// Only the client's time counts, so the debug build serves.
pub fn run(args: &Args) -> Result<()> {
    let mut costs = Command::new(foreign::python(foreign::APPLICATIONS)?);
    costs.arg(root().join("tests/libraries/costs.py")).env("LARDER", args.subject.tested());
    costs.env("PYTHONPATH", root().join("clients/python"));
    foreign::run(costs.env("NODE_PATH", foreign::node_clients()?.join("node_modules")))
}
