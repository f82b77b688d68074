//! Nodes of a cluster that restart, are replaced, or shut down: the shard keeps its data, and nobody reads an overwritten value.

use std::fs;
use std::io::Write;
use std::ops::Deref;

use larder_testing::{Client, Peer, Server, until};

use crate::harness::nodes::id_of;
use crate::harness::{PROGRAM, larder};

/// It is in slot 3300, which belongs to the first primary.
const KEY: &str = "b";
/// So long that no failover in a test is the result of a timeout.
const NEVER: &str = "600000";

/// Three primaries, and replicas of the first. A fifth node keeps the keepers' majority while the first shard is down.
struct Cluster {
    nodes: Vec<Server>,
    replicas: usize,
}

impl Cluster {
    fn start(timeout: &str, replicas: &[&str], options: &[&str]) -> Cluster {
        let mut setup =
            larder().option("cluster-node-timeout", timeout).args(options).cluster(3, 0);
        for (number, program) in (3..).zip(replicas) {
            setup = setup.replica_of(0).node(number, |node| node.program(program));
        }
        if replicas == [PROGRAM] {
            setup = setup.replica_of(1);
        }
        Cluster { nodes: setup.start().nodes, replicas: replicas.len() }
    }

    /// Writes the key, and waits until all replicas have it.
    fn set(&self, value: &str) {
        let mut client = self[0].connect();
        let replicas = self.replicas.to_string();
        until("the replicas have the write", || {
            client.ask_any(format!("SET {KEY} {value}")) == "OK"
                && client.ask_any(format!("WAIT {replicas} 200")) == replicas.as_str()
        });
    }

    /// The first value that one of these nodes serves.
    fn first_value(&self, nodes: &[usize]) -> String {
        let mut value = None;
        until("a node serves the key", || {
            let mut replies = nodes.iter().map(|node| self[*node].ask_any(["GET", KEY]).text());
            value = replies.find(|reply| !is_refusal(reply));
            value.is_some()
        });
        value.unwrap()
    }

    fn is_primary(&self, node: usize) -> bool {
        self[node].ask("ROLE").starts_with("master")
    }

    fn await_link(&self, node: usize) {
        until("it replicates", || self[node].ask("INFO replication").contains("link_status:up"));
    }

    fn await_log(&self, node: usize, words: &str) {
        until(words, || self[node].log().contains(words));
    }

    fn kill(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.nodes[*node].kill().unwrap());
    }

    fn start_again(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.nodes[*node].start_again().unwrap());
    }
}

impl Deref for Cluster {
    type Target = [Server];

    fn deref(&self) -> &[Server] {
        &self.nodes
    }
}

fn is_refusal(reply: &str) -> bool {
    ["MOVED", "CLUSTERDOWN", "LOADING"].iter().any(|code| reply.starts_with(code))
}

#[test]
#[ignore = "needs several servers"]
fn a_primary_that_restarts_with_older_data_never_serves_it() {
    let mut cluster = Cluster::start("5000", &[PROGRAM], &[]);
    cluster.set("old");
    assert_eq!(cluster[0].ask("SAVE"), "OK");
    cluster.set("new");
    cluster.kill(&[0]);
    cluster.start_again(&[0]);
    assert_eq!(cluster.first_value(&[0, 3]), "new");
    cluster.await_link(0);
}

#[test]
#[ignore = "needs several servers"]
fn a_restarted_replica_keeps_its_data_from_an_empty_primary() {
    let mut cluster = Cluster::start(NEVER, &[PROGRAM], &[]);
    cluster.set("kept");
    assert_eq!(cluster[3].ask("SAVE"), "OK");
    cluster.kill(&[3, 0]);
    cluster.start_again(&[0]);
    assert_eq!(cluster[0].ask("FUNCTION FLUSH"), "OK");
    cluster.start_again(&[3]);
    assert_eq!(cluster.first_value(&[0, 3]), "kept");
    cluster.await_link(0);
    assert_eq!(cluster[0].ask("DBSIZE"), 1);
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_that_returns_after_new_writes_waits_for_an_operator() {
    let mut cluster = Cluster::start("1000", &[PROGRAM], &[]);
    cluster.set("old");
    assert_eq!(cluster[3].ask("SAVE"), "OK");
    cluster.kill(&[3, 0]);
    cluster.start_again(&[0]);
    until("the primary serves", || cluster[0].ask_any(format!("SET {KEY} new")) == "OK");
    cluster.start_again(&[3]);
    cluster.await_log(3, "this replica keeps its data");
    let mut reader = cluster[3].connect();
    assert_eq!(reader.ask("READONLY"), "OK");
    let mut read = || reader.ask_any(format!("GET {KEY}"));
    until("the replica serves its own data", || read() == "old");
    let primary = id_of(cluster[0].port);
    assert_eq!(cluster[3].ask(format!("CLUSTER REPLICATE {primary}")), "OK");
    until("the replica has synced", || read() == "new");
}

#[test]
#[ignore = "needs several servers"]
fn a_restarted_replica_resumes_with_a_partial_resync_in_its_database() {
    let mut cluster = Cluster::start("5000", &[PROGRAM], &["--cluster-databases", "2"]);
    cluster.await_link(3);
    let mut writer = cluster[0].connect();
    assert_eq!(writer.ask("SELECT 1"), "OK");
    until("it writes", || writer.ask_any(format!("SET {KEY} 1")) == "OK");
    assert_eq!(writer.ask("WAIT 1 0"), 1);
    assert_eq!(cluster[3].ask("SAVE"), "OK");
    cluster.kill(&[3]);
    until("it writes", || writer.ask_any(format!("SET {{{KEY}}}2 2")) == "OK");
    cluster.start_again(&[3]);
    until("it has both keys", || cluster[3].ask("INFO keyspace").contains("db1:keys=2"));
    assert!(cluster[0].ask("INFO stats").contains("sync_full:1\r"));
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_with_expired_keys_returns_to_a_primary_that_has_restarted_earlier() {
    for aof in ["no", "yes"] {
        // The slow load lets the workers start before the node knows its role.
        let options = ["--appendonly", aof, "--appendfsync", "always", "--key-load-delay", "60000"];
        let options = [&options[..], &["--enable-debug-command", "yes"]].concat();
        let mut cluster = Cluster::start(NEVER, &[PROGRAM], &options);
        // A ping that only the replica has would make it take over.
        cluster[0].ask("CONFIG SET repl-ping-replica-period 3600");
        cluster.set("old");
        cluster[0].ask("SAVE");
        cluster.kill(&[0]);
        cluster.start_again(&[0]);
        cluster.set("newer");
        cluster[0].ask("DEBUG SET-ACTIVE-EXPIRE 0");
        cluster[0].ask(format!("SET {{{KEY}}}brief x PX 20"));
        cluster.set("newest");
        cluster[3].ask("SAVE");
        cluster[3].ask("CLUSTER SAVECONFIG");
        cluster.kill(&[3]);
        let full_syncs = cluster[0].figure("sync_full");
        cluster.start_again(&[3]);
        cluster.await_link(3);
        assert!(aof == "no" || cluster[0].figure("sync_full") == full_syncs);
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_says_why_it_does_not_stand_for_election() {
    let setup = larder().option("cluster-node-timeout", 1000).cluster(3, 0).replica_of(0);
    let setup = setup.with_votes("keepers let the empty replica of a cache lead after a wait");
    let mut cluster = Cluster { nodes: setup.start().nodes, replicas: 1 };
    cluster.set("1");
    cluster.kill(&[3, 0]);
    cluster.start_again(&[3]);
    cluster.await_log(3, "cluster-replica-validity-factor");
    assert_eq!(cluster[3].ask("CONFIG SET cluster-replica-no-failover yes"), "OK");
    cluster.await_log(3, "cluster-replica-no-failover is set");
}

#[test]
#[ignore = "needs several servers"]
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
    primary.signal("-STOP").unwrap();
    // A folder in the place of the temporary file makes every write of nodes.conf fail.
    let temporary = primary.path(&format!("nodes.conf.tmp-{}", primary.child.id()));
    let _ = fs::remove_file(&temporary);
    fs::create_dir(&temporary).unwrap();
    until("the replica serves", || cluster[3].ask_any(format!("SET {KEY} new")) == "OK");
    for (client, request) in clients.iter_mut().zip(&requests) {
        write!(client, "{request}\r\n").unwrap();
    }
    primary.signal("-CONT").unwrap();
    for (client, request) in clients.iter_mut().zip(&requests) {
        let reply = client.read_error();
        assert!(is_refusal(&reply), "{request}: {reply:?}");
    }
    cluster.await_log(0, "Could not save the cluster configuration");
    for request in &requests {
        assert!(is_refusal(&cluster[0].ask_error(request)), "{request}");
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
#[ignore = "needs several servers"]
fn a_handover_needs_no_client_port_and_skips_a_no_failover_replica() {
    let mut cluster = Cluster::start(NEVER, &[PROGRAM; 2], &REPLICATION_ONLY);
    assert_eq!(cluster[3].ask("CONFIG SET cluster-replica-no-failover yes"), "OK");
    until("the primary knows it", || cluster[0].ask("CLUSTER NODES").contains("nofailover"));
    cluster.set("1");
    cluster.nodes[0].signal("-TERM").unwrap();
    assert_eq!(cluster.nodes[0].ended(), Some(0));
    assert_eq!(cluster.first_value(&[3, 4]), "1");
    assert!(cluster.is_primary(4) && !cluster.is_primary(3));
}

#[test]
#[ignore = "needs Redis 7.0"]
fn a_primary_hands_over_to_a_redis_replica() {
    let redis = Peer::Redis70.server();
    let mut cluster = Cluster::start(NEVER, &[&redis], &REPLICATION_ONLY);
    cluster.set("1");
    cluster.nodes[0].signal("-TERM").unwrap();
    assert_eq!(cluster.nodes[0].ended(), Some(0));
    assert_eq!(cluster.first_value(&[3]), "1");
}

#[test]
#[ignore = "needs Redis 7.0"]
fn a_redis_replica_keeps_its_data_from_an_empty_primary() {
    let redis = Peer::Redis70.server();
    let mut cluster = Cluster::start("5000", &[&redis], &[]);
    cluster.set("kept");
    cluster.kill(&[0]);
    cluster.start_again(&[0]);
    assert_eq!(cluster.first_value(&[0, 3]), "kept");
    cluster.await_link(0);

    // Now the Redis node is the primary, and it restarts empty.
    let _ = fs::remove_file(cluster[3].path("dump.rdb"));
    cluster.kill(&[3]);
    cluster.start_again(&[3]);
    assert_eq!(cluster.first_value(&[0]), "kept");
}
