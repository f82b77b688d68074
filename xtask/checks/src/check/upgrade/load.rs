//! The checking clients of an upgrade. Each site has one writer on its usual ports and one on its forwarding ports. In
//! regions, keys with the prefix `s:` are shared and those with `i:` are invalidated; elsewhere they are ordinary keys.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use larder_testing::{Client, PATIENCE, Patience, Reply};

use super::site::Site;
use crate::check::conformance::render;

/// The number of keys of each kind. They are enough to reach every shard.
const KEYS: usize = 8;
/// The rounds that every writer completes between two steps of the upgrade.
const ROUNDS_PER_STEP: usize = 3 * KEYS;
/// A session expires at this moment plus its version, so that its value tells its expiry time.
const SESSION_END_MS: i64 = 4_000_000_000_000;
/// The errors after which a request has not run.
const REFUSALS: [&str; 7] =
    ["MOVED", "CLUSTERDOWN", "TRYAGAIN", "READONLY", "LOADING", "MASTERDOWN", "NOREPLICAS"];

/// Keys that each site gets before the upgrade, and that nothing changes: the write, the read, and its reply.
const FIXED: [[&str; 3]; 6] = [
    ["RPUSH list a b", "LRANGE list 0 -1", "*[$a, $b]"],
    ["XADD stream 1 f v", "XRANGE stream - +", "*[*[$1-0, *[$f, $v]]]"],
    ["HSET s:hash f v", "HGETALL s:hash", "*[$f, $v]"],
    ["SADD s:set a", "SMEMBERS s:set", "*[$a]"],
    ["ZADD s:scores 2 a", "ZSCORE s:scores a", "$2"],
    ["PFADD s:visitors a b", "PFCOUNT s:visitors", ":2"],
];

/// Sends each request to the ports of a site in turn, until one runs it.
struct Caller {
    ports: Vec<u16>,
    current: usize,
    connections: BTreeMap<u16, Client>,
}

/// What a writer knows of a number that it raises: it is at least the first value and at most the second.
#[derive(Clone, Copy, Default)]
struct Bounds(i64, i64);

/// A client with keys of its own.
struct Writer {
    name: String,
    site: usize,
    own: Caller,
    /// A connection to the next site, or to the same if there is only one.
    other: Caller,
    /// By key: its own counters, its share of the counters that all writers raise, and its sessions.
    counters: BTreeMap<String, Bounds>,
    shares: BTreeMap<String, Bounds>,
    sessions: BTreeMap<String, Bounds>,
    /// The keys that must be absent from all sites in the end.
    gone: Vec<String>,
    acknowledged: usize,
    unknown: usize,
}

/// All writers, and a reader for each site.
pub struct Load {
    writers: Vec<Writer>,
    readers: Vec<Caller>,
}

/// How far the writers are.
pub struct Progress {
    rounds: Vec<AtomicUsize>,
    ends: AtomicBool,
}

impl Caller {
    fn new(ports: &[u16]) -> Caller {
        Caller { ports: ports.to_vec(), current: 0, connections: BTreeMap::new() }
    }

    /// Returns `None` if the connection closed, which leaves the outcome unknown.
    fn call(&mut self, line: &str) -> Result<Option<Reply>> {
        let mut patience = Patience::of(PATIENCE);
        loop {
            let port = self.ports[self.current % self.ports.len()];
            let began = Instant::now();
            let client = match self.connections.entry(port) {
                Entry::Occupied(entry) => Ok(entry.into_mut()),
                Entry::Vacant(entry) => Client::try_to(port).map(|client| entry.insert(client)),
            };
            let obstacle = match client.map(|it| it.try_ask_any(line)) {
                Ok(Ok(reply @ Reply::Error(_))) => {
                    let error = reply.text();
                    let is_refusal = REFUSALS.iter().any(|code| error.starts_with(code));
                    ensure!(is_refusal, "{line} on port {port}: {error}");
                    error
                }
                Ok(Ok(reply)) => return Ok(Some(reply)),
                Ok(Err(error)) => {
                    ensure!(began.elapsed() < PATIENCE, "{line} on port {port}: {error}");
                    self.connections.remove(&port);
                    return Ok(None);
                }
                Err(error) => error.to_string(),
            };
            self.current += 1;
            ensure!(patience.nap(Duration::from_millis(1)), "{line} on port {port}: {obstacle}");
        }
    }

    /// Sends a request while no node is restarting.
    fn ask(&mut self, line: &str) -> Result<Reply> {
        self.call(line)?.with_context(|| format!("{line}: the connection was closed"))
    }

    /// Reads a number; a missing key counts as 0.
    fn number(&mut self, key: &str) -> Result<i64> {
        match self.ask(&format!("GET {key}"))? {
            Reply::Nil => Ok(0),
            value => Ok(value.text().parse()?),
        }
    }
}

impl Bounds {
    fn range(self) -> RangeInclusive<i64> {
        self.0..=self.1
    }
}

impl Writer {
    fn write(&mut self, line: &str) -> Result<Option<Reply>> {
        let reply = self.own.call(line)?;
        *if reply.is_some() { &mut self.acknowledged } else { &mut self.unknown } += 1;
        Ok(reply)
    }

    fn play_round(&mut self, round: usize) -> Result<()> {
        let (name, number) = (self.name.clone(), round % KEYS);
        for key in [format!("count:{name}:{number}"), format!("s:count:{name}:{number}")] {
            let reply = self.write(&format!("INCR {key}"))?;
            let bounds = self.counters.entry(key.clone()).or_default();
            *bounds = match reply {
                Some(Reply::Integer(value)) if bounds.range().contains(&(value - 1)) => {
                    Bounds(value, value)
                }
                Some(reply) => {
                    bail!("INCR {key} gives {} after {:?}", render(&reply), bounds.range())
                }
                None => Bounds(bounds.0, bounds.1 + 1),
            };
        }

        let key = format!("s:total:{number}");
        let is_acknowledged = self.write(&format!("INCR {key}"))?.is_some();
        let bounds = self.shares.entry(key).or_default();
        *bounds = Bounds(bounds.0 + i64::from(is_acknowledged), bounds.1 + 1);

        let (key, version) = (format!("s:session:{name}:{number}"), i64::try_from(round)? + 1);
        let end = SESSION_END_MS + version;
        let is_acknowledged = self.write(&format!("SET {key} {version} PXAT {end}"))?.is_some();
        let bounds = self.sessions.entry(key).or_default();
        *bounds = Bounds(if is_acknowledged { version } else { bounds.0 }, version);
        self.write(&format!("SET s:contended:{number} {name}:{round} PXAT {end}"))?;

        let key = format!("s:brief:{name}:{round}");
        self.write(&format!("SET {key} 1 PX 300"))?;
        self.gone.push(key);

        let key = format!("i:page:{name}:{round}");
        if self.other.call(&format!("SET {key} 1"))?.is_some()
            && self.write(&format!("DEL {key}"))?.is_some()
        {
            self.gone.push(key);
        }
        Ok(())
    }
}

impl Progress {
    /// Waits until every writer has used each of its keys a few more times.
    pub fn wait(&self) -> Result<()> {
        let now = |rounds: &AtomicUsize| rounds.load(Ordering::Acquire);
        let before: Vec<usize> = self.rounds.iter().map(now).collect();
        // A writer that gets no reply fails by itself.
        while self.rounds.iter().zip(&before).any(|(it, before)| now(it) < before + ROUNDS_PER_STEP)
        {
            ensure!(!self.ends.load(Ordering::Acquire), "a writer has failed");
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }
}

impl Load {
    /// Stores the fixed keys, and prepares the writers.
    pub fn new(sites: &[Site]) -> Result<Load> {
        let mut load = Load { writers: Vec::new(), readers: Vec::new() };
        for (number, site) in sites.iter().enumerate() {
            let mut reader = Caller::new(&site.ports()[0]);
            FIXED.iter().try_for_each(|[write, ..]| reader.ask(write).map(drop))?;
            load.readers.push(reader);
            let next = sites[(number + 1) % sites.len()].ports();
            for (kind, (own, other)) in site.ports().iter().zip(&next).enumerate() {
                load.writers.push(Writer {
                    name: format!("{number}.{kind}"),
                    site: number,
                    own: Caller::new(own),
                    other: Caller::new(other),
                    counters: BTreeMap::new(),
                    shares: BTreeMap::new(),
                    sessions: BTreeMap::new(),
                    gone: Vec::new(),
                    acknowledged: 0,
                    unknown: 0,
                });
            }
        }
        load.readers.iter_mut().for_each(|reader| reader.connections.clear());
        Ok(load)
    }

    /// Lets the writers run until `steps` has returned.
    pub fn run_during(&mut self, steps: impl FnOnce(&Progress) -> Result<()>) -> Result<()> {
        let rounds = self.writers.iter().map(|_| AtomicUsize::new(0)).collect();
        let progress = &Progress { rounds, ends: AtomicBool::new(false) };
        let write = |writer: &mut Writer, rounds: &AtomicUsize| {
            let mut rounds_to_play = (0..).take_while(|_| !progress.ends.load(Ordering::Acquire));
            let result = rounds_to_play.try_for_each(|round| {
                std::thread::sleep(Duration::from_millis(5));
                // On the forwarding ports, this makes every node the entry node in turn.
                writer.own.current += 1;
                writer.play_round(round).map(|()| rounds.store(round, Ordering::Release))
            });
            progress.ends.store(true, Ordering::Release);
            result
        };
        std::thread::scope(|scope| {
            let writers = self.writers.iter_mut().zip(&progress.rounds);
            let threads: Vec<_> =
                writers.map(|(writer, rounds)| scope.spawn(|| write(writer, rounds))).collect();
            let result = steps(progress);
            progress.ends.store(true, Ordering::Release);
            for thread in threads {
                thread.join().map_err(|_| anyhow!("a writer panicked"))??;
            }
            result
        })
    }

    /// Fails unless every site holds what the writers were promised, and all sites agree on the shared keys.
    pub fn verify(&mut self) -> Result<()> {
        let mut totals = BTreeMap::<&String, Bounds>::new();
        for (key, share) in self.writers.iter().flat_map(|writer| &writer.shares) {
            let total = totals.entry(key).or_default();
            *total = Bounds(total.0 + share.0, total.1 + share.1);
        }
        let mut shared_by_site = Vec::new();
        for (site, reader) in self.readers.iter_mut().enumerate() {
            let mut shared = BTreeMap::new();
            let visible = self.writers.iter().flat_map(|writer| {
                let numbers = writer.counters.iter().chain(&writer.sessions);
                numbers.filter(move |(key, _)| writer.site == site || key.starts_with("s:"))
            });
            for (key, bounds) in visible.chain(totals.iter().map(|(key, total)| (*key, total))) {
                let value = reader.number(key)?;
                ensure!(
                    bounds.range().contains(&value),
                    "site {site}: {key} is {value}, not {:?}",
                    bounds.range()
                );
                shared.extend(key.starts_with("s:").then(|| (key.clone(), Reply::Integer(value))));
            }
            for key in self.writers.iter().flat_map(|writer| writer.sessions.keys()) {
                let end = reader.ask(&format!("PEXPIRETIME {key}"))?;
                let wanted = Reply::Integer(SESSION_END_MS + reader.number(key)?);
                ensure!(end == wanted, "site {site}: {key} expires at {end:?}, not {wanted:?}");
            }
            for number in 0..KEYS {
                for line in ["GET", "PEXPIRETIME"].map(|it| format!("{it} s:contended:{number}")) {
                    shared.insert(line.clone(), reader.ask(&line)?);
                }
            }
            for [_, read, wanted] in FIXED {
                let reply = render(&reader.ask(read)?);
                ensure!(reply == wanted, "site {site}: {read} gives {reply}, not {wanted}");
            }
            shared_by_site.push(shared);
        }
        for (key, value) in shared_by_site.iter().flatten() {
            let first = &shared_by_site[0][key];
            ensure!(value == first, "the regions differ at {key}: {first:?} and {value:?}");
        }
        self.verify_absences()
    }

    fn verify_absences(&mut self) -> Result<()> {
        for (site, reader) in self.readers.iter_mut().enumerate() {
            for key in self.writers.iter().flat_map(|writer| &writer.gone) {
                ensure!(reader.number(key)? == 0, "site {site}: {key} is still there");
            }
        }
        Ok(())
    }

    /// Describes what the writers did.
    pub fn summary(&self) -> String {
        let sum = |count: fn(&Writer) -> usize| self.writers.iter().map(count).sum::<usize>();
        let (acknowledged, unknown) =
            (sum(|writer| writer.acknowledged), sum(|writer| writer.unknown));
        format!(
            "{acknowledged} writes, none lost or doubled; {unknown} more with an unknown outcome"
        )
    }
}
