//! Prefixes whose deletions travel: through cuts, restarts, failovers and slot moves.

use std::time::Duration;

use larder_testing::{free_port, until};

use super::{Site, cluster, create, move_slots, pair, set_cut, settle};
use crate::harness::memcached::Memcached;

const PREFIX: &str = "--invalidate c:";

#[test]
#[ignore = "needs several servers"]
fn only_deletions_of_the_agreed_keys_travel() {
    let (a, b) = pair(PREFIX);
    let deletions = [
        "DEL c:0",
        "UNLINK c:1",
        "GETDEL c:2",
        "EXPIRE c:3 0",
        "RENAME c:4 other",
        "REGION.INVALIDATE c:5",
    ];
    b.ask("MSET c:0 b c:1 b c:2 b c:3 b c:4 b c:5 b c:kept b local b");
    b.ask("RPUSH c:list x");
    a.ask("MSET c:3 a c:4 a c:5 a c:kept a c:own a");
    let (mut watcher, mut listener) = (b.server.connect(), b.server.connect());
    watcher.ask("WATCH c:0");
    watcher.ask("MULTI");
    b.ask("CONFIG SET notify-keyspace-events Kg");
    listener.ask("SUBSCRIBE __keyspace@0__:c:0");

    deletions
        .into_iter()
        .chain(["DEL local", "EXPIRE c:kept 100"])
        .for_each(|line| _ = a.ask(line));
    assert_eq!(a.ask("REGION.INVALIDATE c:marked marker 100000"), "OK");
    assert_eq!(a.ask("EVAL \"return redis.call('DEL', KEYS[1])\" 1 c:list"), "0");
    b.until("EXISTS c:list", "0");
    assert_eq!(b.ask("MGET c:0 c:1 c:2 c:3 c:4 c:5"), ["nil"; 6].join(" "));
    assert_eq!(b.ask("MGET c:kept c:own local c:marked"), "b nil b marker");
    assert_eq!(a.ask("MGET c:5 c:marked"), "a nil");
    assert_eq!(watcher.ask("EXEC"), "nil");
    assert_eq!(listener.read(), ["message", "__keyspace@0__:c:0", "del"]);
    settle(&[&a, &b]);
    assert_eq!(a.field("region_shadow_keys"), "0");
}

#[test]
#[ignore = "needs several servers"]
fn a_write_through_travels_and_a_load_does_not() {
    let (a, b) = pair(PREFIX);
    for key in ["c:loaded", "c:written", "c:set", "c:local", "c:plain"] {
        b.ask(format!("CACHE.SET {key} old TTL 600000 LOCAL"));
    }
    a.connect().pipeline([
        "CACHE.SET c:set new TTL 600000",
        "CACHE.SET c:local new TTL 600000 LOCAL",
        "SET c:plain new",
    ]);
    let load = a.server.ask("CACHE.GET c:loaded")[2].text();
    let write = a.server.ask("CACHE.RESERVE c:written 600000").text();
    assert_eq!(a.ask(format!("CACHE.SET c:loaded new TTL 600000 TOKEN {load}")), "1");
    assert_eq!(a.ask(format!("CACHE.SET c:written new TTL 600000 TOKEN {write}")), "1");
    b.until("EXISTS c:written c:set", "0");
    settle(&[&a, &b]);
    assert_eq!(a.ask("CACHE.PEEK c:written"), "hit new nil");
    assert_eq!(b.ask("CACHE.PEEK c:loaded"), "hit old nil");
    assert_eq!(a.ask("CACHE.PEEK c:set"), "hit new nil");
    assert_eq!(b.ask("EXISTS c:local c:plain"), 2);
}

#[test]
#[ignore = "needs several servers"]
fn a_memcached_delete_travels_and_ends_a_lease() {
    let port = free_port();
    let (a, b) = (Site::start(&["--memcached-port", &port.to_string()]), Site::start(&[]));
    create(&format!("{PREFIX} --shared s:"), &[&a, &b]);
    let token = b.server.ask("CACHE.GET c:k LEASE 600000")[2].text();
    let mut client = Memcached::to(port);
    assert_eq!(client.ask("delete c:k"), "NOT_FOUND");
    a.ask("SET s:k kept");
    assert!(client.ask("md s:k I").contains("cannot be merged"), "a stale mark cannot travel");
    b.until("EXISTS c:k", "0");
    b.ask(format!("CACHE.SET c:k old TTL 100000 TOKEN {token}"));
    assert_eq!(b.ask("EXISTS c:k"), 0);
    for line in ["flush_all", "flush_all 1"] {
        b.ask("SET c:flushed b");
        assert_eq!(client.ask(line), "OK");
        b.until("KEYS *", "s:k");
    }
    assert_eq!(a.ask("GET s:k"), "kept");
}

#[test]
#[ignore = "needs several servers"]
fn deletions_survive_a_cut_and_a_restart_in_every_file_format() {
    let formats: [&[&str]; 3] = [
        &[],
        &["--appendonly", "yes", "--appendfsync", "always"],
        &["--appendonly", "yes", "--aof-use-rdb-preamble", "no"],
    ];
    let (mut sites, b) = (formats.map(Site::start), Site::start(&[]));
    create(PREFIX, &[&sites[0], &sites[1], &sites[2], &b]);
    b.ask("MSET c:0 b c:1 b c:2 b c:kept b");
    b.relay.set_cut(true);
    for (number, site) in sites.iter_mut().enumerate() {
        set_cut(&[site], true);
        site.ask(format!("DEL c:{number}"));
    }
    assert_eq!(sites[0].ask("SAVE"), "OK");
    sites[2].ask("BGREWRITEAOF");
    until("the AOF is rewritten", || {
        sites[2].field("aof_rewrite_in_progress") == "0"
            && sites[2].field("aof_rewrite_scheduled") == "0"
    });
    sites.iter_mut().for_each(Site::restart);
    assert_eq!(b.ask("DBSIZE"), 4);
    set_cut(&[&sites[0], &sites[1], &sites[2], &b], false);
    b.until("KEYS *", "c:kept");
}

#[test]
#[ignore = "needs several servers"]
fn a_short_cut_resumes_without_a_comparison() {
    let (a, b) = pair(PREFIX);
    b.ask("SET c:k b");
    set_cut(&[&a, &b], true);
    a.until_link("state=down");
    a.ask("DEL c:k");
    set_cut(&[&a, &b], false);
    b.until("GET c:k", "nil");
    b.until_link("state=up");
    assert!(b.field("region_peer0").contains("repaired_keys=0,"));
}

#[test]
#[ignore = "needs several servers"]
fn links_follow_a_failover_on_both_sides() {
    let (mut a, mut b) = (Site::start(&[]), Site::start(&[]));
    let replica_a = Site::replica_of(&a, &[]);
    create(PREFIX, &[&a, &b]);
    let replica_b = Site::replica_of(&b, &["--repl-diskless-load", "swapdb"]);
    let knows = |site: &Site, other: &Site| {
        std::fs::read_to_string(site.server.home.path("regions.conf"))
            .is_ok_and(|it| it.contains(&other.address()))
    };
    until("the replicas know each other", || {
        knows(&replica_a, &replica_b) && knows(&replica_b, &replica_a)
    });
    b.ask("MSET c:before b c:after b c:kept b");
    set_cut(&[&a, &b], true);
    a.ask("DEL c:before");
    until("the replicas have all", || {
        replica_a.field("region_tombstones") == "1" && replica_b.ask_any("DBSIZE") == 3
    });
    a.server.kill().unwrap();
    b.server.kill().unwrap();
    replica_a.ask("REPLICAOF NO ONE");
    replica_b.ask("REPLICAOF NO ONE");
    replica_a.ask("DEL c:after");
    replica_b.until("KEYS *", "c:kept");
    settle(&[&replica_a, &replica_b]);
}

#[test]
#[ignore = "needs several servers"]
fn tombstones_and_marks_move_with_their_slots() {
    let (nodes, b) = (cluster(2, Duration::ZERO, &[]), Site::start(&[]));
    create(PREFIX, &[&nodes[0], &b]);
    settle(&[&nodes[0], &nodes[1], &b]);
    // The tag is in slot 3300.
    nodes[0].ask("MSET c:{b}in a c:{b}kept a");
    b.ask("SET c:{b}out b");
    set_cut(&[&nodes[0], &nodes[1], &b], true);
    nodes[0].ask("DEL c:{b}out");
    b.ask("DEL c:{b}in");
    move_slots(&nodes[0], &nodes[1], "3000 4000");
    set_cut(&[&nodes[0], &nodes[1], &b], false);
    b.until("DBSIZE", "0");
    settle(&[&nodes[0], &nodes[1], &b]);
    assert_eq!(nodes[1].ask("KEYS *"), "c:{b}kept");
    assert_eq!(nodes[0].field("region_shadow_keys"), "0");
    let refusal =
        nodes[0].ask_error(format!("CLUSTER SETSLOT 1 MIGRATING {}", nodes[1].ask("CLUSTER MYID")));
    assert!(refusal.contains("MIGRATESLOTS"), "{refusal}");
}
