//! Developer tasks of the workspace: `cargo xtask <task>`. What CI runs is what a developer runs.
//!
//! This program does not depend on the product, so it builds in seconds and can name missing tools before anything else
//! compiles. The checks and the measurements need the product's crates, and are programs of their own.

mod fuzz;
mod gate;
mod lint_scripts;
mod package;
mod races;
mod sanitizer;
mod setup;
mod site;
mod targets;
mod tidy;

use std::process::Command;

use anyhow::{Result, bail};
use xtask::foreign;

const USAGE: &str = "\
cargo xtask check                                     format, lints, tidy and the unit tests: before each commit
cargo xtask ci [--list] [--without] [STEP ...]        the gate, some of its steps, or all but those; --list shows their times
cargo xtask long [--list] [--large] [STEP ...]        every heavy suite, on a quiet machine; it resumes unless it gets --again
cargo xtask ci --since REV, or long --since REV       only the steps that cover a file which has changed since that commit
cargo xtask races [--rounds N] [TEST ...]             repeats tests of the program under load and with delays
cargo xtask check NAME [OPTIONS]                      one check of the real program; `check --help` lists them
cargo xtask together [sweep|memory|swarm] [OPTIONS]   all features in combination
cargo xtask measure NAME [OPTIONS]                    one measurement; `measure --help` lists them
cargo xtask fuzz [--seconds T] [TARGET ...]           runs each fuzz target briefly
cargo xtask setup                                     fetches the peers, clients and tools that the tests use
cargo xtask tidy                                      heads, lengths, unsafe, crate edges, circles
cargo xtask lint-scripts                              ruff, mypy and eslint
cargo xtask site                                      the manual as a site with search, in target/site; draws its charts and checks its links
cargo xtask package [--target ARCH | --program PATH]  Debian packages, an archive and the files of the container images, in target/package
cargo xtask images [--target ARCH | --program PATH]   only the files of the images; the Dockerfile runs this
cargo xtask release [OPTIONS]                         every file of a release, in target/publish; `release --help` lists the options
cargo xtask targets [TARGET ...]                      does it compile for 64-bit Arm Linux and macOS?
";

fn main() -> Result<()> {
    let all: Vec<String> = std::env::args().skip(1).collect();
    let Some((task, args)) = all.split_first() else {
        print!("{USAGE}");
        return Ok(());
    };
    match task.as_str() {
        "help" | "--help" | "-h" => {
            print!("{USAGE}");
            Ok(())
        }
        "check" if args.iter().all(|arg| arg == gate::LIST) => gate::run(&gate::CHECK, args),
        "check" => check(args),
        "together" => check(&all),
        "measure" => measure(args),
        "races" => races::run(args),
        "fuzz" => fuzz::run(args),
        "setup" | "site" | "tidy" | "lint-scripts" if !args.is_empty() => {
            bail!("{task} takes no arguments")
        }
        "ci" => gate::run(&gate::CI, args),
        "long" => gate::run(&gate::LONG, args),
        "setup" => setup::run(),
        "site" => site::run(),
        "tidy" => tidy::run(),
        "lint-scripts" => lint_scripts::run(),
        "package" => package::run(args),
        "images" => package::run_images(args),
        "release" => package::release::run(args),
        "targets" => targets::run(args),

        task => bail!("unknown task {task}\n{USAGE}"),
    }
}

/// Builds `larder-checks` and the program that it tests by default, and runs one of its tasks.
fn check(args: &[String]) -> Result<()> {
    // The gate's own command. With other packages, cargo would choose other features and compile the server again.
    let build = ["build", "--workspace", "--exclude", "larder-measure", "--bins", "--examples"];
    foreign::run(Command::new("cargo").current_dir(foreign::root()).args(build))?;
    foreign::run(Command::new(foreign::built("debug/larder-checks")).args(args))
}

/// Builds `larder-measure`, and runs one of its tasks.
fn measure(args: &[String]) -> Result<()> {
    foreign::build_measurements()?;
    foreign::run(Command::new(foreign::built("debug/larder-measure")).args(args))
}
