//! `cargo xtask cities`: examples/cities run for a bounded time on a server of its own. It knows nothing of what the
//! application does: it makes its Python, starts the server and stops it.

use std::process::Command;

use anyhow::Result;

use crate::foreign;
use crate::process::Server;

/// Runs it; all arguments but `--subject` go to the application.
pub fn run(args: &[String]) -> Result<()> {
    let mut more = args.to_vec();
    if let Some(at) = more.iter().position(|word| word == "--subject") {
        more.drain(at..more.len().min(at + 2));
    }
    let mut application = Command::new(foreign::python(foreign::CITIES)?);
    let server = Server::start(&foreign::subject(args)?)?;
    application.arg(foreign::root().join("examples/cities/cities.py"));
    application.arg("--port").arg(server.port.to_string()).arg("--database");
    foreign::run(application.arg(foreign::root().join("target/cities/cities.sqlite")).args(&more))
}
