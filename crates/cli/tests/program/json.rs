//! JSON documents of every form survive files, replicas and compression, and bad writes change nothing. Their replies are
//! tested by `tests/conformance/modules/json.resp`.

use std::path::Path;

use larder_persist::crc64::Crc64;
use larder_testing::{Folder, free_port, until};

use crate::harness::memcached::Memcached;
use crate::harness::{larder, run};
use crate::released::copy;

const OPTIONS: [&str; 6] =
    ["--enable-debug-command", "yes", "--appendonly", "yes", "--repl-diskless-sync-delay", "0"];

/// A document with so many items of about 50 bytes.
pub fn document(items: usize) -> String {
    let item = |number| format!(r#"{{"id":{number},"note":"one item among many others"}}"#);
    format!(r#"{{"n":0,"items":[{}]}}"#, (0..items).map(item).collect::<Vec<_>>().join(","))
}

#[test]
#[ignore = "needs several servers"]
fn every_form_reaches_files_and_replicas() {
    let folders = [Folder::new("json"), Folder::new("json-replica")];
    let [server, replica] = [0, 1].map(|at| larder().dir(&folders[at]).args(&OPTIONS).start());
    let client = &mut server.connect();
    // The third grows out of its record, and the fourth shrinks into one.
    let keys = [("tiny", 0), ("small", 20), ("grows", 1300), ("shrinks", 3000), ("large", 9000)];
    for (key, items) in keys {
        assert_eq!(client.ask(["JSON.SET", key, "$", &document(items)]), "OK");
        assert_eq!(client.ask(format!("PEXPIREAT {key} 4000000000000")), 1);
    }
    client.ask("CONFIG SET value-compression lz4");
    until("two documents are compressed", || server.field("compressed_values") == "2");
    assert_eq!(client.ask("JSON.GET small"), document(20));
    replica.ask(format!("REPLICAOF 127.0.0.1 {}", server.port));
    until("the replica is in sync", || replica.field("master_link_status") == "up");
    assert_eq!(client.ask("COPY large copy"), "1");
    for (key, items) in keys {
        let len = client.ask(["JSON.ARRAPPEND", key, "$.items", &document(100)]);
        assert_eq!(len, (items + 1).to_string());
        assert_eq!(client.ask(format!("JSON.NUMINCRBY {key} $.n 1.5")), "[1.5]");
        assert_eq!(client.ask(format!("TYPE {key}")), "ReJSON-RL");
        assert!(client.ask_error(format!("GET {key}")).starts_with("WRONGTYPE"));
        assert!(client.ask_error(format!("APPEND {key} x")).starts_with("WRONGTYPE"));
    }
    assert_eq!(client.ask("JSON.DEL shrinks $.items[?(@.id>9)]"), "2990");
    // Replicas and the AOF run this without RESP3, which its option needs.
    let mut modern = server.connect();
    modern.ask("HELLO 3");
    assert_eq!(modern.ask("JSON.ARRPOP small FORMAT STRINGS $.items"), document(100));
    assert_eq!(client.ask("JSON.GET copy"), document(9000));
    assert_eq!(client.ask("JSON.GET large $.items[8000].id"), "[8000]");
    assert!(keys.iter().all(|(key, _)| client.ask(format!("PEXPIRETIME {key}")) == 4000000000000));

    let digest = client.ask("DEBUG DIGEST");
    until("the replica has the same", || replica.ask_any("DEBUG DIGEST") == digest);
    for preamble in ["no", "yes"] {
        for reload in ["DEBUG LOADAOF", "DEBUG RELOAD"] {
            assert_eq!(client.ask(reload), "OK");
            assert_eq!(client.ask("DEBUG DIGEST"), digest, "{reload}");
        }
        client.ask(format!("CONFIG SET aof-use-rdb-preamble {preamble}"));
        client.ask("BGREWRITEAOF");
        until("the rewrite has ended", || server.field("aof_rewrite_in_progress") == "0");
    }
    client.ask("CONFIG SET maxmemory-policy allkeys-lru maxmemory 1");
    until("all are evicted", || client.ask_any("DBSIZE") == 0);
    until("none is counted", || server.field("compressed_values") == "0");
}

#[test]
fn payloads_of_both_versions_load_unless_they_are_damaged() {
    let server = larder().start();
    let client = &mut server.connect();
    let payload = |version: u64, saved: &[u8]| {
        let id = (0x45e2_5238_df91_2c00 | version).to_be_bytes();
        let len = u8::try_from(saved.len()).unwrap();
        let mut bytes = [&[7, 0x81], &id[..], &[5, len], saved, &[0, 9, 0]].concat();
        bytes.extend(Crc64::of(&bytes).to_le_bytes());
        bytes
    };
    let cases: [(u64, &[u8], &str); 5] = [
        (3, br#"{"a": [1.50]}"#, "OK"),
        (4, b"\xa1\x61a\xd8\x55\x44\x00\x00\xc0\x3f", "OK"),
        (3, br#"{"a":[1.5"#, "ERR Bad data format"),
        (4, b"\xa1\x61a", "ERR Bad data format"),
        (5, b"1", "ERR Bad data format"),
    ];
    for (version, saved, reply) in cases {
        let words: [&[u8]; 5] = [b"RESTORE", b"k", b"0", &payload(version, saved), b"REPLACE"];
        assert_eq!(client.ask_any(words), reply);
        assert_eq!(client.ask("JSON.GET k"), r#"{"a":[1.5]}"#);
    }
}

#[test]
fn the_stored_files_of_the_first_release_with_these_types_load() {
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/modules/larder-0.2");
    for appendonly in ["no", "yes"] {
        let folder = Folder::new(&format!("json-stored-{appendonly}"));
        copy(&stored, &folder.0);
        let server = larder().dir(&folder).args(&["--appendonly", appendonly]).start();
        for (line, reply) in [
            ("JSON.GET small", r#"{"name":"Köln","n":2.5,"tags":["a",null]}"#),
            ("PEXPIRETIME small", "4102444800000"),
            ("JSON.GET large $[-2:]", "[true,7]"),
            ("JSON.ARRLEN large", "15001"),
            ("BF.MEXISTS redis a f z", "1 1 0"),
            ("BF.MEXISTS valkey a f z", "1 1 0"),
            ("BF.MEXISTS later a z", "1 0"),
        ] {
            assert_eq!(server.ask(line).text(), reply, "{line} with appendonly {appendonly}");
        }
    }
}

#[test]
#[ignore = "needs several servers"]
fn tools_and_the_memcached_port_know_both_types() {
    let folders = [Folder::new("json-tools"), Folder::new("json-restored")];
    let (port, backup) = (free_port(), folders[0].path("backup"));
    let own = ["--memcached-port", &port.to_string(), "--value-compression", "lz4"];
    let source = larder().dir(&folders[0]).args(&[&OPTIONS[..], &own].concat()).start();
    let target = larder().dir(&folders[1]).args(&OPTIONS).start();
    for (key, items) in [("doc:small", 20), ("doc:large", 2000)] {
        assert_eq!(source.connect().ask(["JSON.SET", key, "$", &document(items)]), "OK");
    }
    assert_eq!(source.ask("BF.ADD seen:all a"), "1");
    for key in ["doc:small", "doc:large", "seen:all"] {
        assert_eq!(Memcached::to(port).ask(format!("mg {key} v")), "EN", "EN is a miss");
    }
    let tool = |words: &[&str]| {
        let output = run(words);
        assert!(output.status.success(), "{words:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let [from, to] = [&source, &target].map(|it| format!("127.0.0.1:{}", it.port));
    let report = tool(&["keys", &from]);
    assert!(report.starts_with("3 keys take") && report.contains("seen:all"), "{report}");
    for (command, address) in [("backup", &from), ("restore", &to), ("restore", &to)] {
        tool(&["cluster", command, address, backup.to_str().unwrap(), "--yes"]);
    }
    assert_eq!(target.ask("DEBUG DIGEST"), source.ask("DEBUG DIGEST"));
}

#[test]
fn a_write_beyond_a_limit_changes_nothing() {
    let server = larder().option("proto-max-bulk-len", "1mb").start();
    let (client, text) = (&mut server.connect(), document(2000));
    assert_eq!(client.ask(["JSON.SET", "k", "$", &text]), "OK");
    let (deep, long) = (["[".repeat(126), "]".repeat(126)].concat(), document(100));
    let cases: [(&[&str], &str); 6] = [
        (&["JSON.SET", "k", "$.items[0]", &deep], "more than 127 levels"),
        (&["JSON.MERGE", "k", "$.items[0]", &deep], "more than 127 levels"),
        (&["JSON.SET", "k", "$..id", &long], "maximum size"),
        (&["JSON.MSET", "k", "$.n", "1", "k", "$..id", &long], "maximum size"),
        (&["JSON.NUMINCRBY", "k", "$..id", "9223372036854775000"], "overflow"),
        (&["JSON.DEL", "k", "$..[?($..[?($..id)])]"], "too many values"),
    ];
    for (words, error) in cases {
        let reply = client.ask_error(words);
        assert!(reply.starts_with("ERR") && reply.contains(error), "{}: {reply}", words[0]);
        assert_eq!(client.ask("JSON.GET k"), text.as_str());
    }
}
