//! The commands that run Larder under AddressSanitizer. With `--cfg larder_asan`, the heap poisons what is freed, and the program
//! takes all other memory from the sanitizer's allocator instead of jemalloc.

use std::process::Command;

use anyhow::Result;

use crate::foreign::{self, built};

/// The server leaves its data to the operating system when it exits, so leaks are not reported.
const OPTIONS: (&str, &str) = ("ASAN_OPTIONS", "detect_leaks=0");

/// The unit tests of the crates with unsafe code. The conformance scripts cover the little that `commands`, `server` and `cli` have.
pub fn unit_tests() -> Result<Command> {
    cargo("test --lib --no-fail-fast -p larder-heap -p larder-store -p larder-net -p larder-vector")
}

pub fn build_program() -> Result<Command> {
    cargo("build --bin larder")
}

/// A report ends the server, which fails the script that caused it.
pub fn conformance() -> Result<Command> {
    let program = built(&format!("sanitizer/{}/debug/larder", foreign::host()?));
    let mut check = Command::new(built("debug/larder-checks"));
    check.args(["conformance", "--subject", &program]).envs([OPTIONS]);
    Ok(check)
}

fn cargo(line: &str) -> Result<Command> {
    let mut cargo = Command::new("cargo");
    // The stable compiler ships the sanitizer, but calls its option unstable.
    cargo.env("RUSTC_BOOTSTRAP", "1").env("RUSTFLAGS", "-Zsanitizer=address --cfg larder_asan");
    cargo.envs([OPTIONS]).args(line.split(' '));
    // With an explicit target, build scripts are not instrumented.
    cargo.args(["--target", &foreign::host()?, "--target-dir", &built("sanitizer")]);
    Ok(cargo)
}
