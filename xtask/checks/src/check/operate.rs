//! The life of a cluster, with one `larder cluster` command for each job: create six nodes, grow to ten, shrink to six,
//! restart, change the password, back up, and restore into four shards. Clients check every reply meanwhile.

mod clients;

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use larder_base::Rng;
use larder_checks::Subject;
use larder_testing::{Client, Folder, Peer, Server, Setup, free_port};

use crate::foreign;
use clients::{Load, Router};

/// Node `n` is in zone `n % ZONES`.
const ZONES: usize = 3;
const OLD_PASSWORD: &str = "first secret";
const NEW_PASSWORD: &str = "second secret";

/// Runs the commands of one round.
struct Tool<'a> {
    args: &'a Args,
    /// The programs of the nodes, in turn. The first is also the tool.
    programs: &'a [String],
    rng: Rng,
    password: &'static str,
}

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The number of clusters, each with the next seed.
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// The number of keys.
    #[arg(long, default_value_t = 50_000)]
    keys: usize,
    /// Kill each command once, and run it again.
    #[arg(long)]
    kills: bool,
    /// The seed of the random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Make every other node a Valkey.
    #[arg(long)]
    mixed: bool,
    /// A further program for the nodes.
    #[arg(long, value_name = "PROGRAM", value_parser = foreign::absolute)]
    peer: Vec<String>,
}

/// Runs it.
pub fn run(args: &Args) -> Result<()> {
    let mut programs = [&[args.subject.tested()], &args.peer[..]].concat();
    if args.mixed {
        programs.push(foreign::peer(Peer::Valkey91)?);
    }
    for seed in (args.seed..).take(args.rounds) {
        let mut tool =
            Tool { args, programs: &programs, rng: Rng::new(seed), password: OLD_PASSWORD };
        round(&mut tool).with_context(|| format!("with --seed {seed}"))?;
    }
    Ok(())
}

fn round(tool: &mut Tool<'_>) -> Result<()> {
    let folder = Folder::new("operate");
    let (mut nodes, ports) = start_nodes(&folder, tool.programs, 10, OLD_PASSWORD)?;
    tool.run(&format!("create {} --replicas 1 --no-keepers", addresses(&ports, 0..6)))?;
    tool.require_healthy(&addresses(&ports, 0..1), "6 nodes, 3 shards")?;
    let mut router = Router::new(ports[0], OLD_PASSWORD)?;
    clients::fill(&mut router, tool.args.keys)?;

    let (load, ends) = (Load::new(OLD_PASSWORD), AtomicBool::new(false));
    let first = ports[0];
    let (seed, before) = std::thread::scope(|scope| {
        let supervisor = scope.spawn(|| supervise(&mut nodes, &ends));
        let checker = scope.spawn(|| load.run(first, &ends).with_context(|| log_tail(&folder)));
        let operated = operate(tool, &ports, &load, &folder);
        ends.store(true, Ordering::Release);
        checker.join().map_err(|_| anyhow!("the client panicked"))??;
        let restarts = supervisor.join().map_err(|_| anyhow!("the supervisor panicked"))??;
        let operated = operated?;
        // A kill after the last restart leaves no trace of the first run, so the second may restart all nodes again.
        ensure!(
            restarts == 6 || (tool.args.kills && restarts == 12),
            "{restarts} restarts of six nodes"
        );
        Ok(operated)
    })?;
    let after = load.counters();
    clients::verify(&mut Router::new(seed, NEW_PASSWORD)?, tool.args.keys, &after, &after)?;
    drop(nodes);

    let (_target, ports) = start_nodes(&folder, &tool.programs[..1], 4, NEW_PASSWORD)?;
    tool.run(&format!("create {} --replicas 0", addresses(&ports, 0..4)))?;
    tool.run(&format!("restore {} {}", addresses(&ports, 0..1), folder.path("backup").display()))?;
    clients::verify(&mut Router::new(ports[0], NEW_PASSWORD)?, tool.args.keys, &before, &after)?;
    println!("{} writes, none lost, and no error for the client", after.iter().sum::<i64>());
    Ok(())
}

/// Starts empty cluster nodes with configuration files and one log. The programs take turns. Also returns the ports.
fn start_nodes(
    folder: &Folder,
    programs: &[String],
    count: usize,
    password: &str,
) -> Result<(Vec<Server>, Vec<u16>)> {
    let common = format!("cluster-node-timeout 5000\nlogfile {:?}", folder.path("log"));
    let start = |(number, program): (usize, &String)| {
        let mut setup = Setup::new(program).cluster_enabled().password(password).config(&common);
        if !program.ends_with("redis-server") {
            setup = setup.config(&format!("availability-zone zone-{}", number % ZONES));
        }
        let port = free_port();
        Ok((setup.port(port).dir(folder.path(&port.to_string())).try_start()?, port))
    };
    (0..count).zip(programs.iter().cycle()).map(start).collect()
}

/// Starts the nodes again that exit, as a service manager would. Returns the number of restarts.
fn supervise(nodes: &mut [Server], ends: &AtomicBool) -> Result<usize> {
    let mut restarts = 0;
    while !ends.load(Ordering::Acquire) {
        for node in nodes.iter_mut() {
            if node.child.try_wait()?.is_some() {
                node.start_again()?;
                restarts += 1;
            }
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(restarts)
}

fn addresses(ports: &[u16], nodes: impl IntoIterator<Item = usize>) -> String {
    nodes.into_iter().map(|node| format!("127.0.0.1:{}", ports[node])).collect::<Vec<_>>().join(" ")
}

/// The last lines that the nodes have logged.
fn log_tail(folder: &Folder) -> String {
    let log = std::fs::read_to_string(folder.path("log")).unwrap_or_default();
    let lines: Vec<&str> = log.lines().collect();
    let tail = lines.get(lines.len().saturating_sub(40)..).unwrap_or_default();
    format!("the client failed after:\n{}", tail.join("\n"))
}

/// Returns the port of a remaining node, and the counters before the backup.
fn operate(
    tool: &mut Tool<'_>,
    ports: &[u16],
    load: &Load,
    folder: &Folder,
) -> Result<(u16, Vec<i64>)> {
    let first = addresses(ports, 0..1);
    tool.run(&format!("add {first} {}", addresses(ports, 6..10)))?;
    tool.require_healthy(&first, "10 nodes, 5 shards")?;

    // Any two nodes of each zone stay, whatever their roles are.
    let (mut kept, mut old) = (Vec::new(), Vec::new());
    for zone in 0..ZONES {
        let mut members: Vec<usize> = (zone..10).step_by(ZONES).collect();
        while members.len() > 2 {
            old.push(members.remove(tool.rng.below_usize(members.len())));
        }
        kept.extend(members);
    }
    tool.run(&format!("remove {first} {}", addresses(ports, old)))?;
    let port = ports[kept[0]];
    let seed = format!("localhost:{port}");
    tool.require_healthy(&seed, "6 nodes, 3 shards")?;

    tool.run(&format!("restart {seed}"))?;
    tool.require_healthy(&seed, "6 nodes, 3 shards")?;

    tool.run(&format!("rotate-password {seed}"))?;
    tool.password = NEW_PASSWORD;
    load.set_password(NEW_PASSWORD);
    for node in kept {
        let reply = Client::try_to(ports[node])?.try_ask_any(["AUTH", OLD_PASSWORD])?;
        ensure!(reply.is_error("WRONGPASS"), "node {node} answers the old password with {reply}");
        // Among other servers the tool rewrites the configuration files, and otherwise it changes the settings.
        let is_mixed = tool.programs.iter().any(|program| program.ends_with("-server"));
        let file = if is_mixed { "server.conf" } else { "settings.larder" };
        let saved = std::fs::read(folder.path(&format!("{}/{file}", ports[node])))?;
        ensure!(
            !String::from_utf8_lossy(&saved).contains(OLD_PASSWORD),
            "node {node} has saved the old password"
        );
    }
    tool.require_healthy(&seed, "6 nodes, 3 shards")?;

    let before = load.counters();
    tool.run(&format!("backup {seed} {}", folder.path("backup").display()))?;
    Ok((port, before))
}

impl Tool<'_> {
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.programs[0]);
        command.arg("cluster").args(line.split(' ')).stdin(Stdio::null());
        command.env("LARDER_PASSWORD", self.password).env("LARDER_NEW_PASSWORD", NEW_PASSWORD);
        command
    }

    fn run(&mut self, line: &str) -> Result<()> {
        let (begun, name) = (Instant::now(), line.split(' ').next().unwrap_or_default());
        let killed = if self.args.kills { self.run_and_kill(line)? } else { None };
        if killed.is_some() || !self.args.kills {
            let output = self.command(line).arg("--yes").output()?;
            let [out, error] =
                [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
            ensure!(output.status.success(), "{line} (killed at {killed:?}):\n{out}{error}");
        }
        let killed = killed.map(|step| format!(", killed at {step}")).unwrap_or_default();
        println!("{name}: {:.1} s{killed}", begun.elapsed().as_secs_f64());
        Ok(())
    }

    /// Kills the command a random time after a random one of its steps has begun. Returns that step, unless the command
    /// succeeded before the kill.
    fn run_and_kill(&mut self, line: &str) -> Result<Option<String>> {
        let mut child = self.command(line).arg("--yes").stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("a pipe")?).lines();
        let (choice, scale) = (self.rng.below_usize(1 << 16), self.rng.below(19));
        let is_chosen = |line: &String| {
            let numbers =
                line.strip_prefix('[').and_then(|it| it.split(']').next()?.split_once('/'));
            let numbers =
                numbers.and_then(|(step, of)| Some((step.parse().ok()?, of.parse().ok()?)));
            numbers.is_some_and(|(step, of): (usize, usize)| step == choice % of + 1)
        };
        let step = lines.by_ref().map_while(Result::ok).find(is_chosen);
        // Steps take from microseconds to seconds.
        std::thread::sleep(Duration::from_micros(self.rng.below(1 << scale)));
        if step.is_some() {
            child.kill()?;
        }
        let status = child.wait()?;
        ensure!(status.code().is_none_or(|code| code == 0), "{line}: {status}");
        Ok(step.filter(|_| !status.success()))
    }

    fn require_healthy(&self, seed: &str, size: &str) -> Result<()> {
        let output = self.command(&format!("status {seed}")).output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        // Other servers may have no zones, and the planner then cannot keep the rest apart.
        let is_fine =
            output.status.success() || (self.programs.len() > 1 && output.status.code() == Some(1));
        ensure!(is_fine && text.contains(size), "not a healthy cluster of {size}:\n{text}");
        Ok(())
    }
}
