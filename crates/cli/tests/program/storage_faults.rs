//! The storage tier on a disk that fails, hangs or returns other bytes.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;

use larder_testing::{Folder, Server, until};

use crate::harness::in_log;
use crate::no_loss::Trial;
use crate::storage::{fill, limit_memory, tiered, try_fill, value, verify};

/// Overwrites the last byte of a cold value.
fn damage(server: &Server, key: &str) {
    let place = server.ask(format!("DEBUG STORAGE WHERE {key}")).text();
    let ["disk", name, offset, len] = place.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{key} is in {place}")
    };
    let path = Path::new(&server.ask("CONFIG GET dir")[1].text()).join("cold").join(name);
    let end = offset.parse::<u64>().unwrap() + len.parse::<u64>().unwrap();
    OpenOptions::new().write(true).open(path).unwrap().write_all_at(b"!", end - 1).unwrap();
}

#[test]
fn hot_keys_are_served_while_reads_hang_and_requests_on_one_key_keep_their_order() {
    let folder = Folder::new("tier-hang");
    let server = tiered(&folder, &[]);
    server.ask("MSET cold a other b");
    server.ask("DEBUG STORAGE SPILL");
    server.ask("DEBUG STORAGE FAULT hang-reads");
    let [mut first, mut second, mut leaving, mut hot] = [(); 4].map(|()| server.connect());
    // Each PING is answered in the turn in which the request behind it is parked.
    let requests = ["APPEND cold b\r\nGET other", "SET cold c", "APPEND other c"];
    for (client, line) in [&mut first, &mut second, &mut leaving].into_iter().zip(requests) {
        client.send_all(format!("PING\r\n{line}").lines());
        assert_eq!(client.read(), "PONG");
    }
    drop(leaving);
    assert_eq!(hot.ask("SET hot 1"), "OK");
    assert_eq!(hot.ask("INCR hot"), "2");
    server.ask("DEBUG STORAGE FAULT none");
    assert_eq!([first.read(), second.read()], ["2", "OK"]);
    assert!(first.read().starts_with("b"));
    until("the request of the client that left has run", || hot.ask_any("GET other") == "bc");
    assert_eq!(hot.ask("GET cold"), "c");
}

#[test]
fn a_read_error_changes_nothing() {
    let folder = Folder::new("tier-read-error");
    let server = tiered(&folder, &[]);
    let mut client = server.connect();
    client.ask("MSET k 1 w_a 1");
    client.ask("DEBUG STORAGE SPILL");
    client.ask("RPUSH list a");
    client.ask("DEBUG STORAGE FAULT read-error");
    let script = "EVAL \"return redis.call('INCR', 'k')\" 0";
    for line in
        ["GET k", "INCR k", "RENAME k j", script, "SORT list ALPHA GET w_* STORE j", "DEBUG DIGEST"]
    {
        assert!(client.ask_error(line).starts_with("IOERR The value cannot be read"), "{line}");
    }
    ["MULTI", "SET j 1", "INCR k"].iter().for_each(|line| drop(client.ask(line)));
    assert!(client.ask_error("EXEC").starts_with("EXECABORT"));
    assert!(client.ask_error("SAVE").starts_with("ERR"));
    assert_eq!(server.field("storage_state"), "failing");
    client.ask("DEBUG STORAGE FAULT none");
    assert_eq!(client.ask("MGET k j"), ["1", "nil"]);
    assert_eq!(server.field("storage_state"), "ok");
}

#[test]
fn a_failed_write_leaves_the_values_in_memory() {
    for (fault, state) in [("write-error", "failing"), ("full", "full")] {
        let folder = Folder::new("tier-write-error");
        let server = tiered(&folder, &[]);
        limit_memory(&server, 1);
        server.ask(format!("DEBUG STORAGE FAULT {fault}"));
        let replies = try_fill(&server, 0..300, 0, 8000);
        let stored = replies.iter().take_while(|reply| *reply == "OK").count();
        assert!(stored > 0 && replies[stored].starts_with("OOM"), "{}", replies[stored]);
        assert_eq!(server.field("storage_state"), state);
        verify(&server, 0..stored, 0, 8000);
        server.ask("DEBUG STORAGE FAULT none");
        until("the tier recovers", || server.field("storage_state") == "ok");
        fill(&server, stored..300, 0, 8000);
        verify(&server, 0..300, 0, 8000);
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_primary_deletes_damaged_keys_and_a_replica_syncs_again() {
    let folders = [Folder::new("tier-damage"), Folder::new("tier-damage-replica")];
    let [primary, replica] =
        [0, 1].map(|at| tiered(&folders[at], &["--repl-diskless-sync-delay", "0"]));
    fill(&primary, 0..50, 0, 300);
    replica.ask(format!("REPLICAOF 127.0.0.1 {}", primary.port));
    until("the replica is in sync", || replica.field("master_link_status") == "up");
    primary.ask("DEBUG STORAGE SPILL");
    // Nobody asks for the second one: checking the whole segment finds it.
    ["k0", "k1"].iter().for_each(|key| damage(&primary, key));
    assert!(primary.ask_error("GET k0").starts_with("IOERR The value is damaged"));
    until("both keys are deleted on the replica", || replica.ask_any("DBSIZE") == 48);
    assert_eq!(primary.figure("storage_damaged_values"), 2);
    assert_eq!(primary.ask("SAVE"), "OK");
    verify(&primary, 2..50, 0, 300);
    assert!(in_log(&folders[0], "damaged in the storage tier"));

    replica.ask("DEBUG STORAGE SPILL");
    damage(&replica, "k2");
    assert!(replica.ask_error("GET k2").starts_with("IOERR The value is damaged"));
    until("the replica has the value again", || replica.ask_any("GET k2") == value(2, 0, 300));
    assert_eq!(primary.figure("sync_full"), 2);
}

#[test]
#[ignore = "needs several servers"]
fn in_no_loss_mode_a_damaged_value_comes_back_from_another_member() {
    let trial = Trial::one_shard(
        "storage-provider flash cold\nenable-debug-command yes\nrepl-diskless-sync-delay 0",
    );
    trial.await_members();
    let (old, _) = trial.run("SET k precious");
    let node = &trial.cluster.nodes[old];
    assert_eq!(node.ask("DEBUG STORAGE SPILL"), "1");
    damage(node, "k");
    assert!(node.ask_error("GET k").starts_with("IOERR The value is damaged"));
    until("the node has the value again", || {
        let mut client = node.connect();
        client.ask("READONLY");
        client.ask_any("GET k") == "precious"
    });
    trial.await_members();
    assert_eq!(trial.run("GET k").1, "precious");
}
