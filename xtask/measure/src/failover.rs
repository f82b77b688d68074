//! How long a slot of a cluster takes no writes when its primary dies, stands still or hands over, beside redis-server: six real
//! processes, and a client that writes all the time and goes where it is sent.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use larder_checks::servers::KEY;
use larder_checks::{Subject, is_chosen, servers};
use larder_testing::{Client, Patience, Reply, Server};

use crate::foreign;

/// What happens to the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Killed,
    Stopped,
    HandsOver,
    /// It stands still for less than half of the node timeout: nobody is to take over.
    Pauses,
}

impl Event {
    /// A node that has not answered by then is tried no longer. One that only holds writes back for a moment is waited for.
    fn patience(self) -> Duration {
        match self {
            Event::Killed | Event::Stopped => Duration::from_millis(50),
            Event::HandsOver | Event::Pauses => Duration::from_secs(2),
        }
    }
}

const EVENTS: [(&str, Event); 4] = [
    ("kill", Event::Killed),
    ("stop", Event::Stopped),
    ("planned", Event::HandsOver),
    ("pause", Event::Pauses),
];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// A server to compare with.
    #[arg(long, value_name = "PROGRAM", value_parser = foreign::absolute)]
    peer: Option<String>,
    /// The number of trials of each event.
    #[arg(long, default_value_t = 10)]
    trials: usize,
    /// What happens to the primary; all by default.
    #[arg(long, value_delimiter = ',', value_parser = EVENTS.map(|(name, _)| name))]
    events: Vec<String>,
}

/// Runs it: `--trials N`, `--events kill,stop,planned,pause`, `--peer PROGRAM`.
pub fn run(args: &Args) -> Result<()> {
    let subject = args.subject.measured()?;
    let programs = std::iter::once(subject.as_str()).chain(args.peer.as_deref());
    for program in programs {
        let mut stage = Stage { nodes: servers::impatient_cluster(servers::setup(program))?.nodes };
        for (name, event) in EVENTS.iter().filter(|(name, _)| is_chosen(&args.events, name)) {
            let results = stage.measure(*event, args.trials)?;
            println!("{program}: {name}: {}", describe(results));
        }
    }
    Ok(())
}

/// What one trial showed.
struct Trial {
    gap: Duration,
    errors: u64,
    lost: i64,
    replaced: bool,
}

fn describe(mut trials: Vec<Trial>) -> String {
    trials.sort_by_key(|trial| trial.gap);
    let at = |percent: usize| {
        let index = (trials.len() * percent).div_ceil(100).saturating_sub(1);
        trials.get(index).map_or(0.0, |trial| trial.gap.as_secs_f64())
    };
    let errors: u64 = trials.iter().map(|trial| trial.errors).sum();
    let lost: i64 = trials.iter().map(|trial| trial.lost).sum();
    let replaced = trials.iter().filter(|trial| trial.replaced).count();
    format!(
        "{} trials, no writes for {:.3} s (median), {:.3} s (99 %), {:.3} s (longest); {errors} errors, {lost} acknowledged writes \
         lost, {replaced} times another node took over",
        trials.len(),
        at(50),
        at(99),
        at(100)
    )
}

/// What the client that writes has seen.
#[derive(Default)]
struct Seen {
    /// The last write that was answered, and when.
    last: Option<(i64, Instant)>,
    gap: Duration,
    errors: u64,
    lost: i64,
}

/// The nodes whose primary of the last shard fails in each trial.
struct Stage {
    nodes: Vec<Server>,
}

impl Stage {
    fn measure(&mut self, event: Event, trials: usize) -> Result<Vec<Trial>> {
        let (seen, ends) = (Mutex::new(Seen::default()), AtomicBool::new(false));
        let ports: Vec<u16> = self.nodes.iter().map(|node| node.port).collect();
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| Stage::write(&ports, event, &seen, &ends));
            let results: Result<Vec<Trial>> =
                (0..trials).map(|_| self.try_once(event, &seen)).collect();
            ends.store(true, Ordering::Release);
            writer.join().map_err(|_| anyhow::anyhow!("the client panicked"))??;
            results
        })
    }

    fn try_once(&mut self, event: Event, seen: &Mutex<Seen>) -> Result<Trial> {
        servers::wait_until_whole(&self.nodes)?;
        std::thread::sleep(Duration::from_millis(300));
        let primary = self.owner()?.context("an owner")?;
        let node = self.nodes.get(primary).context("a node")?;
        {
            let mut seen = lock(seen);
            *seen = Seen { last: seen.last, ..Seen::default() };
        }
        match event {
            Event::Killed => node.signal("-KILL")?,
            Event::Stopped | Event::Pauses => node.signal("-STOP")?,
            Event::HandsOver => {
                let id = node.try_ask("CLUSTER MYID")?.text();
                let mut patience = Patience::of(Duration::from_secs(10));
                while !self.hand_over(&id)? {
                    ensure!(patience.nap(Duration::from_millis(20)), "no replica takes over");
                }
            }
        }
        if event == Event::Pauses {
            std::thread::sleep(Duration::from_millis(450));
            node.signal("-CONT")?;
            std::thread::sleep(Duration::from_millis(500));
        } else {
            let mut patience = Patience::of(Duration::from_secs(30));
            while self.owner()?.is_none_or(|owner| owner == primary) {
                ensure!(patience.nap(Duration::from_millis(5)), "nobody takes over");
            }
            // Until the client has been answered again.
            std::thread::sleep(Duration::from_millis(500));
        }
        match event {
            Event::Killed => self.nodes[primary].start_again()?,
            Event::Stopped => node.signal("-CONT")?,
            Event::HandsOver | Event::Pauses => {}
        }
        let seen = lock(seen);
        let replaced = self.owner()? != Some(primary);
        Ok(Trial { gap: seen.gap, errors: seen.errors, lost: seen.lost, replaced })
    }

    /// Has the replica of a node take over; false if it is not found yet.
    fn hand_over(&self, primary: &str) -> Result<bool> {
        for node in &self.nodes {
            let mut client = node.try_connect()?;
            let view = client.try_ask("CLUSTER NODES")?.text();
            let own = view.lines().find(|line| line.contains("myself")).unwrap_or_default();
            if own.split(' ').nth(3) == Some(primary) {
                client.try_ask("CLUSTER FAILOVER")?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Which node owns the slot of the key, as a node knows that is no part of the shard; `None` while it serves nobody.
    fn owner(&self) -> Result<Option<usize>> {
        let node = self.nodes.first().context("a node")?;
        let Reply::Error(moved) = node.try_connect()?.try_ask_any(["GET", KEY])? else {
            bail!("{KEY} should lie in another shard");
        };
        let Some(port) = place(&moved) else { return Ok(None) };
        let node = self.nodes.iter().position(|node| node.port == port);
        node.context("a node of the cluster").map(Some)
    }

    /// Adds one to the key all the time. Where a node does not answer, the others are asked in turn.
    fn write(ports: &[u16], event: Event, seen: &Mutex<Seen>, ends: &AtomicBool) -> Result<()> {
        let mut ask = ports.iter().cycle();
        let (mut port, mut client) = (*ask.next().context("a node")?, None);
        while !ends.load(Ordering::Acquire) {
            let answer = match &mut client {
                None => {
                    client = Client::try_to(port).ok();
                    if client.is_none() {
                        port = *ask.next().context("a node")?;
                        std::thread::sleep(Duration::from_millis(1));
                    }
                    continue;
                }
                Some(client) => client
                    .set_timeout(event.patience())
                    .and_then(|()| client.try_ask_any(["INCR", KEY])),
            };
            match answer {
                Ok(Reply::Integer(number)) => {
                    lock(seen).answered(number);
                    std::thread::sleep(Duration::from_millis(1));
                }
                Ok(Reply::Error(error)) => {
                    if let Some(next) = place(&error) {
                        (port, client) = (next, None);
                    } else {
                        lock(seen).errors += 1;
                        std::thread::sleep(Duration::from_millis(5));
                    }
                }
                Ok(_) | Err(_) => {
                    lock(seen).errors += 1;
                    (port, client) = (*ask.next().context("a node")?, None);
                }
            }
        }
        Ok(())
    }
}

impl Seen {
    fn answered(&mut self, number: i64) {
        let now = Instant::now();
        if let Some((last, at)) = self.last {
            self.gap = self.gap.max(now.duration_since(at));
            // One that was not answered may have been done.
            self.lost += (last + 1 - number).max(0);
        }
        self.last = Some((number, now));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// The port that `MOVED slot host:port` names.
fn place(error: &str) -> Option<u16> {
    let text = error.strip_prefix("MOVED ")?;
    text.rsplit_once(':')?.1.parse().ok()
}
