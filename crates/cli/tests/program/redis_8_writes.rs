//! The writes of Redis 8.8 reach every kind of copy, in both directions. It must never touch a server that it did not start.

use larder_testing::{Folder, Peer, Reply, Server, Setup, free_ports, until};

use crate::harness::nodes::ask_any;
use crate::harness::{PROGRAM, run};

const WRITES: &[&str] = &[
    "MSET a abcd b bc c xyz12 gone 1",
    "BITOP DIFF diff a b c",
    "BITOP DIFF1 diff1 a b c",
    "BITOP ANDOR andor a b c",
    "BITOP ONE one a b c",
    "BITOP ONE gone none",
    "ZADD y 5 m 6 n",
    "SADD set m o",
    "ZADD union 9 old",
    "ZUNIONSTORE union 2 y set WEIGHTS 2 0.5 AGGREGATE COUNT",
    "ZINTERSTORE inter 2 y set AGGREGATE COUNT",
    "INCREX n BYINT 7 UBOUND 5 SATURATE EXAT 4000000000",
    "INCREX f BYFLOAT 1.5",
    "XADD s 1 f v",
    "XADD s 2 f v",
    "XADD s 3 f v",
    "XGROUP CREATE s g 0",
    "XREADGROUP GROUP g c STREAMS s >",
    "XNACK s g SILENT IDS 1 1",
    "XNACK s g FATAL IDS 1 2",
    "XCFGSET s IDMP-DURATION 5000 IDMP-MAXSIZE 7",
    "XADD s IDMP shop 17 * item book",
    "XADD s IDMP shop 17 * item book",
    "XADD s IDMPAUTO shop MAXLEN ~ 100 * item pen colour red",
];

fn start(program: &str, folder: &Folder, options: &[&str]) -> Server {
    Setup::new(program).dir(folder).option("enable-debug-command", "yes").args(options).start()
}

fn says(server: &Server, words: &str) -> bool {
    server.ask("INFO everything").contains(words)
}

fn follow(replica: &Server, primary: &Server) {
    replica.ask(format!("REPLICAOF 127.0.0.1 {}", primary.port));
    until("the link is up", || says(replica, "master_link_status:up"));
}

fn write(server: &Server) {
    for line in WRITES {
        server.ask(line);
    }
    server.ask("SET last 1");
}

/// What every server can show of the writes.
fn picture(server: &Server) -> Vec<Reply> {
    until("the last write is there", || server.ask_any("GET last") == "1");
    let reads = [
        "MGET diff diff1 andor one gone n f",
        "EXPIRETIME n",
        "ZRANGE union 0 -1 WITHSCORES",
        "ZRANGE inter 0 -1 WITHSCORES",
        "XRANGE s - +",
    ];
    reads.map(|line| server.ask(line)).to_vec()
}

/// Checks what only servers with XNACK and idempotent producers keep. The server must accept writes.
#[track_caller]
fn assert_remembers(server: &Server, key: &str) {
    let pending = server.ask(format!("XPENDING {key} g - + 2"));
    assert_eq!(pending.texts().join(","), "1-0,,-1,0,2-0,,-1,9223372036854775807");
    assert!(server.ask(format!("XINFO GROUPS {key}")).contains("consumers 1 pending 3"));
    server.ask(format!("XADD {key} IDMP shop 17 * item book"));
    server.ask(format!("XADD {key} IDMPAUTO shop * colour red item pen"));
    let info = server.ask(format!("XINFO STREAM {key}")).text();
    let producers = "idmp-duration 5000 idmp-maxsize 7 pids-tracked 1 iids-tracked 2 iids-added 2";
    assert!(info.starts_with("length 5 ") && info.contains(producers), "{info}");
}

#[test]
#[ignore = "needs Redis 8.8"]
fn larder_follows_redis_8_by_stream_full_sync_and_aof() {
    let redis = Peer::Redis88.server();
    let folders = ["redis", "stream", "sync"].map(|name| Folder::new(&format!("from-8-{name}")));
    let mut primary = start(&redis, &folders[0], &["--appendonly", "yes"]);
    let [early, late] = [1, 2].map(|at| start(PROGRAM, &folders[at], &[]));
    follow(&early, &primary);
    // Redis propagates these options behind the fields, where clients of Larder cannot put them.
    assert_eq!(primary.ask("HSETEX h FIELDS 2 a 1 b 2 EXAT 4000000000 FNX"), "1");
    assert_eq!(primary.ask("HEXPIREAT h 4000000001 FIELDS 1 b GT"), "1");
    write(&primary);
    let wanted = picture(&primary);
    follow(&late, &primary);
    for replica in [&early, &late] {
        assert_eq!(picture(replica), wanted);
        assert_eq!(replica.ask("HEXPIRETIME h FIELDS 2 a b"), ["4000000000", "4000000001"]);
        assert!(says(replica, "unexpected_error_replies:0"));
        replica.ask("REPLICAOF NO ONE");
        assert_remembers(replica, "s");
    }
    primary.ask_closing("SHUTDOWN");
    primary.ended();
    let manifest = folders[0].path("appendonlydir/appendonly.aof.manifest");
    assert!(run(&["check", &manifest.display().to_string()]).status.success());
    let loaded = start(PROGRAM, &folders[0], &["--appendonly", "yes"]);
    assert_eq!(picture(&loaded), wanted);
    assert_remembers(&loaded, "s");
}

#[test]
#[ignore = "needs Redis 7.0 and Valkey 9.1"]
fn servers_without_these_commands_follow_larder() {
    for peer in [Peer::Redis70, Peer::Valkey91] {
        let program = peer.server();
        let folders =
            ["larder", "stream", "sync"].map(|name| Folder::new(&format!("to-old-{name}")));
        let primary = start(PROGRAM, &folders[0], &[]);
        let [early, late] = [1, 2].map(|at| start(&program, &folders[at], &[]));
        follow(&early, &primary);
        write(&primary);
        follow(&late, &primary);
        for replica in [&early, &late] {
            assert_eq!(picture(replica), picture(&primary));
            assert!(says(replica, "unexpected_error_replies:0"));
            replica.ask("REPLICAOF NO ONE");
            let claimed = replica.ask("XAUTOCLAIM s g other 3600000 0 JUSTID");
            assert_eq!(claimed, ["0-0", "1-0", "2-0"], "released entries can be claimed at once");
        }
        assert_eq!(primary.ask(format!("MIGRATE 127.0.0.1 {} s 1 60000", late.port)), "OK");
    }
}

#[test]
#[ignore = "needs several servers"]
fn every_copy_in_larder_keeps_producers_and_released_entries() {
    let folders = ["primary", "replica"].map(|name| Folder::new(&format!("keeps-8-{name}")));
    let primary =
        start(PROGRAM, &folders[0], &["--appendonly", "yes", "--aof-use-rdb-preamble", "no"]);
    let replica = start(PROGRAM, &folders[1], &["--stream-idmp-maxsize", "1"]);
    follow(&replica, &primary);
    write(&primary);
    let script = "redis.call('RESTORE', KEYS[2], 0, redis.call('DUMP', KEYS[1]))";
    primary.ask(format!("EVAL \"{script}\" 2 s restored"));
    until("the replica has all", || replica.ask_any("EXISTS restored") == 1);
    replica.ask("REPLICAOF NO ONE");
    let remember_all = |server: &Server| ["s", "restored"].map(|key| assert_remembers(server, key));
    remember_all(&replica);
    assert_eq!(replica.ask("DEBUG RELOAD"), "OK");
    remember_all(&replica);
    assert_eq!(primary.ask("DEBUG LOADAOF"), "OK");
    remember_all(&primary);
    primary.ask("BGREWRITEAOF");
    until("the AOF is rewritten", || {
        says(&primary, "aof_rewrite_in_progress:0") && says(&primary, "aof_rewrite_scheduled:0")
    });
    assert_eq!(primary.ask("DEBUG LOADAOF"), "OK");
    remember_all(&primary);
}

#[test]
#[ignore = "needs several servers"]
fn a_slot_move_keeps_producers_and_released_entries() {
    use crate::harness::nodes::{ask, id_of, join};

    let (folder, first) = (Folder::new("move-8"), free_ports(2));
    let nodes = join(&folder, first, 2);
    // The key `s` is in slot 3828, which the first node owns.
    for line in WRITES.iter().filter(|line| line.starts_with('X')) {
        ask(first, line);
    }
    let target = id_of(first + 1);
    assert_eq!(
        ask(first, format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3828 3828 NODE {target}")),
        "OK"
    );
    until("the slot has moved", || ask_any(first + 1, "EXISTS s") == 1);
    assert_remembers(&nodes[1], "s");
}

#[test]
fn hello_announces_a_version_that_has_these_commands_and_files_do_not() {
    let folder = Folder::new("announced");
    let server = crate::harness::larder().dir(&folder).start();
    let announced = || [server.ask("HELLO")[3].text(), server.field("redis_version")];
    assert_eq!(announced(), ["8.4.0", "7.4.0"]);
    server.ask("CONFIG SET hello-redis-version 8.0 info-redis-version 8.2.0");
    assert_eq!(announced(), ["8.0.0", "8.2.0"]);
    assert!(server.ask_error("CONFIG SET hello-redis-version 7.2.0").contains("7.4.0"));

    server.ask("SAVE");
    let file = std::fs::read(folder.path("dump.rdb")).unwrap();
    assert!(file.windows(15).any(|bytes| bytes == b"redis-ver\x057.4.0"));
}
