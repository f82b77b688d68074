//! A node that fails only in part, or a replica that is slow, must not take the cache down.

use std::ops::Range;

use larder_testing::{Client, Server, free_port, until};

use crate::harness::larder;

/// A full cache whose folder is on a real disk, as the temporary folder may not be.
fn full_cache() -> Server {
    let options = [
        "--maxmemory",
        "32mb",
        "--maxmemory-policy",
        "allkeys-lru",
        "--rdbcompression",
        "no",
        "--enable-protected-configs",
        "yes",
        "--enable-debug-command",
        "yes",
    ];
    let server = larder().args(&options).start();
    server.ask(["CONFIG", "SET", "dir", env!("CARGO_TARGET_TMPDIR")]);
    write(&server, 0..700);
    server
}

fn write(server: &Server, keys: Range<usize>) {
    let mut client = server.connect();
    for key in keys {
        client.ask(["SET", &key.to_string(), &format!("{key:10}").repeat(5000)]);
    }
}

fn await_equal(primary: &Server, replica: &Server) {
    until("the replica has the same data", || {
        replica.ask_any("DEBUG DIGEST").text() == primary.ask("DEBUG DIGEST").text()
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_stalled_replica_catches_up_from_disk() {
    let primary = full_cache();
    let replica = larder().option("enable-debug-command", "yes").start_replica_of(&primary);
    replica.signal("-STOP").unwrap();
    write(&primary, 1000..2200);
    replica.signal("-CONT").unwrap();
    write(&primary, 2200..2400);
    await_equal(&primary, &replica);
    assert_eq!(["sync_full", "sync_changes_ok"].map(|it| primary.figure(it)), [1, 0]);
}

#[test]
#[ignore = "needs several servers"]
fn the_first_sync_succeeds_although_the_cache_turns_over_meanwhile() {
    let (primary, replica) = (full_cache(), larder().option("enable-debug-command", "yes").start());
    primary.ask("CONFIG SET repl-diskless-sync-delay 600");
    replica.ask(format!("REPLICAOF 127.0.0.1 {}", primary.port));
    until("it asks", || primary.figure("connected_slaves") == 1);
    replica.signal("-STOP").unwrap();
    primary.ask("CONFIG SET repl-diskless-sync-delay 0");
    until("the sync has begun", || primary.figure("sync_full") == 1);
    write(&primary, 1000..2200);
    replica.signal("-CONT").unwrap();
    await_equal(&primary, &replica);
    assert_eq!(["sync_full", "sync_changes_ok"].map(|it| primary.figure(it)), [1, 0]);
}

#[test]
fn a_replica_that_never_keeps_up_is_named() {
    let primary = full_cache();
    primary.ask(["CONFIG", "SET", "client-output-buffer-limit", "replica 2mb 0 0"]);
    for syncs in 1..=2 {
        let mut replica = primary.connect();
        replica.ask("REPLCONF listening-port 7777 capa eof capa psync2");
        replica.send("PSYNC ? -1");
        until("the sync has begun", || primary.figure("sync_full") == syncs);
        write(&primary, 0..100);
        until("it is dropped", || primary.figure("connected_slaves") == 0);
    }
    assert_eq!(primary.field("replicas_too_slow"), "127.0.0.1:7777");
}

#[test]
#[ignore = "needs several servers"]
fn a_primary_that_cannot_save_hands_over() {
    let cluster = larder().option("cluster-node-timeout", 6000).cluster(3, 1).start();
    let (primary, replica) = (&cluster[0], &cluster[3]);
    primary.ask("SET b kept");
    let folder = primary.ask("CONFIG GET dir").text();
    std::fs::create_dir(format!("{}/dump.rdb", folder.trim_start_matches("dir "))).unwrap();
    primary.ask(["CONFIG", "SET", "save", "3600 1"]);
    primary.ask("BGSAVE");
    until("the replica takes writes", || replica.ask_any("SET {b}other 1") == "OK");
    assert_eq!(replica.ask("GET b"), "kept");
}

#[test]
#[ignore = "needs several servers"]
fn a_node_that_is_cut_off_tells_its_clients() {
    let cluster = larder().option("cluster-node-timeout", 3000).cluster(3, 0).start();
    let port = free_port();
    cluster[0].ask(format!("CONFIG SET forward-port {port}"));
    let [mut local, mut remote, mut listening] = [(); 3].map(|()| Client::to(port));
    local.pipeline(["HELLO 3", "CLIENT TRACKING ON", "GET b"]);
    remote.pipeline(["HELLO 3", "CLIENT TRACKING ON", "GET a"]);
    listening.ask("SUBSCRIBE news");
    (1..3).for_each(|node| cluster[node].signal("-STOP").unwrap());
    assert!([&mut local, &mut remote].iter_mut().all(|it| it.read().contains("invalidate")));
    assert!(listening.is_closed());
    for write in ["FLUSHALL", "FUNCTION FLUSH", "EVAL \"redis.call('flushdb')\" 0"] {
        assert!(cluster[0].ask_error(write).contains("cluster is down"), "{write}");
    }
    (1..3).for_each(|node| cluster[node].signal("-CONT").unwrap());
}
