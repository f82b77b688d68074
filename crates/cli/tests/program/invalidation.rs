//! CACHE.INVALIDATE by pattern and by tag, and the steps of SCAN with a filter. `larder_store::keyspace::tags` tests the races within a node.

use std::ops::Range;

use larder_testing::{Cluster, Server, until};

use crate::harness::larder;

const INDEX: &str = "cache_tag_index_bytes";

fn cluster(shards: usize, replicas: usize) -> Cluster {
    larder()
        .option("cluster-node-timeout", 60_000)
        .option("cluster-databases", 2)
        .cluster(shards, replicas)
        .start()
}

fn fill(server: &Server, numbers: Range<usize>, line: impl Fn(usize) -> String) {
    let mut client = server.connect();
    for batch in Vec::from_iter(numbers).chunks(500) {
        client.pipeline(batch.iter().map(|number| line(*number)));
    }
}

fn tagged(key: &str) -> String {
    format!("CACHE.SET {key} v TTL 3600000 TAGS 2 other t")
}

fn lease(server: &Server, key: &str) -> String {
    server.ask(format!("CACHE.GET {key} LEASE 3600000"))[2].text()
}

fn stores(server: &Server, key: &str, token: &str) -> bool {
    server.ask(format!("{} TOKEN {token}", tagged(key))) == 1
}

/// Begins to move the slot of a key, and moves that key. Returns the command that ends the move.
fn migrate(from: &Server, to: &Server, key: &str) -> String {
    let slot = from.ask(format!("CLUSTER KEYSLOT {key}")).integer();
    to.ask(format!("CLUSTER SETSLOT {slot} IMPORTING {}", from.id()));
    from.ask(format!("CLUSTER SETSLOT {slot} MIGRATING {}", to.id()));
    from.ask(format!("MIGRATE 127.0.0.1 {} {key} 0 60000", to.port));
    format!("CLUSTER SETSLOT {slot} NODE {}", to.id())
}

fn move_slot(from: &Server, to: &Server, key: &str) {
    let end = migrate(from, to, key);
    to.ask(&end);
    from.ask(&end);
}

#[test]
fn entries_and_running_loads_end_and_a_waiter_takes_over() {
    let server = larder().start();
    for (selection, deleted) in [("TAGS none t", 1001), ("MATCH p:*", 1002)] {
        server.ask("FLUSHALL");
        fill(&server, 0..1000, |n| tagged(&format!("p:{{{}}}{n}", n % 2)));
        server.ask(format!("{} ABSENT", tagged("p:absent")));
        server.ask("CACHE.SET kept v TTL 3600000 TAGS 1 other");
        assert_eq!(server.ask("CACHE.GET p:absent")[0], "absent");
        let (token, mut waiter) = (lease(&server, "p:slow"), server.connect());
        waiter.send("CACHE.GET p:slow WAIT 600000 LEASE 600000");
        until("it waits", || server.figure("blocked_clients") == 1);
        assert_eq!(server.ask(format!("CACHE.INVALIDATE {selection}")), deleted);
        server.ask(format!("CACHE.EXTEND p:slow {token} 3600000"));
        assert!(!stores(&server, "p:slow", &token));
        assert!(stores(&server, "p:slow", &waiter.read()[2].text()));
        assert_eq!(server.ask("CACHE.GET p:slow").texts(), ["hit", "v", "nil"]);
        assert_eq!(server.ask("DBSIZE"), 2);
    }
    assert_eq!(
        ["cache_invalidations", "cache_invalidated_keys"].map(|it| server.figure(it)),
        [2, 2003]
    );
}

#[test]
fn the_index_follows_every_change_of_an_entry() {
    let cold = "storage-provider flash tier\nmaxstorage 16mb\nstorage-spill-all yes";
    for (options, size) in [("", 1), ("", 100_000), ("value-compression lz4", 2000), (cold, 2000)] {
        let server = larder().option("enable-debug-command", "yes").config(options).start();
        let set = format!("CACHE.SET k {} TTL 3600000 TAGS 1 t", "v".repeat(size));
        server.ask(&set);
        let same_size = format!("SET k {} KEEPTTL", "x".repeat(server.ask("STRLEN k").number()));
        for (changes, left) in [
            (same_size.as_str(), 0),
            ("SET k 1", 0),
            ("SETRANGE k 0 x", 0),
            ("SETRANGE k 0 x;SETRANGE k 0 L", 1),
            ("CACHE.SET k v TTL 3600000", 0),
            ("SADD s a;RENAME s k", 0),
            ("PEXPIREAT k 1", 0),
            ("PERSIST k;RENAME k l;COPY l m", 2),
            ("MOVE k 1;SWAPDB 0 1", 1),
            ("DEBUG RELOAD", 1),
            ("FLUSHDB", 0),
        ] {
            server.connect().pipeline(["FLUSHALL", &set]);
            server.connect().pipeline(changes.split(';'));
            assert_eq!(server.ask("CACHE.INVALIDATE TAGS t"), left, "{options} {changes:.40}");
            assert_eq!(server.figure(INDEX), 0, "{options} {changes:.40}");
        }
    }
}

#[test]
fn ten_turnovers_with_new_tags_neither_grow_the_index_nor_lose_a_tag() {
    const TURNOVER: usize = 1000;
    let server = larder().option("maxmemory-policy", "allkeys-lru").start();
    let set = |n| format!("CACHE.SET k{n} {n:04000} TTL 3600000 TAGS 2 a{n} b{n}");
    fill(&server, 0..TURNOVER, set);
    let per_entry = server.figure(INDEX) / TURNOVER as u64;
    server.ask(format!("CONFIG SET maxmemory {}", server.figure("used_memory")));
    fill(&server, TURNOVER..12 * TURNOVER, set);
    server.ask("CONFIG SET maxmemory 0");
    let entries: u64 = server.ask("DBSIZE").number();
    assert!((1..3 * TURNOVER as u64).contains(&entries), "{entries}");
    assert_eq!(server.figure(INDEX), entries * per_entry);
    let tags =
        |turn| String::from_iter((0..TURNOVER).map(|n| format!(" b{}", turn * TURNOVER + n)));
    fill(&server, 0..12, |turn| format!("CACHE.INVALIDATE TAGS{}", tags(turn)));
    assert_eq!((server.ask("DBSIZE").integer(), server.figure(INDEX)), (0, 0));
}

#[test]
fn refusals_name_their_cause_and_delete_nothing() {
    let server = larder().start();
    server.ask(tagged("shop:k"));
    server.ask("ACL SETUSER shop on nopass ~shop:* +@all -flushdb");
    let mut shop = server.connect();
    shop.ask("AUTH shop any");
    for (request, cause) in [
        ("CACHE.INVALIDATE MATCH sho*", "~sho*"),
        ("CACHE.INVALIDATE MATCH *", "FLUSHDB"),
        ("CACHE.INVALIDATE TAGS shop:t t", "~t"),
        ("CACHE.INVALIDATE MATCH shop:* more", "either MATCH"),
        (&format!("CACHE.INVALIDATE TAGS{}", " t".repeat(1025)), "1024"),
        (&format!("CACHE.SET shop:k v TTL 1 TAGS 1 {:0256}", 0), "255"),
        ("CACHE.SET shop:k v TTL 1 TAGS 2 t", "fewer tags"),
        ("CACHE._PART OWNED slots MATCH *", "Only the nodes"),
        ("EVAL redis.call('CACHE.INVALIDATE','MATCH','shop:*') 0", "script"),
    ] {
        let error = shop.ask_error(request);
        assert!(error.contains(cause), "{request:.60}: {error}");
    }
    shop.pipeline(["CACHE.INVALIDATE TAGS shop:t", "CACHE.INVALIDATE MATCH shop:x*", "MULTI"]);
    assert!(shop.ask_error("CACHE.INVALIDATE MATCH shop:*").contains("transaction"));
    // Files and settings of earlier releases may still have this value.
    server.ask("CONFIG SET cache-tags no");
    assert_eq!(server.ask("CACHE.INVALIDATE TAGS t"), 1);
}

#[test]
#[ignore = "needs several servers"]
fn a_token_does_not_outlast_a_change_of_role() {
    let first = larder().start();
    first.ask(tagged("stored"));
    let token = lease(&first, "k");
    let second = larder().start_replica_of(&first);
    second.ask("REPLICAOF NO ONE");
    first.ask(format!("REPLICAOF 127.0.0.1 {}", second.port));
    assert_eq!(second.ask("CACHE.INVALIDATE TAGS t"), 1);
    until("the deletion arrives", || first.ask_any("DBSIZE") == 1);
    first.ask("REPLICAOF NO ONE");
    assert!(!stores(&first, "k", &token) && !stores(&second, "k", &token));
}

#[test]
#[ignore = "needs several servers"]
fn every_node_reaches_all_shards() {
    let cluster = cluster(2, 1);
    let mut client = cluster.client();
    for node in cluster.iter() {
        for selection in ["TAGS t", "MATCH p:*"] {
            (0..20).for_each(|n| drop(client.ask(tagged(&format!("p:{n}")))));
            assert_eq!(node.ask(format!("CACHE.INVALIDATE {selection}")), 20);
        }
    }
    until("no copy is left", || cluster.iter().all(|node| node.ask("DBSIZE") == 0));
}

#[test]
#[ignore = "needs several servers"]
fn other_shards_follow_the_selected_database() {
    let cluster = cluster(2, 0);
    cluster[0].connect().pipeline(["SET b v", "SELECT 1", "MSET {b}1 v {b}2 v"]);
    let mut client = cluster[1].connect();
    for (db, deleted) in [(1, 2), (0, 1)] {
        client.ask(format!("SELECT {db}"));
        assert_eq!(client.ask("CACHE.INVALIDATE MATCH *"), deleted);
    }
}

#[test]
#[ignore = "needs several servers"]
fn moving_slots_hide_neither_a_load_nor_an_entry() {
    let cluster = cluster(2, 0);
    // The slot of `b` belongs to the first node.
    let (home, away) = (&cluster[0], &cluster[1]);
    let token = lease(home, "b");
    move_slot(home, away, "b");
    cluster.settled();
    move_slot(away, home, "b");
    cluster.settled();
    assert_eq!(home.ask("EXISTS b"), 1);
    assert!(!stores(home, "b", &token), "an invalidation may have reached only the other node");
    home.connect().pipeline([tagged("{b}1"), tagged("{b}2")]);
    migrate(home, away, "{b}1");
    assert_eq!(away.ask("CACHE.INVALIDATE TAGS t"), 2);
}

#[test]
#[ignore = "needs several servers"]
fn a_slot_that_leaves_between_two_turns_is_invalidated_on_its_new_owner() {
    let cluster = cluster(2, 0);
    let (home, away) = (&cluster[0], &cluster[1]);
    // These keys are in slot 0, which takes many turns. The key `c` leaves meanwhile.
    fill(home, 0..60_000, |n| format!("SET {{06S}}{n} v"));
    home.ask("SET c v");
    let mut caller = away.connect();
    caller.send("CACHE.INVALIDATE MATCH *");
    until("it has begun", || home.ask("DBSIZE").integer() < 60_000);
    migrate(home, away, "c");
    caller.read();
    assert_eq!([home, away].map(|node| node.ask("DBSIZE").integer()), [0, 0]);
}

#[test]
fn scan_looks_further_when_it_finds_little() {
    let server = larder().start();
    fill(&server, 0..20_000, |n| format!("SET k{n} v"));
    let mut client = server.connect();
    // These are the requests of django-redis's `delete_pattern`. Steps of ten keys need more than 1,500 of them.
    let (mut cursor, mut calls, mut found) = (0_u64, 0, 0);
    while calls == 0 || cursor != 0 {
        let step = client.ask(format!("SCAN {cursor} MATCH k1999? COUNT 10"));
        (cursor, calls, found) = (step[0].number(), calls + 1, found + step[1].array().len());
    }
    assert!(found == 10 && calls <= 1500 / 50, "{found} keys in {calls} calls");
    assert!(client.ask("SCAN 0 MATCH k*")[1].array().len() < 50);
    let replies = client.pipeline(["MULTI", "SCAN 0 MATCH none", "SCAN 0", "EXEC"]);
    assert_eq!(
        replies[3][0][0].text(),
        replies[3][1][0].text(),
        "a transaction keeps its small steps"
    );
}
