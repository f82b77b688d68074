//! A client that follows redirects and does nothing else to recover: any other error, a closed connection or a wrong value
//! fails the check.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use larder_base::Slot;
use larder_testing::{Client, PATIENCE, Patience, Reply};

const COUNTERS: usize = 500;
const LIBRARY: &str = "#!lua name=check\nredis.register_function('read', function(keys) return redis.call('GET', keys[1]) end)";

/// Sends each command to the owner of its key.
pub struct Router {
    password: &'static str,
    /// The port of each range's primary, by the range's last slot.
    owners: BTreeMap<i64, u16>,
    connections: BTreeMap<u16, Client>,
}

/// Counters that a client increments in turn.
pub struct Load {
    password: Mutex<&'static str>,
    acknowledged: Vec<AtomicI64>,
}

impl Router {
    /// Learns the slots from the node on `port`.
    pub fn new(port: u16, password: &'static str) -> Result<Router> {
        let mut router = Router { password, owners: BTreeMap::new(), connections: BTreeMap::new() };
        router.learn(port)?;
        Ok(router)
    }

    fn at(&mut self, port: u16) -> Result<&mut Client> {
        Ok(match self.connections.entry(port) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let mut client = Client::try_to(port)?;
                client.try_ask(["AUTH", self.password])?;
                entry.insert(client)
            }
        })
    }

    /// Reads the owners of all slots, and closes the connections to other nodes.
    fn learn(&mut self, port: u16) -> Result<()> {
        let reply = self.at(port)?.try_ask("CLUSTER SLOTS")?;
        let owner = |range: &Reply| {
            let [_, last, primary, ..] = range.as_array()? else { return None };
            Some((
                last.as_integer()?,
                u16::try_from(primary.as_array()?.get(1)?.as_integer()?).ok()?,
            ))
        };
        self.owners = reply.as_array().context("no slots")?.iter().filter_map(owner).collect();
        self.connections.retain(|port, _| self.owners.values().any(|owner| owner == port));
        Ok(())
    }

    fn owner(&self, key: &str) -> Result<u16> {
        let slot = i64::from(Slot::of_key(key.as_bytes()).get());
        Ok(*self.owners.range(slot..).next().context("a slot has no owner")?.1)
    }

    fn call(&mut self, key: &str, words: &[&str]) -> Result<Reply> {
        let (mut port, mut patience) = (self.owner(key)?, Patience::of(PATIENCE));
        loop {
            let reply = self
                .at(port)?
                .try_ask_any(words)
                .with_context(|| format!("{words:?} on port {port}"))?;
            let Reply::Error(_) = reply else { return Ok(reply) };
            let error = reply.text();
            let next = error.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
            match (error.split(' ').next(), next) {
                (Some("MOVED"), Some(next)) => {
                    self.learn(port)?;
                    port = next;
                }
                (Some("ASK"), Some(next)) => {
                    self.at(next)?.try_ask("ASKING")?;
                    port = next;
                }
                _ => bail!("{words:?} on port {port}: {error}"),
            }
            ensure!(patience.nap(Duration::from_millis(1)), "{words:?} is sent in circles");
        }
    }

    /// Runs one command for each of the first `count` fixed keys, in pipelines. The slots must be at rest.
    fn for_each_key(&mut self, count: usize, command: &str, with_value: bool) -> Result<()> {
        for start in (0..count).step_by(1000) {
            let mut sent = Vec::new();
            for number in start..count.min(start + 1000) {
                let (key, value) = (format!("fixed:{number}"), format!("{number:0100}"));
                let (port, words) = (self.owner(&key)?, [command, &key, &value]);
                self.at(port)?
                    .try_send(words.get(..2 + usize::from(with_value)).unwrap_or_default())?;
                sent.push((port, key, if with_value { "OK".to_owned() } else { value }));
            }
            for (port, key, expected) in sent {
                let reply = self.at(port)?.try_read()?.text();
                ensure!(reply == expected, "{command} {key}: {reply}");
            }
        }
        Ok(())
    }

    fn primaries(&self) -> Vec<u16> {
        let mut ports: Vec<u16> = self.owners.values().copied().collect();
        ports.sort_unstable();
        ports.dedup();
        ports
    }
}

/// Writes keys that never change, and loads a function.
pub fn fill(router: &mut Router, keys: usize) -> Result<()> {
    for port in router.primaries() {
        router.at(port)?.try_ask(["FUNCTION", "LOAD", LIBRARY])?;
    }
    router.for_each_key(keys, "SET", true)
}

/// Checks that the cluster holds exactly the fixed keys and the counters, and each counter within its bounds.
pub fn verify(router: &mut Router, keys: usize, least: &[i64], most: &[i64]) -> Result<()> {
    router.for_each_key(keys, "GET", false)?;
    let mut expected = i64::try_from(keys)?;
    for (number, (least, most)) in least.iter().zip(most).enumerate() {
        let key = format!("counter:{number}");
        let value = router.call(&key, &["FCALL", "read", "1", &key])?.text().parse().unwrap_or(0);
        ensure!((*least..=*most).contains(&value), "{key} is {value}, not {least} to {most}");
        expected += i64::from(value > 0);
    }
    for port in router.primaries() {
        expected -= router.at(port)?.try_ask("DBSIZE")?.as_integer().context("no number")?;
    }
    ensure!(expected == 0, "{} keys too many", -expected);
    Ok(())
}

impl Load {
    /// All counters at zero.
    pub fn new(password: &'static str) -> Load {
        let acknowledged = (0..COUNTERS).map(|_| AtomicI64::new(0)).collect();
        Load { password: Mutex::new(password), acknowledged }
    }

    /// Sets the password of new connections.
    pub fn set_password(&self, password: &'static str) {
        *self.password.lock().unwrap_or_else(PoisonError::into_inner) = password;
    }

    fn password(&self) -> &'static str {
        *self.password.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The last acknowledged value of each counter.
    pub fn counters(&self) -> Vec<i64> {
        self.acknowledged.iter().map(|value| value.load(Ordering::Acquire)).collect()
    }

    /// Increments and reads the counters until `ends` is set. Each reply must follow from the one before.
    pub fn run(&self, port: u16, ends: &AtomicBool) -> Result<()> {
        let mut router = Router::new(port, self.password())?;
        for (number, counter) in self.acknowledged.iter().enumerate().cycle() {
            if ends.load(Ordering::Acquire) {
                break;
            }
            router.password = self.password();
            let (key, expected) =
                (format!("counter:{number}"), counter.load(Ordering::Acquire) + 1);
            let reply = router.call(&key, &["INCR", &key])?;
            ensure!(reply == Reply::Integer(expected), "{key} should be {expected}: {reply:?}");
            counter.store(expected, Ordering::Release);
            // Every shard, also a new one, must have the function.
            if number % 8 == 0 {
                let read = router.call(&key, &["FCALL", "read", "1", &key])?.text();
                ensure!(read == expected.to_string(), "{key} should be {expected}: {read}");
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        Ok(())
    }
}
