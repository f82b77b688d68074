//! `cargo xtask check languages`: the clients of PHP and Ruby, and the habits of those of .NET, Java and Go, on the files of
//! `larder init`. The scenes are in tests/clients/languages.

use std::process::Command;

use anyhow::Result;
use larder_checks::Subject;

use crate::foreign;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The number of planned failovers under a Sentinel client, with `forward-follow-primary` on and again with it off.
    #[arg(long, default_value_t = 5)]
    failovers: u32,
    /// The scenes to play; all by default.
    #[arg(value_parser = ["replays", "programs", "switches"])]
    scenes: Vec<String>,
}

/// Plays the named scenes, or all.
pub fn run(args: &Args) -> Result<()> {
    let mut script = Command::new("python3");
    script.arg("-B").arg(foreign::root().join("tests/clients/languages/main.py"));
    super::serve::offer_to(&mut script, &args.subject.tested())?;
    script.env("PYTHONPATH", foreign::root().join("tests/libraries")).args(&args.scenes);
    foreign::run(script.arg(format!("--failovers={}", args.failovers)))
}
