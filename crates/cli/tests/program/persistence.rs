//! What the append-only file does over the life of the real program: with `appendfsync no`, rewritten by itself, moved in
//! from Redis 6, torn, with times in it. What it holds in memory meanwhile, other tests know.

use std::fs;
use std::net::TcpListener;
use std::time::Duration;

use larder_testing::{Client, Folder, Server, free_port, until};

use crate::harness::{PROGRAM, in_log, larder, refusal, start_exactly};

/// A server with an append-only file in a folder, and more options.
fn logging(folder: &Folder, more: &[&str]) -> Server {
    let (port, dir) = (free_port(), folder.0.display().to_string());
    let text = port.to_string();
    let log = folder.path("log").display().to_string();
    let mut args = vec!["--port", &text, "--dir", &dir, "--logfile", &log, "--appendonly", "yes"];
    args.extend(more);
    start_exactly(PROGRAM, &args, port)
}

#[test]
fn without_forcing_a_kill_loses_nothing_that_the_system_was_given() {
    let folder = Folder::new("fsync-no");
    let options = ["--appendfsync", "no"];
    let server = logging(&folder, &options);
    for number in 0..100 {
        assert_eq!(server.ask(format!("SET key:{number} {number}")), "OK");
    }
    // Written at most some hundredths of a second later, though never forced to disk.
    let file = folder.path("appendonlydir/appendonly.aof.1.incr.aof");
    until("the last is written", || fs::read_to_string(&file).unwrap().contains("key:99"));
    drop(server);
    let mut server = logging(&folder, &options);
    assert_eq!(server.ask("DBSIZE"), 100);
    server.ask("SET last write");
    server.signal("-TERM").unwrap();
    assert_eq!(server.ended(), Some(0));
    assert_eq!(logging(&folder, &options).ask("GET last"), "write");
}

#[test]
fn a_log_that_has_grown_is_rewritten_by_itself_and_less_often_where_that_fails() {
    let folder = Folder::new("auto-rewrite");
    let options = ["--auto-aof-rewrite-min-size", "100kb", "--auto-aof-rewrite-percentage", "100"];
    let server = logging(&folder, &options);
    let mut client = server.connect();
    let value = "x".repeat(2000);
    let grow = |client: &mut Client| {
        for _ in 0..100 {
            assert_eq!(client.ask(format!("SET key {value}")), "OK");
        }
    };
    grow(&mut client);
    until("it is rewritten", || client.field("aof_rewrites") != "0");
    until("it is small again", || {
        client.field("aof_current_size").parse::<u64>().unwrap() < 100 << 10
    });
    assert_eq!(client.field("aof_last_bgrewrite_status"), "ok");
    // Something is in the way of the next ones.
    let way = format!("appendonlydir/temp-rewriteaof-bg-{}.aof", server.child.id());
    fs::create_dir(folder.path(&way)).unwrap();
    grow(&mut client);
    until("three have failed", || client.field("aof_rewrites_consecutive_failures") == "3");
    std::thread::sleep(Duration::from_millis(700));
    assert_eq!(client.field("aof_rewrites_consecutive_failures"), "3", "a minute apart now");
    assert_eq!(client.field("aof_last_bgrewrite_status"), "err");
    assert_eq!(client.ask("SET other value"), "OK", "the log itself is written on");
    fs::remove_dir(folder.path(&way)).unwrap();
    client.ask("BGREWRITEAOF");
    until("an asked one is not held back", || {
        client.field("aof_rewrites_consecutive_failures") == "0"
    });
    drop(server);
    let server = logging(&folder, &options);
    assert_eq!(server.ask("GET other"), "value");
    assert_eq!(server.ask("STRLEN key"), 2000);
}

#[test]
fn a_log_is_rewritten_where_none_is_written_and_begins_when_it_is_turned_on() {
    let folder = Folder::new("rewrite-alone");
    let options = ["--appendonly", "no"];
    let server = logging(&folder, &options);
    let mut client = server.connect();
    client.ask("SET key 1");
    client.ask("BGREWRITEAOF");
    until("it is written", || client.field("aof_rewrites") == "1");
    assert_eq!(client.field("aof_last_bgrewrite_status"), "ok");
    let named =
        || fs::read_to_string(folder.path("appendonlydir/appendonly.aof.manifest")).unwrap();
    assert!(named().contains(".base.rdb") && !named().contains(".incr.aof"), "{}", named());
    client.ask("SET key 2");
    // Off and on again within a moment, too.
    for turn in ["yes", "no", "yes"] {
        assert_eq!(client.ask(format!("CONFIG SET appendonly {turn}")), "OK");
    }
    until("it has begun", || client.field("aof_rewrite_in_progress") == "0");
    assert!(named().contains(".incr.aof"), "{}", named());
    assert_eq!(client.field("aof_enabled"), "1");
    client.ask("CONFIG SET appendfsync always");
    client.ask("SET key 3");
    drop(server);
    assert_eq!(logging(&folder, &[]).ask("GET key"), "3");
}

#[test]
fn a_log_that_is_being_begun_at_the_end_is_completed() {
    let folder = Folder::new("begun-at-end");
    let mut server = logging(&folder, &["--appendonly", "no", "--enable-debug-command", "yes"]);
    let mut client = server.connect();
    assert_eq!(client.ask("DEBUG POPULATE 300000"), "OK");
    assert_eq!(client.ask("CONFIG SET appendonly yes"), "OK");
    assert_eq!(client.ask("SET key 1"), "OK");
    server.signal("-TERM").unwrap();
    assert_eq!(server.ended(), Some(0));
    let server = logging(&folder, &[]);
    assert_eq!(server.ask("GET key"), "1");
    assert_eq!(server.ask("DBSIZE"), "300001");
}

#[test]
fn writes_are_refused_after_a_save_that_failed_until_one_succeeds() {
    let folder = Folder::new("misconf");
    // No file may be called that.
    let long = "x".repeat(300);
    let options = ["--appendonly", "no", "--enable-protected-configs", "yes"];
    let server = logging(&folder, &[&options[..], &["--save", "3600 100000"]].concat());
    let mut client = server.connect();
    assert_eq!(client.ask("SET key 1"), "OK");
    let mut queueing = server.connect();
    assert_eq!(queueing.ask("MULTI"), "OK");
    assert_eq!(queueing.ask("SET key 9"), "QUEUED");
    assert_eq!(client.ask(format!("CONFIG SET dbfilename {long}")), "OK");
    client.ask("BGSAVE");
    until("it fails", || client.field("rdb_last_bgsave_status") == "err");
    for refused in ["SET key 2", "DEL nokey", "PING"] {
        let told = client.ask_error(refused);
        assert!(told.starts_with("MISCONF Redis is configured to save RDB snapshots"), "{told}");
    }
    let aborted = queueing.ask_error("EXEC");
    let reason = "EXECABORT Transaction discarded because of: MISCONF";
    assert!(aborted.starts_with(reason), "{aborted}");
    assert_eq!(client.ask("GET key"), "1");
    assert_eq!(client.ask("CONFIG SET stop-writes-on-bgsave-error no"), "OK");
    assert_eq!(client.ask("SET key 2"), "OK");
    assert_eq!(client.ask("CONFIG SET stop-writes-on-bgsave-error yes"), "OK");
    assert!(client.ask_error("SET key 3").starts_with("MISCONF"));
    assert_eq!(client.ask("CONFIG SET dbfilename dump.rdb"), "OK");
    client.ask("BGSAVE");
    until("one succeeds", || client.field("rdb_last_bgsave_status") == "ok");
    assert_eq!(client.ask("SET key 4"), "OK");
    assert_eq!(client.ask("PING"), "PONG");
}

/// A server that saves, with all the snapshots that there can be: a rewrite of the log and a copy for a replica, which
/// take a minute for each key. Whoever comes next is quick.
fn crowded(folder: &Folder) -> (Server, Client) {
    let options = ["--appendonly", "no", "--save", "3600 100000"];
    let slowly = ["--rdb-key-save-delay", "60000000", "--repl-diskless-sync-delay", "0"];
    let server = logging(folder, &[options, slowly].concat());
    let mut client = server.connect();
    assert_eq!(client.ask("MSET one 1 two 2"), "OK");
    client.ask("BGREWRITEAOF");
    until("the log is rewritten", || in_log(folder, "append only file rewriting started"));
    let mut replica = server.connect();
    assert_eq!(replica.ask("REPLCONF capa eof capa psync2"), "OK");
    replica.send("PSYNC ? -1");
    until("the replica's copy begins", || in_log(folder, "Background RDB transfer started"));
    assert_eq!(client.ask("CONFIG SET rdb-key-save-delay 0"), "OK");
    assert_eq!(client.ask_error("SAVE"), "ERR Background save already in progress");
    (server, replica)
}

#[test]
fn a_save_that_finds_no_room_has_not_failed_and_comes_later_after_a_flush() {
    let folder = Folder::new("no-room");
    let (server, replica) = crowded(&folder);
    assert_eq!(server.ask("SET three 3"), "OK");
    assert_eq!(server.ask("FLUSHALL"), "OK");
    // A copy that nobody takes any more is given up.
    drop(replica);
    let mut client = server.connect();
    until("it is saved", || client.field("rdb_changes_since_last_save") == "0");
}

#[test]
fn a_copy_for_a_replica_keeps_no_server_from_its_end() {
    let folder = Folder::new("no-room-at-end");
    let (mut server, _replica) = crowded(&folder);
    server.signal("-TERM").unwrap();
    assert_eq!(server.ended(), Some(0));
    assert_eq!(logging(&folder, &["--appendonly", "no"]).ask("MGET one two"), ["1", "2"]);
}

#[test]
fn a_single_file_of_redis_6_becomes_the_base() {
    let folder = Folder::new("adoption");
    // The first part in RDB form, as Redis 6 rewrites it.
    let port = free_port();
    let (text, dir) = (port.to_string(), folder.0.display().to_string());
    let saver = start_exactly(PROGRAM, &["--port", &text, "--dir", &dir], port);
    saver.ask("RPUSH list a b c");
    assert_eq!(saver.ask("SAVE"), "OK");
    drop(saver);
    let mut old = fs::read(folder.path("dump.rdb")).unwrap();
    fs::remove_file(folder.path("dump.rdb")).unwrap();
    old.extend(b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$3\r\nold\r\n");
    old.extend(b"*3\r\n$5\r\nRPUSH\r\n$4\r\nlist\r\n$1\r\nd\r\n");
    fs::write(folder.path("appendonly.aof"), &old).unwrap();
    let server = logging(&folder, &[]);
    assert!(in_log(&folder, "old-style AOF"));
    assert_eq!(server.ask("GET key"), "old");
    assert_eq!(server.ask("LRANGE list 0 -1"), ["a", "b", "c", "d"]);
    assert!(!folder.path("appendonly.aof").exists());
    assert_eq!(fs::read(folder.path("appendonlydir/appendonly.aof")).unwrap(), old);
    server.ask("SET key new");
    until("it is written", || {
        let increment = fs::read(folder.path("appendonlydir/appendonly.aof.1.incr.aof")).unwrap();
        increment.windows(3).any(|part| part == b"new")
    });
    drop(server);
    let server = logging(&folder, &[]);
    assert_eq!(server.ask("GET key"), "new");
    server.ask("BGREWRITEAOF");
    until("the old file is gone", || !folder.path("appendonlydir/appendonly.aof").exists());
    drop(server);
    assert_eq!(logging(&folder, &[]).ask("GET key"), "new");
}

#[test]
fn a_torn_end_is_cut_or_refused_as_the_option_says() {
    let folder = Folder::new("torn");
    let mut server = logging(&folder, &["--appendfsync", "always"]);
    server.ask("SET whole 1");
    server.signal("-TERM").unwrap();
    assert_eq!(server.ended(), Some(0));
    let file = folder.path("appendonlydir/appendonly.aof.1.incr.aof");
    let whole = fs::read(&file).unwrap();
    let torn = [&whole[..], b"*3\r\n$3\r\nSET\r\n$4\r\ntorn\r\n$1"].concat();
    fs::write(&file, &torn).unwrap();
    let (port, dir) = (free_port().to_string(), folder.0.display().to_string());
    let args =
        ["--port", &port, "--dir", &dir, "--appendonly", "yes", "--aof-load-truncated", "no"];
    let told = refusal(&args);
    let place = format!("at byte {}", whole.len());
    assert!(told.contains("aof-load-truncated") && told.contains(&place), "{told}");
    assert_eq!(fs::read(&file).unwrap(), torn, "a refusal changes nothing");
    let server = logging(&folder, &["--aof-load-truncated", "yes"]);
    assert!(in_log(&folder, "short read while loading the AOF file"));
    assert_eq!(server.ask("GET whole"), "1");
    assert_eq!(server.ask("EXISTS torn"), 0);
    server.ask("SET after 2");
    until("it is written behind the cut", || {
        fs::read(&file).unwrap().windows(5).any(|part| part == b"after")
    });
    drop(server);
    let server = logging(&folder, &["--aof-load-truncated", "no"]);
    assert_eq!(server.ask("GET after"), "2");
    assert_eq!(server.ask("GET whole"), "1");
}

#[test]
fn times_are_noted_where_that_is_wanted_and_read_over_at_the_start() {
    let folder = Folder::new("timestamps");
    let options = ["--aof-timestamp-enabled", "yes", "--appendfsync", "always"];
    let server = logging(&folder, &options);
    server.ask("SET first 1");
    std::thread::sleep(Duration::from_millis(1100));
    server.ask("SET second 2");
    let text = fs::read_to_string(folder.path("appendonlydir/appendonly.aof.1.incr.aof")).unwrap();
    let times: Vec<u64> = text
        .lines()
        .filter_map(|line| line.strip_prefix("#TS:"))
        .map(|seconds| seconds.parse().unwrap())
        .collect();
    assert_eq!(times.len(), 2, "{text}");
    assert!(times[0] < times[1] && text.find("#TS:").unwrap() < text.find("first").unwrap());
    drop(server);
    let server = logging(&folder, &options);
    assert_eq!(server.ask("GET first"), "1");
    assert_eq!(server.ask("GET second"), "2");
    assert_eq!(server.ask("CONFIG SET aof-timestamp-enabled no"), "OK");
}

/// SHUTDOWN and signals alike; what is configured for a signal is obeyed.
#[test]
fn a_server_that_cannot_save_goes_on_rather_than_end() {
    let folder = Folder::new("end-without-disk");
    let options = ["--appendonly", "no", "--save", "3600 1"];
    let mut server = logging(&folder, &options);
    let mut client = server.connect();
    assert_eq!(client.ask("SET key 1"), "OK");
    // No file can replace it.
    fs::create_dir_all(folder.path("dump.rdb/full")).unwrap();
    assert_eq!(client.ask_error("SHUTDOWN"), "ERR Errors trying to SHUTDOWN. Check logs.");
    server.signal("-TERM").unwrap();
    until("it is refused", || in_log(&folder, "Received SIGTERM"));
    until("it goes on", || in_log(&folder, "Error trying to save the DB, can't exit"));
    assert_eq!(client.ask("GET key"), "1");
    fs::remove_dir_all(folder.path("dump.rdb")).unwrap();
    client.ask_closing("SHUTDOWN");
    assert_eq!(server.ended(), Some(0));
    let mut server = logging(&folder, &options);
    let mut client = server.connect();
    assert_eq!(client.ask("GET key"), "1");
    assert_eq!(client.ask("SET key 2"), "OK");
    assert_eq!(client.ask("CONFIG SET shutdown-on-sigint \"nosave now\""), "OK");
    server.signal("-INT").unwrap();
    assert_eq!(server.ended(), Some(0));
    let mut server = logging(&folder, &options);
    assert_eq!(server.ask("GET key"), "1");
    assert_eq!(server.ask("SET key 3"), "OK");
    fs::remove_file(folder.path("dump.rdb")).unwrap();
    fs::create_dir_all(folder.path("dump.rdb/full")).unwrap();
    server.ask_closing("SHUTDOWN SAVE FORCE");
    assert_eq!(server.ended(), Some(0));
    assert!(in_log(&folder, "The data was not saved"));
}

/// What is due while the log is repeated may have been prolonged further on in it.
#[test]
fn a_slow_start_deletes_nothing_that_the_log_prolongs() {
    let folder = Folder::new("prolonged");
    // A slow disk must not let the time pass.
    let server = logging(&folder, &["--appendfsync", "no"]);
    let mut client = server.connect();
    for key in 0..400 {
        assert_eq!(client.ask(format!("SET {key} 1 PX 4000")), "OK");
    }
    client.ask("BGREWRITEAOF");
    until("it is rewritten", || client.field("aof_rewrites") == "1");
    until("it is at rest", || client.field("aof_rewrite_in_progress") == "0");
    for key in 0..400 {
        assert_eq!(client.ask(format!("PEXPIRE {key} 3600000")), 1);
    }
    assert_eq!(client.ask("CONFIG SET appendfsync always"), "OK");
    assert_eq!(client.ask("PERSIST 0"), "1", "all of it is on disk");
    drop(server);
    // All of them are due before the last is there.
    let server = logging(&folder, &["--key-load-delay", "15000"]);
    assert_eq!(server.ask("DBSIZE"), 400);
}

/// What stood in the way of a copy went after the transaction had put it there.
#[test]
fn a_transaction_over_two_databases_is_repeated_in_order() {
    let folder = Folder::new("two-databases");
    let mut server = logging(&folder, &[]);
    let mut client = server.connect();
    for line in ["SET a 1", "MULTI", "SELECT 1", "SET b x PXAT 1", "SELECT 0", "COPY a b DB 1"] {
        client.ask(line);
    }
    assert_eq!(client.ask("EXEC"), ["OK", "OK", "OK", "1"]);
    server.signal("-TERM").unwrap();
    assert_eq!(server.ended(), Some(0));
    let again = logging(&folder, &[]);
    let mut client = again.connect();
    client.ask("SELECT 1");
    assert_eq!(client.ask("GET b"), "1");
}

/// Copies for replicas may take both snapshots that there can be.
#[test]
fn a_rewrite_that_cannot_begin_waits_quietly() {
    let folder = Folder::new("no-lane");
    let options = ["--auto-aof-rewrite-min-size", "100kb", "--repl-diskless-sync-delay", "0"];
    let server = logging(&folder, &options);
    let mut client = server.connect();
    assert_eq!(client.ask("MSET a 1 b 2"), "OK");
    // Ten minutes a key.
    assert_eq!(client.ask("CONFIG SET rdb-key-save-delay 600000000"), "OK");
    // One through a file, one without.
    let replicas = ["capa psync2", "capa eof"].map(|capable| {
        let mut replica = server.connect();
        assert_eq!(replica.ask(format!("REPLCONF {capable}")), "OK");
        replica.send("PSYNC ? -1");
        replica
    });
    until("both are copied to", || {
        let log = larder_testing::read_log(folder.path("log"));
        log.matches("Background RDB transfer started").count() == 2
    });
    assert_eq!(client.ask("CONFIG SET rdb-key-save-delay 0"), "OK");
    for number in 0..5 {
        assert_eq!(client.ask(format!("SET key:{number} {}", "x".repeat(50_000))), "OK");
    }
    until("it has grown", || client.field("aof_current_size").parse::<u64>().unwrap() > 200_000);
    std::thread::sleep(Duration::from_millis(300));
    assert!(!in_log(&folder, "Starting automatic rewriting"));
    drop(replicas);
    until("it is rewritten", || client.field("aof_rewrites") != "0");
}

/// Files that are being written belong to the thread that writes them.
#[test]
fn an_append_only_file_that_is_refused_leaves_the_folder_as_it_was() {
    let folder = Folder::new("refused-log");
    let server = larder().dir(&folder).start();
    let file = "appendonlydir/temp-rewriteaof-bg-1.aof";
    fs::create_dir_all(folder.path("appendonlydir")).unwrap();
    fs::write(folder.path(file), "being written").unwrap();
    let taken = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = taken.local_addr().unwrap().port();
    let told = server.ask_error(format!("CONFIG SET appendonly yes port {port}"));
    assert!(told.contains("Unable to listen on this port"), "{told}");
    assert!(folder.path(file).exists());
    let mut client = server.connect();
    assert_eq!(client.ask("CONFIG GET appendonly"), ["appendonly", "no"]);
    assert_eq!(client.field("aof_enabled"), "0");
}

/// What is on disk counts only once a start would find it.
#[test]
fn who_waits_for_the_disk_waits_for_the_first_base() {
    let folder = Folder::new("no-base");
    let server = larder().dir(&folder).option("appendfsync", "always").start();
    let mut client = server.connect();
    assert_eq!(client.ask("MSET a 1 b 2 c 3"), "OK");
    // Two seconds in all.
    assert_eq!(client.ask("CONFIG SET rdb-key-save-delay 100000"), "OK");
    assert_eq!(client.ask("CONFIG SET appendonly yes"), "OK");
    until("it begins", || in_log(&folder, "Background append only file rewriting started"));
    assert_eq!(client.ask("SET key 1"), "OK");
    assert_eq!(client.ask("WAITAOF 1 0 0"), ["1", "0"]);
    assert_eq!(client.field("aof_rewrites"), "1");
}

#[test]
fn what_the_log_has_yet_to_take_is_told() {
    let folder = Folder::new("untaken");
    let server = logging(&folder, &[]);
    let mut client = server.connect();
    until("there is some", || {
        client.pipeline(["SET key value", "MEMORY STATS"])[1]["aof.buffer"].integer() > 0
    });
}

#[test]
fn what_a_save_costs_is_told() {
    let folder = Folder::new("aside");
    let server = logging(&folder, &["--appendonly", "no", "--rdb-key-save-delay", "10000"]);
    let mut client = server.connect();
    let write = |client: &mut Client| {
        for number in 0..40 {
            assert_eq!(client.ask(format!("SETRANGE key:{number} 1000 x")), 1001);
        }
    };
    write(&mut client);
    assert_eq!(client.ask("BGSAVE"), "Background saving started");
    write(&mut client);
    until("it is seen", || client.field("current_cow_peak") != "0");
    until("it is told", || client.field("rdb_last_cow_size") != "0");
    assert_eq!(client.field("current_cow_peak"), "0");
}
