//! What happens to a cluster while it is used: slots move, replicas take over, primaries are killed.

use std::time::{Duration, Instant};

use larder_base::Rng;
use larder_testing::{Cluster, Probe, Server, probe, until};

use crate::shards::{SlotMove, owns, slot_of};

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
        Self { cluster, rng, moves: 0, handovers: 0, kills: 0, hangs: 0, stopped: None }
    }

    /// Places of the servers that lead.
    fn primaries(&self) -> Vec<usize> {
        let leads = |at: &usize| self.cluster[*at].ask("ROLE").starts_with("master");
        let awake = |at: &usize| Some(*at) != self.stopped && is_running(&self.cluster[*at]);
        (0..self.cluster.len()).filter(awake).filter(leads).collect()
    }

    fn any(&mut self, places: &[usize]) -> usize {
        places[self.rng.below_usize(places.len())]
    }

    /// Moves one slot with its keys from one primary to another, as redis-cli does.
    pub fn move_slot(&mut self, slot: u16) {
        let primaries = self.primaries();
        let slot = usize::from(slot);
        let owner = primaries.iter().find(|at| owns(&self.cluster[**at], slot));
        let from = *owner.expect("every slot has a primary");
        let others: Vec<usize> = primaries.into_iter().filter(|at| *at != from).collect();
        let to = self.any(&others);
        SlotMove::begin(slot, &self.cluster[from], &self.cluster[to]).finish();
        self.moves += 1;
    }

    /// Has a replica take over from a primary that waits for it: nothing is lost.
    pub fn hand_over(&mut self) {
        let before = self.primaries();
        let replicas: Vec<usize> =
            (0..self.cluster.len()).filter(|at| !before.contains(at)).collect();
        let at = self.any(&replicas);
        let replica = &self.cluster[at];
        replica.ask("CLUSTER FAILOVER");
        let begin = Instant::now();
        while !replica.ask("ROLE").starts_with("master") {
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
            write_and_wait(&self.cluster[at]);
        }
        self.cluster[at].kill().unwrap();
        self.kills += 1;
    }

    /// Has a primary stand still, as a machine does that swaps or is cut off.
    pub fn hang(&mut self) {
        let primaries = self.primaries();
        let at = self.any(&primaries);
        self.cluster[at].signal("-STOP").unwrap();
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
            self.cluster[at].signal("-CONT").unwrap();
        }
        for server in &mut self.cluster.nodes {
            if !is_running(server) {
                server.restart().unwrap();
            }
        }
        self.settle();
    }

    /// Waits until each primary has its replica again.
    fn settle(&self) {
        let is_paired = |server: &Server| {
            server.field("role") == "slave" || server.figure("connected_slaves") > 0
        };
        until("each primary has a replica", || self.cluster.iter().all(is_paired));
        self.cluster.settled();
    }
}

fn is_running(server: &Server) -> bool {
    probe(server.port) != Probe::Silent
}

/// Returns once the replica has all that the server acknowledged so far: `WAIT` counts from a write of its own
/// connection.
fn write_and_wait(server: &Server) {
    let key =
        (0..1000).map(|n| format!("wait:{n}")).find(|key| owns(server, slot_of(key))).unwrap();
    let mut connection = server.connect();
    connection.ask(["SET", &key, "1"]);
    assert_eq!(connection.ask("WAIT 1 10000"), 1, "{}", server.port);
}
