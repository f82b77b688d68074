//! The everyday gate, step by step; the first step that fails ends it.

use std::process::{Child, Command};
use std::sync::LazyLock;
use std::time::Instant;

use anyhow::{Context, Result, bail};

/// Steps: a title and a cargo command line.
const STEPS: &[(&str, &[&str])] = &[
    ("format", &["fmt", "--all", "--check"]),
    ("lints", &["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"]),
    ("tests", &["test", "--workspace"]),
    ("program", &["build", "--profile", "quick", "--package", "larder-cli"]),
];

static BEGUN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Says what comes next, and how long the gate has run.
fn begin(title: &str) {
    let seconds = BEGUN.elapsed().as_secs();
    println!("== {:>2}:{:02} {title}", seconds / 60, seconds % 60);
}

/// Runs everything.
pub fn run() -> Result<()> {
    for (title, args) in STEPS {
        begin(title);
        let mut cargo = Command::new("cargo");
        // Tests that compare with redis-server 7.0 fail without it; elsewhere they are skipped.
        cargo.args(*args).env("LARDER_TESTS_NEED_REDIS", "1");
        // The same random inputs each time: what fails here is the change. CONTRIBUTING.md says how to try others.
        cargo.env("PROPTEST_RNG_SEED", "1");
        let status = cargo.status().context("cargo does not start")?;
        if !status.success() {
            bail!("{title} failed");
        }
    }
    begin("tidy");
    crate::tidy::run()?;
    crate::lint_scripts::run()?;
    dependencies()?;
    let mut fuzz_targets = fuzz_targets()?;
    begin("conformance");
    let subject = ["--subject".to_owned(), "target/quick/larder".to_owned()];
    let tally = crate::check::conformance::run(&subject)?;
    println!("{} passed, {} failed", tally.passed, tally.failed);
    if tally.failed > 0 {
        bail!("Larder and redis-server differ");
    }
    begin("propagation");
    crate::check::propagation::run(&subject)?;
    begin("fuzz targets");
    if !fuzz_targets.wait()?.success() {
        bail!("a fuzz target does not build");
    }
    begin("differential");
    let short = ["--seconds", "45"].map(str::to_owned);
    if crate::check::differential::run(&[&subject[..], &short].concat())?.failures > 0 {
        bail!("Larder and redis-server differ");
    }
    let short = ["--seconds", "15", "--fields"].map(str::to_owned);
    if crate::check::differential::run(&[&subject[..], &short].concat())?.failures > 0 {
        bail!("Larder and redis-server 8 differ");
    }
    begin("TTLs of hash fields, beside Redis 8 and Valkey 9");
    crate::check::field_ttl::run(&subject)?;
    begin("whole slots, between Larder and Valkey 9");
    crate::check::slot_moves::run(&subject)?;
    begin("crashes");
    crate::check::crash_points::run(&["20000".to_owned()])?;
    let short = ["--rounds", "5"].map(str::to_owned);
    crate::check::crash::run(&[&subject[..], &short].concat())?;
    let short = ["--count", "25"].map(str::to_owned);
    crate::check::faults::run(&[&subject[..], &short].concat())?;
    begin("bad input");
    crate::check::bad_input::run(&subject)?;
    begin("clients");
    crate::check::clients::run(&subject)?;
    client_crate()?;
    begin("cities");
    let short = ["--seconds", "3"].map(str::to_owned);
    crate::check::cities::run(&[&subject[..], &short].concat())?;
    Ok(())
}

/// The client crate's caching once more: the tests before ran it against redis-server, where leases are scripts.
fn client_crate() -> Result<()> {
    begin("larder-client on Larder");
    let program = std::env::current_dir()?.join("target/quick/larder");
    let mut cargo = Command::new("cargo");
    // With the features of the whole workspace, as it is built already.
    cargo.args("test --workspace --test servers -- leases cache races".split(' '));
    if !cargo.env("SERVER", format!("{} server", program.display())).status()?.success() {
        bail!("larder-client fails on Larder");
    }
    Ok(())
}

/// Licences, sources and versions of what we depend on, as deny.toml allows them.
fn dependencies() -> Result<()> {
    begin("dependencies");
    let check = ["deny", "check", "licenses", "bans", "sources"];
    if !Command::new("cargo").args(check).status()?.success() {
        bail!("cargo-deny refuses a dependency, or is missing: cargo install --locked cargo-deny");
    }
    Ok(())
}

/// The fuzz targets must build. They need no nightly compiler, only a stable one that is told to allow itself
/// what libFuzzer's macro asks for; a check finds what rots, without the instrumented build. It goes on beside the next steps, which
/// leave a core half idle.
fn fuzz_targets() -> Result<Child> {
    let mut cargo = Command::new("cargo");
    cargo.env("RUSTC_BOOTSTRAP", "1").args([
        "check",
        "--quiet",
        "--manifest-path",
        "fuzz/Cargo.toml",
    ]);
    // A folder of its own: fuzz/target holds the instrumented build.
    cargo.args(["--target-dir", "target/fuzz"]).spawn().context("cargo does not start")
}
