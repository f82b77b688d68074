//! The forwarding port. Node 0 owns the keys `b` and `c`, and node 1 owns `a` and `d`.

mod answers;
mod blocking;
mod commands;
mod counts;
mod deployed;
mod faults;
mod following;
mod json;
mod large_replies;
mod leaving;
mod listening;
mod neighbours;
mod one_server;
mod outages;
mod promises;
mod searching;
mod silence;
mod users;

use std::fs;
use std::ops::Index;
use std::time::Instant;

use larder_testing::{
    Client, ClusterSetup, Folder, Reply, Server, free_port, free_ports, settled, until,
};

use crate::harness::nodes::{ask, ask_any};
use crate::harness::{PROGRAM, larder};

/// The slot of the key `a`.
const SLOT_OF_A: u16 = 15495;

/// The slots of two equal shards.
const HALVES: [&str; 2] = ["0 8191", "8192 16383"];

/// Options with which a busy machine causes no failover.
const PATIENT: &[&str] = &["--cluster-node-timeout", "60000"];

/// Options with which only the test promotes a replica. Keepers let even a forced failover wait for the old primary's lease, so
/// the node timeout stays short.
const BY_HAND: &[&str] =
    &["--cluster-replica-no-failover", "yes", "--cluster-require-full-coverage", "no"];

/// Nodes with a forwarding port each.
struct Cluster {
    nodes: Vec<Server>,
    first: u16,
    count: u16,
    profile: Option<deployed::Profile>,
}

impl Cluster {
    /// One primary for each range of slots, and then so many replicas of the last primary.
    fn start(ranges: &[&str], replicas: u16, options: &[&str]) -> Cluster {
        Cluster::form(ranges, replicas, options, |setup| setup)
    }

    /// The same for a test in which a slot moves key by key.
    fn with_open_slots(ranges: &[&str], replicas: u16, options: &[&str]) -> Cluster {
        Cluster::form(ranges, replicas, options, |it| {
            it.with_votes("keepers move slots only whole")
        })
    }

    fn form(
        ranges: &[&str],
        replicas: u16,
        options: &[&str],
        finish: fn(ClusterSetup) -> ClusterSetup,
    ) -> Cluster {
        let profile = deployed::Profile::wanted();
        // A deployed cluster gets a third shard, as its last node, with a slot that no test uses.
        let has_third = profile.is_some() && ranges == HALVES;
        let ranges = if has_third { &["0 8190", HALVES[1]] } else { ranges };
        let count = u16::try_from(ranges.len()).unwrap() + replicas + u16::from(has_third);
        let first = free_ports(2 * count);
        let common = larder()
            .port(first)
            .option("cluster-databases", 2)
            .option("cluster-node-timeout", 5000)
            .option("forward-timeout", 60_000)
            .args(options);
        let setup = ranges.iter().copied().fold(common.cluster(0, 0), ClusterSetup::primary);
        let setup = (0..replicas).fold(setup, |setup, _| setup.replica_of(ranges.len() - 1));
        let setup = if has_third { setup.primary("8191 8191") } else { setup };
        let setup = setup.each(|at, node| {
            let node = node.option("forward-port", usize::from(first + count) + at);
            profile.iter().fold(node, |node, it| it.apply(node, usize::from(first) + at))
        });
        Cluster { nodes: finish(setup).start().nodes, first, count, profile }
    }

    fn of_two(replicas: u16, options: &[&str]) -> Cluster {
        Cluster::start(&HALVES, replicas, options)
    }

    /// Starts a server outside the cluster that has its users and its CA, if it is deployed.
    fn outsider(&self, is_node: bool) -> Server {
        let port = free_port();
        let setup = larder().port(port);
        let setup = self.profile.iter().fold(setup, |it, profile| profile.apply(it, port.into()));
        setup.option("cluster-enabled", if is_node { "yes" } else { "no" }).start()
    }

    fn until_all(&self, line: &str, holds: impl Fn(&str) -> bool) {
        until(line, || (0..self.count).all(|at| holds(&self[at].ask_any(line).text())));
    }

    /// Connects to a node's forwarding port.
    fn connect(&self, at: u16) -> Plain {
        Plain::to(self.first + self.count + at)
    }

    /// Sets an option on all nodes.
    fn configure(&self, option_and_value: &str) {
        self.nodes.iter().for_each(|node| _ = node.ask(format!("CONFIG SET {option_and_value}")));
    }

    /// Opens a further port of a node.
    fn open(&self, at: u16, option: &str) -> u16 {
        let port = free_port();
        self[at].ask(format!("CONFIG SET {option} {port}"));
        port
    }

    /// Makes a replica the primary, in a planned failover.
    fn promote(&self, at: u16) {
        settled(&self.nodes);
        self.fail_over(at, "CLUSTER FAILOVER");
    }

    /// Makes a replica the primary in place of one that does not answer.
    fn take_over(&self, at: u16) {
        self.fail_over(at, "CLUSTER FAILOVER TAKEOVER");
    }

    fn fail_over(&self, at: u16, command: &str) {
        let mut asked: Option<Instant> = None;
        until("it takes over", || {
            // An attempt is given up after five seconds.
            if asked.is_none_or(|at| at.elapsed().as_secs() > 5)
                && self[at].ask_any(command) == "OK"
            {
                asked = Some(Instant::now());
            }
            self[at].ask("ROLE").starts_with("master")
        });
    }

    /// Waits until a node has taken in so many requests that `send` sends.
    fn forward(&self, at: u16, count: u64, send: impl FnOnce()) {
        let before = self[at].figure("forwarded_requests");
        send();
        until("they are forwarded", || self[at].figure("forwarded_requests") >= before + count);
    }

    /// Moves a slot as a whole.
    fn move_slot(&self, slot: u16, from: u16, to: u16) {
        let line = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", self[to].id());
        until("the move begins", || self[from].ask_any(&line) == "OK");
        let owner = format!("{slot} {slot} 127.0.0.1 {} ", self.first + to);
        let is_back = |slots: &str| slots.contains("8192 16383");
        self.until_all("CLUSTER SLOTS", |slots| {
            slots.contains(&owner) || to == 1 && is_back(slots)
        });
    }

    /// The command that sends a key to a node.
    fn migrate(&self, key: &str, to: u16) -> String {
        let (port, login) = deployed::way_to(&self[to]);
        format!("MIGRATE 127.0.0.1 {port} {key} 0 60000{login}")
    }

    fn until_blocked(&self, at: u16, count: usize) {
        let line = format!("blocked_clients:{count}\r\n");
        until(&line, || self[at].ask("INFO clients").contains(&line));
    }
}

impl Index<u16> for Cluster {
    type Output = Server;

    fn index(&self, at: u16) -> &Server {
        &self.nodes[usize::from(at)]
    }
}

/// Connects to a memcached port.
fn memcached(port: u16) -> Client {
    let mut client = Client::to(port);
    deployed::log_in_by_text(&mut client);
    client
}

/// A client that knows no cluster. Its commands and the outlines of its replies are separated by `; `.
struct Plain(Client);

impl Plain {
    #[track_caller]
    fn to(port: u16) -> Plain {
        let mut client = Client::to(port);
        deployed::log_in(&mut client);
        Plain(client)
    }

    /// Sends inline commands at once, and returns their number.
    fn send(&mut self, lines: &str) -> usize {
        // A closed connection shows in the next reply.
        let _ = self.0.try_send_bytes(format!("{}\r\n", lines.replace("; ", "\r\n")).as_bytes());
        lines.split("; ").count()
    }

    /// The next reply or push, which may be an error.
    #[track_caller]
    #[must_use]
    fn next(&mut self) -> String {
        self.0.read_any().outline()
    }

    /// Sends commands that must succeed.
    #[track_caller]
    fn ask(&mut self, lines: impl AsRef<str>) -> String {
        outline(&self.0.pipeline(lines.as_ref().split("; ")))
    }

    #[track_caller]
    #[must_use]
    fn ask_any(&mut self, lines: impl AsRef<str>) -> String {
        outline(&self.0.pipeline_any(lines.as_ref().split("; ")))
    }

    #[track_caller]
    fn expect(&mut self, lines: &str, replies: &str) {
        assert_eq!(self.ask_any(lines), replies, "{lines}");
    }

    /// The last reply must contain these words.
    #[track_caller]
    fn expect_in_last(&mut self, lines: &str, words: &str) {
        let last = self.0.pipeline_any(lines.split("; ")).pop().unwrap().outline();
        assert!(last.contains(words), "{lines}: {last}");
    }
}

fn outline(replies: &[Reply]) -> String {
    replies.iter().map(Reply::outline).collect::<Vec<_>>().join("; ")
}

#[test]
fn outside_a_cluster_the_port_is_like_the_usual_one() {
    let server = larder().start();
    let port = free_port();
    assert_eq!(server.ask(format!("CONFIG SET forward-port {port}")), "OK");
    Plain::to(port).expect("SELECT 5; MSETNX a 1 b 2; RENAME a c; DBSIZE", "OK; 1; OK; 2");
}

#[test]
#[ignore = "needs several servers"]
fn up_opens_and_prints_the_port() {
    let (folder, first) = (Folder::new("forward-up"), free_ports(6));
    let mut command = std::process::Command::new(PROGRAM);
    let line = format!(
        "up --shards 1 --cluster-node-timeout 20000 --port {first} --forward-port {}",
        first + 3
    );
    command.args(line.split(' ')).arg("--dir").arg(folder.path("up"));
    command.stdout(fs::File::create(folder.path("out")).unwrap());
    let _up = Server::launch_cluster(command, first).unwrap();
    let address = format!("redis://127.0.0.1:{}", first + 3);
    until("it is printed", || fs::read_to_string(folder.path("out")).unwrap().contains(&address));
    let mut client = Plain::to(first + 5);
    client.expect("MSETNX a 1 b 2; WAIT 2 0", "1; 2");
    for to in [first + 1, first + 2, first] {
        until("it takes over", || {
            // It is refused until the node has a link to the new primary.
            let _ = ask_any(to, "CLUSTER FAILOVER");
            client.expect(
                "MULTI; INCR a; INCR b; EXEC; DECR a; DECR b",
                "OK; QUEUED; QUEUED; [2 3]; 1; 2",
            );
            ask(to, "ROLE").starts_with("master")
        });
    }
}
