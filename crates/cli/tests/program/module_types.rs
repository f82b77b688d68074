//! A value of a module type survives every way in which data is stored, copied or moved. The type is the store's
//! `test_type`, which only debug builds contain. `regions::module_types` tests its refusal on shared prefixes.

use larder_persist::crc64::Crc64;
use larder_testing::{Client, Folder, Reply, Server, free_ports, until};

use crate::harness::nodes::{ask, ask_any, join};
use crate::harness::{larder, run};
use crate::whole_slots::{begin, wait_for_end};

/// The module id of `test-type`, without the encoding version.
const ID: u64 = 0xb5eb_2dfa_dca9_7800;
const DEBUG: [&str; 2] = ["--enable-debug-command", "yes"];

/// A DUMP payload as Redis would write it for such a module, made without the server's encoder.
fn payload(id: u64, pages: &[Vec<u8>]) -> Vec<u8> {
    let length = |len: usize| [&[0x81], &(len as u64).to_be_bytes()[..]].concat();
    let mut bytes = [&[7, 0x81], &id.to_be_bytes()[..], &[2], &length(pages.len())].concat();
    for page in pages {
        bytes.extend([&[5], &length(page.len())[..], page].concat());
    }
    bytes.extend([&[4], &0.5f64.to_le_bytes()[..], &[0], &10u16.to_le_bytes()].concat());
    bytes.extend(Crc64::of(&bytes).to_le_bytes());
    bytes
}

#[must_use]
fn send_restore(client: &mut Client, key: &str, payload: &[u8]) -> Reply {
    client.ask_any([b"RESTORE", key.as_bytes(), b"0", payload, b"REPLACE"])
}

/// Stores a value of so many pages of 400 bytes, which depend on the key. Returns the reply.
#[must_use]
pub fn store(client: &mut Client, key: &str, pages: usize) -> Reply {
    let page = |number| format!("{:.<400}", format!("{key} {number}")).into_bytes();
    send_restore(client, key, &payload(ID | 2, &(0..pages).map(page).collect::<Vec<_>>()))
}

/// Stores an empty value, a small one with a TTL and a large one, all in slot 3300.
fn fill(port: u16, prefix: &str) {
    let mut client = Client::to(port);
    for (name, pages) in [("empty", 0), ("small", 2), ("large", 300)] {
        assert_eq!(store(&mut client, &format!("{{b}}{prefix}-{name}"), pages), "OK");
    }
    assert_eq!(client.ask(format!("PEXPIREAT {{b}}{prefix}-small 4000000000000")), 1);
}

/// The name, type, expiry time, digest and payload of every key.
fn contents(port: u16) -> Vec<Vec<Reply>> {
    let mut client = Client::to(port);
    let mut keys = client.ask("KEYS *").texts();
    keys.sort();
    let describe = |key: &String| {
        let questions = ["ECHO", "TYPE", "PEXPIRETIME", "DEBUG DIGEST-VALUE", "DUMP"];
        questions.map(|question| client.ask(format!("{question} {key}"))).to_vec()
    };
    keys.iter().map(describe).collect()
}

#[test]
fn commands_on_keys_need_not_know_the_type() {
    let server = larder().args(&DEBUG).start();
    let mut client = server.connect();
    assert_eq!([store(&mut client, "a", 300), store(&mut client, "b", 300)], ["OK", "OK"]);
    let digest = client.ask("DEBUG DIGEST-VALUE a");
    assert_ne!(client.ask("DEBUG DIGEST-VALUE b"), digest);
    assert!(client.ask("MEMORY USAGE a").number::<usize>() > 300 * 400);
    for (line, reply) in [
        ("TYPE a", "test-type"),
        ("OBJECT ENCODING a", "pages"),
        ("GET a", "WRONGTYPE"),
        ("SORT a", "WRONGTYPE"),
        ("SET b text", "OK"),
        ("SCAN 0 COUNT 100000 TYPE TEST-TYPE", "0 a"),
        ("COPY a copy", "1"),
        ("UNLINK a", "1"),
        ("RENAME copy renamed", "OK"),
        ("MOVE renamed 1", "1"),
        ("SELECT 1", "OK"),
        ("DEBUG DIGEST-VALUE renamed", &digest[0].text()),
        ("PEXPIRE renamed 1", "1"),
    ] {
        let answer = client.ask_any(line).text();
        assert!(answer.starts_with(reply), "{line}: {answer}");
    }
    until("the key has expired", || client.ask_any("DBSIZE") == 0);

    // Another module, and a later encoding version.
    for id in [0x45e2_5238_df91_2c03, ID | 3] {
        assert_eq!(send_restore(&mut client, "a", &payload(id, &[])), "ERR Bad data format");
    }
    assert_eq!(store(&mut client, "a", 300), "OK");
    assert_eq!(client.ask("CONFIG SET maxmemory-policy allkeys-lru maxmemory 1"), "OK");
    until("the key is evicted", || client.ask_any("DBSIZE") == 0);
}

#[test]
fn values_survive_a_snapshot() {
    let folder = Folder::new("module-snapshot");
    let mut server = larder().dir(&folder).args(&DEBUG).start();
    fill(server.port, "saved");
    let before = contents(server.port);
    assert_eq!(before.iter().filter(|key| key[1] == "test-type").count(), 3);
    assert_eq!(server.ask("SAVE"), "OK");
    server.kill().unwrap();
    assert!(run(&["check", folder.path("dump.rdb").to_str().unwrap()]).status.success());
    server.start_again().unwrap();
    assert_eq!(contents(server.port), before);
}

#[test]
fn values_survive_the_aof_with_either_kind_of_base() {
    for (preamble, base) in [("yes", "base.rdb"), ("no", "base.aof")] {
        let folder = Folder::new("module-aof");
        let options = ["--appendonly", "yes", "--appendfsync", "always", "--aof-use-rdb-preamble"];
        let mut server =
            larder().dir(&folder).args(&[&DEBUG[..], &options, &[preamble]].concat()).start();
        fill(server.port, "base");
        server.ask("BGREWRITEAOF");
        let base = folder.path(&format!("appendonlydir/appendonly.aof.2.{base}"));
        until("the base is written", || {
            base.exists() && server.field("aof_rewrite_in_progress") == "0"
        });
        fill(server.port, "log");
        let before = contents(server.port);
        server.kill().unwrap();
        let manifest = folder.path("appendonlydir/appendonly.aof.manifest");
        assert!(run(&["check", manifest.to_str().unwrap()]).status.success());
        server.start_again().unwrap();
        assert_eq!((before.len(), contents(server.port)), (6, before));
    }
}

#[test]
#[ignore = "needs several servers"]
fn values_reach_a_replica_by_full_sync_and_by_the_stream() {
    let folders = [Folder::new("module-primary"), Folder::new("module-replica")];
    let options = [&DEBUG[..], &["--repl-diskless-sync-delay", "0"]].concat();
    let [primary, replica] = [0, 1].map(|at| larder().dir(&folders[at]).args(&options).start());
    fill(primary.port, "synced");
    replica.ask(format!("REPLICAOF 127.0.0.1 {}", primary.port));
    until("the replica is in sync", || replica.field("master_link_status") == "up");
    fill(primary.port, "streamed");
    until("the replica has the same values", || contents(replica.port) == contents(primary.port));
    assert_eq!(replica.ask("DBSIZE"), "6");
    assert_eq!(primary.field("sync_full"), "1");
}

#[test]
#[ignore = "needs several servers"]
fn values_move_with_their_slot_and_by_migrate() {
    let (folder, first) = (Folder::new("module-slots"), free_ports(2));
    let _nodes = join(&folder, first, 2);
    fill(first, "moved");
    let before = contents(first);
    begin(first, "3300 3300", first + 1);
    assert_eq!(wait_for_end(first), ("success".to_owned(), String::new()));
    until("the target serves the slot", || ask_any(first + 1, "EXISTS {b}moved-large") == 1);
    assert_eq!(contents(first + 1), before);
    assert!(ask(first + 1, "CLUSTERSCAN 0 TYPE test-type").starts_with("0-"));

    let plain = larder().dir(&folder).args(&DEBUG).start();
    let line = format!("MIGRATE 127.0.0.1 {} {{b}}moved-large 0 60000", plain.port);
    assert_eq!(ask(first + 1, &line), "OK");
    assert_eq!(contents(plain.port), before[1..2]);
}

#[test]
#[ignore = "needs several servers"]
fn values_survive_a_backup_and_a_repeated_restore() {
    let folders = [Folder::new("module-source"), Folder::new("module-target")];
    let options = [&DEBUG[..], &["--repl-diskless-sync-delay", "0"]].concat();
    let [source, target] = [0, 1].map(|at| larder().dir(&folders[at]).args(&options).start());
    let backup = folders[0].path("backup");
    let tool = |command: &str, server: &Server| {
        let address = format!("127.0.0.1:{}", server.port);
        run(&["cluster", command, &address, backup.to_str().unwrap(), "--yes"])
    };
    fill(source.port, "kept");
    // The second restore finds that the keys which are there came from the backup.
    for (command, server) in [("backup", &source), ("restore", &target), ("restore", &target)] {
        let output = tool(command, server);
        assert!(output.status.success(), "{command}: {output:?}");
    }
    assert_eq!(contents(target.port), contents(source.port));
    assert_eq!(store(&mut target.connect(), "{b}kept-large", 299), "OK");
    assert!(!tool("restore", &target).status.success(), "another value is not overwritten");
}

#[test]
fn values_survive_defragmentation() {
    const KEYS: usize = 1500;
    let options = ["--activedefrag", "no", "--active-defrag-ignore-bytes", "1mb"];
    let server = larder().args(&[&DEBUG[..], &options].concat()).start();
    let mut client = server.connect();
    (0..KEYS).for_each(|key| assert_eq!(store(&mut client, &key.to_string(), 40), "OK"));
    for key in (0..KEYS).filter(|key| key % 10 > 0) {
        assert_eq!(client.ask(format!("DEL {key}")), 1);
    }
    let before = client.ask("DEBUG DIGEST");
    assert_eq!(client.ask("CONFIG SET activedefrag yes"), "OK");
    // Only pages can account for ten times as many moves as there are keys.
    until("pages have moved", || {
        server.field("active_defrag_hits").parse::<usize>().unwrap() > KEYS
    });
    until("defragmentation has ended", || server.field("active_defrag_running") == "0");
    assert_eq!(client.ask("DEBUG DIGEST"), before);
}
