//! How long a slot of a cluster takes no writes when its primary dies, stands still or hands over, beside redis-server: six real
//! processes, and a client that writes all the time and goes where it is sent.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use larder_protocol::response::Value;

use crate::cluster::{Cluster, KEY, signal};
use crate::foreign;
use crate::process::{Client, Patience};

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

/// Runs it: `--trials N`, `--events kill,stop,planned,pause`, `--peer PROGRAM`.
pub fn run(args: &[String]) -> Result<()> {
    let value = |name: &str| {
        let at = args.iter().position(|arg| arg == name)?;
        args.get(at + 1).map(String::as_str)
    };
    let trials: usize = value("--trials").unwrap_or("10").parse().context("--trials")?;
    let wanted = value("--events").unwrap_or("kill,stop,planned,pause");
    let subject = foreign::measured(args)?;
    let programs = std::iter::once(subject.as_str()).chain(value("--peer"));
    for program in programs {
        let cluster = Cluster::start(program, &[])?;
        for name in wanted.split(',') {
            let (_, event) = EVENTS.iter().find(|(known, _)| *known == name).context("--events")?;
            let results = cluster.measure(*event, trials)?;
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

impl Cluster {
    fn measure(&self, event: Event, trials: usize) -> Result<Vec<Trial>> {
        let (seen, ends) = (Mutex::new(Seen::default()), AtomicBool::new(false));
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| self.write(event, &seen, &ends));
            let results: Result<Vec<Trial>> =
                (0..trials).map(|_| self.try_once(event, &seen)).collect();
            ends.store(true, Ordering::Release);
            writer.join().map_err(|_| anyhow::anyhow!("the client panicked"))??;
            results
        })
    }

    fn try_once(&self, event: Event, seen: &Mutex<Seen>) -> Result<Trial> {
        self.wait_until_whole()?;
        std::thread::sleep(Duration::from_millis(300));
        let primary = self.owner()?.context("an owner")?;
        let node = self.nodes.get(primary).context("a node")?;
        {
            let mut seen = lock(seen);
            *seen = Seen { last: seen.last, ..Seen::default() };
        }
        match event {
            Event::Killed => signal(node, "-KILL")?,
            Event::Stopped | Event::Pauses => signal(node, "-STOP")?,
            Event::HandsOver => {
                let id = node.connect()?.text(&["CLUSTER", "MYID"])?;
                let mut patience = Patience::of(Duration::from_secs(10));
                while !self.hand_over(&id)? {
                    ensure!(patience.nap(Duration::from_millis(20)), "no replica takes over");
                }
            }
        }
        if event == Event::Pauses {
            std::thread::sleep(Duration::from_millis(450));
            signal(node, "-CONT")?;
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
            Event::Killed => node.start_again()?,
            Event::Stopped => signal(node, "-CONT")?,
            Event::HandsOver | Event::Pauses => {}
        }
        let seen = lock(seen);
        let replaced = self.owner()? != Some(primary);
        Ok(Trial { gap: seen.gap, errors: seen.errors, lost: seen.lost, replaced })
    }

    /// Has the replica of a node take over; false if it is not found yet.
    fn hand_over(&self, primary: &str) -> Result<bool> {
        for node in &self.nodes {
            let mut client = node.connect()?;
            let view = client.text(&["CLUSTER", "NODES"])?;
            let own = view.lines().find(|line| line.contains("myself")).unwrap_or_default();
            if own.split(' ').nth(3) == Some(primary) {
                client.expect(&["CLUSTER", "FAILOVER"])?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Which node owns the slot of the key, as a node knows that is no part of the shard; `None` while it serves nobody.
    fn owner(&self) -> Result<Option<usize>> {
        let node = self.nodes.first().context("a node")?;
        let Value::Error(moved) = node.connect()?.call(&["GET", KEY])? else {
            bail!("{KEY} should lie in another shard");
        };
        let Some(port) = place(&moved) else { return Ok(None) };
        let node = self.nodes.iter().position(|node| node.port == port);
        node.context("a node of the cluster").map(Some)
    }

    /// Adds one to the key all the time. Where a node does not answer, the others are asked in turn.
    fn write(&self, event: Event, seen: &Mutex<Seen>, ends: &AtomicBool) -> Result<()> {
        let ports: Vec<u16> = self.nodes.iter().map(|node| node.port).collect();
        let mut ask = ports.iter().cycle();
        let (mut port, mut client) = (*ask.next().context("a node")?, None);
        while !ends.load(Ordering::Acquire) {
            let answer = match &mut client {
                None => {
                    client = Client::connect(port).ok();
                    if client.is_none() {
                        port = *ask.next().context("a node")?;
                        std::thread::sleep(Duration::from_millis(1));
                    }
                    continue;
                }
                Some(client) => {
                    client.send(&["INCR", KEY]).and_then(|()| client.read(event.patience()))
                }
            };
            match answer {
                Ok(Value::Integer(number)) => {
                    lock(seen).answered(number);
                    std::thread::sleep(Duration::from_millis(1));
                }
                Ok(Value::Error(error)) => {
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
fn place(error: &[u8]) -> Option<u16> {
    let text = std::str::from_utf8(error).ok()?.strip_prefix("MOVED ")?;
    text.rsplit_once(':')?.1.parse().ok()
}
