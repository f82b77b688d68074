//! Bloom filters with the rest of the server: files of Redis and Valkey, replicas with other options, limits, and the warnings and
//! refusals for nodes that cannot read them. The conformance script `bloom` has the replies.

use std::fs;

use larder_testing::{Folder, Peer, Server, Setup, free_port, until};

use crate::harness::operated::Operated;
use crate::harness::{in_log, larder, refusal};

const DEBUG: [&str; 2] = ["--enable-debug-command", "yes"];
const SEED: &str = "0123456789abcdef0123456789abcdef";

fn expect(server: &Server, steps: &[(&str, &str)]) {
    let mut client = server.connect();
    for (line, reply) in steps {
        let answer = client.ask_any(line);
        assert!(answer.starts_with(reply), "{line}: {answer}");
    }
}

/// A folder whose `dump.rdb` is a file of `tests/modules`.
fn folder_with(name: &str) -> Folder {
    let folder = Folder::new("bloom-file");
    let file = format!("{}/tests/modules/{name}", env!("CARGO_MANIFEST_DIR"));
    fs::copy(file, folder.path("dump.rdb")).unwrap();
    folder
}

#[test]
#[ignore = "needs several servers"]
fn a_file_of_redis_with_all_modules_loads() {
    let folder = folder_with("redis-7.4.rdb");
    let server = larder().dir(&folder).option("loadmodule", "/usr/lib/redisbloom.so").start();
    expect(
        &server,
        &[
            ("BF.MEXISTS grown a f z", "1 1 0"),
            ("BF.INFO grown FILTERS", "3"),
            ("BF.ADD fixed z", "ERR non scaling filter is full"),
            ("JSON.GET document $.tags", r#"[["a",1.5]]"#),
            (
                "TS.ADD series 1 1",
                "ERR unknown command 'TS.ADD': Larder does not support time series",
            ),
        ],
    );
    assert!(in_log(&folder, "the BF.* commands are built in"));
    assert!(in_log(&folder, "The definitions of search indexes in this file are skipped"));
    assert!(server.ask("INFO modules").contains("module:name=bf,ver=20802,"));

    let folder = folder_with("cuckoo.rdb");
    let (port, dir) = (free_port().to_string(), folder.0.display().to_string());
    let text = refusal(&["--port", &port, "--dir", &dir]);
    assert!(text.contains("a cuckoo filter is not supported"), "{text}");
}

#[test]
fn a_filter_of_valkey_keeps_its_family() {
    let folder = folder_with("valkey-format.rdb");
    let server = larder().dir(&folder).args(&DEBUG).start();
    // The file holds what this command makes.
    let insert =
        format!("BF.INSERT made CAPACITY 2 ERROR 0.001 TIGHTENING 0.25 SEED {SEED} ITEMS a b c");
    expect(&server, &[(&insert, "1 1 1")]);
    assert_eq!(server.ask("DEBUG DIGEST-VALUE loaded"), server.ask("DEBUG DIGEST-VALUE made"));
    expect(
        &server,
        &[
            ("BF.MADD loaded a d e f h", "0 1 1 1 1"),
            ("DEBUG RELOAD", "OK"),
            ("TYPE loaded", "bloomfltr"),
            ("BF.INFO loaded FILTERS", "3"),
            ("BF.MEXISTS loaded a h z", "1 1 0"),
            ("BF.SCANDUMP loaded 0", "ERR this filter has Valkey's format"),
        ],
    );
}

#[test]
#[ignore = "needs several servers"]
fn replicas_and_the_aof_get_the_same_bits_whatever_their_options() {
    let (folder, other) = (Folder::new("bloom-primary"), Folder::new("bloom-replica"));
    let options =
        [&DEBUG[..], &["--appendonly", "yes", "--repl-diskless-sync-delay", "0"]].concat();
    let primary = larder().dir(&folder).args(&options).start();
    let replica = larder().dir(&other).args(&DEBUG).start();
    expect(&primary, &[("BF.RESERVE wide 0.001 100000", "OK"), ("BF.ADD wide a", "1")]);
    expect(
        &replica,
        &[
            ("CONFIG SET bf-initial-size 7 bf-error-rate 0.3 bf.bloom-memory-usage-limit 1", "OK"),
            (&format!("REPLICAOF 127.0.0.1 {}", primary.port), "OK"),
        ],
    );
    until("the full sync", || replica.ask_any("DBSIZE") == 1);
    expect(
        &primary,
        &[
            ("BF.ADD default a", "1"),
            // A tiny layer has false positives, so only a fixed seed makes its answers certain.
            (
                &format!(
                    "BF.INSERT grown SEED {SEED} TIGHTENING 0.9 CAPACITY 1 ERROR 1e-9 ITEMS a b c"
                ),
                "1 1 1",
            ),
            ("BF.INFO grown FILTERS", "2"),
            ("BF.INSERT drawn TIGHTENING 0.9 ITEMS a", "1"),
            ("BF.RESERVE fixed 0.01 1 NONSCALING", "OK"),
            ("BF.MADD fixed a b", "1 ERR non scaling"),
            ("COPY wide copy", "1"),
            ("BF.ADD copy b", "1"),
            ("BF.EXISTS wide b", "0"),
            ("CONFIG SET bf.bloom-memory-usage-limit 200", "OK"),
            ("BF.INSERT limited CAPACITY 1 EXPANSION 999 ITEMS a b c", "1 ERR operation exceeds"),
            ("BF.RESERVE refused 0.01 1000", "ERR operation exceeds"),
            ("CONFIG SET bf.bloom-memory-usage-limit 1gb maxmemory 100mb", "OK"),
            ("BF.RESERVE refused 0.01 200000000", "OOM the Bloom filter needs"),
            ("WAITAOF 1 0 0", "1"),
        ],
    );
    let digest = primary.ask("DEBUG DIGEST");
    until("the replica is equal", || replica.ask_any("DEBUG DIGEST") == digest);
    assert!(primary.ask("INFO stats").contains("sync_full:1\r"));
    assert!(!in_log(&folder, "may be sent"));
    drop((replica, primary));
    let options = [&options[..], &["--bf-initial-size", "9"]].concat();
    assert_eq!(larder().dir(&folder).args(&options).start().ask("DEBUG DIGEST"), digest);
}

#[test]
#[ignore = "needs Redis 7.0"]
fn the_log_warns_of_a_replica_that_may_lack_the_module() {
    let redis = Peer::Redis70.server();
    let folder = Folder::new("bloom-warning");
    let primary = larder().dir(&folder).start();
    let _replica = Setup::new(redis).start_replica_of(&primary);
    assert!(!in_log(&folder, "may be sent"));
    expect(&primary, &[("JSON.MSET document $ 1", "OK")]);
    until("the warning", || in_log(&folder, "may be sent JSON documents"));
}

#[test]
#[ignore = "needs Redis 7.4"]
fn a_plan_refuses_to_move_a_filter_to_a_node_without_the_module() {
    let redis = Peer::Redis74.server();
    let mut cluster = Operated::start("a", "");
    cluster.add(&redis, "");
    cluster.expect("create @0 --yes", 0, &[]);
    // These keys lie in different halves of the slots.
    assert_eq!([cluster[0].ask("BF.ADD b x"), cluster[0].ask("BF.ADD a x")], ["1", "1"]);
    cluster.expect("add @0 @1 --yes", 1, &["@1 cannot read Bloom filters", "Nothing was changed"]);
    assert_eq!([cluster[0].ask("DEL b"), cluster[0].ask("DEL a")], ["1", "1"]);
    cluster.expect("add @0 @1 --dry-run", 0, &[]);
    assert_eq!(cluster[0].ask(format!("CLUSTER MEET 127.0.0.1 {}", cluster[1].port)), "OK");
    cluster.expect_soon("status @0", 1, &["values that @1 cannot read: Bloom filters"]);
}
