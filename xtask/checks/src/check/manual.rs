//! `cargo xtask check manual`: the blocks of the README and docs/ work as printed. The runner is in tests/manual.

use std::process::Command;

use anyhow::Result;
use larder_checks::Subject;
use larder_testing::Peer;

use crate::foreign;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The pages to run, such as `backups` or `README`; all by default.
    pages: Vec<String>,
}

/// Checks the links and marks of all pages, and runs those that `args` names.
pub fn run(args: &Args) -> Result<()> {
    let mut command = Command::new(foreign::python(foreign::REDIS_PY)?);
    command.args(["-B", "-u"]).arg(foreign::root().join("tests/manual/main.py"));
    command.arg(args.subject.tested()).arg(foreign::peer(Peer::Redis70)?);
    command.env("NODE_PATH", foreign::node_clients()?.join("node_modules"));
    foreign::run(command.args(&args.pages))
}
