//! A stream that was written on one server is the same on another, ours or redis-server, whichever way it came there: by replication,
//! DUMP, the RDB file or the append-only file. It must never touch a server that it did not start.

use std::fs;
use std::path::Path;

use larder_base::rng::Rng;
use larder_testing::{Folder, Peer, Server, Setup, until};

use crate::harness::PROGRAM;

const KEYS: [&str; 3] = ["jobs", "log", "empty"];

fn start(program: &str, folder: &Folder, options: &[&str]) -> Server {
    Setup::new(program).dir(folder).args(options).start()
}

/// Entries in several blocks, with holes; groups whose consumers read, acknowledge, claim and hand over.
fn write_first(server: &Server) {
    let mut client = server.connect();
    for n in 1..=350 {
        let fields = if n % 7 == 0 { "other 1 more 22 name x" } else { "name value count 12345" };
        client.ask(format!("XADD jobs {}-{n} {fields}", 1 + n / 5));
    }
    for line in [
        "XDEL jobs 1-3 3-14 41-201",
        "XTRIM jobs MINID 2-0",
        "XGROUP CREATE jobs workers 0",
        "XGROUP CREATE jobs late 30-0 ENTRIESREAD 140",
        "XREADGROUP GROUP workers alice COUNT 120 STREAMS jobs >",
        "XACK jobs workers 2-5 2-6 9-41",
        "XCLAIM jobs workers bob 0 3-11 3-12 RETRYCOUNT 5",
        "XGROUP CREATE empty none $ MKSTREAM",
    ] {
        client.ask(line);
    }
}

fn write_more(server: &Server) {
    let mut client = server.connect();
    for line in [
        "XADD log MAXLEN ~ 100 7-1 level info text started",
        "XADD log 7-* level error text -12",
        "XAUTOCLAIM jobs workers carol 0 5-0 COUNT 10",
        "XREADGROUP GROUP workers bob COUNT 30 STREAMS jobs >",
        "XREADGROUP GROUP late dave NOACK COUNT 3 STREAMS jobs >",
        "XGROUP CREATECONSUMER empty none idle",
        "XGROUP SETID jobs late 50-0 ENTRIESREAD 240",
        "XGROUP DELCONSUMER jobs workers alice",
        "XADD jobs 90-1 last one",
        "XSETID jobs 99-5 ENTRIESADDED 400 MAXDELETEDID 41-201",
    ] {
        client.ask(line);
    }
}

/// All that a server tells of the streams, but for the times of consumers, the lag, and how its blocks are cut.
fn picture(server: &Server) -> String {
    let mut client = server.connect();
    let mut text = String::new();
    for key in KEYS {
        let mut words =
            client.ask_any(format!("XINFO STREAM {key} FULL COUNT 0")).texts().into_iter();
        text.push_str(&format!("\n{key}"));
        while let Some(word) = words.next() {
            match word.as_str() {
                // Redis 7.0 computes the lag of a trimmed stream differently.
                "seen-time" | "active-time" | "lag" | "radix-tree-keys" | "radix-tree-nodes" => {
                    drop(words.next())
                }
                _ => text.push_str(&format!(" {word}")),
            }
        }
    }
    text
}

fn assert_same(way: &str, copy: &Server, source: &str) {
    let copied = picture(copy);
    assert!(copied == source, "by {way}: {copied}\ninstead of{source}");
}

fn restore(from: &Server, to: &Server) {
    for key in KEYS {
        let payload = from.ask(["DUMP", key]);
        assert_eq!(to.ask([b"RESTORE", key.as_bytes(), b"0", payload.bytes()]), "OK", "{key}");
    }
}

fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

fn says(server: &Server, words: &str) -> bool {
    server.ask("INFO").text().lines().any(|line| line == words)
}

fn every_way(writes: &str, reads: &str, name: &str) {
    let folders = ["source", "copy", "rdb", "aof"].map(|way| Folder::new(&format!("{name}-{way}")));
    let [own, other, saved, logged] = &folders;
    let as_commands = ["--aof-use-rdb-preamble", "no"];
    let source = start(writes, own, &as_commands);
    let copy = start(reads, other, &[]);
    write_first(&source);
    assert_eq!(copy.ask(format!("REPLICAOF 127.0.0.1 {}", source.port)), "OK");
    until("it is linked", || says(&copy, "master_link_status:up"));
    write_more(&source);
    let expected = picture(&source);
    assert!(expected.contains("carol") && expected.contains("99-5"), "{expected}");
    until("it has all", || picture(&copy) == expected || !says(&copy, "master_link_status:up"));
    assert_same("replication", &copy, &expected);

    assert_eq!(copy.ask("REPLICAOF NO ONE"), "OK");
    assert_eq!(copy.ask("FLUSHALL"), "OK");
    restore(&source, &copy);
    assert_same("DUMP", &copy, &expected);

    assert_eq!(source.ask("SAVE"), "OK");
    fs::copy(own.path("dump.rdb"), saved.path("dump.rdb")).unwrap();
    assert_same("RDB", &start(reads, saved, &[]), &expected);

    // What there is as commands that make it, and a write behind them.
    assert_eq!(source.ask("CONFIG SET appendonly yes"), "OK");
    until("the file is written", || {
        says(&source, "aof_rewrite_in_progress:0") && says(&source, "aof_rewrite_scheduled:0")
    });
    assert_eq!(source.ask("XADD log 8-1 level info"), "8-1");
    let expected = picture(&source);
    source.ask_closing("SHUTDOWN");
    drop(source);
    copy_folder(&own.path("appendonlydir"), &logged.path("appendonlydir"));
    assert_same("AOF", &start(reads, logged, &["--appendonly", "yes"]), &expected);
}

#[test]
#[ignore = "needs Redis 7.0"]
fn streams_of_redis_are_the_same_here() {
    every_way(&Peer::Redis70.server(), PROGRAM, "streams-here");
}

#[test]
#[ignore = "needs Redis 7.0"]
fn streams_of_ours_are_the_same_in_redis() {
    every_way(PROGRAM, &Peer::Redis70.server(), "streams-there");
}

/// Random deletions and conditional writes of Redis 8, mixed with the commands that give them something to work on.
fn write_as_for_redis_8(server: &Server) {
    let (mut client, mut rng) = (server.connect(), Rng::new(1));
    for key in KEYS {
        client.ask(format!("XGROUP CREATE {key} g0 0 MKSTREAM"));
        client.ask(format!("XGROUP CREATE {key} g1 0"));
    }
    for step in 30..1_500 {
        let (key, group) = (KEYS[rng.below_usize(KEYS.len())], rng.below(2));
        let mode = ["KEEPREF", "DELREF", "ACKED", "ACKED"][rng.below_usize(4)];
        let ids: Vec<String> = (0..12).map(|_| (step - rng.below(30)).to_string()).collect();
        let (ids, len, value) = (ids.join(" "), 3 + rng.below(20), rng.below(3));
        let line = match rng.below(16) {
            0..6 => format!("XADD {key} {step} f v"),
            6 => format!("XADD {key} {mode} MAXLEN ~ {len} {step}-* f v"),
            7 => format!("XTRIM {key} MAXLEN {len} {mode}"),
            8 | 9 => format!("XREADGROUP GROUP g{group} c{value} STREAMS {key} >"),
            10 | 11 => format!("XACK {key} g{group} {ids}"),
            12 => format!("XACKDEL {key} g{group} {mode} IDS 12 {ids}"),
            13 => format!("XDELEX {key} {mode} IDS 1 {}", step - len),
            14 => format!("SET text{len} {value} IFNE {group}"),
            _ => format!("DELEX text{len} IFEQ {value}"),
        };
        client.ask(&line);
    }
}

#[test]
#[ignore = "needs Redis 7.0"]
fn redis_7_0_replays_the_commands_of_redis_8() {
    let redis = Peer::Redis70.server();
    let [own, other, logged] = ["source", "copy", "aof"].map(Folder::new);
    let source = start(PROGRAM, &own, &["--appendonly", "yes", "--stream-node-max-entries", "5"]);
    let copy = start(&redis, &other, &["--replicaof", "127.0.0.1", &source.port.to_string()]);
    until("it is linked", || says(&copy, "master_link_status:up"));
    write_as_for_redis_8(&source);
    let names: Vec<String> = (3..23).map(|number| format!("text{number}")).collect();
    let texts = |server: &Server| server.ask(format!("MGET {}", names.join(" ")));
    let (streams, strings) = (picture(&source), texts(&source));
    source.ask("SET done 1");
    until("it has all", || copy.ask_any("GET done") == "1");
    assert_same("replication", &copy, &streams);
    assert_eq!(texts(&copy), strings);
    assert!(says(&source, "sync_full:1") && says(&copy, "unexpected_error_replies:0"));

    source.ask_closing("SHUTDOWN");
    drop(source);
    copy_folder(&own.path("appendonlydir"), &logged.path("appendonlydir"));
    let loaded = start(&redis, &logged, &["--appendonly", "yes"]);
    assert_same("AOF", &loaded, &streams);
    assert_eq!(texts(&loaded), strings);
}
