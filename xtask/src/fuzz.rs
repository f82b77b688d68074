//! `cargo xtask fuzz`: builds the fuzz targets with coverage instrumentation, and runs each for a few seconds. That shows
//! that a target still works, and finds shallow faults. It needs only the stable compiler and a C++ compiler.

use std::fs::{self, File};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::foreign::{self, built, root};

const SECONDS: u32 = 20;
/// The coverage counters that guide libFuzzer. Unlike a sanitizer, they need no unstable option.
const RUSTFLAGS: &str = "--cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares";

/// Runs the targets that `args` name, or all.
pub fn run(args: &[String]) -> Result<()> {
    let manifest = fs::read_to_string(root().join("fuzz/Cargo.toml"))?;
    let all = targets(&manifest);
    let (mut seconds, mut named, mut words) = (SECONDS, Vec::new(), args.iter());
    while let Some(word) = words.next() {
        if word == "--seconds" {
            // To libFuzzer, 0 means for ever.
            let number = words.next().and_then(|text| text.parse().ok()).filter(|it| *it > 0);
            seconds = number.context("--seconds needs a positive number")?;
        } else {
            ensure!(
                all.contains(&word.as_str()),
                "there is no target {word}; the targets are: {}",
                all.join(" ")
            );
            named.push(word.as_str());
        }
    }
    let chosen = if named.is_empty() { all } else { named };
    let (programs, mut failed) = (build(&chosen)?, Vec::new());
    for target in chosen {
        match fuzz(&programs, target, seconds) {
            Ok(summary) => println!("{target:<20} {summary}"),
            Err(error) => {
                println!("{target:<20} FAILED: {error:#}");
                failed.push(target);
            }
        }
    }
    ensure!(failed.is_empty(), "these fuzz targets failed: {}", failed.join(", "));
    Ok(())
}

fn targets(manifest: &str) -> Vec<&str> {
    manifest.split("[[bin]]\nname = \"").skip(1).filter_map(|rest| rest.split('"').next()).collect()
}

/// Returns the folder of the programs.
fn build(targets: &[&str]) -> Result<String> {
    let (host, folder) = (&foreign::host()?, built("fuzzing"));
    let mut cargo = Command::new("cargo");
    cargo.current_dir(root()).env("RUSTFLAGS", RUSTFLAGS);
    // For runs this short, compiling takes longer than fuzzing.
    cargo.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1").env("CARGO_PROFILE_RELEASE_LTO", "off");
    cargo.args(["build", "--release", "--manifest-path", "fuzz/Cargo.toml"]);
    // With an explicit target, build scripts are not instrumented.
    cargo.args(["--target", host, "--target-dir", &folder]);
    foreign::run(cargo.args(targets.iter().flat_map(|target| ["--bin", target])))?;
    Ok(format!("{folder}/{host}/release"))
}

/// Runs one target on the corpus that earlier runs have left, and returns libFuzzer's summary.
fn fuzz(programs: &str, target: &str, seconds: u32) -> Result<String> {
    let folder = built(&format!("fuzzing/runs/{target}"));
    fs::create_dir_all(format!("{folder}/corpus"))?;
    let path = format!("{folder}/log");
    let log = File::create(&path)?;
    let mut command = Command::new(format!("{programs}/{target}"));
    command.current_dir(&folder).stdout(log.try_clone()?).stderr(log);
    command.arg(format!("-max_total_time={seconds}"));
    command.args(["-timeout=60", "-len_control=0", "-max_len=400", "corpus"]);
    foreign::run(&mut command).with_context(|| format!("the log and the input are in {folder}"))?;
    let log = String::from_utf8_lossy(&fs::read(&path)?).into_owned();
    let summary = log.lines().rfind(|line| line.contains("DONE") && line.contains(" cov: "));
    Ok(summary.with_context(|| format!("{path} reports no coverage"))?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_source_file_is_a_target_that_runs() {
        let manifest = fs::read_to_string(root().join("fuzz/Cargo.toml")).unwrap();
        let all = targets(&manifest);
        for entry in fs::read_dir(root().join("fuzz/fuzz_targets")).unwrap() {
            if let Some(name) = entry.unwrap().file_name().to_str().unwrap().strip_suffix(".rs") {
                assert!(all.contains(&name), "fuzz/Cargo.toml lacks {name}");
            }
        }
    }
}
