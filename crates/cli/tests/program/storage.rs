//! The storage tier: cold values look like any others to commands, files and replicas, and memory stays within its limit.
//! `storage_faults` has the faults of the disk.

use std::ops::Range;

use larder_testing::{Folder, Reply, Request, Server, free_port, until};

use crate::harness::memcached::Memcached;
use crate::harness::{larder, refusal};

pub const TIER: [&str; 7] =
    ["--storage-provider", "flash", "cold", "--enable-debug-command", "yes", "--workers", "2"];

pub fn tiered(folder: &Folder, options: &[&str]) -> Server {
    larder().dir(folder).args(&[&TIER[..], options].concat()).start()
}

/// A value that depends on its key and on the round in which it was written.
pub fn value(key: usize, round: usize, len: usize) -> String {
    let unit = format!("{key}.{round}.");
    unit.repeat(len / unit.len() + 1)[..len].to_owned()
}

/// Sends the lines in pipelines, and returns their replies.
#[must_use]
pub fn pipeline(server: &Server, requests: impl Iterator<Item: Request>) -> Vec<Reply> {
    let (mut client, requests) = (server.connect(), requests.collect::<Vec<_>>());
    requests.chunks(50).flat_map(|part| client.pipeline_any(part)).collect()
}

#[must_use]
pub fn try_fill(server: &Server, keys: Range<usize>, round: usize, len: usize) -> Vec<Reply> {
    pipeline(server, keys.map(|key| ["SET".to_owned(), format!("k{key}"), value(key, round, len)]))
}

#[track_caller]
pub fn fill(server: &Server, keys: Range<usize>, round: usize, len: usize) {
    for reply in try_fill(server, keys, round, len) {
        assert_eq!(reply, "OK");
    }
}

#[track_caller]
pub fn verify(server: &Server, keys: Range<usize>, round: usize, len: usize) {
    let replies = pipeline(server, keys.clone().map(|key| format!("GET k{key}")));
    for (key, reply) in keys.zip(replies) {
        assert!(reply == value(key, round, len), "k{key} holds {reply:.80}");
    }
}

/// Lowers `maxmemory` to so many MiB above what the server takes now, and returns it.
pub fn limit_memory(server: &Server, mib: u64) -> u64 {
    // The first key allocates the slots of its database.
    server.ask("SET first 1");
    let limit = server.figure("used_memory") + (mib << 20);
    assert_eq!(server.ask(format!("CONFIG SET maxmemory {limit}")), "OK");
    limit
}

#[test]
#[ignore = "needs several servers"]
fn commands_answer_the_same_for_cold_values() {
    let folders = [Folder::new("tier-same"), Folder::new("tier-plain")];
    let compression = ["--value-compression", "lz4", "--enable-debug-command", "yes"];
    let servers =
        [tiered(&folders[0], &compression), larder().dir(&folders[1]).args(&compression).start()];
    let [mut cold, mut plain] = [0, 1].map(|at| servers[at].connect());
    let long = format!("SET long {}", value(1, 1, 900));
    let document = format!("JSON.SET doc $ [{}1]", "1234,".repeat(200));
    let large = format!("JSON.SET large $ [{}1]", "1234,".repeat(12_900));
    let script = "EVAL \"return redis.call('APPEND', KEYS[1], redis.call('GET', ARGV[1]))\" 1 s n";
    let lines = "SET s text;SET n 41;RPUSH l a b c;SADD set x y;SADD ints 3 1;HSET h f v;ZADD z 1 a;\
        SETRANGE big 70000 end;GETRANGE big 69999 -1;GET long;OBJECT ENCODING long;APPEND long x;\
        STRLEN long;INCR n;OBJECT ENCODING n;TYPE z;TYPE l;GET l;SADD s x;MGET s n none long;\
        SADD ints x;SREM ints x;OBJECT ENCODING ints;SMEMBERS ints;SUNIONSTORE u set ints;SCARD u;\
        LMOVE l l2 LEFT LEFT;LRANGE l 0 -1;HGETALL h;ZINCRBY z 2 a;PEXPIREAT h 4000000000000;\
        HSET h g w;PEXPIRETIME h;PERSIST h;RENAME h h2;COPY h2 h3;MOVE h3 1;SET s new GET;\
        SET s newer KEEPTTL;SET w_a 2;SET w_b 1;SORT l BY w_* GET w_*;MULTI;GET s;SELECT 1;\
        HGET h3 g;SELECT 0;EXEC;MULTI;INCR n;LPOP l;EXEC;BLPOP l 1;SWAPDB 0 1;HLEN h3;SWAPDB 0 1;\
        JSON.SET j $ 0;JSON.SET j $ [1];TYPE j;JSON.ARRAPPEND j $ 2;JSON.GET j;GET j;RENAME j j2;JSON.GET j2;\
        TYPE large;JSON.ARRAPPEND large $ 2;JSON.GET large $[-2:];JSON.ARRLEN large;COPY large large2;\
        BF.RESERVE f 0.01 2;BF.MADD f a b c d e;TYPE f;BF.ADD f a;BF.MEXISTS f a e z;BF.CARD f;GET f;\
        BF.INSERT v SEED 0123456789abcdef0123456789abcdef CAPACITY 2 ITEMS a b c;TYPE v;BF.ADD v d;\
        PFADD p a b;PFCOUNT p;SCAN 0 COUNT 9999 TYPE zset;GETDEL w_a;DEL z;DEBUG DIGEST";
    let mut is_queued = false;
    for line in [&long, &document, &large]
        .map(String::as_str)
        .into_iter()
        .chain(lines.split(';'))
        .chain([script, "GET s", "JSON.ARRAPPEND doc $ 7", "JSON.GET doc"])
    {
        if !is_queued {
            servers[0].ask("DEBUG STORAGE SPILL");
        }
        is_queued = line == "MULTI" || (is_queued && line != "EXEC");
        assert_eq!(cold.ask_any(line), plain.ask_any(line), "{line}");
    }
    servers[0].ask("DEBUG STORAGE SPILL");
    assert_eq!(
        servers[0].figure("storage_cold_keys"),
        1 + plain.ask("KEYS *").array().len() as u64
    );
    assert_eq!(servers[1].field("storage_provider"), "none");
}

#[test]
fn only_commands_that_need_a_value_read_it_and_the_second_read_keeps_it() {
    let folder = Folder::new("tier-reads");
    let server = tiered(&folder, &[]);
    fill(&server, 0..200, 0, 1000);
    assert_eq!(server.ask("DEBUG STORAGE SPILL"), "200");
    let lines = "EXISTS k0;TYPE k0;EXPIRE k0 999;TTL k0;PERSIST k0;OBJECT IDLETIME k0;WATCH k0;\
        SCAN 0;SET k1 x;SET k2 x NX EX 9;MSET k3 x k4 x;DEL k5;SETEX k6 9 x";
    server.connect().pipeline(lines.split(';'));
    assert!(server.ask("MEMORY USAGE k0").number::<usize>() > 1000);
    assert_eq!(server.figure("storage_reads"), 0);
    for place in ["disk", "memory"] {
        verify(&server, 100..200, 0, 1000);
        assert!(server.ask("DEBUG STORAGE WHERE k150").starts_with(place));
    }
    let counts = ["storage_reads", "storage_disk_hits", "storage_blocking_reads"];
    assert_eq!(counts.map(|name| server.figure(name)), [200, 200, 0]);
    assert_eq!(server.ask("EVAL \"return #redis.call('GET', 'k9')\" 0"), "1000");
    assert_eq!(server.figure("storage_blocking_reads"), 1);
}

#[test]
fn a_blocked_client_and_a_memcached_client_get_cold_values() {
    let folder = Folder::new("tier-clients");
    let server = tiered(&folder, &[]);
    let (mut memcached, mut blocked) = (Memcached::of(&server), server.connect());
    assert_eq!(memcached.ask("set a 7 0 2\r\nhi\r\nset b 0 0 2\r\nho"), "STORED|STORED");
    let before = memcached.ask("gets a b");
    server.ask("RPUSH target old");
    assert_eq!(server.ask("DEBUG STORAGE SPILL"), "3");
    assert_eq!(memcached.ask("gets a b"), before);
    assert_eq!(memcached.ask("set b 0 0 1\r\nx"), "STORED");
    server.ask("DEBUG STORAGE SPILL");
    assert_eq!(memcached.ask("lru_crawler metadump all").matches("key=").count(), 2);
    assert_eq!(memcached.ask("append a 0 0 1\r\n!"), "STORED");
    assert_eq!(memcached.ask("get a"), "VALUE a 7 3|hi!|END");
    blocked.send("BLMOVE source target LEFT RIGHT 0");
    until("the client blocks", || server.figure("blocked_clients") == 1);
    server.ask("RPUSH source new");
    assert_eq!(blocked.read(), "new");
    assert_eq!(server.ask("LRANGE target 0 -1"), ["old", "new"]);
    assert_eq!(server.figure("storage_blocking_reads"), 0);
}

#[test]
fn keys_that_a_command_does_not_name_are_fetched_without_holding_the_worker() {
    let folder = Folder::new("tier-unnamed");
    let server = tiered(&folder, &[]);
    let (mut memcached, mut client, mut blocked) =
        (Memcached::of(&server), server.connect(), server.connect());
    let lines =
        "RPUSH l a b c;MSET w_a 3 w_b 2 w_c 1 n_a x n_b y;SELECT 1;RPUSH source s;RPUSH target t";
    server.connect().pipeline(lines.split(';'));
    // The last access is derived from an idle time in steps of 128 ms, so it can differ by a second between two listings.
    let mut list = || {
        let lines = memcached.ask("lru_crawler metadump all");
        lines.split(' ').filter(|field| !field.starts_with("la=")).collect::<Vec<_>>().join(" ")
    };
    let listing = list();
    client.ask("DEBUG STORAGE SPILL");
    assert_eq!(list(), listing);
    client.ask("CONFIG RESETSTAT");
    assert_eq!(client.ask("SORT l BY w_* LIMIT 0 2 GET n_*"), ["nil", "y"]);
    let counts = ["storage_reads", "keyspace_hits", "keyspace_misses"];
    assert_eq!(counts.map(|name| server.figure(name)), [5, 5, 1]);

    blocked.send("BLMOVE source target LEFT RIGHT 0");
    until("the client blocks", || server.figure("blocked_clients") == 1);
    client.ask("DEBUG STORAGE SPILL");
    ["MULTI", "SWAPDB 0 1", "SELECT 1", "GET n_a"].iter().for_each(|line| drop(client.ask(line)));
    assert_eq!(client.ask("EXEC"), ["OK", "OK", "x"]);
    assert_eq!(blocked.read(), "s");
    assert_eq!(server.figure("storage_blocking_reads"), 0);
}

#[test]
fn a_filter_moves_to_disk_unless_it_is_probed_all_the_time() {
    let folder = Folder::new("tier-filters");
    let server = tiered(&folder, &[]);
    let mut client = server.connect();
    for name in ["idle", "busy"] {
        client.ask(format!("BF.INSERT {name} CAPACITY 100000 ITEMS a"));
    }
    client.ask("CONFIG SET maxmemory 1");
    until("the idle filter is on disk, and the busy one is not", || {
        assert_eq!(client.ask_any("BF.EXISTS busy a"), "1");
        let [idle, busy] =
            ["idle", "busy"].map(|it| client.ask_any(format!("DEBUG STORAGE WHERE {it}")));
        idle.starts_with("disk") && busy == ["memory"]
    });
    assert_eq!(client.ask("BF.MEXISTS idle a b"), ["1", "0"]);
}

#[test]
#[ignore = "needs several servers"]
fn migrate_moves_cold_values_and_keeps_those_that_it_cannot_read() {
    let folders = [Folder::new("tier-source"), Folder::new("tier-target")];
    let [source, target] = [0, 1].map(|at| tiered(&folders[at], &[]));
    fill(&source, 0..20, 0, 500);
    fill(&target, 10..20, 1, 500);
    [&source, &target].iter().for_each(|server| drop(server.ask("DEBUG STORAGE SPILL")));
    let keys: String = (0..20).map(|key| format!(" k{key}")).collect();
    let line = format!("MIGRATE 127.0.0.1 {} \"\" 0 60000 REPLACE KEYS{keys}", target.port);
    source.ask("DEBUG STORAGE FAULT read-error");
    assert!(source.ask_error(&line).starts_with("IOERR The value cannot be read"));
    source.ask("DEBUG STORAGE FAULT none");
    // The request can share a read that met the fault and has not reported that yet.
    until("the keys have moved", || {
        let reply = source.ask_any(&line);
        assert!(reply == "OK" || reply.is_error("IOERR"), "{reply}");
        reply == "OK"
    });
    verify(&target, 0..20, 0, 500);
    let counts = ["storage_cold_keys", "storage_live_bytes", "storage_blocking_reads"];
    assert_eq!(counts.map(|name| source.figure(name)), [0; 3]);
}

#[test]
#[ignore = "needs several servers"]
fn data_larger_than_memory_is_written_saved_synced_and_loaded_within_the_limit() {
    const KEYS: usize = 3000;
    const LEN: usize = 16_000;
    let folders = [Folder::new("tier-primary"), Folder::new("tier-replica")];
    let options = ["--maxmemory", "16mb", "--rdbcompression", "no", "--rdbchecksum", "no"];
    let sync = ["--repl-diskless-sync-delay", "0", "--repl-diskless-load", "swapdb"];
    let [mut primary, replica] =
        [0, 1].map(|at| tiered(&folders[at], &[&options[..], &sync].concat()));
    let is_within_limit = |server: &Server| server.figure("used_memory_peak") < 30 << 20;
    fill(&primary, 0..KEYS, 0, LEN);
    replica.ask(format!("REPLICAOF 127.0.0.1 {}", primary.port));
    until("the replica is in sync", || replica.field("master_link_status") == "up");
    primary
        .connect()
        .pipeline((0..200).map(|key| format!("SETRANGE k{key} 0 {}", value(key, 0, 9))));
    primary.ask("SET done 1");
    until("the replica has the stream", || replica.ask_any("GET done") == "1");
    verify(&replica, 0..KEYS, 0, LEN);
    assert!(is_within_limit(&primary) && is_within_limit(&replica));
    assert_eq!((primary.figure("sync_full"), primary.figure("evicted_keys")), (1, 0));
    assert_eq!(primary.ask("SAVE"), "OK");
    primary.kill().unwrap();
    primary.start_again().unwrap();
    verify(&primary, 0..KEYS, 0, LEN);
    assert!(is_within_limit(&primary));
    let keys: String = (0..KEYS).map(|key| format!(" k{key}")).collect();
    assert!(
        primary.ask_error(format!("MGET{keys}")).starts_with("OOM The values that this request")
    );
}

#[test]
fn a_snapshot_keeps_the_cold_values_of_its_cut() {
    for (save, progress) in
        [("BGSAVE", "rdb_bgsave_in_progress"), ("BGREWRITEAOF", "aof_rewrite_in_progress")]
    {
        let folder = Folder::new("tier-cut");
        let is_log = if save == "BGSAVE" { "no" } else { "yes" };
        let log =
            ["--appendonly", is_log, "--appendfsync", "always", "--aof-use-rdb-preamble", "no"];
        let mut server = tiered(&folder, &log);
        fill(&server, 0..100, 0, 500);
        server.ask("DEBUG STORAGE SPILL");
        server.ask("DEBUG STORAGE FAULT hang-reads");
        assert!(server.ask(save).starts_with("Background"));
        fill(&server, 0..50, 1, 500);
        if save == "BGSAVE" {
            server.ask("FLUSHDB");
        }
        server.ask("DEBUG STORAGE FAULT none");
        server.ask("DEBUG STORAGE COMPACT");
        until("the snapshot is written", || server.figure(progress) == 0);
        server.kill().unwrap();
        server.start_again().unwrap();
        verify(&server, 0..50, usize::from(save != "BGSAVE"), 500);
        verify(&server, 50..100, 0, 500);
    }
}

#[test]
fn values_larger_than_a_segment_move_to_disk_and_their_space_returns() {
    const LEN: usize = 17 << 20;
    let folder = Folder::new("tier-large");
    let server = tiered(&folder, &["--maxstorage", "128mb"]);
    fill(&server, 0..2, 0, LEN);
    server.ask("DEBUG STORAGE SPILL");
    until("both are on disk", || server.figure("used_memory") < LEN as u64);
    verify(&server, 0..2, 0, LEN);
    assert_eq!(server.ask("APPEND k1 !"), i64::try_from(LEN + 1).unwrap());
    verify(&server, 0..1, 0, LEN);
    server.ask("DEL k0 k1");
    until("the files are gone", || server.figure("storage_file_bytes") == 0);
}

#[test]
fn space_returns_by_compaction_and_by_a_flush() {
    let folder = Folder::new("tier-space");
    let server = tiered(&folder, &["--maxstorage", "8mb"]);
    fill(&server, 0..1000, 0, 2000);
    server.ask("DEBUG STORAGE SPILL");
    let files = server.figure("storage_file_bytes");
    server.connect().pipeline((200..1000).map(|key| format!("DEL k{key}")));
    until("the files shrink", || server.figure("storage_file_bytes") < files / 2);
    verify(&server, 0..200, 0, 2000);
    server.ask("FLUSHALL");
    until("the files are gone", || std::fs::read_dir(folder.path("cold")).unwrap().count() == 1);
    assert_eq!(server.figure("storage_live_bytes"), 0);
}

#[test]
fn the_policy_applies_only_when_the_disk_is_full() {
    for policy in ["noeviction", "allkeys-lru"] {
        let folder = Folder::new("tier-full");
        let server = tiered(&folder, &["--maxstorage", "8mb", "--maxmemory-policy", policy]);
        limit_memory(&server, 2);
        fill(&server, 0..700, 0, 8000);
        assert_eq!(server.figure("evicted_keys"), 0);
        let replies = try_fill(&server, 700..1500, 0, 8000);
        let refused = replies.iter().filter(|reply| reply.starts_with("OOM")).count();
        let evicted = server.figure("evicted_keys");
        assert_eq!((refused > 0, evicted > 0), (policy == "noeviction", policy != "noeviction"));
        assert!(server.figure("storage_file_bytes") <= 8 << 20);
        assert!(server.figure("storage_cold_keys") > 600);
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_folder_belongs_to_one_server_which_deletes_only_its_own_files() {
    let folder = Folder::new("tier-folder");
    std::fs::create_dir(folder.path("cold")).unwrap();
    let [own, foreign] =
        ["cold/segment-00000077.tier", "cold/notes"].map(|it| folder.file(it, "x"));
    let _server = tiered(&folder, &[]);
    assert!(!std::fs::exists(own).unwrap() && std::fs::exists(foreign).unwrap());
    let (port, dir) = (free_port().to_string(), folder.0.display().to_string());
    let second = refusal(&[&["--port", &port, "--dir", &dir][..], &TIER].concat());
    assert!(second.contains("'cold' is in use by another server"), "{second}");
}
