//! `cargo xtask check clients`: real clients, as their registries carry them, drive a server: redis-cli, redis-benchmark,
//! redis-py with and without hiredis, ioredis, node-redis, redis-rs; some of them a cluster, or over TLS, too; and frameworks
//! for jobs and locks that stand on such clients. The scripts lie in tests/clients; this starts a server for each.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use larder_checks::{Subject, servers};
use larder_testing::{Peer, Server};

use crate::foreign::{self, Environment, HIREDIS, JOBS, REDIS_PY, root};

mod cluster;
mod forwarding;
mod search;
mod sentinel;
mod tls;
mod valkey_search;

type Check = fn(&Server) -> Result<String>;
/// A check with the server that it needs.
type Run<'s> = Box<dyn Fn() -> Result<String> + 's>;

const CHECKS: &[(&str, Check)] = &[
    ("redis-cli", redis_cli),
    ("redis-benchmark", redis_benchmark),
    ("redis-py", |server| python(server, REDIS_PY, "redis_py.py")),
    ("hiredis", |server| python(server, HIREDIS, "redis_py.py")),
    ("ioredis", |server| node(server, "ioredis.mjs")),
    ("node-redis", |server| node(server, "node_redis.mjs")),
    ("redis-rs", redis_rs),
    ("redis-py-lock", |server| python(server, REDIS_PY, "redis_py_lock.py")),
    ("redlock", |server| node(server, "redlock.mjs")),
    ("bullmq", |server| node(server, "bullmq.mjs")),
    ("celery", |server| python(server, JOBS, "celery_jobs.py")),
    ("rq", |server| python(server, JOBS, "rq_jobs.py")),
];

/// Those that run only when they are named.
const NAMED_ONLY: &[(&str, Check)] = &[
    // It wants Debian's ruby-sidekiq, for which the gate would install all of Ruby; and it may take 20 seconds, since
    // Sidekiq waits for up to five at random before it looks for delayed jobs.
    ("sidekiq", sidekiq),
];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The clients to run, or the groups `forwarding`, `search` and `valkey-search`; by default those of the gate.
    #[arg(value_parser = names())]
    clients: Vec<String>,
}

/// Runs all that need no name, or those that are named.
pub fn run(args: &Args) -> Result<()> {
    let subject = args.subject.tested();
    let plain = |check: Check| check(&servers::start(&subject, &[])?);
    let mut all: Vec<(&str, Run<'_>)> = Vec::new();
    for (name, check) in CHECKS.iter().chain(NAMED_ONLY) {
        all.push((name, Box::new(move || plain(*check))));
    }
    for (name, check) in tls::CHECKS {
        all.push((name, Box::new(|| tls::run(&subject, *check))));
    }
    for (name, event, check) in cluster::CHECKS {
        all.push((name, Box::new(|| cluster::run(&subject, *event, *check))));
    }
    for (name, setting, check) in forwarding::CHECKS {
        all.push((name, Box::new(|| setting(&subject, *check))));
    }
    for (name, setting) in search::CHECKS.iter().chain(valkey_search::CHECKS) {
        all.push((name, Box::new(|| setting(&subject))));
    }
    let is_search = |name: &str| search::CHECKS.iter().any(|(other, _)| *other == name);
    let is_valkey = |name: &str| valkey_search::CHECKS.iter().any(|(other, _)| *other == name);
    let is_forwarded = |name: &str| forwarding::CHECKS.iter().any(|(other, ..)| *other == name);
    let named = |name: &str| {
        args.clients.iter().any(|arg| {
            arg == name
                || arg == "forwarding" && is_forwarded(name)
                || arg == "search" && is_search(name)
                || arg == "valkey-search" && is_valkey(name)
        })
    };
    let some = all.iter().any(|(name, _)| named(name));
    let needs_name = |name: &str| {
        NAMED_ONLY.iter().any(|(only, _)| *only == name)
            || is_forwarded(name)
            || is_search(name)
            || is_valkey(name)
    };
    let mut failed = 0;
    for (name, check) in all {
        if !(named(name) || !some && !needs_name(name)) {
            continue;
        }
        let begin = Instant::now();
        match check() {
            Ok(said) => println!("{name:<16} {:>5.1} s  {said}", begin.elapsed().as_secs_f64()),
            Err(error) => {
                failed += 1;
                println!("{name:<16} FAILED: {error:#}");
            }
        }
    }
    if failed > 0 {
        bail!("{failed} clients do not work");
    }
    Ok(())
}

fn names() -> Vec<&'static str> {
    let mut names = vec!["forwarding", "search", "valkey-search"];
    names.extend(CHECKS.iter().chain(NAMED_ONLY).map(|row| row.0));
    names.extend(tls::CHECKS.iter().map(|row| row.0));
    names.extend(cluster::CHECKS.iter().map(|row| row.0));
    names.extend(forwarding::CHECKS.iter().map(|row| row.0));
    names.extend(search::CHECKS.iter().chain(valkey_search::CHECKS).map(|row| row.0));
    names
}

/// Runs a program to its end; its output, which must come with success.
fn output(command: &mut Command, input: &[u8]) -> Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("{name} does not start"))?;
    child.stdin.take().context("no input")?.write_all(input)?;
    let output = child.wait_with_output()?;
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        bail!("{name}: {}\n{said}{}", output.status, String::from_utf8_lossy(&output.stderr));
    }
    Ok(said)
}

fn cli(server: &Server, line: &str, input: &[u8]) -> Result<String> {
    let mut command = Command::new(Peer::Redis70.tool("redis-cli"));
    command.args(["-p", &server.port.to_string()]).args(line.split(' '));
    output(&mut command, input)
}

/// The modes of redis-cli that talk to a server in ways of their own.
fn redis_cli(server: &Server) -> Result<String> {
    const STEPS: &[(&str, &str, &str)] = &[
        ("set key value", "", "OK\n"),
        ("-3 hset h a 1 b 2", "", "2\n"),
        ("-3 hgetall h", "", "a 1\nb 2\n"),
        ("--json -3 hgetall h", "", "{\"a\":\"1\",\"b\":\"2\"}\n"),
        ("--csv lrange missing 0 -1", "", "\n"),
        ("-x set from-input", "text", "OK\n"),
        ("get from-input", "", "text\n"),
        ("-n 3 set other 1", "", "OK\n"),
        ("-n 3 dbsize", "", "1\n"),
        ("-e lpush key 1", "", ""),
        ("-r 3 -i 0 incr counter", "", "1\n2\n3\n"),
    ];
    let mut done = 0;
    for (line, input, wanted) in STEPS {
        let found = cli(server, line, input.as_bytes());
        match (*line, found) {
            ("-e lpush key 1", Err(error)) if error.to_string().contains("WRONGTYPE") => {}
            (_, Ok(said)) if said == *wanted => {}
            (_, other) => bail!("redis-cli {line}: {other:?} instead of {wanted:?}"),
        }
        done += 1;
    }
    // A million commands would do; a hundred thousand tell the same.
    let mut requests = Vec::new();
    for n in 0..100_000 {
        larder_protocol::encode_command(&mut requests, &["SET", &format!("key:{n}"), "x"]);
    }
    let long: &[(&str, &[u8], &str)] = &[
        ("--pipe", &requests, "errors: 0, replies: 100000"),
        ("--scan --pattern key:9999?", b"", "key:99999\n"),
        ("--bigkeys", b"", "Sampled 100004 keys in the keyspace!"),
        ("--memkeys --memkeys-samples 0", b"", "Sampled 100004 keys in the keyspace!"),
        ("info", b"", "redis_version:"),
        ("command docs get", b"", "summary"),
        ("command", b"", "zadd"),
        ("client list", b"", "cmd=client|list"),
    ];
    for (line, input, part) in long {
        let said = cli(server, line, input)?;
        if !said.contains(part) {
            bail!("redis-cli {line}: no {part:?} in {:?}", said.get(..500).unwrap_or(&said));
        }
        done += 1;
    }
    cli(server, "config set maxmemory-policy allkeys-lfu", b"")?;
    let said = cli(server, "--hotkeys", b"")?;
    if !said.contains("Sampled 100004 keys in the keyspace!") {
        bail!("redis-cli --hotkeys: {said}");
    }
    Ok(format!("{} uses", done + 1))
}

/// All tests of redis-benchmark that run by default, once plain and once pipelined with threads.
fn redis_benchmark(server: &Server) -> Result<String> {
    const TESTS: &[&str] = &[
        "PING_INLINE",
        "PING_MBULK",
        "SET",
        "GET",
        "INCR",
        "LPUSH",
        "RPUSH",
        "LPOP",
        "RPOP",
        "SADD",
        "HSET",
        "SPOP",
        "ZADD",
        "ZPOPMIN",
        "LPUSH (needed to benchmark LRANGE)",
        "LRANGE_100 (first 100 elements)",
        "LRANGE_300 (first 300 elements)",
        "LRANGE_500 (first 500 elements)",
        "LRANGE_600 (first 600 elements)",
        "MSET (10 keys)",
    ];
    let port = server.port.to_string();
    for line in ["-n 2000", "-n 20000 -P 16 -r 100000 --threads 2"] {
        let mut command = Command::new(Peer::Redis70.tool("redis-benchmark"));
        let said = output(command.args(["-p", &port, "-q"]).args(line.split(' ')), b"")?;
        // Lines of progress end in a carriage return: the last one stays.
        let lines: Vec<&str> = said.lines().filter_map(|line| line.rsplit('\r').next()).collect();
        for test in TESTS {
            let wanted = format!("{test}: ");
            if !lines
                .iter()
                .any(|line| line.starts_with(&wanted) && line.contains("requests per second"))
            {
                bail!("redis-benchmark {line}: no result of {test} in\n{said}");
            }
        }
        if said.contains("Error") || said.contains("WARNING") {
            bail!("redis-benchmark {line}:\n{said}");
        }
    }
    Ok(format!("{} default tests, plain and pipelined", TESTS.len()))
}

fn python(server: &Server, packages: Environment, script: &str) -> Result<String> {
    last_line(python_command(packages, script)?.arg(server.port.to_string()))
}

/// One of the scripts, with its packages.
fn python_command(packages: Environment, script: &str) -> Result<Command> {
    let folder = root().join("tests/clients/python");
    let mut command = Command::new(foreign::python(packages)?);
    command.arg(folder.join(script));
    Ok(command)
}

fn sidekiq(server: &Server) -> Result<String> {
    let script = root().join("tests/clients/ruby/sidekiq.rb");
    last_line(Command::new("ruby").arg(script).arg(server.port.to_string()))
}

fn node(server: &Server, script: &str) -> Result<String> {
    let folder = foreign::node_clients()?;
    last_line(Command::new("node").arg(folder.join(script)).arg(server.port.to_string()))
}

fn redis_rs(server: &Server) -> Result<String> {
    last_line(redis_rs_program("client-check")?.arg(server.port.to_string()))
}

/// One of the programs with redis-rs; the arguments are its own.
fn redis_rs_program(name: &str) -> Result<Command> {
    Ok(Command::new(foreign::redis_rs()?.join(name)))
}

fn last_line(command: &mut Command) -> Result<String> {
    let said = output(command, b"")?;
    Ok(said.trim_end().lines().last().unwrap_or("nothing said").to_owned())
}
