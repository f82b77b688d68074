//! `cargo xtask vectors` and `cargo xtask semantic-cache`: vector search with real embeddings. The work is done in Python,
//! where the models and faiss are. These tasks only install the packages and start the scripts.

use std::process::Command;

use anyhow::Result;

use crate::foreign;
use crate::process::Server;

/// Runs tests/search/measure.py. Without `--embeddings`, it first makes them if they are missing.
pub fn run(args: &[String]) -> Result<()> {
    let (python, scripts) =
        (foreign::python(foreign::VECTORS)?, foreign::root().join("tests/search"));
    let mut measure = Command::new(&python);
    measure.arg("-B").arg(scripts.join("measure.py")).args(without_subject(args));
    if !args.iter().any(|word| word == "--embeddings") {
        let folder = foreign::root().join("target/vectors");
        if !folder.join("embeddings.f32").exists() {
            foreign::run(Command::new(&python).arg(scripts.join("embed.py")).arg(&folder))?;
        }
        measure.arg("--embeddings").arg(folder);
    }
    foreign::run(measure.arg("--subject").arg(foreign::measured(args)?))
}

/// Runs examples/semantic-cache on a server of its own.
pub fn run_example(args: &[String]) -> Result<()> {
    println!("Preparing Python. The first run installs PyTorch, which takes some minutes.");
    let mut example = Command::new(foreign::python(foreign::SEMANTIC_CACHE)?);
    let server = Server::start(&foreign::subject(args)?)?;
    example.arg(foreign::root().join("examples/semantic-cache/semantic_cache.py"));
    foreign::run(example.arg("--port").arg(server.port.to_string()).args(without_subject(args)))
}

fn without_subject(args: &[String]) -> Vec<String> {
    let mut rest = args.to_vec();
    if let Some(at) = rest.iter().position(|word| word == "--subject") {
        rest.drain(at..rest.len().min(at + 2));
    }
    rest
}
