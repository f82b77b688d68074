//! `cargo xtask check semantic-cache`: runs examples/semantic-cache, with a real model, on a server of its own.

use std::process::Command;

use anyhow::Result;
use larder_checks::{Subject, servers};

use crate::foreign;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The largest cosine distance of a hit.
    #[arg(long)]
    threshold: Option<f64>,
    /// The seconds that the slow function takes.
    #[arg(long)]
    delay: Option<f64>,
}

/// Installs the example's packages, and runs it.
pub fn run(args: &Args) -> Result<()> {
    println!("Preparing Python. The first run installs PyTorch, which takes some minutes.");
    let mut example = Command::new(foreign::python(foreign::SEMANTIC_CACHE)?);
    let server = servers::start(&args.subject.tested(), &[])?;
    example.arg(foreign::root().join("examples/semantic-cache/semantic_cache.py"));
    example.args(args.threshold.map(|value| format!("--threshold={value}")));
    example.args(args.delay.map(|value| format!("--delay={value}")));
    foreign::run(example.arg("--port").arg(server.port.to_string()))
}
