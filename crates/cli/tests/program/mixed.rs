//! A cluster of three Larder and three redis-server nodes: each pairing of primary and replica, each kind of failover, slots that
//! move both ways, and messages across.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use larder_testing::{
    Client, ClusterClient, PATIENCE, Peer, Server, Setup, free_ports, try_settled_at, until,
};

use crate::harness::larder;
use crate::harness::nodes::{ask, ask_any};

const KEYS: usize = 60;

/// Larder with Larder, redis-server with its like, and one of each: the first leads.
const SHARDS: [(usize, usize); 3] = [(0, 3), (1, 4), (2, 5)];

/// The owners of the slots, as a node tells them.
fn slot_map(port: u16) -> BTreeSet<(String, String)> {
    let nodes = ask_any(port, "CLUSTER NODES").text();
    let lines = nodes.lines().filter(|line| line.contains("master"));
    let map = lines.map(|line| {
        let words: Vec<&str> = line.split(' ').collect();
        (words[0].to_owned(), words[8..].join(" "))
    });
    map.filter(|(_, slots)| !slots.is_empty()).collect()
}

/// One map everywhere, and all slots served.
fn agree(first: u16, limit: Duration, what: &str) {
    let begun = Instant::now();
    loop {
        let maps: BTreeSet<_> = (first..first + 6).map(slot_map).collect();
        let served = (first..first + 6).all(|port| {
            let info = ask_any(port, "CLUSTER INFO");
            info.contains("cluster_state:ok") && info.contains("cluster_slots_ok:16384")
        });
        if maps.len() == 1 && served {
            return;
        }
        assert!(begun.elapsed() < limit, "{what}: {maps:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn is_replica(port: u16) -> bool {
    let role = ask(port, "INFO replication");
    role.contains("role:slave") && role.contains("master_link_status:up")
}

/// Everybody knows who leads and who follows: only then do primaries vote for a replica.
fn settle(first: u16) {
    try_settled_at(first..first + 6, Client::try_to).unwrap();
    assert_eq!((first..first + 6).filter(|port| is_replica(*port)).count(), 3);
}

fn check_keys(first: u16) {
    let mut follower = ClusterClient::to(first);
    for number in 0..KEYS {
        let key = format!("key:{number}");
        assert_eq!(follower.ask(format!("GET {key}")), number.to_string());
    }
}

fn reshard(first: u16, from: u16, to: u16) {
    let (source, target) = (ask(from, "CLUSTER MYID"), ask(to, "CLUSTER MYID"));
    let any = format!("127.0.0.1:{first}");
    let args = ["--cluster", "reshard", &any, "--cluster-yes", "--cluster-slots", "25"];
    let ends = ["--cluster-from", &source.text(), "--cluster-to", &target.text()];
    let output = Command::new(Peer::Redis70.tool("redis-cli"))
        .args(args)
        .args(ends)
        .stdin(Stdio::null())
        .output();
    let output = output.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

/// By the votes of both kinds; in the last shard each leads the other in turns.
fn fail_over(first: u16, limit: Duration) {
    let port = |number: usize| first + u16::try_from(number).unwrap();
    for kind in ["", " FORCE", " TAKEOVER"] {
        for (one, other) in SHARDS {
            let replica = if is_replica(port(one)) { one } else { other };
            assert_eq!(ask(port(replica), format!("CLUSTER FAILOVER{kind}")), "OK");
            until("it leads", || ask(port(replica), "INFO replication").contains("role:master"));
        }
        agree(first, limit, &format!("FAILOVER{kind}"));
        settle(first);
        check_keys(first);
    }
}

fn kill_each(first: u16, limit: Duration, nodes: &mut [Server]) {
    let port = |number: usize| first + u16::try_from(number).unwrap();
    for (one, other) in SHARDS {
        let (primary, replica) = if is_replica(port(one)) { (other, one) } else { (one, other) };
        nodes[primary].signal("-KILL").unwrap();
        nodes[primary].ended();
        until("its replica leads", || {
            ask(port(replica), "INFO replication").contains("role:master")
        });
        nodes[primary].start_again().unwrap();
        until("it is back", || is_replica(port(primary)));
        agree(first, limit, "killed");
        settle(first);
    }
    check_keys(first);
}

fn move_slots(first: u16, limit: Duration) {
    let port = |number: usize| first + u16::try_from(number).unwrap();
    let leader = |shard: usize| {
        let (one, other) = SHARDS[shard];
        port(if is_replica(port(one)) { other } else { one })
    };
    reshard(first, leader(0), leader(1));
    agree(first, limit, "slots went to redis-server");
    reshard(first, leader(1), leader(0));
    agree(first, limit, "slots came from redis-server");
    check_keys(first);
}

fn publish(first: u16) {
    let port = |number: usize| first + u16::try_from(number).unwrap();
    let mut listeners: Vec<Client> = (0..6).map(|number| Client::to(port(number))).collect();
    for listener in &mut listeners {
        assert_eq!(listener.ask("SUBSCRIBE news"), ["subscribe", "news", "1"]);
    }
    for number in 0..6 {
        ask(port(number), format!("PUBLISH news {number}"));
        for listener in &mut listeners {
            assert_eq!(listener.read(), ["message", "news", &number.to_string()]);
        }
    }
}

#[test]
#[ignore = "needs Redis 7.0"]
fn both_kinds_of_nodes_make_one_cluster() {
    operate_a_mixed_cluster(PATIENCE);
}

#[test]
#[ignore = "measures time"]
fn timed_both_kinds_of_nodes_agree_within_five_seconds() {
    operate_a_mixed_cluster(Duration::from_secs(5));
}

fn operate_a_mixed_cluster(limit: Duration) {
    let first = free_ports(6);
    let common = larder().port(first).option("cluster-node-timeout", 2000);
    let redis = |node: Setup| node.program(Peer::Redis70.server());
    let mut nodes = common.cluster(3, 1).node(1, redis).node(4, redis).node(5, redis).start();
    let mut follower = ClusterClient::to(first);
    for number in 0..KEYS {
        let key = format!("key:{number}");
        assert_eq!(follower.ask(format!("SET {key} {number}")), "OK");
    }

    fail_over(first, limit);
    kill_each(first, limit, &mut nodes);
    move_slots(first, limit);
    publish(first);
    drop(nodes);
}
