//! One program with a client library, and the audit of what it reports.
//!
//! Its arguments are a name, the route, a pause in milliseconds, and the ports. It has one connection for each of four jobs,
//! named `NAME:JOB`, repeats no request itself, and prints these lines:
//!
//! | Line | Meaning |
//! |---|---|
//! | `count KEY FIELD RESULT` | It has incremented a new field of a hash. The result is `ok` or an error. |
//! | `pop N` | BLPOP has taken a number from `{NAME}jobs`. |
//! | `subscribe N` | A number has arrived on the channel `NAME`. |
//! | `cache N` | It has read the key `NAME`, through the library's own cache if there is one. |
//! | `error JOB TEXT` | The library has raised an error. |

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::ops::{Range, RangeInclusive};
use std::process::Command;

use anyhow::{Result, bail, ensure};
use larder_base::Slot;
use larder_checks::servers::eventually;
use larder_testing::{Client, Server, free_port};

use crate::foreign::{self, root};
use crate::stage::shared::{HOME, Port};
use crate::stage::world::World;

pub const LIBRARIES: [&str; 4] = ["redis-py", "ioredis", "node-redis", "redis-rb"];
/// The increments of one round, which are under way together.
const ROUND: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Route {
    Haproxy,
    Sentinel,
}

/// What an event takes away.
#[derive(Default)]
pub struct Impact {
    /// The connections whose node goes.
    pub clients: Vec<String>,
    /// The slots of that node, if it crashes.
    pub crashed_slots: Option<Vec<RangeInclusive<i64>>>,
}

impl Impact {
    /// Whether a request for this key on this connection went to a crashed node, or through it.
    fn leaves_doubt(&self, connection: &String, key: &str) -> bool {
        self.has_crashed_owner(key)
            || self.crashed_slots.is_some() && self.clients.contains(connection)
    }

    fn has_crashed_owner(&self, key: &str) -> bool {
        let slot = i64::from(Slot::of_key(key.as_bytes()).get());
        self.crashed_slots.iter().flatten().any(|range| range.contains(&slot))
    }
}

pub struct Application {
    pub name: String,
    process: Server,
    output: File,
    /// The output that has not been audited.
    unread: String,
    /// The part of `unread` that was printed while a node was being killed.
    kill: Range<usize>,
    last_job: u64,
    last_message: Option<u64>,
    /// How often each thing was seen, in planned changes and in crashes.
    seen: BTreeMap<String, [u64; 2]>,
}

impl Application {
    pub fn start(world: &World, library: &str, route: Route, pause_ms: u64) -> Result<Application> {
        let scripts = root().join("tests/clients");
        let (program, script) = match library {
            "redis-py" => (foreign::python(foreign::REDIS_PY)?, scripts.join("python/endpoint.py")),
            "redis-rb" => ("ruby".into(), scripts.join("ruby/endpoint.rb")),
            _ => ("node".into(), foreign::node_clients()?.join("endpoint.mjs")),
        };
        let (route, ports) = match route {
            Route::Haproxy => ("haproxy", vec![world.stage.entrance]),
            Route::Sentinel => (
                "sentinel",
                world.ports(HOME).iter().map(|node| Port::Sentinel.of(*node)).collect(),
            ),
        };
        let name = format!("{library}-{route}");
        let (path, mut command) = (world.recipe.folder.join(&name), Command::new(program));
        command.arg(script).args([&name, route, &pause_ms.to_string()]);
        command.args(ports.iter().map(u16::to_string)).stdout(File::create(&path)?);
        Ok(Application {
            name,
            process: Server::launch(command, free_port())?,
            output: File::open(path)?,
            unread: String::new(),
            kill: 0..0,
            last_job: 0,
            last_message: None,
            seen: BTreeMap::new(),
        })
    }

    pub fn note_kill_begins(&mut self) -> Result<()> {
        self.read_output().map(|()| self.kill.start = self.unread.len())
    }

    pub fn note_kill_ended(&mut self) -> Result<()> {
        self.read_output().map(|()| self.kill.end = self.unread.len())
    }

    /// Waits until all jobs have caught up after an event, and checks what they have reported since the last one.
    pub fn audit(&mut self, client: &mut Client, impact: &Impact) -> Result<()> {
        let lines = self.catch_up(client)?;
        let kill = std::mem::take(&mut self.kill);
        let (mut jobs, mut counts) = (Vec::new(), Vec::new());
        for line in lines.lines() {
            match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
                ["count", key, field, result] => counts.push([key, field, result]),
                ["pop", number] => jobs.push(number.parse()?),
                ["subscribe", number] => self.check_message(number.parse()?, impact)?,
                ["cache", _] => {}
                ["error", ..] => self.note(line, 1, impact),
                _ => bail!("it printed: {line}"),
            }
        }
        self.check_jobs(&jobs, under_way(&lines, &kill, "pop ", 1), impact)?;
        self.check_counts(client, &counts, under_way(&lines, &kill, "count ", ROUND), impact)
    }

    pub fn report(&self) {
        println!("{}\n  planned  crashes", self.name);
        for (what, [planned, crashes]) in &self.seen {
            println!("{planned:>9}{crashes:>9}  {what}");
        }
    }

    fn read_output(&mut self) -> Result<()> {
        if let Some(status) = self.process.child.try_wait()? {
            bail!("{} has ended with {status}; its error is printed above", self.name);
        }
        Ok(self.output.read_to_string(&mut self.unread).map(drop)?)
    }

    /// Returns the new lines. A cached value that stays stale fails here.
    fn catch_up(&mut self, client: &mut Client) -> Result<String> {
        let newest = client.try_ask(format!("GET {}", self.name))?;
        let newest: u64 = if newest.is_nil() { 0 } else { newest.number() };
        self.read_output()?;
        let start = self.unread.len();
        // Jobs pile up during an event. On a busy machine a client may need long for them, so only a standstill fails.
        let mut popped = None;
        while popped <= Some(newest) {
            eventually(|| {
                self.read_output()?;
                let last = last_number(&self.unread[start..], "pop ");
                ensure!(last > popped, "pop stays at {last:?}, behind {newest}");
                popped = last;
                Ok(())
            })?;
        }
        eventually(|| {
            self.read_output()?;
            for job in ["subscribe ", "cache "] {
                let last = last_number(&self.unread[start..], job);
                ensure!(last > Some(newest), "{job}stays at {last:?}, behind {newest}");
            }
            ensure!(
                self.unread[start..].lines().filter(|line| line.ends_with(" ok")).count() > ROUND,
                "it does not count"
            );
            Ok(())
        })?;
        let end = self.unread.rfind('\n').map_or(0, |at| at + 1);
        Ok(self.unread.drain(..end).collect())
    }

    fn check_counts(
        &mut self,
        client: &mut Client,
        counts: &[[&str; 3]],
        under_way: Range<usize>,
        impact: &Impact,
    ) -> Result<()> {
        let values = client
            .try_pipeline(counts.iter().map(|[key, field, _]| format!("HGET {key} {field}")))?;
        let (connection, mut doubtful) = (format!("{}:count", self.name), 0);
        for (at, ([key, field, result], value)) in counts.iter().zip(values).enumerate() {
            let runs: u64 = if value.is_nil() { 0 } else { value.number() };
            let is_acknowledged = *result == "ok";
            if runs != u64::from(is_acknowledged) {
                doubtful += 1;
                let is_excused = (1..=2).contains(&runs)
                    && under_way.contains(&at)
                    && doubtful <= ROUND
                    && impact.leaves_doubt(&connection, key);
                ensure!(
                    is_excused,
                    "increment {field} of {key} ran {runs} times, and got: {result}"
                );
                self.note(
                    if runs > 1 { "increments doubled" } else { "failed increments that ran" },
                    1,
                    impact,
                );
            }
            match is_acknowledged {
                true => self.note("increments", 1, impact),
                false => self.note(&format!("error count {result}"), 1, impact),
            }
        }
        Ok(())
    }

    /// A crash may take one job: the one whose BLPOP was under way.
    fn check_jobs(&mut self, jobs: &[u64], under_way: Range<usize>, impact: &Impact) -> Result<()> {
        let mut may_lose = impact.leaves_doubt(&format!("{}:pop", self.name), &self.name);
        for (at, &number) in jobs.iter().enumerate() {
            let last = std::mem::replace(&mut self.last_job, number);
            if number != last + 1 {
                let is_excused = std::mem::take(&mut may_lose) && under_way.contains(&at);
                ensure!(is_excused && number == last + 2, "job {number} follows {last}");
            }
            self.note("jobs", 1, impact);
            self.note("jobs lost", number - last - 1, impact);
        }
        Ok(())
    }

    /// As with any server, a subscriber misses the messages that are published while it connects again.
    fn check_message(&mut self, number: u64, impact: &Impact) -> Result<()> {
        let last = self.last_message.replace(number).unwrap_or(number - 1);
        let connection = format!("{}:subscribe", self.name);
        let is_excused =
            impact.clients.contains(&connection) || impact.leaves_doubt(&connection, &self.name);
        // The feeder repeats a script that a crash left unanswered. Its message may have left before its write reached a replica.
        let is_repeated = number == last && impact.has_crashed_owner(&self.name);
        ensure!(
            number == last + 1 || is_repeated || is_excused && number > last,
            "message {number} follows {last}"
        );
        self.note("messages", 1, impact);
        match is_repeated {
            true => self.note("messages repeated", 1, impact),
            false => self.note("messages missed", number - last - 1, impact),
        }
        Ok(())
    }

    fn note(&mut self, what: &str, count: u64, impact: &Impact) {
        // Without their digits, errors that differ only in a port count together.
        let what = what.chars().filter(|it| !it.is_ascii_digit()).take(90).collect();
        self.seen.entry(what).or_default()[usize::from(impact.crashed_slots.is_some())] += count;
    }
}

/// Which of a job's reports may concern requests that were under way during the kill. A job sends up to `together` requests,
/// and reports them before it sends more.
fn under_way(output: &str, kill: &Range<usize>, job: &str, together: usize) -> Range<usize> {
    let reports = |end: usize| output[..end].lines().filter(|line| line.starts_with(job)).count();
    reports(kill.start)..reports(kill.end) + together
}

/// The number that a job has reported last.
fn last_number(output: &str, job: &str) -> Option<u64> {
    output.lines().rev().find_map(|line| line.strip_prefix(job)?.parse().ok())
}
