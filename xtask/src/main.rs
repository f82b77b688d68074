//! Developer tasks of the workspace: `cargo xtask <task>`. What CI runs is what a developer runs.
//!
//! This program does not depend on the product, so it builds in seconds and can name missing tools before anything else
//! compiles. The checks that need the product's crates are a second program, `larder-checks`.

mod gate;
mod lint_scripts;
mod package;
mod setup;
mod targets;
mod tidy;

use std::process::Command;

use anyhow::{Result, bail};
use xtask::foreign;

const USAGE: &str = "\
cargo xtask check                                     format, lints, tidy and the unit tests: before each commit
cargo xtask ci [--keep-going] [STEP ...]              the gate, or some of its steps
cargo xtask long [--large] [STEP ...]                 every heavy suite, on a quiet machine
cargo xtask setup                                     fetches the peers, clients and tools that the tests use
cargo xtask tidy                                      heads, lengths, unsafe, crate edges, circles
cargo xtask lint-scripts                              ruff, mypy and eslint
cargo xtask package [--target TRIPLE | --program PATH]  a Debian package, an archive and the files of a container image, in target/package
cargo xtask targets [TARGET ...]                      does it compile for 64-bit Arm Linux and macOS?
";
/// The tasks of `larder-checks`.
const CHECKS: &str = include_str!("../checks/usage.txt");

fn main() -> Result<()> {
    let all: Vec<String> = std::env::args().skip(1).collect();
    let Some((task, args)) = all.split_first() else {
        print!("{USAGE}{CHECKS}");
        return Ok(());
    };
    match task.as_str() {
        "check" => gate::run(&gate::CHECK, args),
        "ci" => gate::run(&gate::CI, args),
        "long" => gate::run(&gate::LONG, args),
        "setup" => setup::run(),
        "tidy" => tidy::run(),
        "lint-scripts" => lint_scripts::run(),
        "package" => package::run(args),
        "targets" => targets::run(args),
        task if CHECKS.lines().any(|line| line.split(' ').nth(2) == Some(task)) => check(&all),
        task => bail!("unknown task {task}\n{USAGE}{CHECKS}"),
    }
}

/// Builds `larder-checks` and the program that it tests by default, and runs one of its tasks.
fn check(args: &[String]) -> Result<()> {
    // The gate's own command. With other packages, cargo would choose other features and compile the server again.
    let build = ["build", "--workspace", "--bins", "--examples"];
    foreign::run(Command::new("cargo").current_dir(foreign::root()).args(build))?;
    foreign::run(Command::new(foreign::built("debug/larder-checks")).args(args))
}
