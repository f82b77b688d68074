//! The AOF has every acknowledged write, and a replica's files are complete when its sync is.

use larder_testing::{Folder, Server, until};

use crate::harness::{in_log, larder, run, until_backlog_below};

const ADOPTED: &str = "is now a part of the append-only file";

fn follow(replica: &Server, primary: &Server) {
    assert_eq!(replica.ask(format!("REPLICAOF 127.0.0.1 {}", primary.port)), "OK");
    until("the sync is complete", || {
        replica.ask_any("INFO replication").contains("master_link_status:up")
    });
}

/// Kills a server, and starts it again as a primary.
fn crash(server: &mut Server) {
    server.kill().unwrap();
    server.start_again().unwrap();
}

#[test]
fn a_kill_right_after_a_reply_undoes_nothing() {
    for (policy, workers) in [("everysec", 1), ("everysec", 2), ("no", 2)] {
        let folder = Folder::new("killed");
        let setup = larder().dir(&folder).option("appendonly", "yes").option("appendfsync", policy);
        let mut server =
            setup.option("workers", workers).option("spread-connections", "yes").start();
        for round in 1..=3 {
            let (mut consumer, mut producer) = (server.connect(), server.connect());
            consumer.send("BLMOVE jobs taken LEFT RIGHT 0");
            (0..5).for_each(|_| _ = producer.ask("INCR count"));
            producer.ask("EVAL \"return redis.call('RPUSH', KEYS[1], 'job')\" 1 jobs");
            assert_eq!(consumer.read(), "job");
            crash(&mut server);
            assert_eq!(server.ask("GET count"), (5 * round).to_string(), "{policy}");
            assert_eq!(server.ask("LLEN taken"), round);
        }
    }
}

#[test]
fn the_snapshot_of_a_full_sync_becomes_the_base() {
    let primary = larder().start();
    assert_eq!(primary.ask("MSET a 1 b 2"), "OK");
    for load in ["disabled", "swapdb", "flush-before-load"] {
        let folder = Folder::new("adopted");
        let setup = larder().dir(&folder).option("appendonly", "yes");
        let mut replica = setup.option("repl-diskless-load", load).start();
        assert_eq!(replica.ask("SET old 1"), "OK");
        follow(&replica, &primary);
        until("the snapshot is adopted", || in_log(&folder, ADOPTED));
        assert_eq!(replica.figure("aof_rewrites"), 0, "{load}");
        let mut writer = primary.connect();
        assert_eq!(writer.ask(format!("SET later {load}")), "OK");
        assert_eq!(writer.ask("WAITAOF 0 1 0").texts().last().unwrap(), "1");
        crash(&mut replica);
        assert_eq!(replica.ask("MGET old a later"), ["nil", "1", load]);
    }
}

#[test]
fn changed_keys_are_in_the_aof_before_its_rewrite_ends() {
    let primary = larder().option("repl-backlog-size", "16kb").start();
    let folder = Folder::new("changed");
    let mut replica = larder().dir(&folder).option("appendonly", "yes").start();
    let words: String = (0..20).map(|number| format!(" key:{number} 1")).collect();
    assert_eq!(primary.ask(format!("MSET gone 1 a 1{words}")), "OK");
    follow(&replica, &primary);
    until("the first snapshot is adopted", || in_log(&folder, ADOPTED));
    assert_eq!(replica.ask("CONFIG SET rdb-key-save-delay 60000000"), "OK");
    assert_eq!(replica.ask("REPLICAOF 127.0.0.1 1"), "OK");
    assert_eq!(primary.ask("DEL gone"), 1);
    let piece = "x".repeat(100_000);
    (0..100).for_each(|_| assert_eq!(primary.ask(format!("SET long {piece}")), "OK"));
    assert_eq!(primary.ask("SET a 2"), "OK");
    until_backlog_below(&primary, 20 * piece.len());
    follow(&replica, &primary);
    assert_eq!(primary.figure("sync_changes_ok"), 1);
    until("the changes are adopted", || replica.log().matches(ADOPTED).count() == 2);
    replica.kill().unwrap();
    let manifest = folder.path("appendonlydir/appendonly.aof.manifest");
    let checked = run(&["check", manifest.to_str().unwrap()]);
    assert!(checked.status.success(), "{checked:?}");
    replica.start_again().unwrap();
    assert_eq!(replica.ask("MGET gone a key:7"), ["nil", "2", "1"]);
}
