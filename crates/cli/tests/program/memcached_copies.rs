//! The flags of memcached items in every copy of the data: files, replicas and other nodes of a cluster.

use std::collections::BTreeSet;

use larder_testing::{Folder, Peer, Server, Setup, free_ports, until};

use crate::harness::larder;
use crate::harness::memcached::Memcached;
use crate::harness::nodes::{ask, ask_any, halves, id_of};

/// Stores items in each way that reaches the journal differently. All keys have the tag given.
fn store(client: &mut Memcached, tag: &str) {
    let long = "x".repeat(5000);
    let requests = format!(
        "set #plain 0 0 1|p|set #text 4294967295 100000 1|t|append #text 0 0 1|u|set #count 2 0 1|9|incr #count 1|\
         set #long 3 0 5000|{long}|ms #stale 1 F4|s|md #stale I E55|mg #claimed N0"
    );
    let replies = client.ask(requests.replace('#', tag));
    assert_eq!(replies, "STORED|STORED|STORED|STORED|10|STORED|HD|HD|HD W");
}

#[track_caller]
fn check(client: &mut Memcached, tag: &str) {
    let requests = "get #plain #text #count|mg #long f s|mg #stale f c|mg #claimed s";
    let wanted = "VALUE #plain 0 1|p|VALUE #text 4294967295 2|tu|VALUE #count 2 2|10|END|HD f3 s5000|HD f4 c55 X|HD s0 Z";
    // An earlier check may have won the stale item.
    let replies = client.ask(requests.replace('#', tag)).replace("X W", "X").replace("Z X", "X");
    assert_eq!(replies, wanted.replace('#', tag));
    assert_ne!(client.ask(format!("mg {tag}text t")), "HD t-1");
}

fn wait_for(primary: &Server, replica: &Server) {
    let mark = primary.ask("INCR mark").text();
    until("the replica has caught up", || replica.ask_any("GET mark") == mark);
}

#[test]
fn flags_survive_snapshots_the_log_and_dump() {
    let options =
        ["--appendonly", "yes", "--appendfsync", "always", "--enable-debug-command", "yes"];
    let mut server = larder().args(&options).start();
    store(&mut Memcached::of(&server), "");
    for preamble in [None, Some("no"), Some("yes")] {
        if let Some(preamble) = preamble {
            server.ask(format!("CONFIG SET aof-use-rdb-preamble {preamble}"));
            server.ask("BGREWRITEAOF");
            let is_over = |info: &str| {
                info.contains("aof_rewrite_in_progress:0")
                    && info.contains("aof_rewrite_scheduled:0")
            };
            until("the log is rewritten", || is_over(&server.ask("INFO persistence").text()));
        }
        server.kill().unwrap();
        server.start_again().unwrap();
        check(&mut Memcached::of(&server), "");
    }
    assert_eq!(server.ask("DEBUG RELOAD"), "OK");
    let script = "for _, key in ipairs(redis.call('keys', '*')) do \
                  redis.call('restore', 'copy:' .. key, math.max(redis.call('pttl', key), 0), redis.call('dump', key)) end";
    assert_eq!(server.ask(format!("EVAL \"{script}\" 0")), "nil");
    server.kill().unwrap();
    server.start_again().unwrap();
    check(&mut Memcached::of(&server), "");
    check(&mut Memcached::of(&server), "copy:");
}

/// Other servers do not guarantee that they accept these forms, so this test detects a change.
#[test]
#[ignore = "needs several servers"]
fn replicas_keep_the_flags() {
    replicate_to_larder_and(&[]);
}

#[test]
#[ignore = "needs Redis 7.0, Redis 7.4, Redis 8.8 and Valkey 9.1"]
fn replicas_keep_the_flags_and_other_servers_the_values() {
    let mut others = Peer::ALL.map(Setup::peer).to_vec();
    others.extend(std::env::var("OLD_LARDER").map(Setup::new));
    replicate_to_larder_and(&others);
}

fn replicate_to_larder_and(others: &[Setup]) {
    let primary = larder().start();
    store(&mut Memcached::of(&primary), "synced:");
    let replica = larder().start_replica_of(&primary);
    let peers: Vec<Server> = others.iter().map(|it| it.start_replica_of(&primary)).collect();
    peers.iter().chain([&replica]).for_each(|one| wait_for(&primary, one));
    store(&mut Memcached::of(&primary), "streamed:");
    let copy =
        "EVAL \"return redis.call('restore', 'copy', 0, redis.call('dump', 'synced:text'))\" 0";
    assert_eq!(primary.ask(copy), "OK");
    for peer in &peers {
        wait_for(&primary, peer);
        assert_eq!(
            peer.ask("MGET synced:text streamed:text streamed:count copy"),
            ["tu", "tu", "10", "tu"]
        );
        assert_eq!(peer.ask("PEXPIRETIME streamed:text"), primary.ask("PEXPIRETIME streamed:text"));
        assert_eq!(peer.ask("DBSIZE"), primary.ask("DBSIZE"));
    }
    wait_for(&primary, &replica);
    let mut client = Memcached::of(&replica);
    assert!(client.ask("set a 0 0 1|1").starts_with("SERVER_ERROR READONLY"));
    replica.ask("REPLICAOF NO ONE");
    check(&mut client, "synced:");
    check(&mut client, "streamed:");
}

#[test]
#[ignore = "needs several servers"]
fn any_node_of_a_cluster_serves_any_key_through_moves_and_a_failover() {
    let (folder, first) = (Folder::new("memcached-cluster"), free_ports(3));
    let nodes = halves(&folder, first, 3).with_votes("keepers move slots only whole").start().nodes;
    let mut clients: Vec<Memcached> = nodes.iter().map(Memcached::of).collect();
    let ids = [first, first + 1].map(id_of);
    assert_eq!(ask(first + 2, format!("CLUSTER REPLICATE {}", ids[1])), "OK");
    until("the replica is in sync", || {
        ask(first + 2, "INFO replication").contains("master_link_status:up")
    });
    // The slots 3300 and 7365 belong to the first node, and 15495 to the second.
    let tags = ["{b}", "{c}", "{a}"];
    for (client, tag) in clients.iter_mut().rev().zip(tags) {
        store(client, tag);
    }
    let check_all = |clients: &mut [Memcached]| {
        for client in clients {
            tags.iter().for_each(|tag| check(client, tag));
            let mixed = client
                .ask("get {a}plain none {b}plain {c}none|delete {a}none noreply|incr {b}none 1");
            assert_eq!(mixed, "VALUE {a}plain 0 1|p|VALUE {b}plain 0 1|p|END|NOT_FOUND");
        }
    };
    check_all(&mut clients);

    assert_eq!(ask(first + 1, format!("CLUSTER SETSLOT 3300 IMPORTING {}", ids[0])), "OK");
    assert_eq!(ask(first, format!("CLUSTER SETSLOT 3300 MIGRATING {}", ids[1])), "OK");
    for keys in ["{b}text {b}stale {b}plain", "{b}count {b}long {b}claimed"] {
        assert_eq!(
            ask(first, format!("MIGRATE 127.0.0.1 {} \"\" 0 60000 KEYS {keys}", first + 1)),
            "OK"
        );
        check_all(&mut clients);
    }
    for port in [first + 1, first] {
        assert_eq!(ask(port, format!("CLUSTER SETSLOT 3300 NODE {}", ids[1])), "OK");
    }
    assert_eq!(
        ask(first, format!("CLUSTER MIGRATESLOTS SLOTSRANGE 7365 7365 NODE {}", ids[1])),
        "OK"
    );
    until("the slot has moved", || ask_any(first + 1, "EXISTS {c}text") == 1);
    assert_eq!(ask(first + 2, "CLUSTER FAILOVER"), "OK");
    until("the replica has taken over", || {
        ask(first + 2, "INFO replication").contains("role:master")
    });
    check_all(&mut clients);

    let listed = clients[0].ask("config get cluster").replace("127.0.0.1|127.0.0.1|", "");
    let listed: BTreeSet<&str> = listed.split('|').nth(2).unwrap().split(' ').collect();
    let ports: Vec<String> =
        nodes.iter().map(|node| node.ask("CONFIG GET memcached-port")[1].text()).collect();
    assert_eq!(listed, ports.iter().map(String::as_str).collect());
    assert_eq!(
        clients[1].ask("set b2 0 0 1|1|set f 0 0 1|1|flush_all|get {a}plain b2 f"),
        "STORED|STORED|OK|END"
    );
    assert_eq!([first, first + 2].map(|port| ask(port, "DBSIZE")), ["0", "0"]);
}
