//! Slots that move whole (CLUSTER MIGRATESLOTS) between real processes: under load, and when a node dies on the way.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use larder_testing::{Client, ClusterClient, Folder, Server, free_ports, until};

use crate::harness::larder;
use crate::harness::nodes::{ask, ask_any, ask_error, check_all_the_time, id_of, join, node};

const KEYS: usize = 200;

/// How the newest move of a node stands: its state and message.
pub fn newest(port: u16) -> (String, String) {
    let moves = ask(port, "CLUSTER GETSLOTMIGRATIONS");
    moves.array().first().map(|it| (it["state"].text(), it["message"].text())).unwrap_or_default()
}

pub fn begin(from: u16, slots: &str, to: u16) {
    let line = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slots} NODE {}", id_of(to));
    assert_eq!(ask(from, &line), "OK");
}

pub fn wait_for_end(port: u16) -> (String, String) {
    let mut last = <(String, String)>::default();
    // A node without slots becomes a replica then, and loads for a moment.
    until("the move ends", || {
        last = newest(port);
        ["success", "failed", "cancelled"].contains(&&*last.0)
    });
    last
}

/// After a failed move, the target refuses its slots until it has deleted the keys that had arrived.
pub fn wait_for_cleanup(target: u16, slot: u16) {
    until("it is cleared up", || ask_any(target, format!("CLUSTER SETSLOT {slot} STABLE")) == "OK");
}

#[test]
fn slots_move_whole_under_load() {
    let folder = Folder::new("whole");
    let first = free_ports(3);
    let nodes = join(&folder, first, 3);
    assert_eq!(ask(first + 2, format!("CLUSTER REPLICATE {}", id_of(first + 1))), "OK");
    let ends = Arc::new(AtomicBool::new(false));
    let load = check_all_the_time(first, KEYS, Arc::clone(&ends));
    for (from, slots, to) in [
        (first, "0 4095", first + 1),
        (first + 1, "1000 3000 9000 12000", first),
        (first, "4096 8191", first + 1),
    ] {
        begin(from, slots, to);
        assert_eq!(wait_for_end(from), ("success".to_owned(), String::new()));
    }
    ends.store(true, Ordering::Release);
    assert!(load.join().unwrap() > 0);
    until("what has left is deleted", || {
        let sizes = [first, first + 1].map(|port| ask(port, "DBSIZE").number::<usize>());
        sizes.iter().sum::<usize>() == KEYS
    });
    until("the replica has the same", || {
        ask_any(first + 2, "DBSIZE") == ask_any(first + 1, "DBSIZE")
    });
    drop(nodes);
}

#[test]
#[ignore = "needs several servers"]
fn with_keepers_an_older_snapshot_brings_back_no_keys_of_slots_that_have_left() {
    let mut cluster = larder().option("save", "3600 1").cluster(3, 0).start();
    until("all know that", || (0..3).all(|node| !cluster[node].ask("CLUSTER ROSTER").is_nil()));
    // Their slots are 3300 and 5061.
    cluster[0].connect().pipeline(["SET b moves", "SET bar stays", "SAVE"]);
    begin(cluster[0].port, "0 4095", cluster[1].port);
    assert_eq!(wait_for_end(cluster[0].port).0, "success");
    let is_deleted = |node: &Server| node.ask("CLUSTER COUNTKEYSINSLOT 3300") == 0;
    until("the moved key is deleted", || is_deleted(&cluster[0]));
    // The node stops hiding slots two seconds after their move.
    std::thread::sleep(Duration::from_secs(3));
    for _ in 0..2 {
        cluster[0].ask("CLUSTER SAVECONFIG");
        cluster[0].kill().unwrap();
        cluster[0].start_again().unwrap();
        until("it serves", || cluster[0].ask("GET bar") == "stays");
        assert_eq!(cluster[0].ask("KEYS *").texts(), ["bar"]);
        until("the old copy is deleted", || is_deleted(&cluster[0]));
    }
    assert_eq!(cluster[1].ask("GET b"), "moves");
    assert!(cluster[0].path("dump.rdb.unloaded").exists(), "the new owner has not saved the key");
}

/// Gives a node so much to send that it takes a while: keys of slots below 8192.
fn fill(first: u16, follower: &mut ClusterClient) -> usize {
    for number in 0..400 {
        let key = format!("key:{number}");
        assert_eq!(follower.ask(format!("SET {key} {number}")), "OK");
    }
    // A millisecond a key.
    assert_eq!(ask(first, "CONFIG SET rdb-key-save-delay 1000"), "OK");
    ask(first, "DBSIZE").number()
}

#[test]
fn a_move_that_breaks_off_leaves_all_at_the_source() {
    let folder = Folder::new("broken");
    let first = free_ports(3);
    let mut nodes = join(&folder, first, 3);
    let mut follower = ClusterClient::to(first);
    let (count, target) = (fill(first, &mut follower), first + 2);
    let arrived = || {
        let slot = ask(first, "CLUSTER KEYSLOT key:1");
        ask(target, format!("CLUSTER COUNTKEYSINSLOT {slot}"))
    };
    let all_here = |follower: &mut ClusterClient| {
        assert_eq!(ask(first, "DBSIZE"), count.to_string());
        for number in 0..400 {
            let key = format!("key:{number}");
            assert_eq!(follower.ask(format!("GET {key}")), number.to_string());
        }
    };

    // A user does not want it any more.
    begin(first, "0 8191", target);
    until("keys come", || newest(target).0 == "receiving-snapshot" && arrived() == "1");
    assert_eq!(ask(target, "DBSIZE"), 0, "nobody sees them yet");
    assert_eq!(ask(target, "KEYS *"), "");
    assert!(ask_error(target, "GET key:1").starts_with("MOVED "));
    assert!(ask_error(target, "CLUSTER SETSLOT 5 STABLE").ends_with("Slot import in progress."));
    assert_eq!(ask(first, "CLUSTER CANCELSLOTMIGRATIONS"), "OK");
    assert_eq!(wait_for_end(first).0, "cancelled");
    assert_eq!(wait_for_end(target).0, "failed");
    until("they are deleted", || arrived() == "0");
    wait_for_cleanup(target, 5);
    all_here(&mut follower);

    // The target dies, and has some of them in its log.
    begin(first, "0 8191", target);
    until("keys come", || arrived() == "1");
    nodes[2].signal("-KILL").unwrap();
    nodes[2].ended();
    assert_eq!(wait_for_end(first).0, "failed");
    nodes[2] = node(&folder, target);
    until("they are deleted", || arrived() == "0");
    wait_for_cleanup(target, 5);
    all_here(&mut follower);

    until("it is heard again", || {
        !ask(first, "CLUSTER NODES").contains("fail")
            && ask(target, "CLUSTER INFO").contains("state:ok")
    });
    assert_eq!(ask(first, "CONFIG SET rdb-key-save-delay 0"), "OK");
    begin(first, "0 8191", target);
    assert_eq!(wait_for_end(first), ("success".to_owned(), String::new()));
    until("they are there", || ask_any(target, "DBSIZE") == count.to_string());
    drop(nodes);
}

#[test]
#[ignore = "needs several servers"]
fn what_makes_no_sense_is_refused_in_valkeys_words() {
    let folder = Folder::new("refused");
    let first = free_ports(2);
    let nodes = join(&folder, first, 2);
    let (me, other, nobody) = (id_of(first), id_of(first + 1), "9".repeat(40));
    let refusals = [
        ("SLOTSRANGE 0 5 NODE xxx", "Invalid node name: xxx"),
        (&*format!("SLOTSRANGE 0 5 NODE {me}"), "Target node can not be this node."),
        (&format!("SLOTSRANGE 0 5 NODE {nobody}"), &*format!("Unknown node name: {nobody}")),
        (&format!("SLOTSRANGE 9000 9005 NODE {other}"), "Slots are not served by this node."),
        (&format!("SLOTSRANGE 8190 8195 NODE {other}"), "Requested slots span multiple shards"),
        (
            &format!("SLOTSRANGE 5 0 NODE {other}"),
            "Start slot number 5 is greater than end slot number 0.",
        ),
        (&format!("SLOTSRANGE 0 99999 NODE {other}"), "Invalid or out of range slot"),
        (
            &format!("SLOTSRANGE 0 5 3 9 NODE {other}"),
            "Slot range 3-9 overlaps with previous range 0-5.",
        ),
        (
            &format!("SLOTSRANGE 0 5 NODE {other} SLOTSRANGE 5 9 NODE {other}"),
            "Slot ranges in migrations overlap",
        ),
        ("SLOTSRANGE 0 5 7", "No end slot for final slot range"),
        ("SLOTSRANGE 0 5", "syntax error"),
    ];
    for (words, reason) in refusals {
        assert_eq!(
            ask_error(first, format!("CLUSTER MIGRATESLOTS {words}")),
            format!("ERR {reason}")
        );
    }
    assert_eq!(ask_error(first, "CLUSTER CANCELSLOTMIGRATIONS"), "ERR No migrations ongoing");
    assert_eq!(ask_error(first, "CLUSTER SYNCSLOTS FOO"), "ERR syntax error");
    let words = "CLUSTER SYNCSLOTS ACK should only be used by slot migration clients";
    assert_eq!(ask_error(first, "CLUSTER SYNCSLOTS ACK"), format!("ERR {words}"));
    let establish = |slots: &str, source: &str| {
        ask_any(
            first,
            format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {source} NAME {nobody} SLOTSRANGE {slots}"),
        )
    };
    let disagrees = "ERR Target node does not agree about current slot ownership";
    assert_eq!(establish("0 5", &other), disagrees);
    assert_eq!(establish("9000 9001", &nobody), "ERR Target node does not know the source node");
    assert_eq!(
        ask_error(first, "CLUSTER SETSLOT 9 MIGRATING "),
        "ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP"
    );
    assert_eq!(ask(first, format!("CLUSTER SETSLOT 9 MIGRATING {other}")), "OK");
    let manual = ask_error(first, format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 5 NODE {other}"));
    assert_eq!(manual, "ERR Slots are being manually migrated");
    drop(nodes);
}

#[test]
#[ignore = "needs several servers"]
fn slots_tell_what_they_take() {
    let folder = Folder::new("taken");
    let first = free_ports(2);
    let nodes = join(&folder, first, 2);
    let stats = |words: &str| ask_any(first, format!("CLUSTER SLOT-STATS {words}"));
    // k126 lies in slot 58.
    assert_eq!(ask(first, "SET k126 1"), "OK");
    assert_eq!(stats("SLOTSRANGE 58 58"), "58 key-count 1");
    assert_eq!(stats("ORDERBY cpu-usec"), "ERR Unrecognized sort metric for ORDERBY.");
    assert_eq!(ask(first, "CONFIG SET cluster-slot-stats-enabled yes"), "OK");
    assert_eq!(ask(first, "SET k126 22"), "OK");
    assert_eq!(ask(first, "GET k126"), "22");
    let told = stats("ORDERBY network-bytes-in LIMIT 1");
    assert!(told.starts_with("58 key-count 1 cpu-usec "), "{told}");
    assert!(told.text().ends_with(" network-bytes-in 54 network-bytes-out 13"), "{told}");
    assert_eq!(
        stats("SLOTSRANGE 60 58"),
        "ERR Start slot number 60 is greater than end slot number 58"
    );
    assert_eq!(
        stats("ORDERBY key-count ASC DESC"),
        "ERR Multiple filters of the same type are disallowed."
    );
    assert_eq!(ask(first, "CONFIG RESETSTAT"), "OK");
    assert!(stats("SLOTSRANGE 58 58").text().ends_with("network-bytes-in 0 network-bytes-out 0"));
    assert_eq!(ask_error(first, "CLUSTER FLUSHSLOT 58 FOO"), "ERR syntax error");
    assert_eq!(ask(first, "CLUSTER FLUSHSLOT 58"), "OK");
    assert!(stats("SLOTSRANGE 58 58").starts_with("58 key-count 0"));
    drop(nodes);
}

#[test]
#[ignore = "needs several servers"]
fn a_scan_of_the_cluster_finds_all_keys_while_slots_move() {
    let folder = Folder::new("scanned");
    let first = free_ports(2);
    let nodes = join(&folder, first, 2);
    let mut follower = ClusterClient::to(first);
    let keys: BTreeSet<String> = (0..500).map(|number| format!("key:{number}")).collect();
    for key in &keys {
        assert_eq!(follower.ask(format!("SET {key} 1")), "OK");
    }
    assert_eq!(follower.ask("LPUSH {tag}list 1"), 1);
    let mut scan = |options: &str, mut between: Box<dyn FnMut(usize)>| {
        let (mut cursor, mut found, mut steps) = ("0".to_owned(), Vec::new(), 0);
        loop {
            let answer = follower.ask(format!("CLUSTERSCAN {cursor} {options}"));
            cursor = answer[0].text();
            found.extend(answer[1].texts());
            if cursor == "0" {
                found.sort();
                return found;
            }
            steps += 1;
            assert!(steps < 1000, "no end at {cursor}");
            between(steps);
        }
    };
    let nothing = || Box::new(|_| ()) as Box<dyn FnMut(usize)>;
    let moves = Box::new(move |step: usize| match step {
        // What was seen goes, and what will be.
        5 => begin(first, "0 1000 4000 6000", first + 1),
        15 => assert_eq!(wait_for_end(first), ("success".to_owned(), String::new())),
        _ => {}
    });
    let mut found = scan("COUNT 7 TYPE string", moves);
    found.dedup();
    assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), keys);
    assert_eq!(scan("COUNT 1000", nothing()).len(), 501, "each once while nothing moves");
    assert_eq!(scan("TYPE list", nothing()), ["{tag}list"]);
    assert_eq!(scan("MATCH {tag}*", nothing()), ["{tag}list"]);
    assert_eq!(scan("MATCH key:77", nothing()), ["key:77"]);
    let slot = ask(first, "CLUSTER KEYSLOT {tag}");
    assert_eq!(scan(&format!("SLOT {slot}"), nothing()), ["{tag}list"]);
    assert_eq!(scan(&format!("SLOT {slot} MATCH {{other}}*"), nothing()), [""; 0]);
    for (words, reason) in [
        ("0-{06S}-x", "Invalid cursor"),
        ("0-{06S}-0 SLOT 1", "Cursor slot mismatch with SLOT argument"),
        ("0-{06S}-0 SLOT x", "Invalid or out of range slot"),
        ("0-{06S}-0 COUNT 0", "syntax error"),
        ("0-{06S}-0 TYPE", "syntax error"),
        ("0-{06S}-0 TYPE text", "unknown type name 'text'"),
    ] {
        let line = format!("CLUSTERSCAN {words}");
        assert_eq!(follower.ask_any(&line), format!("ERR {reason}"), "{line}");
    }
    drop(nodes);
}

#[test]
#[ignore = "needs several servers"]
fn the_word_of_valkey_cli_moves_slots() {
    let folder = Folder::new("whole-cli");
    let first = free_ports(2);
    let _nodes = join(&folder, first, 2);
    let line = format!("CLUSTER MIGRATESLOTS \"SLOTSRANGE\\x00\" 1 1 NODE {}", id_of(first + 1));
    assert_eq!(ask(first, &line), "OK");
    assert_eq!(wait_for_end(first).0, "success");
}

#[test]
#[ignore = "needs several servers"]
fn keys_of_a_moving_slot_are_looked_for_in_their_own_database() {
    let folder = Folder::new("whole-databases");
    let first = free_ports(2);
    let _nodes = join(&folder, first, 2);
    assert_eq!(ask(first, "SET b 1"), "OK");
    let (mut early, mut late) = (Client::to(first), Client::to(first));
    for line in ["MULTI", "SELECT 1", "SELECT 9"] {
        assert_eq!(early.ask(line), late.ask(line));
    }
    assert_eq!(early.ask("INCR b"), "QUEUED");
    assert_eq!(ask(first, format!("CLUSTER SETSLOT 3300 MIGRATING {}", id_of(first + 1))), "OK");
    assert!(early.ask_error("EXEC").starts_with("ASK 3300"));
    assert_eq!(late.ask("INCR b"), "QUEUED");
    assert!(late.ask_error("EXEC").starts_with("ASK 3300"));
    for line in ["MOVE b 1", "COPY b b DB 1"] {
        assert!(ask_error(first, line).starts_with("TRYAGAIN"), "{line}");
    }
}

#[test]
fn a_safe_shutdown_needs_a_replica_that_takes_the_slots() {
    let folder = Folder::new("whole-safe");
    let first = free_ports(3);
    let mut nodes = join(&folder, first, 3);
    let replica = first + 2;
    let follow = || {
        assert_eq!(ask(replica, format!("CLUSTER REPLICATE {}", id_of(first))), "OK");
        until("it has the key", || ask_any(replica, "DBSIZE") == 1);
        until("it is online", || ask(first, "INFO replication").contains("state=online"));
        until("the voter knows", || ask(first + 1, "CLUSTER NODES").contains("slave"));
    };
    assert_eq!(ask(first, "SET b 1"), "OK");
    follow();
    assert_eq!(ask(replica, "CLUSTER REPLICATE NO ONE"), "OK");
    assert!(ask(replica, "ROLE").starts_with("master"));
    assert_eq!(ask(replica, "DBSIZE"), 0);
    until("it has left", || ask(first, "INFO replication").contains("connected_slaves:0"));
    assert!(ask_error(first, "SHUTDOWN SAFE").starts_with("ERR Errors trying to SHUTDOWN"));
    follow();
    assert_eq!(ask(first, "CONFIG SET shutdown-on-sigterm \"safe now failover\""), "OK");
    nodes[0].signal("-TERM").unwrap();
    assert_eq!(nodes[0].ended(), Some(0));
    assert_eq!(ask(replica, "GET b"), "1");
}

#[test]
#[ignore = "needs several servers"]
fn a_flush_at_the_target_leaves_the_slots_with_their_keys_at_the_source() {
    let folder = Folder::new("whole-flush");
    let first = free_ports(2);
    let _nodes = join(&folder, first, 2);
    assert_eq!(ask(first, "SET b 1"), "OK");
    for flush in ["FLUSHALL", "FLUSHDB", "CLUSTER FLUSHSLOT 3300"] {
        assert_eq!(ask(first, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1"), "OK");
        begin(first, "3300 3300", first + 1);
        until("the key is there", || newest(first).0 == "waiting-to-pause");
        let by_keys = format!("CLUSTER SETSLOT 3300 MIGRATING {}", id_of(first + 1));
        assert_eq!(ask_error(first, &by_keys), "ERR Slot export in progress.");
        assert_eq!(ask(first + 1, flush), "OK");
        assert_eq!(ask(first, "DEBUG SLOTMIGRATION PREVENT-PAUSE 0"), "OK");
        assert_eq!(wait_for_end(first + 1), ("failed".into(), "Data was flushed".into()));
        assert_eq!(wait_for_end(first).0, "failed");
        assert_eq!(ask(first, "GET b"), "1", "{flush}");
        wait_for_cleanup(first + 1, 3300);
    }
}
