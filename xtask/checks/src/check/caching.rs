//! `cargo xtask check caching`: the tests of the libraries in tests/libraries, and a crowd of 200 callers in Python, Node and Rust
//! that share one key.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use larder_checks::{Subject, servers};
use larder_testing::{Peer, Reply, Server};

use crate::foreign::{self, root};

const TTL_MS: u64 = 200;
/// No refresh begins before the last quarter of a TTL, of which jitter may take a tenth.
const LOAD_GAP_MIN_MS: u64 = TTL_MS * 9 / 10 * 3 / 4;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// How often the shared key expires.
    #[arg(long, default_value_t = 50)]
    expiries: u64,
    /// Also installs the packages, runs Django's own tests, and prints timings.
    #[arg(long)]
    long: bool,
    /// Runs only the tests whose names contain this word.
    #[arg(long, value_name = "WORD")]
    only: Option<String>,
}

/// Runs all of it; `--expiries N` is the length of each crowd's run.
pub fn run(args: &Args) -> Result<()> {
    let subject = args.subject.tested();
    let expiries = args.expiries;
    let pattern = if args.long { "*_*.py" } else { "test_*.py" };
    let mut tests = python(&["-m", "unittest", "discover", "--pattern", pattern])?;
    super::serve::offer_to(&mut tests, &subject)?;
    tests.env("VALKEY", foreign::peer(Peer::Valkey91)?);
    tests.env("RUST_WORKER", foreign::built("debug/examples/scenes"));
    if let Some(word) = &args.only {
        return foreign::run(tests.arg("-k").arg(word));
    }
    foreign::run(&mut tests)?;
    crowd(&servers::start(&subject, &[])?, 0, expiries)?;
    crowd(&servers::start(&subject, &[])?, 600_000, expiries)
}

fn python(args: &[&str]) -> Result<Command> {
    with_libraries(Command::new(foreign::python(foreign::APPLICATIONS)?), args)
}

fn with_libraries(mut command: Command, args: &[&str]) -> Result<Command> {
    command.current_dir(root().join("tests/libraries")).args(args);
    command.env("PYTHONPATH", root().join("clients/python"));
    command.env("NODE_PATH", foreign::node_clients()?.join("node_modules"));
    Ok(command)
}

fn crowd(server: &Server, stale_ms: u64, expiries: u64) -> Result<()> {
    let mut client = server.try_connect()?;
    client.try_ask(["CACHE.SET", "crowd:key", "0", "TTL", "1", "STALE", &stale_ms.to_string()])?;
    let numbers = [TTL_MS, stale_ms, expiries].map(|number| number.to_string());
    let mut programs = [
        Command::new(foreign::built("debug/examples/crowd")),
        python(&["crowd.py"])?,
        python(&["crowd.py"])?,
        with_libraries(Command::new("node"), &["crowd.mjs"])?,
    ];
    for program in &mut programs {
        program.arg(server.port.to_string()).args(&numbers);
    }
    std::thread::scope(|scope| {
        let start = |program| scope.spawn(move || foreign::run(program));
        let threads: Vec<_> = programs.iter_mut().map(start).collect();
        threads.into_iter().try_for_each(|thread| thread.join().ok().context("a panic")?)
    })?;

    let Reply::Array(began) = client.try_ask("LRANGE began 0 -1")? else {
        anyhow::bail!("LRANGE answers no array");
    };
    let began = began.into_iter().map(|time| time.text().parse::<u64>());
    let began = began.collect::<Result<Vec<_>, _>>()?;
    let gap =
        began.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).min().context("loads")?;
    ensure!(gap >= LOAD_GAP_MIN_MS, "two loads for one expiry, {gap} ms apart");
    let [loads, saved, waits, refused] =
        ["cache_loads", "cache_loads_saved", "cache_waits", "cache_refused_writes"]
            .map(|name| client.try_field::<u64>(name));
    let (waits, misses) = (waits?, client.try_field::<u64>("keyspace_misses")?);
    ensure!(refused? == 0, "a loaded value was refused");
    // A caller in any of the three languages waits only after it has found no value.
    ensure!(stale_ms == 0 || waits + misses == 0, "{waits} waits and {misses} misses with STALE");
    println!(
        "200 callers, STALE {stale_ms}: {} loads ({} outside Rust), at least {gap} ms apart; {} loads saved, {waits} waits",
        began.len(),
        loads?,
        saved?
    );
    Ok(())
}
