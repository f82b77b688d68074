//! The storage tier beside other features, and with a bad disk. `cargo xtask together` adds random combinations.

use larder_testing::{Client, free_port, until};

use crate::harness::PROGRAM;
use crate::harness::cold::{ALL_COLD, ask_each, damage, field, figure, fill, spill, value, verify};
use crate::harness::memcached::Memcached;
use crate::harness::operated::Operated;

fn lone(zones: &str, lines: &str) -> Operated {
    Operated::start(zones, &format!("cluster-enabled no\n{ALL_COLD}\n{lines}"))
}

fn replicate(nodes: &Operated) {
    nodes[1].ask(format!("REPLICAOF 127.0.0.1 {}", nodes[0].port));
    until("the replica is in sync", || field(nodes[1].port, "master_link_status") == "up");
}

#[test]
#[ignore = "needs several servers"]
fn concurrent_changes_of_cold_keys_reach_the_replica_and_the_aof_once() {
    const WRITERS: usize = 4;
    let mut nodes = lone("ab", "workers 2\nspread-connections yes\nappendonly yes\nmaxstorage 4mb");
    replicate(&nodes);
    let port = nodes[0].port;
    let line = |number: usize| match (number % 5, number % 7) {
        (0, key) => format!("INCR n{key}"),
        (1, key) => format!("APPEND s{key} x"),
        (2, key) => format!("HINCRBY h{key} field 1"),
        (3, key) => format!("EVAL \"return redis.call('INCR', 'u' .. ARGV[1])\" 0 {key}"),
        (_, key) => format!("PEXPIRE n{key} 9000000"),
    };
    std::thread::scope(|scope| {
        let write = || (0..35).for_each(|_| drop(Client::to(port).pipeline((0..35).map(line))));
        let writers: Vec<_> = (0..WRITERS).map(|_| scope.spawn(write)).collect();
        while !writers.iter().all(|writer| writer.is_finished()) {
            for step in ["DEBUG STORAGE SPILL", "DEBUG STORAGE COMPACT", "BGREWRITEAOF"] {
                for reply in nodes.iter().map(|node| node.ask_any(step)) {
                    assert!(
                        reply.as_error().is_none_or(|it| it.contains("in progress")),
                        "{reply}"
                    );
                }
            }
        }
    });
    let total = (35 * WRITERS).to_string();
    for key in 0..7 {
        for line in ["GET n", "STRLEN s", "HVALS h", "GET u"] {
            assert_eq!(nodes[0].ask(format!("{line}{key}")), total, "{line}{key}");
        }
    }
    assert!(figure(port, "storage_reads") > 0);
    let digest = nodes[0].ask("DEBUG DIGEST");
    until("the replica is equal", || nodes[1].ask_any("DEBUG DIGEST") == digest);
    nodes[0].ask_closing("SHUTDOWN NOW");
    nodes.nodes[0].start_again().unwrap();
    assert_eq!(nodes[0].ask("DEBUG DIGEST"), digest);
}

#[test]
#[ignore = "needs several servers"]
fn a_damaged_value_is_deleted_everywhere_and_does_not_block_saving() {
    let nodes = lone("ab", "");
    let port = nodes[0].port;
    fill(port, "k", 0..20);
    replicate(&nodes);
    damage(&nodes.nodes[0], "k0");
    damage(&nodes.nodes[0], "k1");
    assert!(nodes[0].ask_error("MGET k2 k0").contains("IOERR"));
    until("the replica loses the key too", || nodes[1].ask_any("EXISTS k0") == 0);
    // Only the save meets the second value.
    until("a save succeeds", || nodes[0].ask_any("SAVE") == "OK");
    until("both keys are gone", || (0..2).all(|node| nodes[node].ask_any("DBSIZE") == 18));
    nodes.nodes.iter().for_each(|node| verify(node.port, "k", 2..20));
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_with_a_damaged_value_becomes_equal_to_its_primary_again() {
    let nodes = lone("ab", "");
    fill(nodes[0].port, "k", 0..20);
    replicate(&nodes);
    damage(&nodes.nodes[1], "k0");
    assert_eq!(nodes[0].ask("APPEND k0 x"), 4001);
    until("the replica has the value", || nodes[1].ask_any("GET k0") == value(0) + "x");
    assert_eq!(nodes[1].ask("DEBUG DIGEST"), nodes[0].ask("DEBUG DIGEST"));
}

#[test]
#[ignore = "needs several servers"]
fn a_hanging_disk_holds_up_only_the_clients_of_cold_keys_on_every_port() {
    let forwarding = free_port();
    let mut cluster = Operated::start("", "");
    cluster.add(PROGRAM, &format!("workers 1\n{ALL_COLD}\nstorage-spill-all no"));
    cluster.add(PROGRAM, &format!("workers 1\nforward-port {forwarding}\nforward-timeout 60000"));
    cluster.expect("create @0 @1 --no-keepers --yes", 0, &[]);
    let tag = ["{a}", "{b}"].into_iter().find(|tag| cluster.owner(tag) == 0).unwrap();
    let owner = &cluster.nodes[0];
    fill(owner.port, tag, 0..5);
    spill(owner, &format!("{tag}0"));
    assert_eq!(cluster[0].ask(format!("SET {tag}hot 1")), "OK");
    let mut items = Memcached::of(&cluster.nodes[1]);
    let [mut plain, mut forwarded, mut script, mut leaving] =
        [owner.port, forwarding, owner.port, owner.port].map(Client::to);

    assert_eq!(cluster[0].ask("DEBUG STORAGE FAULT hang-reads"), "OK");
    plain.send(format!("GET {tag}0"));
    forwarded.send(format!("GET {tag}1"));
    script.send(format!("EVAL \"return redis.call('GET', KEYS[1])\" 1 {tag}2"));
    items.send(&format!("get {tag}3"));
    leaving.send(format!("GET {tag}4"));
    drop(leaving);
    for port in [owner.port, forwarding] {
        let mut client = Client::to(port);
        assert_eq!(client.ask(format!("GET {tag}hot")), "1");
        assert_eq!(client.ask(format!("EXISTS {tag}0 {tag}1")), 2);
    }
    assert_eq!(cluster[0].ask("DEBUG STORAGE FAULT none"), "OK");

    // On a very slow machine the wait for the disk has timed out meanwhile.
    for (number, client) in [&mut plain, &mut forwarded, &mut script].into_iter().enumerate() {
        let reply = client.read_error();
        assert!(reply == value(number) || reply.starts_with("IOERR"), "{reply:.100}");
    }
    let head = items.line();
    assert!(head.starts_with("SERVER_ERROR") || items.line() == value(3), "{head}");
    assert_eq!(figure(owner.port, "storage_blocking_reads"), 0);
    verify(forwarding, tag, 0..5);
}

#[test]
fn a_read_error_changes_nothing_and_is_never_a_miss() {
    let nodes = lone("a", "");
    let (server, mut client) = (&nodes.nodes[0], nodes[0].connect());
    fill(server.port, "k", 0..2);
    spill(server, "k0");
    let digest = nodes[0].ask("DEBUG DIGEST");
    assert_eq!(nodes[0].ask("DEBUG STORAGE FAULT read-error"), "OK");
    for line in [
        "GET k0",
        "APPEND k0 x",
        "GETDEL k0",
        "SET k0 new GET",
        "RENAME k0 other",
        "COPY k0 other",
        "DUMP k0",
        "EVAL \"return redis.call('APPEND', KEYS[1], 'x')\" 1 k0",
        "EVAL \"return redis.call('APPEND', 'k' .. 0, 'x')\" 0",
    ] {
        let reply = client.ask_error(line);
        assert!(reply.contains("IOERR"), "{line}: {reply:.100}");
    }
    ["MULTI", "SET other 1", "APPEND k1 x"].iter().for_each(|line| drop(client.ask(line)));
    assert!(client.ask_error("EXEC").starts_with("EXECABORT"));
    for request in ["get k0", "append k0 0 0 1|x", "mg k0 v"] {
        let reply = Memcached::of(server).ask(request);
        assert!(reply.starts_with("SERVER_ERROR"), "{request}: {reply:.100}");
    }
    assert!(
        nodes[0].ask_error("SAVE").contains("can't be saved"),
        "a snapshot without the values is no snapshot"
    );
    assert_eq!(nodes[0].ask("DEBUG STORAGE FAULT none"), "OK");
    assert_eq!(nodes[0].ask("DEBUG DIGEST"), digest);
}

#[test]
fn a_cache_evicts_only_once_its_disk_is_full() {
    let lines =
        "storage-spill-all no\nmaxmemory 10mb\nmaxstorage 16mb\nmaxmemory-policy allkeys-lru";
    let nodes = lone("a", lines);
    let port = nodes[0].port;
    fill(port, "k", 0..3000);
    assert_eq!(figure(port, "evicted_keys"), 0);
    fill(port, "k", 3000..9000);
    assert!(figure(port, "evicted_keys") > 0);
    assert!(figure(port, "storage_file_bytes") <= 16 << 20);
    let replies = ask_each(port, 0..9000, |number| format!("GET k{number}"));
    let kept: Vec<usize> = (0..9000).filter(|number| replies[*number] != "nil").collect();
    assert!(kept.iter().all(|number| replies[*number] == value(*number)));
    assert!(kept.len() > 3000, "{} keys are left", kept.len());
    let recent = kept.iter().filter(|number| **number >= 6000).count();
    assert!(recent > kept.len() / 2, "only {recent} of {} keys are recent", kept.len());

    assert_eq!(nodes[0].ask("FLUSHALL"), "OK");
    until("the space returns", || figure(port, "storage_file_bytes") < 1 << 20);
}

#[test]
fn a_snapshot_does_not_make_a_half_full_tier_look_full() {
    let nodes = lone("a", "maxstorage 8mb\nrdb-key-save-delay 2000");
    let port = nodes[0].port;
    fill(port, "k", 0..1000);
    spill(&nodes.nodes[0], "k0");
    nodes[0].ask("BGSAVE");
    until("the snapshot reads values", || {
        figure(port, "current_save_keys_processed") > 0
            || figure(port, "rdb_saves") > 0 && figure(port, "rdb_bgsave_in_progress") == 0
    });
    assert_eq!(field(port, "storage_state"), "ok");
    assert!(figure(port, "storage_cold_keys") < 1010);
}

#[test]
#[ignore = "needs several servers"]
fn regions_merge_changes_of_cold_keys() {
    let nodes = lone("ab", "");
    let line = nodes.fill_in("geo create --yes --shared s: eu=@0 us=@1");
    assert!(crate::harness::run(&line.split(' ').collect::<Vec<_>>()).status.success());
    fill(nodes[0].port, "s:", 0..20);
    for round in 0..5 {
        for node in 0..2 {
            nodes[node].ask("DEBUG STORAGE SPILL");
            nodes[node].ask("INCRBY s:count 3");
            nodes[node].ask(format!("SADD s:set {node}-{round}"));
        }
    }
    for node in 0..2 {
        until("the regions converge", || {
            ["GET s:count", "SCARD s:set", "EXISTS s:19"].map(|it| nodes[node].ask_any(it))
                == ["30", "10", "1"]
        });
        verify(nodes[node].port, "s:", 0..20);
    }
}
