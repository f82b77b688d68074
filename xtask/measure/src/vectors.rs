//! `cargo xtask measure vectors`: vector search with real embeddings. The work is done in Python,
//! where the models and faiss are. This task only installs the packages and starts the scripts.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use larder_checks::Subject;

use crate::foreign;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// A folder with the output of tests/search/embed.py, which otherwise runs once.
    #[arg(long)]
    embeddings: Option<PathBuf>,
    /// The number of vectors.
    #[arg(long)]
    count: Option<u64>,
    /// The number of queries.
    #[arg(long)]
    queries: Option<u64>,
    /// How often all vectors are replaced.
    #[arg(long)]
    turnovers: Option<u64>,
    /// The parts of tests/search/measure.py to run; all by default.
    parts: Vec<String>,
}

/// Runs tests/search/measure.py. Without `--embeddings`, it first makes them if they are missing.
pub fn run(args: &Args) -> Result<()> {
    let (python, scripts) =
        (foreign::python(foreign::VECTORS)?, foreign::root().join("tests/search"));
    let mut measure = Command::new(&python);
    measure.arg("-B").arg(scripts.join("measure.py")).args(&args.parts);
    for (name, value) in
        [("count", args.count), ("queries", args.queries), ("turnovers", args.turnovers)]
    {
        measure.args(value.map(|value| format!("--{name}={value}")));
    }
    if let Some(folder) = &args.embeddings {
        measure.arg("--embeddings").arg(folder);
    } else {
        let folder = foreign::root().join("target/vectors");
        if !folder.join("embeddings.f32").exists() {
            foreign::run(Command::new(&python).arg(scripts.join("embed.py")).arg(&folder))?;
        }
        measure.arg("--embeddings").arg(folder);
    }
    foreign::run(measure.arg("--subject").arg(args.subject.measured()?))
}
