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
    /// Runs the pages with examples in Ruby, PHP or Java, including those examples.
    #[arg(long)]
    long: bool,
    /// The pages to run, such as `operate/backups` or `README`; all by default.
    pages: Vec<String>,
}

/// Checks the links and marks of all pages, and runs those that `args` names.
pub fn run(args: &Args) -> Result<()> {
    let mut command = Command::new(foreign::python(foreign::APPLICATIONS)?);
    command.args(["-B", "-u"]).arg(foreign::root().join("tests/manual/main.py"));
    command.arg(args.subject.tested()).arg(foreign::peer(Peer::Redis70)?);
    command.env("NODE_PATH", foreign::node_clients()?.join("node_modules"));
    if args.long {
        command.arg("--long").env("CLASSPATH", foreign::jedis()?.join("*"));
    }
    foreign::run(command.args(&args.pages))
}
