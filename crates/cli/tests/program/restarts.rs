//! Nodes of a cluster that restart, are replaced, or shut down: the shard keeps its data, and nobody reads an overwritten value.

use std::fs;
use std::io::Write;

use larder_testing::{Peer, free_ports};

use crate::harness::nodes::{ask, id_of};
use crate::harness::{Client, Folder, PROGRAM, Server, until};

/// It is in slot 3300, which belongs to the first primary.
const KEY: &str = "b";
/// So long that no failover in a test is the result of a timeout.
const NEVER: &str = "600000";

/// Three primaries, and replicas of the first.
struct Cluster {
    nodes: Vec<Server>,
    folder: Folder,
}

impl Cluster {
    fn start(timeout: &str, replicas: &[&str], options: &[&str]) -> Cluster {
        let folder = Folder::new("restarts");
        let programs = [PROGRAM; 3].into_iter().chain(replicas.iter().copied());
        let first = free_ports(u16::try_from(3 + replicas.len()).unwrap());
        let start = |(port, program): (u16, &str)| {
            let (home, text) = (folder.path(&port.to_string()), port.to_string());
            fs::create_dir_all(&home).unwrap();
            let home = home.display().to_string();
            let own = ["--port", &text, "--dir", &home, "--logfile", "log", "--save", ""];
            let cluster = ["--cluster-enabled", "yes", "--cluster-node-timeout", timeout];
            let quick = ["--repl-diskless-sync-delay", "0"];
            Server::start(program, &[&own[..], &cluster, &quick, options].concat(), port, None)
        };
        let nodes = (first..).zip(programs).map(start).collect();
        let cluster = Cluster { nodes, folder };
        cluster.join();
        cluster
    }

    fn join(&self) {
        let ports = || self.nodes.iter().map(|node| node.port);
        for (epoch, (port, slots)) in (1..).zip(ports().zip(["0 5000", "5001 9000", "9001 16383"]))
        {
            assert_eq!(ask(port, &format!("CLUSTER SET-CONFIG-EPOCH {epoch}")), "OK");
            assert_eq!(ask(port, &format!("CLUSTER ADDSLOTSRANGE {slots}")), "OK");
        }
        let ids: Vec<String> = ports().map(id_of).collect();
        until("all nodes know each other", || {
            let pairs = ports().flat_map(|port| ports().zip(&ids).map(move |other| (port, other)));
            let strangers =
                pairs.filter(|(port, (_, id))| !ask(*port, "CLUSTER NODES").contains(*id));
            let meet = |(port, (other, _))| ask(port, &format!("CLUSTER MEET 127.0.0.1 {other}"));
            strangers.map(meet).fold(true, |_, _| false)
        });
        for port in ports().skip(3) {
            assert_eq!(ask(port, &format!("CLUSTER REPLICATE {}", ids[0])), "OK");
        }
        until("all nodes know the replicas", || {
            ports().all(|port| {
                ask(port, "CLUSTER NODES").matches("slave").count() == ids.len() - 3
                    && ask(port, "CLUSTER INFO").contains("cluster_state:ok")
            })
        });
    }

    fn ask(&self, node: usize, line: &str) -> String {
        ask(self.nodes[node].port, line)
    }

    /// Writes the key, and waits until all replicas have it.
    fn set(&self, value: &str) {
        let mut client = self.nodes[0].connect();
        let replicas = (self.nodes.len() - 3).to_string();
        until("the replicas have the write", || {
            client.ask(&format!("SET {KEY} {value}")) == ["OK"]
                && client.ask(&format!("WAIT {replicas} 200")) == [replicas.as_str()]
        });
    }

    /// The first value that one of these nodes serves.
    fn first_value(&self, nodes: &[usize]) -> String {
        let mut value = None;
        until("a node serves the key", || {
            let mut replies = nodes.iter().map(|node| self.ask(*node, &format!("GET {KEY}")));
            value = replies.find(|reply| !is_refusal(reply));
            value.is_some()
        });
        value.unwrap()
    }

    fn is_primary(&self, node: usize) -> bool {
        self.ask(node, "ROLE").starts_with("master")
    }

    fn await_link(&self, node: usize) {
        until("it replicates", || self.ask(node, "INFO replication").contains("link_status:up"));
    }

    fn await_log(&self, node: usize, words: &str) {
        let log = self.folder.path(&format!("{}/log", self.nodes[node].port));
        until(words, || fs::read_to_string(&log).unwrap().contains(words));
    }

    fn kill(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.nodes[*node].kill().unwrap());
    }

    fn start_again(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.nodes[*node].start_again().unwrap());
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in self.nodes.iter().filter(|_| std::thread::panicking()) {
            let log = fs::read_to_string(self.folder.path(&format!("{}/log", node.port)));
            eprintln!("{}", log.unwrap_or_default());
        }
    }
}

fn is_refusal(reply: &str) -> bool {
    ["MOVED", "CLUSTERDOWN", "LOADING"].iter().any(|code| reply.starts_with(code))
}

#[test]
fn a_primary_that_restarts_with_older_data_never_serves_it() {
    let mut cluster = Cluster::start("5000", &[PROGRAM], &[]);
    cluster.set("old");
    assert_eq!(cluster.ask(0, "SAVE"), "OK");
    cluster.set("new");
    cluster.kill(&[0]);
    cluster.start_again(&[0]);
    assert_eq!(cluster.first_value(&[0, 3]), "new");
    cluster.await_link(0);
}

#[test]
fn a_restarted_replica_keeps_its_data_from_an_empty_primary() {
    let mut cluster = Cluster::start(NEVER, &[PROGRAM], &[]);
    cluster.set("kept");
    assert_eq!(cluster.ask(3, "SAVE"), "OK");
    cluster.kill(&[3, 0]);
    cluster.start_again(&[0]);
    assert_eq!(cluster.ask(0, "FUNCTION FLUSH"), "OK");
    cluster.start_again(&[3]);
    assert_eq!(cluster.first_value(&[0, 3]), "kept");
    cluster.await_link(0);
    assert_eq!(cluster.ask(0, "DBSIZE"), "1");
}

#[test]
fn a_replica_that_returns_after_new_writes_waits_for_an_operator() {
    let mut cluster = Cluster::start("1000", &[PROGRAM], &[]);
    cluster.set("old");
    assert_eq!(cluster.ask(3, "SAVE"), "OK");
    cluster.kill(&[3, 0]);
    cluster.start_again(&[0]);
    until("the primary serves", || cluster.ask(0, &format!("SET {KEY} new")) == "OK");
    cluster.start_again(&[3]);
    cluster.await_log(3, "this replica keeps its data");
    let mut reader = cluster.nodes[3].connect();
    assert_eq!(reader.ask("READONLY"), ["OK"]);
    let mut read = || reader.ask(&format!("GET {KEY}"));
    until("the replica serves its own data", || read() == ["old"]);
    let primary = id_of(cluster.nodes[0].port);
    assert_eq!(cluster.ask(3, &format!("CLUSTER REPLICATE {primary}")), "OK");
    until("the replica has synced", || read() == ["new"]);
}

#[test]
fn a_restarted_replica_resumes_with_a_partial_resync_in_its_database() {
    let mut cluster = Cluster::start("5000", &[PROGRAM], &["--cluster-databases", "2"]);
    cluster.await_link(3);
    let mut writer = cluster.nodes[0].connect();
    assert_eq!(writer.ask("SELECT 1"), ["OK"]);
    until("it writes", || writer.ask(&format!("SET {KEY} 1")) == ["OK"]);
    assert_eq!(writer.ask("WAIT 1 0"), ["1"]);
    assert_eq!(cluster.ask(3, "SAVE"), "OK");
    cluster.kill(&[3]);
    until("it writes", || writer.ask(&format!("SET {{{KEY}}}2 2")) == ["OK"]);
    cluster.start_again(&[3]);
    until("it has both keys", || cluster.ask(3, "INFO keyspace").contains("db1:keys=2"));
    assert!(cluster.ask(0, "INFO stats").contains("sync_full:1\r"));
}

#[test]
fn a_replica_says_why_it_does_not_stand_for_election() {
    let mut cluster = Cluster::start("1000", &[PROGRAM], &[]);
    cluster.set("1");
    cluster.kill(&[3, 0]);
    cluster.start_again(&[3]);
    cluster.await_log(3, "cluster-replica-validity-factor");
    assert_eq!(cluster.ask(3, "CONFIG SET cluster-replica-no-failover yes"), "OK");
    cluster.await_log(3, "cluster-replica-no-failover is set");
}

#[test]
fn a_replaced_primary_serves_no_read_even_if_it_cannot_save_its_configuration() {
    let cluster = Cluster::start("2000", &[PROGRAM], &[]);
    cluster.set("old");
    let primary = &cluster.nodes[0];
    let requests = [
        format!("GET {KEY}"),
        format!("GETRANGE {KEY} 0 -1"),
        format!("EVAL_RO \"return redis.call('get', KEYS[1])\" 1 {KEY}"),
    ];
    let mut clients: Vec<Client> = requests.iter().map(|_| primary.connect()).collect();
    primary.signal("-STOP");
    // A folder in the place of the temporary file makes every write of nodes.conf fail.
    let temporary = format!("{}/nodes.conf.tmp-{}", primary.port, primary.child.id());
    let temporary = cluster.folder.path(&temporary);
    let _ = fs::remove_file(&temporary);
    fs::create_dir(&temporary).unwrap();
    until("the replica serves", || cluster.ask(3, &format!("SET {KEY} new")) == "OK");
    for (client, request) in clients.iter_mut().zip(&requests) {
        write!(client.0.get_mut(), "{request}\r\n").unwrap();
    }
    primary.signal("-CONT");
    for (client, request) in clients.iter_mut().zip(&requests) {
        let mut reply = Vec::new();
        client.reply(&mut reply);
        assert!(is_refusal(&reply[0]), "{request}: {reply:?}");
    }
    cluster.await_log(0, "Could not save the cluster configuration");
    for request in &requests {
        assert!(is_refusal(&cluster.ask(0, request)), "{request}");
    }
}

/// The replication user may run nothing else, and the announced port leads nowhere.
const REPLICATION_ONLY: [&str; 13] = [
    "--user",
    "copier",
    "on",
    ">word",
    "+psync",
    "+replconf",
    "+ping",
    "--masteruser",
    "copier",
    "--masterauth",
    "word",
    "--replica-announce-port",
    "1",
];

#[test]
fn a_handover_needs_no_client_port_and_skips_a_no_failover_replica() {
    let mut cluster = Cluster::start(NEVER, &[PROGRAM; 2], &REPLICATION_ONLY);
    assert_eq!(cluster.ask(3, "CONFIG SET cluster-replica-no-failover yes"), "OK");
    until("the primary knows it", || cluster.ask(0, "CLUSTER NODES").contains("nofailover"));
    cluster.set("1");
    cluster.nodes[0].signal("-TERM");
    assert_eq!(cluster.nodes[0].ended(), Some(0));
    assert_eq!(cluster.first_value(&[3, 4]), "1");
    assert!(cluster.is_primary(4) && !cluster.is_primary(3));
}

#[test]
fn a_primary_hands_over_to_a_redis_replica() {
    let Some(redis) = Peer::Redis70.program() else { return };
    let mut cluster = Cluster::start(NEVER, &[&redis], &REPLICATION_ONLY);
    cluster.set("1");
    cluster.nodes[0].signal("-TERM");
    assert_eq!(cluster.nodes[0].ended(), Some(0));
    assert_eq!(cluster.first_value(&[3]), "1");
}

#[test]
fn a_redis_replica_keeps_its_data_from_an_empty_primary() {
    let Some(redis) = Peer::Redis70.program() else { return };
    let mut cluster = Cluster::start("5000", &[&redis], &[]);
    cluster.set("kept");
    cluster.kill(&[0]);
    cluster.start_again(&[0]);
    assert_eq!(cluster.first_value(&[0, 3]), "kept");
    cluster.await_link(0);

    // Now the Redis node is the primary, and it restarts empty.
    let _ = fs::remove_file(cluster.folder.path(&format!("{}/dump.rdb", cluster.nodes[3].port)));
    cluster.kill(&[3]);
    cluster.start_again(&[3]);
    assert_eq!(cluster.first_value(&[0]), "kept");
}
