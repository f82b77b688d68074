//! `cargo xtask check cities`: examples/cities run for a bounded time on a server of its own. It knows nothing of what the
//! application does: it makes its Python, starts the server and stops it.

use std::process::Command;

use anyhow::Result;
use larder_checks::{Subject, servers};

use crate::foreign;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The length of each of the two phases.
    #[arg(long)]
    seconds: Option<f64>,
    /// The number of readers.
    #[arg(long)]
    readers: Option<u32>,
    /// Updates per second.
    #[arg(long)]
    updates: Option<f64>,
    /// The exponent of the Zipf distribution.
    #[arg(long)]
    exponent: Option<f64>,
}

/// Runs it; all arguments but `--subject` go to the application.
pub fn run(args: &Args) -> Result<()> {
    let mut application = Command::new(foreign::python(foreign::CITIES)?);
    let server = servers::start(&args.subject.tested(), &[])?;
    application.env("PYTHONPATH", foreign::root().join("clients/python"));
    application.arg(foreign::root().join("examples/cities/cities.py"));
    application.arg("--port").arg(server.port.to_string()).arg("--database");
    application.arg(foreign::root().join("target/cities/cities.sqlite"));
    application.args(args.seconds.map(|value| format!("--seconds={value}")));
    application.args(args.readers.map(|value| format!("--readers={value}")));
    application.args(args.updates.map(|value| format!("--updates={value}")));
    application.args(args.exponent.map(|value| format!("--exponent={value}")));
    foreign::run(&mut application)
}
