//! A copy that lacks a write never looks complete: a replica, a loaded AOF, the verdict of `larder check`, or a restore. It must
//! never touch a server that it did not start.

use std::fs;
use std::io::Write;
use std::net::TcpListener;

use larder_persist::rdb::{Options, Writer};
use larder_protocol::encode::encode_command;
use larder_testing::{Client, Folder, Server, free_port, until};

use crate::harness::web::Web;
use crate::harness::{in_log, larder, refusal, run};

/// Writes that no Larder can run, whatever its data is. They follow [`BEFORE`].
const UNKNOWN: &[&str] = &[
    "NOSUCH a",
    "SET a",
    "SET a 1 NEWOPTION",
    "BITOP NAND d a a",
    "MULTI;SET b 1;ZADD z NEW 1 m;EXEC",
    "XCLAIM s g c 0 1-1 NEWOPTION",
    "RESTORE r 0 payload",
    "FUNCTION LOAD #!js",
];
const BEFORE: &str = "SELECT 0;SET a x;XGROUP CREATE s g 0 MKSTREAM";

/// Commands, separated by semicolons, as a log or a primary has them.
fn logged(lines: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for line in lines.split(';') {
        encode_command(&mut bytes, &line.split(' ').collect::<Vec<_>>());
    }
    bytes
}

fn empty_rdb() -> Vec<u8> {
    Writer::new(Vec::new(), Options::default()).unwrap().finish().unwrap()
}

fn says(server: &Server, words: &str) -> bool {
    server.ask("INFO everything").contains(words)
}

/// Plays a primary up to the end of a full sync. Returns the link and the replication ID that the replica asked for.
fn full_sync(listener: &TcpListener) -> (Client, String) {
    let (stream, _) = listener.accept().unwrap();
    let mut link = Client::over(stream).unwrap();
    loop {
        let mut words = link.read().texts();
        match words[0].as_str() {
            "PING" => link.send_bytes(b"+PONG\r\n"),
            "PSYNC" => {
                let head =
                    format!("+FULLRESYNC {} 0\r\n${}\r\n", "a".repeat(40), empty_rdb().len());
                link.send_bytes([head.into_bytes(), empty_rdb()].concat());
                return (link, words.remove(1));
            }
            _ => link.send_bytes(b"+OK\r\n"),
        }
    }
}

#[test]
fn a_replica_stops_at_a_write_that_it_cannot_run_until_a_full_sync() {
    let web = Web::start(&["--appendonly", "yes"]);
    let replica = &web.server;
    for (round, write) in UNKNOWN.iter().chain(&["LPUSH a wrong-type"]).enumerate() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        assert_eq!(replica.ask(format!("REPLICAOF 127.0.0.1 {port}")), "OK");
        let (mut link, asked) = full_sync(&listener);
        assert!(round == 0 || asked == "?", "a replica that has diverged cannot continue");
        until("the replica is ready", || web.get("/readyz").0 == 200);
        assert!(says(replica, "replica_diverged:0") && says(replica, "slave_priority:100"));
        link.write_all(&logged(&format!("{BEFORE};{write};SET after 1"))).unwrap();
        until(write, || says(replica, "replica_diverged:1"));
        assert!(says(replica, "master_link_status:down") && says(replica, "slave_priority:0"));
        assert!(says(replica, &format!("slave_repl_offset:{}\r", logged(BEFORE).len())), "{write}");
        assert_eq!(web.get("/readyz").0, 503);
        assert_eq!(replica.ask("MGET a after"), ["x", "nil"]);
    }
}

#[test]
fn a_replica_that_has_diverged_knows_it_after_a_crash() {
    let port = larder_testing::free_port().to_string();
    let mut replica =
        larder().args(&["--appendonly", "yes", "--replicaof", "127.0.0.1", &port]).start();
    // A start asks its primary for its release, so the mock listens only afterwards.
    let sync = || full_sync(&TcpListener::bind(format!("127.0.0.1:{port}")).unwrap());
    let (mut link, _) = sync();
    link.write_all(&logged(&format!("{BEFORE};LPUSH a wrong-type"))).unwrap();
    until("it has noted it", || replica.path("dump.rdb.needs-sync").exists());
    replica.kill().unwrap();
    replica.start_again().unwrap();
    assert!(says(&replica, "replica_diverged:1") && says(&replica, "slave_priority:0"));
    let (_link, asked) = sync();
    assert_eq!(asked, "?");
    until("it is fit again", || {
        says(&replica, "slave_priority:100") && !replica.path("dump.rdb.needs-sync").exists()
    });
}

#[test]
fn a_writable_replica_goes_on_when_its_own_data_is_in_the_way() {
    let (folder, listener) = (Folder::new("writable"), TcpListener::bind("127.0.0.1:0").unwrap());
    let replica = larder().dir(&folder).option("replica-read-only", "no").start();
    replica.ask(format!("REPLICAOF 127.0.0.1 {}", listener.local_addr().unwrap().port()));
    let (mut link, _) = full_sync(&listener);
    until("the link is up", || says(&replica, "master_link_status:up"));
    assert_eq!(replica.ask("SET own x"), "OK");
    link.write_all(&logged("SELECT 0;LPUSH own a;SET after 1")).unwrap();
    until("the next write is there", || replica.ask_any("GET after") == "1");
    link.write_all(&logged("SET a 1 NEWOPTION")).unwrap();
    until("the cause is logged", || in_log(&folder, "command 'set' failed: ERR syntax error"));
    assert!(says(&replica, "replica_diverged:1"));
}

#[test]
#[ignore = "needs several servers"]
fn a_diverged_replica_does_not_stand_for_election() {
    let cluster = larder().option("cluster-node-timeout", 5000).cluster(1, 1).start();
    cluster[0].ask("SET {k}0 v");
    // The replica gets no full sync before the test has seen its state.
    assert_eq!(cluster[0].ask("CONFIG SET repl-diskless-sync-delay 1000"), "OK");
    let script = "redis.set_repl(redis.REPL_NONE) redis.call('SET', KEYS[1], 1)";
    cluster[0].ask(format!("EVAL \"{script}\" 1 {{k}}1"));
    assert_eq!(cluster[0].ask("RENAME {k}1 {k}2"), "OK");
    let abstains = |node: usize| cluster[node].ask("CLUSTER NODES").contains("nofailover");
    until("both know that it abstains", || abstains(0) && abstains(1));
    assert_eq!(cluster[0].ask("CONFIG SET repl-diskless-sync-delay 0"), "OK");
    until("a full sync has cured it", || !abstains(0) && cluster[1].ask_any("DBSIZE") == 2);
}

/// Writes an AOF of one increment, and returns the path of its manifest.
fn aof(folder: &Folder, lines: &str) -> String {
    fs::create_dir_all(folder.path("appendonlydir")).unwrap();
    fs::write(folder.path("appendonlydir/appendonly.aof.1.incr.aof"), logged(lines)).unwrap();
    let line = "file appendonly.aof.1.incr.aof seq 1 type i\n";
    folder.file("appendonlydir/appendonly.aof.manifest", line)
}

/// What a server says that refuses to start in the folder.
fn refused_start(folder: &Folder, options: &[&str]) -> String {
    let (port, place) = (free_port().to_string(), folder.0.display().to_string());
    let output = run(&[&["server", "--port", &port, "--dir", &place], options].concat());
    assert_eq!(output.status.code(), Some(1));
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn an_aof_with_a_write_that_cannot_be_run_is_neither_sound_nor_loaded() {
    for write in UNKNOWN {
        let folder = Folder::new("unknown-write");
        let manifest = aof(&folder, &format!("{BEFORE};{write};SET after 1"));
        for said in
            [refusal(&["check", &manifest]), refused_start(&folder, &["--appendonly", "yes"])]
        {
            assert!(
                said.contains("1.incr.aof") && said.contains("BGREWRITEAOF"),
                "{write}: {said}"
            );
        }
    }
}

#[test]
fn the_check_of_a_large_aof_still_finds_an_unknown_option_of_a_group() {
    let folder = Folder::new("large");
    let filler = format!("SET big {};", "v".repeat(1 << 20)).repeat(33);
    let manifest =
        aof(&folder, &format!("{BEFORE};{filler}RENAME a b;XCLAIM s g c 0 1-1 NEWOPTION"));
    assert!(refusal(&["check", &manifest]).contains("NEWOPTION"));
}

/// `redis.set_repl` and writable replicas leave such files, and their writers load them.
#[test]
fn an_aof_with_writes_that_do_not_fit_the_data_still_loads() {
    let folder = Folder::new("misfit");
    let misfits = "LPUSH a 1;INCR a;INCRBYFLOAT a 1;RENAME none b;LSET none 0 a;PFADD a 1;XGROUP CREATE s g 0;\
        XCLAIM s none c 0 1-1;XGROUP SETID none g 0;XADD s 5-5 f v;XADD s 1-1 f v;HSET h f x;HINCRBY h f 1;FUNCTION DELETE none";
    let manifest = aof(&folder, &format!("{BEFORE};MULTI;{misfits};SET after 1;EXEC"));
    assert!(run(&["check", &manifest]).status.success());
    let server = larder().dir(&folder).option("appendonly", "yes").start();
    assert_eq!(server.ask("MGET a after"), ["x", "1"]);
}

#[test]
#[ignore = "needs several servers"]
fn the_first_part_of_an_aof_is_not_taken_for_the_whole() {
    let (folder, elsewhere) = (Folder::new("half"), Folder::new("half-target"));
    let target = larder().dir(&elsewhere).start();
    let address = format!("127.0.0.1:{}", target.port);
    let restore = |name: &str| {
        let output = run(&[
            "cluster",
            "restore",
            &address,
            &folder.path(name).display().to_string(),
            "--yes",
        ]);
        (
            output.status.success(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    };
    aof(&folder, "SELECT 0;SET later 1");
    let base = "appendonlydir/appendonly.aof.1.base.rdb";
    fs::write(folder.path(base), empty_rdb()).unwrap();
    fs::write(folder.path("single"), [empty_rdb(), logged("SELECT 0;SET later 1")].concat())
        .unwrap();
    fs::write(folder.path("old.rdb"), empty_rdb()).unwrap();
    for name in ["appendonlydir", base, "single", "."] {
        let (succeeds, said) = restore(name);
        assert!(!succeeds && said.contains("run SAVE there"), "{name}: {said}");
    }
    assert!(refused_start(&folder, &["--dbfilename", "single"]).contains("run SAVE there"));
    std::os::unix::fs::symlink(folder.path(base), folder.path("dump.rdb")).unwrap();
    assert!(refused_start(&folder, &[]).contains("1.incr.aof holds later writes"));

    fs::write(folder.path("appendonlydir/appendonly.aof.1.incr.aof"), "").unwrap();
    assert!(restore("old.rdb").0 && restore("appendonlydir").0);
}

#[test]
fn a_dump_of_keydb_with_active_replication_loads() {
    let text = |word: &str| [&[u8::try_from(word.len()).unwrap()], word.as_bytes()].concat();
    let aux = |name, value| [vec![0xfa], text(name), text(value)].concat();
    let key = |name| [aux("mvcc-tstamp", "17"), vec![0], text(name), text("v")].concat();
    let deadline = [&[0xfc][..], &4_000_000_000_000u64.to_le_bytes()].concat();
    let member_ttl = [aux("keydb-subexpire-key", "m"), aux("keydb-subexpire-when", "1")].concat();
    let keys = [key("plain"), deadline, vec![0xf9, 3], key("timed"), member_ttl].concat();
    let folder = Folder::new("keydb");
    fs::write(folder.path("dump.rdb"), [b"REDIS0009", &keys[..], &[0xff], &[0; 8]].concat())
        .unwrap();
    let server = larder().dir(&folder).start();
    assert_eq!(server.ask("EXPIRETIME plain"), -1);
    assert_eq!(server.ask("EXPIRETIME timed"), 4_000_000_000);
    assert!(in_log(&folder, "1 members had a TTL from KeyDB"));
}
