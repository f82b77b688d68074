//! `larder cluster backup` and `restore`: every kind of data survives, in any shape and with any server; nothing is written
//! from a damaged backup or over other data; and a slot that moves meanwhile keeps its keys.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use larder_testing::{Client, ClusterClient, Folder, Peer, Server, Setup, free_ports, until};

use crate::harness::nodes::{ask, id_of, join};
use crate::harness::{PROGRAM, larder};
use crate::released::{assert_holds, content};

/// In the year 2100.
const LATER: &str = "4102444800000";
const LIBRARY: &str =
    r##""#!lua name=shop\nredis.register_function('one', function() return 1 end)""##;

fn command(action: &str, port: u16, path: &Path, flags: &[&str]) -> Command {
    let mut command = Command::new(PROGRAM);
    command.args(["cluster", action, &format!("127.0.0.1:{port}")]).arg(path);
    command.arg("--yes").args(flags).stdin(Stdio::null());
    command
}

/// The output of a command, as `Ok` if it has succeeded.
fn tool(action: &str, port: u16, path: &Path, flags: &[&str]) -> Result<String, String> {
    let output = command(action, port, path, flags).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(text) } else { Err(text) }
}

/// Writes a key of each type, with TTLs, a consumer group and an empty stream.
fn fill(port: u16) {
    let mut client = ClusterClient::to(port);
    for line in [
        "SET text hello PXAT LATER",
        "SET number 7",
        "RPUSH list a b 3",
        "SADD set a b 3",
        "ZADD sorted 0.1 a -inf b",
        "HSET hash a 1 b 2",
        "HPEXPIREAT hash LATER FIELDS 1 a",
        "XADD stream 1-1 a 1",
        "XADD stream 2-1 b 2",
        "XGROUP CREATE stream group 0",
        "XREADGROUP GROUP group reader COUNT 1 STREAMS stream >",
        "XGROUP CREATE empty group 0 MKSTREAM",
    ] {
        client.ask(line.replace("LATER", LATER));
    }
    assert_eq!(ask(port, format!("FUNCTION LOAD {LIBRARY}")), "shop");
}

/// The sorted lines of [`content`] of these servers together.
fn all_of(ports: &[u16], databases: u16) -> Vec<String> {
    let mut lines: Vec<String> =
        ports.iter().flat_map(|port| content(&mut Client::to(*port), databases)).collect();
    lines.sort();
    lines.dedup_by(|a, b| a == b && a.starts_with("-\tlibrary"));
    lines
}

#[test]
#[ignore = "needs several servers"]
fn a_cluster_is_backed_up_from_its_replicas_and_restored_into_other_shapes() {
    let (folder, port) = (Folder::new("backup-shapes"), free_ports(4));
    let _nodes = join(&folder, port, 3);
    assert_eq!(ask(port + 2, format!("CLUSTER REPLICATE {}", id_of(port))), "OK");
    until("the replica is in sync", || ask(port + 2, "INFO").contains("master_link_status:up"));
    fill(port);
    // The flags 42 of a memcached item, which only DUMP shows on this port. The slot of `b` is on the first node.
    let note =
        larder_persist::rdb::NoteOptions::new(larder_store::Note { cas: 9, flags: 42, marks: 0 });
    let note = note.words().map(|word| word.escape_ascii().to_string()).join(" ");
    let item = larder_persist::rdb::dump_string(b"item");
    let item: String = item.iter().map(|byte| format!("\\x{byte:02x}")).collect();
    let mut second_db = Client::to(port);
    assert_eq!(
        [second_db.ask("SELECT 1"), second_db.ask(format!("RESTORE b 0 \"{item}\" {note}"))],
        [["OK"], ["OK"]]
    );
    let (expected, backup) = (all_of(&[port, port + 1], 2), folder.path("backup"));

    // A forwarding port looks like a single server, but its snapshot would hold one shard.
    assert_eq!(ask(port + 1, format!("CONFIG SET forward-port {}", port + 3)), "OK");
    tool("backup", port + 3, &backup, &[]).unwrap();
    let manifest = fs::read_to_string(backup.join("manifest.json")).unwrap();
    assert!(manifest.contains(&format!("\"source\": \"127.0.0.1:{}, ", port + 2)), "{manifest}");
    let server = larder().start();
    tool("restore", server.port, &backup, &[]).unwrap();
    assert_eq!(all_of(&[server.port], 2), expected);
    let mut restored = server.connect();
    restored.ask("SELECT 1");
    assert_eq!(restored.ask("DUMP b"), second_db.ask("DUMP b"));

    // A new backup replaces only an old one of its own server, and goes back into the cluster.
    assert!(tool("backup", server.port, &backup, &[]).unwrap_err().contains("another cluster"));
    fs::remove_dir_all(&backup).unwrap();
    (0..2).for_each(|_| _ = tool("backup", server.port, &backup, &[]).unwrap());
    assert_eq!(fs::read_dir(&backup).unwrap().count(), 2);
    assert_eq!(ClusterClient::to(port).ask("SET surplus 1"), "OK");
    tool("restore", port + 2, &backup, &["--replace", "--allow-crossslot"]).unwrap();
    assert_eq!(all_of(&[port, port + 1], 2), expected);
    assert_eq!(ask(port + 1, "FCALL one 0"), "1");
}

#[test]
#[ignore = "needs several servers"]
fn big_keys_arrive_in_pieces_and_an_interrupted_restore_continues() {
    let (from, to) = (Folder::new("backup-big"), Folder::new("backup-big-target"));
    let (source, target) = (
        larder().dir(&from).start(),
        larder().dir(&to).option("proto-max-bulk-len", "1mb").start(),
    );
    fill(source.port);
    let script = "for i = 1, 120 do local v = i .. string.rep('x', 10000) \
        redis.call('RPUSH', 'list', v) redis.call('SADD', 'set', v) redis.call('ZADD', 'sorted', i / 7, v) \
        redis.call('HSET', 'hash', i, v) end redis.call('SETRANGE', 'text', 1048575, 'x')";
    assert_eq!(source.ask(format!("EVAL \"{script}\" 0")), "nil");
    assert_eq!(source.ask(format!("PEXPIREAT list {LATER}")), 1);
    let (expected, backup) = (all_of(&[source.port], 1), from.path("backup"));
    tool("backup", source.port, &backup, &[]).unwrap();
    tool("restore", target.port, &backup, &[]).unwrap();
    assert!(all_of(&[target.port], 1) == expected);
    // What a kill may leave: missing keys, the first pieces of a key, and missing TTLs.
    for line in ["DEL set number", "LTRIM list 0 50", "PERSIST list", "HPERSIST hash FIELDS 1 a"] {
        target.ask(line);
    }
    tool("restore", target.port, &backup, &[]).unwrap();
    assert!(all_of(&[target.port], 1) == expected);

    source.ask("APPEND text x");
    tool("backup", source.port, &backup, &[]).unwrap();
    assert!(
        tool("restore", target.port, &backup, &["--replace"])
            .unwrap_err()
            .contains("proto-max-bulk-len")
    );
    assert!(all_of(&[target.port], 1) == expected);
}

#[test]
fn other_data_is_overwritten_only_on_request() {
    let folder = Folder::new("backup-occupied");
    let (server, backup) = (larder().dir(&folder).start(), folder.path("backup"));
    fill(server.port);
    let expected = all_of(&[server.port], 1);
    tool("backup", server.port, &backup, &[]).unwrap();
    let other_library =
        format!("FUNCTION LOAD REPLACE {}", LIBRARY.replace("return 1", "return 2"));
    for change in [
        "INCR number",
        "RPOP list",
        "HDEL hash b",
        "XACK stream group 1-1",
        "RENAME text other",
        &other_library,
    ] {
        server.ask(change);
        let changed = all_of(&[server.port], 1);
        let said = tool("restore", server.port, &backup, &[]).unwrap_err();
        assert!(said.contains("--replace") && said.contains("--merge"), "{change}: {said}");
        tool("restore", server.port, &backup, &["--replace", "--dry-run"]).unwrap();
        assert_eq!(all_of(&[server.port], 1), changed);
        tool("restore", server.port, &backup, &["--replace"]).unwrap();
        assert_eq!(all_of(&[server.port], 1), expected);
    }
    server.ask("MSET number 8 surplus 1");
    tool("restore", server.port, &backup, &["--merge"]).unwrap();
    assert_eq!(server.ask("MGET number surplus"), ["7", "1"]);
}

#[test]
#[ignore = "needs several servers"]
fn a_damaged_backup_or_an_unfit_target_is_refused_before_anything_is_written() {
    let (folder, other) = (Folder::new("backup-damaged"), Folder::new("backup-unfit"));
    let (server, backup) = (larder().dir(&folder).start(), folder.path("backup"));
    fill(server.port);
    server.ask("MOVE number 3");
    server.ask("SETRANGE text 3000000 x");
    tool("backup", server.port, &backup, &[]).unwrap();
    let target = larder().dir(&other).option("databases", "2").start();
    target.ask("SET precious 1");
    let refused = |path: &Path, flag: &str, part: &str| {
        let said = tool("restore", target.port, path, &["--replace", flag]).unwrap_err();
        assert!(said.contains(part), "{part}: {said}");
        assert_eq!([target.ask("KEYS *"), target.ask("FUNCTION LIST")], ["precious", ""]);
    };
    refused(&backup, "--yes", "database 3");
    target.ask("CONFIG SET maxmemory 2mb maxmemory-policy volatile-lru");
    refused(&backup, "--yes", "maxmemory");

    let manifest = backup.join("manifest.json");
    let snapshot = fs::read_dir(&backup)
        .unwrap()
        .map(|it| it.unwrap().path())
        .find(|it| *it != manifest)
        .unwrap();
    let (bytes, text) = (fs::read(&snapshot).unwrap(), fs::read_to_string(&manifest).unwrap());
    refused(&snapshot, snapshot.to_str().unwrap(), "in an earlier file too");
    fs::write(&manifest, text.replace("\"keys\": 8", "\"keys\": 9")).unwrap();
    refused(&backup, "--yes", "another number of keys");
    let mut flipped = bytes.clone();
    *flipped.last_mut().unwrap() ^= 1;
    for damaged in [&flipped, &bytes[..bytes.len() - 9]] {
        fs::write(&snapshot, damaged).unwrap();
        refused(&backup, "--yes", "checksum");
        refused(&snapshot, "--yes", "at byte");
    }
    fs::remove_file(&manifest).unwrap();
    refused(&backup, "--yes", "incomplete");
}

#[test]
#[ignore = "needs several servers"]
fn a_slot_that_moves_between_two_snapshots_keeps_its_keys() {
    let (folder, port) = (Folder::new("backup-move"), free_ports(2));
    let _nodes = join(&folder, port, 2);
    assert_eq!([ask(port, "SET b 1"), ask(port + 1, "SET a 2")], ["OK", "OK"]);
    // The slot leaves the first node before its snapshot, and reaches the second node after that node's snapshot.
    assert_eq!(ask(port, "CONFIG SET repl-diskless-sync-delay 1000"), "OK");
    let backup = folder.path("backup");
    let mut running = command("backup", port, &backup, &[]);
    running.stdout(Stdio::null());
    let mut running = Server::launch(running, 0).unwrap();
    until("the second snapshot is taken", || !ask(port + 1, "INFO stats").contains("sync_full:0"));
    let (from, to) = (id_of(port), id_of(port + 1));
    for (node, line) in [
        (port + 1, format!("CLUSTER SETSLOT 3300 IMPORTING {from}")),
        (port, format!("CLUSTER SETSLOT 3300 MIGRATING {to}")),
        (port, format!("MIGRATE 127.0.0.1 {} b 0 60000", port + 1)),
        (port + 1, format!("CLUSTER SETSLOT 3300 NODE {to}")),
        (port, format!("CLUSTER SETSLOT 3300 NODE {to}")),
        (port, "CONFIG SET repl-diskless-sync-delay 0".to_owned()),
    ] {
        assert_eq!(ask(node, &line), "OK", "{line}");
    }
    assert!(running.wait().unwrap().success());
    let server = larder().start();
    tool("restore", server.port, &backup, &[]).unwrap();
    assert_eq!(server.ask("MGET b a"), ["1", "2"]);
}

#[test]
#[ignore = "needs Redis 7.4 and Valkey 9.1"]
fn data_passes_from_redis_to_valkey_and_on_to_larder() {
    let (redis, valkey) = (Peer::Redis74.server(), Peer::Valkey91.server());
    let folder = Folder::new("backup-peers");
    let start = |program: &str, diskless| {
        Setup::new(program).option("repl-diskless-sync", diskless).start()
    };
    let servers = [start(&redis, "no"), start(&valkey, "yes"), start(PROGRAM, "no")];
    let [first, second, third] = servers.each_ref().map(|server| server.port);
    fill(first);
    for (from, to) in [(first, second), (second, third), (third, first)] {
        let backup = folder.path(&from.to_string());
        tool("backup", from, &backup, &[]).unwrap();
        tool("restore", to, &backup, &["--replace"]).unwrap();
        // Each of them returns the values in a form that a second run recognises.
        tool("restore", to, &backup, &[]).unwrap();
        assert_eq!(ask(to, "HPEXPIRETIME hash FIELDS 2 a b"), format!("{LATER} -1"));
    }
    assert_eq!(ask(second, "SAVE"), "OK");
    tool("restore", third, &servers[1].path("dump.rdb"), &["--replace"]).unwrap();
    assert_eq!(all_of(&[third], 1), all_of(&[first], 1));
}

#[test]
fn a_stored_backup_of_the_first_version_is_restored() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    let server = larder().start();
    tool("restore", server.port, &tests.join("backups/version-1"), &[]).unwrap();
    // The expected lines are those of three shards, each of which has the library.
    let mut found = all_of(&[server.port], 1);
    found.extend([found[0].clone(), found[0].clone()]);
    assert_holds(found, &tests.join("released/a25da2e/cluster"), "the backup");
}

#[test]
#[ignore = "needs several servers"]
fn a_target_that_evicts_restored_keys_says_so() {
    let (from, to) = (Folder::new("backup-many"), Folder::new("backup-evicting"));
    let source = larder().dir(&from).start();
    let script = "for i = 1, 800 do redis.call('SET', i, string.rep('x', 10000)) end";
    assert_eq!(source.ask(format!("EVAL \"{script}\" 0")), "nil");
    assert_eq!(source.ask("SAVE"), "OK");
    let target = larder()
        .dir(&to)
        .args(&["--maxmemory", "8100000", "--maxmemory-policy", "allkeys-lru", "--workers", "1"])
        .start();
    let said = tool("restore", target.port, &from.0, &["--allow-eviction"]).unwrap();
    assert!(said.contains("will evict about") && said.contains("it has evicted"), "{said}");

    // This list is evicted between its pieces.
    let script = "for i = 1, 900 do redis.call('RPUSH', 'list', string.rep('x', 10000)) end";
    source.ask("FLUSHALL");
    source.ask(format!("EVAL \"{script}\" 0"));
    assert_eq!(source.ask("SAVE"), "OK");
    tool("restore", target.port, &from.0, &["--replace", "--allow-eviction"]).unwrap();
    assert_eq!(target.ask("LLEN list"), 0);
}
