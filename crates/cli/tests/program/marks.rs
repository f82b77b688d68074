//! CACHE.MARK and followed entries, with the test in the follower's place. `cargo xtask check follow` has a real one.
//!
//! The bound is long, so that no verdict depends on the machine's speed. An entry's age shows whether a mark extends it.

use std::time::Duration;

use larder_testing::{Folder, Reply, Server, Setup, until};

use crate::harness::{larder, run};

const NAMES: &str = "KNOWN 2 pg/a/s.t/*@1 pg/a/s.t/id@1";
const ROW: &str = "pg/a/s.t/id=1";

fn patient() -> Setup {
    larder().option("cache-follow-bound", 3_600_000).option("repl-diskless-sync-delay", 0)
}

fn now(server: &Server) -> i64 {
    let time = server.ask("TIME");
    time[0].number::<i64>() * 1000 + time[1].number::<i64>() / 1000
}

fn mark_with(server: &Server, (oldest, from, to): (u64, u64, u64), rest: &str) -> Reply {
    let at = now(server);
    server.ask(format!(
        "CACHE.MARK pg/a HISTORY 1 OLDEST {oldest} FROM {from} TO {to} AT {at} {rest}"
    ))
}

/// Moves the marks without a tag, and returns their time.
fn beat(server: &Server) -> i64 {
    std::thread::sleep(Duration::from_millis(100));
    let at = now(server);
    assert_eq!(mark_with(server, (0, 0, 1), &format!("{NAMES} TAGS 0"))[0], 1);
    at
}

fn store_with(server: &Server, key: &str, options: &str) {
    let token = server.ask(format!("CACHE.GET {key} FORCE"))[2].text();
    assert_eq!(server.ask(format!("CACHE.SET {key} v TTL 36000000 TOKEN {token} {options}")), 1);
}

fn store(server: &Server, key: &str, tag: &str) {
    store_with(server, key, &format!("TAGS 1 {tag}"));
}

/// Whether the beat of this time has confirmed an entry, which was stored at least 100 ms before it.
fn is_confirmed(server: &Server, key: &str, at: i64) -> bool {
    loop {
        let before = now(server);
        let reply = server.ask(format!("CACHE.PEEK {key} WITHTAGS"));
        let after = now(server);
        if after - before < 100 {
            return after - reply[1][4].integer() >= at;
        }
    }
}

fn keys(server: &Server) -> String {
    let mut keys = server.ask("KEYS *").texts();
    keys.sort();
    keys.join(" ")
}

#[test]
fn only_entries_with_known_names_of_one_source_are_extended() {
    let server = patient().start();
    beat(&server);
    let tags = [
        ("row", "2 plain pg/a/s.t/id=1"),
        ("table", "1 pg/a/s.t/*"),
        ("unknown", "2 pg/a/s.t/* pg/a/s.t/x=1"),
        ("bare", "1 pg/a/s.t/id"),
        ("two", "2 pg/a/s.t/* pg/b/s.t/*"),
    ];
    tags.iter().for_each(|(key, tags)| store_with(&server, key, &format!("TAGS {tags}")));
    server.ask([&b"RESTORE"[..], b"copy", b"0", server.ask("DUMP row").bytes()]);
    server.ask("CONFIG SET value-compression lz4");
    for key in ["old", "moved"] {
        let token = server.ask(["CACHE.GET", key])[2].text();
        server.ask(format!(
            "CACHE.SET {key} {} TTL 36000000 TOKEN {token} TAGS 1 {ROW}",
            "v".repeat(2000)
        ));
    }
    server.connect().pipeline([
        "COPY row twin",
        "RENAME old new",
        "MOVE moved 1",
        "SELECT 1",
        "MOVE moved 0",
    ]);
    let at = beat(&server);
    assert_eq!(["twin", "new", "moved"].map(|key| is_confirmed(&server, key, at)), [false; 3]);
    let confirmed = ["row", "table", "unknown", "bare", "two", "copy"]
        .map(|key| is_confirmed(&server, key, at));
    assert_eq!(confirmed, [true, true, false, false, false, false]);
    assert!(
        server.ask_error(format!("CACHE.SET k v TTL 1000 TAGS 1 {ROW}")).contains("need the TOKEN")
    );
}

#[test]
fn a_lapsed_entry_is_stale_or_missed_on_every_path_and_returns_with_the_marks() {
    let server = patient().start();
    beat(&server);
    store(&server, "plain", ROW);
    store_with(&server, "lenient", &format!("STALE 3600000 TAGS 1 {ROW}"));
    store_with(&server, "absent", &format!("ABSENT TAGS 1 {ROW}"));
    assert!(server.ask("CACHE.GET plain DETAILS PLAIN")[1][0].integer() <= 3_600_000);
    server.ask("CONFIG SET cache-follow-bound 100");
    std::thread::sleep(Duration::from_millis(101));
    for command in ["CACHE.PEEK {}", "CACHE.GET {} LEASE 0", "CACHE.GET {}"] {
        let states = ["plain", "lenient", "absent"]
            .map(|key| server.ask(command.replace("{}", key))[0].text());
        assert_eq!(states, ["miss", "stale", "miss"], "{command}");
    }
    assert_eq!(server.ask("CACHE.MGET 1 plain")[0][0], "busy");
    assert!(server.field("followers_lapsed").starts_with("pg/a"));
    until("a beat brings it back", || {
        beat(&server);
        server.ask("CACHE.PEEK absent")[0] == "absent"
    });
    server.ask("CACHE.MARK pg/a FORGET");
    assert_eq!(server.ask("CACHE.MARK pg/a REPORT").outline(), "[100 -1 0 []]");
}

#[test]
fn tags_changed_names_and_resets_delete_and_a_gap_stops_the_mark() {
    let server = patient().start();
    assert_eq!(mark_with(&server, (0, 0, 1), "SAME 5 TAGS 0").outline(), "[0 3600000 1 0]");
    assert_eq!(
        mark_with(&server, (0, 0, 1), &format!("{NAMES} TAGS 0")).outline(),
        "[1 3600000 0 1]"
    );
    for (key, tag) in
        [("one", ROW), ("two", "pg/a/s.t/id=2"), ("table", "pg/a/s.t/*"), ("other", "pg/b/s.t/*")]
    {
        store(&server, key, tag);
    }
    let token = server.ask("CACHE.GET late")[2].text();
    assert_eq!(mark_with(&server, (0, 5, 6), &format!("{NAMES} TAGS 1 {ROW}"))[0], 1);
    assert_eq!(server.ask(format!("CACHE.SET late v TTL 1000 TOKEN {token} TAGS 1 {ROW}")), 0);
    assert_eq!(keys(&server), "other table two");
    assert_eq!(server.ask("CACHE.MARK pg/a REPORT")[3].outline(), "[[pg/a/s.t/id 1 0 one]]");
    store_with(&server, "one", &format!("HOLDOFF 60000 TAGS 1 {ROW}"));
    assert!(server.ask("PTTL one").integer() > 60_000);
    assert_eq!(mark_with(&server, (0, 1, 6), "KNOWN 2 pg/a/s.t/*@1 pg/a/s.t/id@2 TAGS 0")[0], 6);
    assert_eq!(keys(&server), "other table");
    assert_eq!(
        mark_with(&server, (7, 7, 8), &format!("{NAMES} TAGS 0")).outline(),
        "[8 3600000 0 1]"
    );
    assert_eq!(keys(&server), "other");
}

#[test]
fn a_follower_needs_the_right_to_its_source_and_sees_no_other_key() {
    let server = patient().start();
    server.ask("ACL SETUSER follower on nopass ~pg/a/* +cache.mark");
    beat(&server);
    store(&server, "secret", ROW);
    mark_with(&server, (0, 1, 2), &format!("{NAMES} TAGS 1 {ROW}"));
    let mut follower = server.connect();
    follower.ask("AUTH follower any");
    assert_eq!(follower.ask("CACHE.MARK pg/a REPORT")[3][0].texts(), ["pg/a/s.t/id", "1", "0", ""]);
    assert!(follower.ask_error("CACHE.MARK pg/ab FORGET").starts_with("NOPERM"));
    let foreign = "CACHE.MARK pg/a HISTORY 1 OLDEST 0 FROM 0 TO 1 AT 0 SAME 0 TAGS 1 pg/ab/s.t/*";
    assert!(follower.ask_error(foreign).contains("must begin with the source"));
}

#[test]
fn marks_reach_replicas_and_survive_in_each_kind_of_file() {
    for (aof, preamble) in [("no", "yes"), ("yes", "yes"), ("yes", "no")] {
        let mut server =
            patient().option("appendonly", aof).option("aof-use-rdb-preamble", preamble).start();
        server.ask("SAVE");
        let has_note = || {
            std::fs::read(server.path("dump.rdb"))
                .unwrap()
                .windows(12)
                .any(|it| it == b"larder-marks")
        };
        assert!(!has_note());
        beat(&server);
        store(&server, "k", ROW);
        let at = beat(&server);
        server.ask(if aof == "yes" { "BGREWRITEAOF" } else { "SAVE" });
        until("the files are whole", || {
            server.field("aof_rewrite_in_progress") == "0"
                && server.field("aof_rewrite_scheduled") == "0"
        });
        server.restart().unwrap();
        assert!(is_confirmed(&server, "k", at));
        let replica = patient().option("appendonly", aof).start_replica_of(&server);
        assert!(is_confirmed(&replica, "k", at));
        let at = beat(&server);
        until("the replica has the beat", || is_confirmed(&replica, "k", at));
        if aof == "yes" {
            server.ask_closing("SHUTDOWN");
            server.start_again().unwrap();
            assert!(is_confirmed(&server, "k", at));
        }
    }
}

#[test]
fn marks_move_with_whole_slots_and_single_keys_are_reset() {
    let cluster = patient().option("cluster-node-timeout", 60_000).cluster(2, 0).start();
    let (from, to) = (&cluster[0], &cluster[1]);
    let slot = |key: &str| from.ask(format!("CLUSTER KEYSLOT {key}")).integer();
    beat(to);
    ["b", "c"].iter().for_each(|key| store(from, key, ROW));
    let at = beat(to);
    from.ask(format!("CLUSTER MIGRATESLOTS SLOTSRANGE {0} {0} NODE {1}", slot("b"), to.id()));
    until("the slot has moved", || to.ask_any("EXISTS b") == 1);
    assert!(is_confirmed(to, "b", at));
    to.ask(format!("CLUSTER SETSLOT {} IMPORTING {}", slot("c"), from.id()));
    from.ask(format!("CLUSTER SETSLOT {} MIGRATING {}", slot("c"), to.id()));
    from.ask(format!("MIGRATE 127.0.0.1 {} c 0 60000", to.port));
    beat(from);
    for node in [to, from] {
        node.ask(format!("CLUSTER SETSLOT {} NODE {}", slot("c"), to.id()));
    }
    let at = beat(from);
    assert_eq!(keys(to), "b");
    assert!(is_confirmed(to, "b", at));
}

#[test]
fn a_restore_and_an_import_leave_followed_entries_out() {
    let (source, folder) = (patient().start(), Folder::new("marks"));
    beat(&source);
    store(&source, "followed", ROW);
    store(&source, "tagged", "plain");
    let token = source.ask("CACHE.GET large")[2].text();
    source.ask([
        "CACHE.SET",
        "large",
        &"v".repeat(3 << 20),
        "TTL",
        "3600000",
        "TOKEN",
        &token,
        "TAGS",
        "1",
        ROW,
    ]);
    let (backup, [restored, imported]) =
        (folder.path("backup"), [(); 2].map(|()| patient().start()));
    let (backup, from) = (backup.to_str().unwrap(), source.address());
    for words in [
        &["cluster", "backup", &from, backup, "--yes"][..],
        &["cluster", "restore", &restored.address(), backup, "--yes"],
        &["import", &from, &imported.address(), "--yes"],
        &["compare", &from, &imported.address()],
    ] {
        let output = run(words);
        assert!(output.status.success(), "{words:?}: {output:?}");
    }
    assert_eq!([keys(&restored), keys(&imported)], ["tagged"; 2]);
}
