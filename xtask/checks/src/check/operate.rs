//! The life of a cluster, with one `larder cluster` command for each job: create six nodes, grow to ten, shrink to six,
//! restart, change the password, back up, and restore into four shards. Clients check every reply meanwhile.

mod clients;
mod nodes;

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use larder_base::Rng;
use larder_testing::{Folder, Peer};

use crate::foreign;
use crate::process::Client;
use clients::{Load, Router};
use nodes::Nodes;

const OLD_PASSWORD: &str = "first secret";
const NEW_PASSWORD: &str = "second secret";

struct Options {
    subject: String,
    /// The programs of the nodes, in turn.
    programs: Vec<String>,
    rounds: u64,
    keys: usize,
    kills: bool,
    seed: u64,
}

/// Runs the commands of one round.
struct Tool<'a> {
    options: &'a Options,
    rng: Rng,
    password: &'static str,
}

/// Runs it.
pub fn run(args: &[String]) -> Result<()> {
    let options = options(args)?;
    for seed in (options.seed..).take(usize::try_from(options.rounds)?) {
        let mut tool = Tool { options: &options, rng: Rng::new(seed), password: OLD_PASSWORD };
        round(&mut tool).with_context(|| format!("with --seed {seed}"))?;
    }
    Ok(())
}

fn options(args: &[String]) -> Result<Options> {
    let subject = foreign::absolute(&foreign::subject(args)?)?;
    let programs = vec![subject.clone()];
    let mut options = Options { subject, programs, rounds: 1, keys: 50_000, kills: false, seed: 1 };
    let mut words = args.iter();
    while let Some(word) = words.next() {
        let mut value = || words.next().with_context(|| format!("{word} needs a value"));
        match word.as_str() {
            "--subject" => drop(value()?),
            "--rounds" => options.rounds = value()?.parse()?,
            "--keys" => options.keys = value()?.parse()?,
            "--seed" => options.seed = value()?.parse()?,
            "--kills" => options.kills = true,
            "--peer" => options.programs.push(foreign::absolute(value()?)?),
            "--mixed" => options.programs.push(foreign::peer(Peer::Valkey91)?),
            _ => bail!("unknown option {word}"),
        }
    }
    Ok(options)
}

fn round(tool: &mut Tool<'_>) -> Result<()> {
    let folder = Folder::new("operate");
    let nodes = Nodes::start(&folder, &tool.options.programs, 10, OLD_PASSWORD)?;
    tool.run(&format!("create {} --replicas 1", nodes.addresses(0..6)))?;
    tool.require_healthy(&nodes.addresses(0..1), "6 nodes, 3 shards")?;
    let mut router = Router::new(nodes.port(0)?, OLD_PASSWORD)?;
    clients::fill(&mut router, tool.options.keys)?;

    let (load, ends) = (Load::new(OLD_PASSWORD), AtomicBool::new(false));
    let first = nodes.port(0)?;
    let (seed, before) = std::thread::scope(|scope| {
        let supervisor = scope.spawn(|| nodes.supervise(&ends));
        let checker = scope.spawn(|| load.run(first, &ends).with_context(|| log_tail(&folder)));
        let operated = operate(tool, &nodes, &load, &folder);
        ends.store(true, Ordering::Release);
        checker.join().map_err(|_| anyhow!("the client panicked"))??;
        let restarts = supervisor.join().map_err(|_| anyhow!("the supervisor panicked"))??;
        let operated = operated?;
        // A kill after the last restart leaves no trace of the first run, so the second may restart all nodes again.
        ensure!(
            restarts == 6 || (tool.options.kills && restarts == 12),
            "{restarts} restarts of six nodes"
        );
        Ok(operated)
    })?;
    let after = load.counters();
    clients::verify(&mut Router::new(seed, NEW_PASSWORD)?, tool.options.keys, &after, &after)?;
    drop(nodes);

    let target =
        Nodes::start(&folder, std::slice::from_ref(&tool.options.subject), 4, NEW_PASSWORD)?;
    tool.run(&format!("create {} --replicas 0", target.addresses(0..4)))?;
    tool.run(&format!("restore {} {}", target.addresses(0..1), folder.path("backup").display()))?;
    clients::verify(
        &mut Router::new(target.port(0)?, NEW_PASSWORD)?,
        tool.options.keys,
        &before,
        &after,
    )?;
    println!("{} writes, none lost, and no error for the client", after.iter().sum::<i64>());
    Ok(())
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
    nodes: &Nodes,
    load: &Load,
    folder: &Folder,
) -> Result<(u16, Vec<i64>)> {
    let first = nodes.addresses(0..1);
    tool.run(&format!("add {first} {}", nodes.addresses(6..10)))?;
    tool.require_healthy(&first, "10 nodes, 5 shards")?;

    // Any two nodes of each zone stay, whatever their roles are.
    let (mut kept, mut old) = (Vec::new(), Vec::new());
    for zone in 0..nodes::ZONES {
        let mut members: Vec<usize> = (zone..10).step_by(nodes::ZONES).collect();
        while members.len() > 2 {
            old.push(members.remove(tool.rng.below_usize(members.len())));
        }
        kept.extend(members);
    }
    tool.run(&format!("remove {first} {}", nodes.addresses(old)))?;
    let port = nodes.port(*kept.first().context("a node")?)?;
    let seed = format!("localhost:{port}");
    tool.require_healthy(&seed, "6 nodes, 3 shards")?;

    tool.run(&format!("restart {seed}"))?;
    tool.require_healthy(&seed, "6 nodes, 3 shards")?;

    tool.run(&format!("rotate-password {seed}"))?;
    tool.password = NEW_PASSWORD;
    load.set_password(NEW_PASSWORD);
    for node in kept {
        let refused = Client::connect(nodes.port(node)?)?.expect(&["AUTH", OLD_PASSWORD]).is_err();
        ensure!(refused, "node {node} accepts the old password");
        ensure!(
            !nodes.configuration(node)?.contains(OLD_PASSWORD),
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
        let mut command = Command::new(&self.options.subject);
        command.arg("cluster").args(line.split(' ')).stdin(Stdio::null());
        command.env("LARDER_PASSWORD", self.password).env("LARDER_NEW_PASSWORD", NEW_PASSWORD);
        command
    }

    fn run(&mut self, line: &str) -> Result<()> {
        let (begun, name) = (Instant::now(), line.split(' ').next().unwrap_or_default());
        let killed = if self.options.kills { self.run_and_kill(line)? } else { None };
        if killed.is_some() || !self.options.kills {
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
        let is_fine = output.status.success()
            || (self.options.programs.len() > 1 && output.status.code() == Some(1));
        ensure!(is_fine && text.contains(size), "not a healthy cluster of {size}:\n{text}");
        Ok(())
    }
}
