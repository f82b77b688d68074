//! A cluster of three primaries without replicas, whose slots a test moves step by step.

use larder_base::Slot;
use larder_testing::{free_port, until};

use crate::support::Server;

const RANGES: [(usize, usize); 3] = [(0, 5460), (5461, 10_922), (10_923, 16_383)];
/// A hash tag for the keys of each shard.
pub const TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];

pub struct Shards {
    pub servers: Vec<Server>,
}

impl Shards {
    pub fn start() -> Self {
        Self::with_options(|_| Vec::new())
    }

    /// `options` gives further options for each of the three.
    pub fn with_options(options: impl Fn(usize) -> Vec<String>) -> Self {
        let (mut servers, mut buses) = (Vec::new(), Vec::new());
        for (at, (first, last)) in RANGES.into_iter().enumerate() {
            let (bus, more) = (free_port().to_string(), options(at));
            // No node is ever taken for dead, so a paused one keeps its slots.
            let mut all = vec!["--cluster-enabled", "yes", "--cluster-node-timeout", "600000"];
            all.extend(["--cluster-port", &bus].into_iter().chain(more.iter().map(String::as_str)));
            let server = Server::start(&all);
            ok(&server, &format!("cluster set-config-epoch {}", at + 1));
            ok(&server, &format!("cluster addslotsrange {first} {last}"));
            for (other, bus) in servers.iter().zip(&buses) {
                let Server { port, .. } = other;
                ok(&server, &format!("cluster meet 127.0.0.1 {port} {bus}"));
            }
            servers.push(server);
            buses.push(bus);
        }
        let ready = |it: &Server| it.cli(&["cluster", "info"]).contains("cluster_state:ok");
        until("the cluster is up", || servers.iter().all(ready));
        Self { servers }
    }

    /// Begins to move the slot of a key between two servers.
    pub fn begin_move(&self, key: &str, from: usize, to: usize) {
        let slot = Slot::of_key(key.as_bytes()).index();
        ok(&self.servers[to], &format!("cluster setslot {slot} importing {}", self.id(from)));
        ok(&self.servers[from], &format!("cluster setslot {slot} migrating {}", self.id(to)));
    }

    pub fn move_key(&self, key: &str, from: usize, to: usize) {
        let port = self.servers[to].port;
        ok(&self.servers[from], &format!("migrate 127.0.0.1 {port} {key} 0 60000"));
    }

    pub fn end_move(&self, key: &str, from: usize, to: usize) {
        let slot = Slot::of_key(key.as_bytes()).index();
        for at in [to, from] {
            ok(&self.servers[at], &format!("cluster setslot {slot} node {}", self.id(to)));
        }
    }

    fn id(&self, at: usize) -> String {
        self.servers[at].cli(&["cluster", "myid"]).trim().to_owned()
    }
}

/// Runs a command that must answer OK.
pub fn ok(server: &Server, words: &str) {
    assert_eq!(server.cli(&words.split_whitespace().collect::<Vec<_>>()).trim(), "OK", "{words}");
}
