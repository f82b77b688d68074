//! Starts the real program and watches which keys go at the memory limit: no more than the data is too much. It must never touch
//! a server that it did not start.

use larder_testing::{Client, Folder, Server, until};

use crate::harness::larder;

/// A field of INFO, signed so that differences can be negative.
fn figure(server: &Server, name: &str) -> i64 {
    server.figure(name).cast_signed()
}

/// What a replica has yet to be sent is none of the data: were keys to go for it, their ends had to be sent, too.
#[test]
#[ignore = "needs several servers"]
fn no_key_goes_because_a_replica_does_not_read() {
    let folders = ["lag-primary", "lag-replica"].map(Folder::new);
    let primary = larder()
        .dir(&folders[0])
        .args(&["--maxmemory-policy", "allkeys-random", "--repl-backlog-size", "16kb"])
        .option("memory-headroom", "200mb")
        .start();
    for number in 0..100 {
        primary.ask(format!("SETRANGE key:{number} 10000 x"));
    }
    let replica = larder()
        .dir(&folders[1])
        .args(&["--replicaof", &format!("127.0.0.1 {}", primary.port), "--workers", "1"])
        .start();
    until("they are linked", || replica.ask("INFO replication").contains("link_status:up"));
    // Until then the sync counts against `snapshot-memory-limit`.
    until("it is online", || primary.ask("INFO replication").contains("state=online"));
    replica.signal("-STOP").unwrap();
    let limit = figure(&primary, "used_memory") + (2 << 20);
    assert_eq!(primary.ask(format!("CONFIG SET maxmemory {limit}")), "OK");
    let (mut writer, line) = (primary.connect(), "x".repeat(20_000));
    // More than the kernel takes on its way.
    for _ in 0..2000 {
        assert_eq!(writer.ask(format!("SETRANGE key:0 0 {line}")), 20000);
    }
    assert!(figure(&primary, "mem_not_counted_for_evict") > 10 << 20);
    assert!(figure(&primary, "used_memory") > limit);
    assert_eq!(figure(&primary, "evicted_keys"), 0);
    assert_eq!(primary.ask("DBSIZE"), "100");
    replica.signal("-CONT").unwrap();
    until("it has all", || figure(&primary, "mem_not_counted_for_evict") < 1 << 20);
}

/// Eight bytes are noted of each change, for a replica that was away for long: no key is worth less than they.
#[test]
#[ignore = "needs several servers"]
fn no_key_goes_for_the_list_of_those_that_changed() {
    let folders = ["noted-primary", "noted-replica"].map(Folder::new);
    let primary = larder().dir(&folders[0]).option("maxmemory-policy", "allkeys-random").start();
    for number in 0..100 {
        primary.ask(format!("SETRANGE key:{number} 10000 x"));
    }
    let follow = format!("127.0.0.1 {}", primary.port);
    let replica = larder().dir(&folders[1]).args(&["--replicaof", &follow]).start();
    until("they are linked", || replica.ask("INFO replication").contains("link_status:up"));
    let mut writer = primary.connect();
    until("the list is long", || {
        writer.send_bytes("SETRANGE key:0 0 y\r\n".repeat(1000));
        let mut texts = Vec::new();
        (0..1000).for_each(|_| texts.extend(writer.read().texts()));
        figure(&primary, "mem_not_counted_for_evict") > 2 << 20
    });
    let limit = figure(&primary, "used_memory") - (1 << 20);
    assert_eq!(primary.ask(format!("CONFIG SET maxmemory {limit}")), "OK");
    assert_eq!(writer.ask("SETRANGE key:0 0 z"), 10_001);
    assert!(figure(&primary, "used_memory") > limit);
    assert_eq!(figure(&primary, "evicted_keys"), 0);
}

/// A key that a save has yet to write stays in memory until then. No other has to go in its place, nor is a write refused.
#[test]
fn no_more_keys_go_while_a_save_takes_its_time() {
    let options = ["--maxmemory-policy", "allkeys-random", "--rdb-key-save-delay", "600000000"];
    let server = larder().args(&[&options[..], &["--workers", "1"]].concat()).start();
    let mut client = server.connect();
    for number in 0..300 {
        assert_eq!(client.ask(format!("SETRANGE key:{number} 10000 x")), 10001);
    }
    client.ask("BGSAVE");
    until("it has begun", || figure(&server, "current_save_keys_processed") > 0);
    let limit = figure(&server, "used_memory") - 200_000;
    assert_eq!(client.ask(format!("CONFIG SET maxmemory {limit}")), "OK");
    for _ in 0..100 {
        assert_eq!(client.ask("SET small x"), "OK");
    }
    let gone = figure(&server, "evicted_keys");
    assert!((10..60).contains(&gone), "{gone} keys of 300 went, where 20 were enough");
    assert!(figure(&server, "used_memory") > limit);
    // Three megabytes more are in memory afterwards, and none of it is the data's.
    let limit = figure(&server, "used_memory") + 500_000;
    let strict = format!("CONFIG SET maxmemory-policy noeviction maxmemory {limit}");
    assert_eq!(client.ask(&strict), "OK");
    for number in 0..300 {
        let reply = client.ask(format!("SETRANGE key:{number} 10000 y"));
        assert_eq!(reply, ["10001"], "{number}");
    }
    assert!(figure(&server, "used_memory") > limit);
}

/// That keys go is told to those who cached them, which takes memory for a moment: no reason for more keys to go.
#[test]
fn few_keys_go_although_many_hear_of_it() {
    let options = ["--maxmemory-policy", "allkeys-lru", "--maxmemory-eviction-tenacity", "100"];
    let server = larder().args(&[&options[..], &["--workers", "1"]].concat()).start();
    let mut writer = server.connect();
    let mut readers: Vec<Client> = (0..10).map(|_| server.connect()).collect();
    for reader in &mut readers {
        reader.ask("HELLO 3");
        assert_eq!(reader.ask("CLIENT TRACKING ON"), "OK");
    }
    for number in 0..300 {
        let key = format!("{number}{}", "k".repeat(1000));
        assert_eq!(writer.ask(format!("SET {key} x")), "OK");
        for reader in &mut readers {
            assert_eq!(reader.ask(format!("GET {key}")), "x");
        }
    }
    let limit = figure(&server, "used_memory") - 40_000;
    assert_eq!(writer.ask(format!("CONFIG SET maxmemory {limit}")), "OK");
    for _ in 0..5 {
        let left: i64 = writer.ask("DBSIZE").number();
        assert!((170..300).contains(&left), "{left} keys of 300 are left");
    }
}

/// A command that took the last key that may go, and still has no room, is refused as the next one will be.
#[test]
fn a_write_is_refused_where_the_last_victim_was_not_enough() {
    let options = ["--maxmemory-policy", "volatile-random", "--workers", "1"];
    let server = larder().args(&options).start();
    let mut client = server.connect();
    assert_eq!(client.ask("SETRANGE lasting 3000000 x"), 3_000_001);
    assert_eq!(client.ask("SET passing x EX 1000"), "OK");
    let limit = figure(&server, "used_memory") - (1 << 20);
    // At once, so that no tick comes between them.
    let both = format!("CONFIG SET maxmemory {limit}\r\nSET key x\r\n");
    client.send_bytes(&both);
    let mut texts = Vec::new();
    (0..2).for_each(|_| texts.extend(client.read_any().texts()));
    assert!(texts[0] == "OK" && texts[1].starts_with("OOM"), "{texts:?}");
    assert_eq!(client.ask("DBSIZE"), 1);
}

/// What a flush took out is freed bit by bit: no command is refused for it meanwhile.
#[test]
fn there_is_room_right_after_a_flush() {
    let server = larder().option("enable-debug-command", "yes").start();
    let limit = figure(&server, "used_memory") + (10 << 20);
    let mut client = server.connect();
    assert_eq!(client.ask("DEBUG POPULATE 1000000"), "OK");
    assert_eq!(client.ask(format!("CONFIG SET maxmemory {limit}")), "OK");
    assert!(client.ask_error("SET key 1").starts_with("OOM"));
    assert_eq!(client.ask("FLUSHALL ASYNC"), "OK");
    until("all is freed", || {
        assert_eq!(client.ask("SET key 1"), "OK");
        figure(&server, "lazyfree_pending_objects") == 0
    });
}

/// A pause of writes is to keep the data still, and reads need no room.
#[test]
fn no_key_goes_while_writes_are_paused() {
    let server = larder().option("maxmemory-policy", "allkeys-random").start();
    for number in 0..100 {
        server.ask(format!("SETRANGE key:{number} 10000 x"));
    }
    assert_eq!(server.ask("CLIENT PAUSE 1000000 WRITE"), "OK");
    let limit = figure(&server, "used_memory") - 500_000;
    assert_eq!(server.ask(format!("CONFIG SET maxmemory {limit}")), "OK");
    for number in 0..100 {
        assert_eq!(server.ask(format!("STRLEN key:{number}")), 10001);
    }
    assert_eq!(figure(&server, "evicted_keys"), 0);
    assert_eq!(server.ask("CLIENT UNPAUSE"), "OK");
    until("keys go again", || figure(&server, "evicted_keys") > 0);
}

#[test]
fn time_above_the_limit_is_told() {
    let server = larder().option("maxmemory", "1").start();
    until("it counts", || figure(&server, "current_eviction_exceeded_time") > 0);
    assert_eq!(server.ask("CONFIG SET maxmemory 0"), "OK");
    until("it ends", || figure(&server, "current_eviction_exceeded_time") == 0);
    assert!(figure(&server, "total_eviction_exceeded_time") > 0);
}
