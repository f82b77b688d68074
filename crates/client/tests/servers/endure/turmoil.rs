//! What happens to a cluster while it is used: slots move, replicas take over, primaries are killed.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use larder_base::Rng;

use crate::support::{Cluster, Server, signal};

/// A cluster to which things happen, one after the other.
pub struct Turmoil {
    pub cluster: Cluster,
    rng: Rng,
    pub moves: u64,
    pub handovers: u64,
    pub kills: u64,
    pub hangs: u64,
    /// The server that stands still.
    stopped: Option<usize>,
}

impl Turmoil {
    pub fn new(cluster: Cluster, seed: u64) -> Self {
        let rng = Rng::new(seed);
        let new = Self { cluster, rng, moves: 0, handovers: 0, kills: 0, hangs: 0, stopped: None };
        // A replica without data cannot take over.
        new.settle();
        new
    }

    /// Places of the servers that lead.
    fn primaries(&self) -> Vec<usize> {
        let leads = |at: &usize| self.cluster.servers[*at].cli(&["role"]).starts_with("master");
        let awake = |at: &usize| Some(*at) != self.stopped;
        (0..self.cluster.servers.len()).filter(awake).filter(leads).collect()
    }

    fn any(&mut self, places: &[usize]) -> usize {
        places[self.rng.below_usize(places.len())]
    }

    /// Moves one slot with its keys from one primary to another, as redis-cli does.
    pub fn move_slot(&mut self, slot: u16) {
        let primaries = self.primaries();
        let slot = slot.to_string();
        let servers = &self.cluster.servers;
        let owns = |at: &usize| {
            let found = servers[*at].cli(&["cluster", "countkeysinslot", &slot]);
            let nodes = servers[*at].cli(&["cluster", "nodes"]);
            let own = nodes.lines().find(|line| line.contains("myself")).unwrap_or_default();
            let number: u16 = slot.parse().unwrap();
            let has = |range: &str| {
                let (first, last) = range.split_once('-').unwrap_or((range, range));
                matches!((first.parse::<u16>(), last.parse::<u16>()),
                    (Ok(first), Ok(last)) if (first..=last).contains(&number))
            };
            !found.is_empty() && own.split(' ').skip(8).any(has)
        };
        let Some(from) = primaries.iter().copied().find(owns) else { return };
        let others: Vec<usize> = primaries.into_iter().filter(|at| *at != from).collect();
        let to = self.any(&others);
        let (from, to) = (&self.cluster.servers[from], &self.cluster.servers[to]);
        let id = |server: &Server| server.cli(&["cluster", "myid"]).trim().to_owned();
        let (from_id, to_id) = (id(from), id(to));
        to.cli(&["cluster", "setslot", &slot, "importing", &from_id]);
        from.cli(&["cluster", "setslot", &slot, "migrating", &to_id]);
        let begin = Instant::now();
        loop {
            assert!(begin.elapsed() < Duration::from_secs(30), "slot {slot} does not get empty");
            let keys = from.cli(&["cluster", "getkeysinslot", &slot, "100"]);
            let keys: Vec<&str> = keys.lines().filter(|line| !line.is_empty()).collect();
            if keys.is_empty() {
                break;
            }
            let port = to.port.to_string();
            let mut migrate =
                vec!["migrate", "127.0.0.1", &port, "", "0", "5000", "replace", "keys"];
            migrate.extend(keys);
            from.cli(&migrate);
        }
        // First who gets it, so that somebody has it at every moment.
        to.cli(&["cluster", "setslot", &slot, "node", &to_id]);
        from.cli(&["cluster", "setslot", &slot, "node", &to_id]);
        self.moves += 1;
    }

    /// Has a replica take over from a primary that waits for it: nothing is lost.
    pub fn hand_over(&mut self) {
        let before = self.primaries();
        let replicas: Vec<usize> =
            (0..self.cluster.servers.len()).filter(|at| !before.contains(at)).collect();
        let at = self.any(&replicas);
        let replica = &self.cluster.servers[at];
        replica.cli(&["cluster", "failover"]);
        let begin = Instant::now();
        while !replica.cli(&["role"]).starts_with("master") {
            assert!(begin.elapsed() < Duration::from_secs(20), "a replica does not take over");
            std::thread::sleep(Duration::from_millis(20));
        }
        self.handovers += 1;
        self.settle();
    }

    /// Kills a primary, and starts it anew once its replica leads. With `safe` the replica has everything that was
    /// acknowledged before this call.
    pub fn kill(&mut self, safe: impl FnOnce() -> bool) {
        let primaries = self.primaries();
        let at = self.any(&primaries);
        if safe() {
            write_and_wait(&self.cluster.servers[at]);
        }
        self.cluster.servers[at].kill();
        self.kills += 1;
    }

    /// Has a primary stand still, as a machine does that swaps or is cut off.
    pub fn hang(&mut self) {
        let primaries = self.primaries();
        let at = self.any(&primaries);
        signal(&self.cluster.servers[at], "-STOP");
        self.stopped = Some(at);
        self.hangs += 1;
    }

    /// Waits until another server leads in the place of one that was killed or hangs, and brings that back.
    pub fn mend(&mut self) {
        let begin = Instant::now();
        while self.primaries().len() < 3 {
            assert!(begin.elapsed() < Duration::from_secs(20), "no replica takes over");
            std::thread::sleep(Duration::from_millis(20));
        }
        if let Some(at) = self.stopped.take() {
            signal(&self.cluster.servers[at], "-CONT");
        }
        for server in &mut self.cluster.servers {
            if server.cli(&["ping"]).trim() != "PONG" {
                server.restart();
            }
        }
        self.settle();
    }

    /// Waits until each primary has its replica again.
    fn settle(&self) {
        let begin = Instant::now();
        let ready = |server: &Server| {
            let role = server.cli(&["role"]);
            let whole = server.cli(&["cluster", "info"]).contains("cluster_state:ok");
            let linked = match role.lines().next() {
                // Role, offset, then three lines for each replica.
                Some("master") => role.lines().filter(|line| !line.is_empty()).count() > 2,
                _ => role.lines().any(|line| line == "connected"),
            };
            whole && linked
        };
        while !self.cluster.servers.iter().all(ready) {
            assert!(begin.elapsed() < Duration::from_secs(30), "the cluster does not settle");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

/// Returns once the replica has all that the server acknowledged so far: `WAIT` counts from a write of its own
/// connection.
fn write_and_wait(server: &Server) {
    use std::io::Write;
    let nodes = server.cli(&["cluster", "nodes"]);
    let own = nodes.lines().find(|line| line.contains("myself")).unwrap_or_default();
    let slot = own.split(' ').nth(8).and_then(|range| range.split('-').next()?.parse().ok());
    let key = (0..)
        .map(|n| format!("wait:{n}"))
        .find(|key| Some(larder_base::Slot::of_key(key.as_bytes()).index()) == slot)
        .unwrap();
    let mut child = Command::new(larder_testing::Peer::Redis70.tool("redis-cli"))
        .args(["-p", &server.port.to_string()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let text = format!("set {key} 1\nwait 1 10000\n");
    child.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let output = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.split_whitespace().collect::<Vec<_>>(), ["OK", "1"], "{}", server.port);
}
