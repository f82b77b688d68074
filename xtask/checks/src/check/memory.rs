//! `cargo xtask check memory`: runs the workloads of tests/memory against a full cache, beside Valkey.

use std::process::Command;

use anyhow::Result;
use larder_checks::Subject;
use larder_testing::Peer;

use crate::foreign;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The memory limit in MiB, in place of 256 and 1024.
    #[arg(long)]
    limit: Option<u32>,
    /// Workloads, or several joined by +. By default all run, and some pairs.
    names: Vec<String>,
}

/// Uses the release build, because the code of a debug build takes a third of the room above `maxmemory`.
pub fn run(args: &Args) -> Result<()> {
    let mut script = Command::new("python3");
    script.arg("-B").arg(foreign::root().join("tests/memory/pressure.py"));
    script.arg(args.subject.measured()?).args(&args.names);
    script.args(args.limit.map(|limit| format!("--limit={limit}")));
    foreign::run(script.arg("--valkey").arg(Peer::Valkey91.server()))
}
