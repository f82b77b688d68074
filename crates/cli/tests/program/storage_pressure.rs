//! The storage tier when memory is short: which keys are evicted, and what stays bounded.

use std::ops::Range;

use larder_testing::{Folder, Server, until};

use crate::harness::in_log;
use crate::storage::{fill, limit_memory, tiered, try_fill, value, verify};

const LEN: usize = 16_000;
const LRU: [&str; 2] = ["--maxmemory-policy", "allkeys-lru"];

fn names(keys: Range<usize>) -> String {
    keys.map(|key| format!(" k{key}")).collect()
}

/// A cache with 200 cold keys, and room for about 130 more in memory.
fn with_cold_keys(folder: &Folder) -> Server {
    let server = tiered(folder, &LRU);
    fill(&server, 0..200, 0, LEN);
    assert_eq!(server.ask("DEBUG STORAGE SPILL"), 200);
    limit_memory(&server, 2);
    server
}

#[test]
fn a_disk_that_takes_no_writes_costs_no_cold_key() {
    for fault in ["write-error", "full"] {
        let folder = Folder::new("tier-victims");
        let server = with_cold_keys(&folder);
        server.ask(format!("DEBUG STORAGE FAULT {fault}"));
        fill(&server, 200..600, 0, LEN);
        assert!(server.figure("evicted_keys") > 0);
        assert_eq!(server.ask(format!("EXISTS{}", names(0..200))), 200);
    }
}

#[test]
fn a_full_tier_keeps_the_cold_keys_that_a_snapshot_needs() {
    let folder = Folder::new("tier-full-save");
    let server = with_cold_keys(&folder);
    server.ask("CONFIG SET rdb-key-save-delay 600000000");
    server.ask("BGSAVE");
    server.ask("CONFIG SET maxstorage 3mb");
    until("the tier is full", || server.field("storage_state") == "full");
    fill(&server, 200..600, 0, LEN);
    assert!(server.figure("evicted_keys") > 0);
    assert_eq!(server.ask(format!("EXISTS{}", names(0..200))), 200);
}

#[test]
fn writes_are_refused_if_only_cold_keys_could_be_evicted() {
    let folder = Folder::new("tier-no-victim");
    let server = with_cold_keys(&folder);
    server.connect().pipeline((0..200).map(|key| format!("EXPIRE k{key} 9000")));
    server.ask("CONFIG SET maxmemory-policy volatile-lru");
    server.ask("DEBUG STORAGE FAULT write-error");
    server.ask("SETRANGE large 6000000 x");
    until("writes are refused", || try_fill(&server, 200..201, 0, 1)[0].is_error("OOM"));
    assert_eq!(server.figure("evicted_keys"), 0);
    server.ask("DEL large");
    until("writes go on", || server.ask_any("SET a 1") == "OK");
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_stops_reading_while_its_disk_fails_and_then_catches_up() {
    let folders = [Folder::new("tier-pause"), Folder::new("tier-pause-replica")];
    let [primary, replica] = [0, 1].map(|at| {
        tiered(&folders[at], &["--repl-diskless-sync-delay", "0", "--repl-backlog-size", "64kb"])
    });
    replica.ask(format!("REPLICAOF 127.0.0.1 {}", primary.port));
    primary.ask("SET first 1");
    until("the replica is in sync", || replica.ask_any("GET first") == "1");
    let limit = replica.figure("used_memory") + (4 << 20);
    replica.ask(format!("CONFIG SET maxmemory {limit}"));
    replica.ask("DEBUG STORAGE FAULT write-error");
    fill(&primary, 0..1000, 0, LEN);
    until("the replica has tried its disk again", || replica.figure("storage_write_errors") > 1);
    assert!(replica.figure("used_memory") < limit + (5 << 20));
    verify(&replica, 0..1, 0, LEN);
    replica.ask("DEBUG STORAGE FAULT none");
    until("the replica has caught up", || replica.ask_any("DBSIZE") == 1001);
    verify(&replica, 900..1000, 0, LEN);
}

#[test]
fn values_move_again_soon_after_a_long_fault_of_the_disk() {
    let folder = Folder::new("tier-recovery");
    let server = tiered(&folder, &["--storage-spill-all", "yes"]);
    server.ask("DEBUG STORAGE FAULT write-error");
    fill(&server, 0..1, 0, LEN);
    until("the disk has failed for seconds", || server.figure("storage_write_errors") > 6);
    server.ask("DEBUG STORAGE FAULT none");
    until("the value is cold", || server.figure("storage_cold_keys") == 1);
}

#[test]
fn wide_cold_reads_all_end_beside_a_client_that_does_not_read() {
    let folder = Folder::new("tier-turns");
    let server = tiered(&folder, &["--maxmemory", "64mb"]);
    fill(&server, 0..800, 0, LEN);
    server.ask("DEBUG STORAGE SPILL");
    let mut clients = [0, 200, 400, 600].map(|first| (first..first + 200, server.connect()));
    for (keys, client) in &mut clients {
        client.send(format!("MGET{}", names(keys.clone())));
    }
    for (keys, client) in &mut clients[1..] {
        let reply = client.read();
        assert!(keys.enumerate().all(|(at, key)| reply[at] == value(key, 0, LEN)));
    }
}

#[test]
fn hashes_with_a_large_field_move_to_disk_and_survive_a_snapshot() {
    let folder = Folder::new("tier-hashes");
    let mut server = tiered(&folder, &[]);
    let mut client = server.connect();
    let field = |key| value(key, 0, if key < 2 { 6200 } else { 70_000 });
    for key in 0..8 {
        client.ask(["HSET", &format!("h{key}"), "number", "7", "vector", &field(key)]);
    }
    client.ask("HEXPIRE h0 9000 FIELDS 1 number");
    assert_eq!(client.ask("DEBUG STORAGE SPILL"), 7, "a hash with a field TTL stays");
    client.ask("HPERSIST h0 FIELDS 1 number");
    let digest = client.ask("DEBUG DIGEST");
    assert_eq!(client.ask("OBJECT ENCODING h1"), "hashtable");
    assert!(client.ask("HGET h2 vector") == field(2));

    // Each write makes the snapshot begin to save that hash piece by piece, even if it changes nothing.
    let writes = (0..8).map(|key| match key % 2 {
        0 => format!("HDEL h{key} absent"),
        _ => format!("HINCRBY h{key} number 1"),
    });
    let save = ["CONFIG SET rdb-key-save-delay 10000", "BGSAVE"].map(String::from);
    client.pipeline(save.into_iter().chain(writes));
    client.ask("DEBUG STORAGE SPILL");
    until("the snapshot is written", || server.figure("rdb_bgsave_in_progress") == 0);
    assert_eq!(client.ask("HGET h3 number"), "8");
    server.kill().unwrap();
    server.start_again().unwrap();
    assert_eq!(server.ask("DEBUG DIGEST"), digest);
}

#[test]
fn a_size_that_leaves_no_room_for_snapshots_is_warned_of() {
    let folder = Folder::new("tier-room");
    let server = tiered(&folder, &["--save", "3600 1", "--maxstorage", "1000000gb"]);
    assert!(in_log(&folder, "Lower maxstorage"));
    let whole = server.figure("storage_limit_bytes");
    server.ask("CONFIG SET maxstorage 0");
    until("the default leaves room", || server.figure("storage_limit_bytes") < whole / 4 * 3);
}
