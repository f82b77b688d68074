//! Replicas of the real program: those who wait share a copy, those who ask are shown out, and what clients write into
//! one goes when it is due.

use std::fs;
use std::io::{BufRead, Read, Write};
use std::net::TcpListener;
use std::time::{Duration, Instant};

use larder_testing::{Client, Folder, Probe, Server, free_port, probe, until};

use crate::harness::{PROGRAM, in_log, larder, launch_exactly, until_backlog_below};

fn asking(server: &Server) -> Client {
    let mut client = server.connect();
    assert_eq!(client.ask("REPLCONF capa eof capa psync2"), "OK");
    client.send("PSYNC ? -1");
    client
}

/// The first line that is no sign of life.
fn line(client: &mut Client) -> String {
    loop {
        let line = client.try_read_line().unwrap();
        if !line.is_empty() {
            return line;
        }
    }
}

#[test]
fn those_who_wait_for_a_copy_share_it() {
    let folder = Folder::new("shared-copy");
    let options = ["--repl-diskless-sync-delay", "3600", "--repl-diskless-sync-max-replicas", "2"];
    let server = larder().dir(&folder).args(&options).start();
    assert_eq!(server.ask("SET key 1"), "OK");
    let waits = || server.ask("INFO replication").contains("slave0:");
    let mut one = asking(&server);
    until("it waits", || server.ask("INFO replication").contains("state=wait_bgsave"));
    std::thread::sleep(Duration::from_millis(300));
    assert!(waits() && server.ask("INFO stats").contains("sync_full:0"));
    let mut two = asking(&server);
    let (first, second) = (line(&mut one), line(&mut two));
    assert!(first.starts_with("+FULLRESYNC"), "{first}");
    assert_eq!(first, second);
    until("it is told", || in_log(&folder, "for 2 replicas"));
}

/// What FLUSHALL saves is the data after it: who never heard of it must not go on from there.
#[test]
fn a_flush_reaches_replicas_after_a_crash() {
    let folder = Folder::new("flush-and-crash");
    let options = ["--save", "3600 100000", "--repl-diskless-sync-delay", "0"];
    let server = larder().dir(&folder).args(&options).start();
    assert_eq!(server.ask("SET key 1"), "OK");
    let head = line(&mut asking(&server));
    let [_, history, offset] = head.split_whitespace().collect::<Vec<_>>()[..] else {
        panic!("{head}")
    };
    let next = offset.parse::<u64>().unwrap() + 1;
    assert_eq!(server.ask("FLUSHALL"), "OK");
    drop(server);
    let server = larder().dir(&folder).args(&options).start();
    let mut replica = server.connect();
    assert_eq!(replica.ask("REPLCONF capa eof capa psync2"), "OK");
    replica.send(format!("PSYNC {history} {next}"));
    let answer = line(&mut replica);
    assert!(answer.starts_with("+FULLRESYNC"), "{answer}");
    // Within a transaction it is saved when that is over.
    let mut client = server.connect();
    for queued in ["MULTI", "FLUSHALL", "SET key 2"] {
        client.ask(queued);
    }
    assert_eq!(client.ask("EXEC"), ["OK", "OK"]);
    let saved = "rdb_changes_since_last_save:0\r";
    until("it is saved", || client.ask("INFO persistence").contains(saved));
}

#[test]
fn a_replica_that_is_killed_right_after_an_aof_rewrite_resumes() {
    let folders = ["rewrite-kill-primary", "rewrite-kill-replica"].map(Folder::new);
    let quiet = ["--repl-diskless-sync-delay", "0", "--repl-ping-replica-period", "3600"];
    let primary = larder().dir(&folders[0]).args(&quiet).start();
    assert_eq!(primary.ask("SET key 1"), "OK");
    let follow = format!("127.0.0.1 {}", primary.port);
    let start = || {
        let replica = larder()
            .dir(&folders[1])
            .args(&["--replicaof", &follow, "--appendonly", "yes"])
            .start();
        until("it follows", || replica.ask("INFO replication").contains("master_link_status:up"));
        replica
    };
    let kill_after_rewrite = |replica: Server| {
        let is_over = || replica.ask("INFO persistence").contains("aof_rewrite_in_progress:0");
        until("the rewrite ends", is_over);
    };
    // The first rewrite follows the full sync.
    kill_after_rewrite(start());
    let replica = start();
    assert!(replica.ask("BGREWRITEAOF").contains("rewriting"));
    kill_after_rewrite(replica);
    assert_eq!(start().ask("GET key"), "1");
    let stats = primary.ask("INFO stats").text();
    assert!(stats.contains("sync_full:1\r") && stats.contains("sync_partial_ok:2\r"), "{stats}");
}

#[test]
fn a_replica_that_asks_is_shown_out() {
    let folder = Folder::new("asking-replica");
    let server = larder().dir(&folder).option("repl-diskless-sync-delay", "3600").start();
    let mut replica = asking(&server);
    replica.send_bytes(b"*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n");
    until("it is told", || in_log(&folder, "Replica generated a reply to command 'get'"));
    until("it goes", || server.ask("INFO replication").contains("connected_slaves:0"));
    let mut unknown = asking(&server);
    unknown.send_bytes(b"*1\r\n$6\r\nNOSUCH\r\n");
    until("it is told", || in_log(&folder, "Replica generated a reply to command '<unset>'"));
    until("it goes", || server.ask("INFO replication").contains("connected_slaves:0"));
    let wrong = "asks for synchronization but with a wrong offset";
    assert_eq!(server.ask_error("PSYNC ? ? ?"), "ERR syntax error");
    assert!(!in_log(&folder, wrong));
    assert_eq!(server.ask_error("PSYNC ? none"), "ERR value is not an integer or out of range");
    assert!(in_log(&folder, wrong));
}

#[test]
#[ignore = "needs several servers"]
fn what_clients_write_into_a_replica_goes_when_it_is_due() {
    let (folder, other) = (Folder::new("of-replica"), Folder::new("of-replica-primary"));
    let primary = larder().dir(&other).start();
    let replicaof = format!("127.0.0.1 {}", primary.port);
    let replica = larder()
        .dir(&folder)
        .args(&["--replicaof", &replicaof, "--replica-read-only", "no"])
        .start();
    until("it follows", || replica.ask("INFO replication").contains("master_link_status:up"));
    assert_eq!(primary.ask("SET theirs 1"), "OK");
    until("it came", || replica.ask_any("DBSIZE") == 1);
    let mut client = replica.connect();
    assert_eq!(client.ask("SET own 1 PX 2000"), "OK");
    assert_eq!(client.ask("SET longer 1 PX 2000"), "OK");
    assert_eq!(client.ask("PEXPIRE longer 3600000"), 1);
    client.ask("MULTI");
    client.ask("SET within 1");
    client.ask("PEXPIRE within 2000");
    assert_eq!(client.ask("EXEC"), ["OK", "1"]);
    assert_eq!(client.ask("DBSIZE"), 4);
    assert!(client.ask("INFO stats").contains("slave_expires_tracked_keys:3\r\n"));
    until("two go", || client.ask_any("DBSIZE") == 2);
    assert_eq!(client.ask("EXISTS theirs longer"), 2);
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(client.ask("DBSIZE"), 2);
}

/// A replica that takes writes, and its primary, which leaves what is due where it is.
fn writable_replica(folders: &[Folder; 2]) -> (Server, Server) {
    let primary = larder().dir(&folders[1]).option("enable-debug-command", "yes").start();
    assert_eq!(primary.ask("DEBUG SET-ACTIVE-EXPIRE 0"), "OK");
    let replica =
        larder().dir(&folders[0]).option("replica-read-only", "no").start_replica_of(&primary);
    (replica, primary)
}

#[test]
#[ignore = "needs several servers"]
fn debug_deletes_no_due_key_behind_the_back_of_a_replica() {
    let folders = [Folder::new("debugged-replica"), Folder::new("debugged-primary")];
    let (replica, primary) = writable_replica(&folders);
    let mut client = primary.connect();
    for (key, subcommand) in [("a", "DIGEST-VALUE"), ("b", "LISTPACK")] {
        assert_eq!(client.ask(format!("HSET {key} old 1")), 1);
        assert_eq!(client.ask(format!("PEXPIRE {key} 20")), 1);
        std::thread::sleep(Duration::from_millis(40));
        let reply = client.ask_any(format!("DEBUG {subcommand} {key}"));
        assert!(reply.as_error().is_none_or(|error| error == "ERR no such key"), "{reply}");
        assert_eq!(client.ask(format!("HSET {key} new 1")), 1);
        until("the replica has it", || replica.ask_any(format!("HKEYS {key}")) == "new");
    }
}

#[test]
fn what_a_primary_sends_counts_as_commands_and_bytes() {
    let folders = [Folder::new("busy-replica"), Folder::new("busy-primary")];
    let (replica, primary) = writable_replica(&folders);
    let (mut writer, mut reader) = (primary.connect(), replica.connect());
    let request = format!("SET key {}", "x".repeat(1000));
    until("it counts", || {
        (0..50).for_each(|_| assert_eq!(writer.ask(&request), "OK"));
        let text = reader.ask("INFO stats").text();
        let figure = |name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            line.unwrap().parse::<f64>().unwrap()
        };
        assert!(figure("total_net_input_bytes") > figure("total_net_repl_input_bytes"));
        // The questions alone are a hundred a second at most.
        figure("instantaneous_ops_per_sec") > 150.0
            && figure("instantaneous_input_repl_kbps") > 100.0
            && figure("instantaneous_input_kbps") > figure("instantaneous_input_repl_kbps")
    });
}

/// What is due is hidden in a replica until its primary says that it goes; a write must not bring its deadline back.
#[test]
#[ignore = "needs several servers"]
fn a_write_into_a_replica_begins_where_what_is_due_ends() {
    let folders = ["of-writer", "of-writer-primary"].map(Folder::new);
    let (replica, primary) = writable_replica(&folders);
    assert_eq!(primary.ask("SET one 5 PX 20"), "OK");
    assert_eq!(primary.ask("SET two 5 PX 20"), "OK");
    until("they came and are due", || {
        replica.ask_any("DBSIZE") == 2 && replica.ask_any("EXISTS one two") == 0
    });
    let mut client = replica.connect();
    assert_eq!(client.ask("INCR one"), 1);
    assert_eq!(client.ask("TTL one"), -1);
    assert_eq!(client.ask("MULTI"), "OK");
    client.ask("EXISTS two");
    client.ask("INCR two");
    assert_eq!(client.ask("EXEC"), ["0", "1"]);
    assert_eq!(client.ask("TTL two"), -1);
}

/// A client that is served after a wait writes as any other: beside a hidden key there would be a second one of its name.
#[test]
#[ignore = "needs several servers"]
fn a_late_move_into_a_replica_begins_where_what_is_due_ends() {
    let folders = ["of-waiter", "of-waiter-primary"].map(Folder::new);
    let (replica, primary) = writable_replica(&folders);
    assert_eq!(primary.ask("RPUSH to old"), 1);
    assert_eq!(primary.ask("PEXPIRE to 20"), 1);
    until("it came and is due", || {
        replica.ask_any("DBSIZE") == 1 && replica.ask_any("EXISTS to") == 0
    });
    let mut waiting = replica.connect();
    waiting.send("BLMOVE from to LEFT RIGHT 0");
    until("it waits", || replica.ask("INFO clients").contains("blocked_clients:1"));
    assert_eq!(replica.ask("RPUSH from new"), 1);
    waiting.read();
    assert_eq!(replica.ask("LRANGE to 0 -1"), "new");
    assert_eq!(replica.ask("DBSIZE"), 1);
}

/// A pause is to keep the data still, whichever client writes.
#[test]
#[ignore = "needs several servers"]
fn a_paused_replica_holds_its_primarys_writes_back() {
    let folders = ["pause-primary", "pause-replica"].map(Folder::new);
    let primary = larder().dir(&folders[0]).start();
    let follow = format!("127.0.0.1 {}", primary.port);
    let replica = larder().dir(&folders[1]).args(&["--replicaof", &follow]).start();
    assert_eq!(primary.ask("SET key 1"), "OK");
    until("the replica has it", || replica.ask_any("GET key") == "1");
    assert_eq!(replica.ask("CLIENT PAUSE 100000 WRITE"), "OK");
    let mut writer = primary.connect();
    assert_eq!(writer.ask("SET key 2"), "OK");
    assert_eq!(writer.ask("WAIT 1 300"), 0);
    assert_eq!(replica.ask("GET key"), "1");
    assert_eq!(replica.ask("CLIENT UNPAUSE"), "OK");
    until("it follows again", || replica.ask_any("GET key") == "2");
}

/// `redis-cli --replica` shows the stream, and asks for a copy without data before it.
#[test]
fn who_wants_the_stream_alone_gets_no_data() {
    let server = larder().option("rdbcompression", "no").start();
    assert_eq!(server.ask(format!("SET key {}", "x".repeat(50_000))), "OK");
    let mut client = server.connect();
    assert_eq!(client.ask("REPLCONF capa eof"), "OK");
    assert_eq!(client.ask("REPLCONF rdb-filter-only \"\""), "OK");
    client.send("SYNC");
    let head = line(&mut client);
    let mark = head.strip_prefix("$EOF:").unwrap().trim_end();
    let mut copy = Vec::new();
    while !copy.ends_with(mark.as_bytes()) {
        let mut byte = [0];
        client.read_exact(&mut byte).unwrap();
        copy.extend(byte);
    }
    assert!(copy.starts_with(b"REDIS") && copy.len() < 1000, "{} bytes", copy.len());
    assert_eq!(server.ask("SET later 1"), "OK");
    while line(&mut client).trim_end() != "later" {}
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_shows_what_its_primary_sends() {
    let (folder, other) = (Folder::new("shown-stream"), Folder::new("shown-stream-primary"));
    let primary = larder().dir(&other).start();
    let replicaof = format!("127.0.0.1 {}", primary.port);
    let replica = larder().dir(&folder).args(&["--replicaof", &replicaof]).start();
    until("it follows", || replica.ask("INFO replication").contains("master_link_status:up"));
    let mut watcher = replica.connect();
    assert_eq!(watcher.ask("MONITOR"), "OK");
    assert_eq!(primary.ask("SET key text"), "OK");
    let shown = format!("[0 127.0.0.1:{}] \"SET\" \"key\" \"text\"", primary.port);
    while !line(&mut watcher).contains(&shown) {}
}

#[test]
#[ignore = "needs several servers"]
fn a_pop_of_more_members_than_a_request_may_name_reaches_replicas_and_the_log() {
    let (folder, other) = (Folder::new("long-repeat"), Folder::new("long-repeat-replica"));
    let options = ["--appendonly", "yes"];
    let mut server = larder().dir(&folder).args(&options).start();
    let replica = larder().dir(&other).start();
    assert_eq!(replica.ask(format!("REPLICAOF 127.0.0.1 {}", server.port)), "OK");
    let mut client = server.connect();
    for part in 0..10 {
        let mut request = String::from("*105002\r\n$4\r\nSADD\r\n$1\r\ns\r\n");
        for number in part * 105_000..(part + 1) * 105_000 {
            request.push_str(&format!("$7\r\n{number:07}\r\n"));
        }
        client.send_bytes(&request);
        client.read();
    }
    // The answer is too long to be read.
    client.send_bytes(b"CLIENT REPLY OFF\r\nSPOP s 1049000\r\n");
    client.ask("CLIENT REPLY ON");
    until("the replica has heard of it", || replica.ask_any("SCARD s") == 1000);
    server.signal("-TERM").unwrap();
    assert_eq!(server.ended(), Some(0));
    assert_eq!(larder().dir(&folder).args(&options).start().ask("SCARD s"), 1000);
}

/// Lets a server follow this test, which hands it what it has saved as a copy at this offset, and is silent from then
/// on. Returns the link.
fn led(server: &Server, folder: &Folder, offset: u64) -> Client {
    let copy = fs::read(folder.path("dump.rdb")).unwrap();
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    assert_eq!(server.ask(format!("REPLICAOF 127.0.0.1 {port}")), "OK");
    send_copy(&listener, &copy, offset)
}

/// Accepts a replica, and gives it this copy.
fn send_copy(listener: &TcpListener, copy: &[u8], offset: u64) -> Client {
    let mut link = Client::over(listener.accept().unwrap().0).unwrap();
    loop {
        let word = line(&mut link);
        match word.trim_end() {
            "PING" | "REPLCONF" => link.send_bytes(b"+OK\r\n"),
            "PSYNC" => break,
            _ => {}
        }
    }
    let head = format!("+FULLRESYNC {} {offset}\r\n${}\r\n", "a".repeat(40), copy.len());
    link.send_bytes([head.as_bytes(), copy].concat());
    link
}

#[test]
fn a_replica_shows_no_write_behind_one_that_failed_and_recovers_by_a_full_sync() {
    let server = larder().option("workers", 4).start();
    server.connect().pipeline(["SET text 1", "SAVE"]);
    let copy = fs::read(server.path("dump.rdb")).unwrap();
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    server.ask(format!("REPLICAOF 127.0.0.1 {}", listener.local_addr().unwrap().port()));
    let mut link = send_copy(&listener, &copy, 0);
    let sets = |name| (0..600).map(move |it| format!("SET {name}:{it} 1"));
    link.send_all(sets("before").chain(["LPUSH text 1".to_owned()]).chain(sets("behind")));
    until("the replica asks again", || server.log().contains("lpush"));
    for key in 0..20 {
        let reply = server.ask_any(format!("GET behind:{key}"));
        assert!(reply.is_nil() || reply.is_error("MASTERDOWN"), "{reply:?}");
    }
    let _link = send_copy(&listener, &copy, 1_000_000);
    until("it serves the copy", || server.ask_any("DBSIZE") == 1);
}

/// A primary gives up whom it does not hear, and a load may take longer than that.
#[test]
fn a_replica_that_loads_gives_signs_of_life() {
    let folder = Folder::new("long-load");
    // Ten minutes a key.
    let server = larder().dir(&folder).option("key-load-delay", "600000000").start();
    assert_eq!(server.ask("SET key 1"), "OK");
    assert_eq!(server.ask("SAVE"), "OK");
    let mut link = led(&server, &folder, 0);
    let mut line = String::new();
    while line != "\n" {
        line.clear();
        assert_ne!(link.read_line(&mut line).unwrap(), 0);
    }
}

/// Ten minutes a key: sentinels and clients must not take it for a primary meanwhile.
#[test]
fn a_replica_is_one_while_it_loads() {
    let folder = Folder::new("loading-replica");
    let server = larder().dir(&folder).start();
    assert_eq!(server.ask("SET key 1"), "OK");
    assert_eq!(server.ask("SAVE"), "OK");
    drop(server);
    let (port, place) = (free_port(), folder.0.display().to_string());
    let text = port.to_string();
    let options = ["--replicaof", "127.0.0.1 1", "--key-load-delay", "600000000"];
    let args = [&["--port", &text, "--dir", &place][..], &options].concat();
    let server = launch_exactly(PROGRAM, &args, port);
    until("it loads", || probe(server.port) == Probe::Loading);
    assert_eq!(server.ask("ROLE").texts()[..2], ["slave", "127.0.0.1"]);
    assert!(server.ask("INFO replication").contains("role:slave\r\n"));
}

/// All who share its copy wait for it, whatever it says.
#[test]
fn who_does_not_read_its_copy_goes() {
    let folder = Folder::new("unread-copy");
    let server =
        larder().dir(&folder).args(&["--repl-timeout", "1", "--rdbcompression", "no"]).start();
    assert_eq!(server.ask("SETRANGE key 30000000 x"), 30_000_001);
    let mut replica = asking(&server);
    until("it goes", || {
        // An error is one of a connection that was ended.
        let _ = replica.write_all(b"\n");
        in_log(&folder, "Disconnecting timedout replica (full sync)")
    });
}

/// Loaded as it comes, it would begin with its first byte.
#[test]
fn an_empty_copy_ends_the_link() {
    let folder = Folder::new("empty-copy");
    let server = larder().dir(&folder).option("repl-diskless-load", "swapdb").start();
    folder.file("dump.rdb", "");
    let _link = led(&server, &folder, 0);
    until("it is told", || in_log(&folder, "is empty"));
}

/// A replica that follows anew is far from where its log was.
#[test]
#[ignore = "measures time"]
fn timed_a_log_that_begins_anew_far_on_holds_nobody_back() {
    let folder = Folder::new("log-far-on");
    let server = larder().dir(&folder).option("appendonly", "yes").start();
    assert_eq!(server.ask("MSET key 1 other 2"), "OK");
    assert_eq!(server.ask("SAVE"), "OK");
    let look = || {
        until("it has the copy", || server.ask("ROLE")[3] == "connected");
        let (mut client, begun) = (server.connect(), Instant::now());
        for _ in 0..100 {
            assert_eq!(client.ask("GET key"), "1");
        }
        // A client that is held back waits for a tenth of a second each time.
        assert!(begun.elapsed() < Duration::from_secs(10));
    };
    // The new log's first base is not there for ten minutes.
    assert_eq!(server.ask("CONFIG SET rdb-key-save-delay 600000000"), "OK");
    let _link = led(&server, &folder, 5_000_000_000);
    until("its AOF restarts", || in_log(&folder, "The journal has restarted"));
    look();
    // Nor where it cannot begin.
    // The server may be putting a file there at this moment.
    until("its folder is gone", || fs::remove_dir_all(folder.path("appendonlydir")).is_ok());
    folder.file("appendonlydir", "");
    let _link = led(&server, &folder, 10_000_000_000);
    until("it is told", || in_log(&folder, "The append-only file cannot be begun"));
    look();
}

/// It was silent while its copy was written, for longer than `repl-timeout`.
#[test]
fn silence_counts_from_the_end_of_a_copy_on() {
    let folder = Folder::new("silent-while-copied");
    let server = larder()
        .dir(&folder)
        .args(&["--repl-timeout", "2", "--rdb-key-save-delay", "150000"])
        .start();
    assert_eq!(server.ask("MSET a 1 b 2 c 3 d 4"), "OK");
    let mut replica = server.connect();
    assert_eq!(replica.ask("REPLCONF capa psync2"), "OK");
    replica.send("PSYNC ? -1");
    std::io::copy(&mut replica, &mut std::io::sink()).unwrap();
    let log = larder_testing::read_log(folder.path("log"));
    // By the server's clock, in milliseconds of the day.
    let [has, goes] =
        ["Synchronization with replica", "Disconnecting timedout replica"].map(|of| {
            let line = log.lines().find(|line| line.contains(of)).unwrap();
            let time = line.split(' ').nth(4).unwrap();
            let parts = time.split([':', '.']).map(|part| part.parse::<u64>().unwrap());
            parts.zip([3_600_000, 60_000, 1000, 1]).map(|(part, worth)| part * worth).sum::<u64>()
        });
    assert!((goes + 86_400_000 - has) % 86_400_000 >= 2000, "{log}");
}

/// It has all that there is: what comes are signs of life and the question how far it is.
#[test]
fn a_paused_replica_can_take_over() {
    let folders = ["paused-old", "paused-new"].map(Folder::new);
    let primary = larder().dir(&folders[0]).start();
    let follow = format!("127.0.0.1 {}", primary.port);
    let replica = larder().dir(&folders[1]).args(&["--replicaof", &follow]).start();
    assert_eq!(primary.ask("SET key 1"), "OK");
    until("the replica has it", || replica.ask_any("GET key") == "1");
    assert_eq!(replica.ask("CLIENT PAUSE 1000000 WRITE"), "OK");
    // There is no second replica: the first is asked how far it is.
    assert_eq!(primary.ask("WAIT 2 500"), 1);
    assert_eq!(primary.ask("FAILOVER"), "OK");
    until("it takes over", || replica.ask("ROLE")[0] == "master");
}

/// It reads no more than it may hold, and knows that the silence is its own.
#[test]
fn a_paused_replica_keeps_its_link() {
    let folder = Folder::new("paused-link");
    let server = larder().dir(&folder).option("client-query-buffer-limit", "1mb").start();
    assert_eq!(server.ask("SAVE"), "OK");
    let mut link = led(&server, &folder, 0);
    until("it follows", || server.ask("ROLE")[3] == "connected");
    assert_eq!(server.ask("CLIENT PAUSE 1000000 WRITE"), "OK");
    let size = 20 << 20;
    let head = format!("*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n${size}\r\n");
    // Building it may take longer than the timeout below.
    let text = [head.as_bytes(), &vec![b'x'; size], b"\r\n"].concat();
    std::thread::scope(|scope| {
        scope.spawn(|| link.send_bytes(&text));
        assert_eq!(server.ask("CONFIG SET repl-timeout 1"), "OK");
        std::thread::sleep(Duration::from_millis(1300));
        assert_eq!(server.ask("CLIENT UNPAUSE"), "OK");
    });
    until("it follows again", || server.ask_any("STRLEN key") == size.to_string());
}

/// Lets a replica be away while something changes, for longer than the backlog lasts, and come back.
fn change_without(replica: &Server, primary: &Server, line: &str) {
    assert_eq!(replica.ask("REPLICAOF 127.0.0.1 1"), "OK");
    until("it is away", || primary.ask("INFO replication").contains("connected_slaves:0"));
    let piece = "x".repeat(20_000);
    for _ in 0..20 {
        assert_eq!(primary.ask(format!("SET long {piece}")), "OK");
    }
    assert_eq!(primary.ask(line), "OK");
    until_backlog_below(primary, 20 * piece.len());
    assert_eq!(replica.ask(format!("REPLICAOF 127.0.0.1 {}", primary.port)), "OK");
    until("it is back", || replica.ask("INFO replication").contains("master_link_status:up"));
}

/// Two servers of which the first follows the second, both with a few keys and a short backlog.
fn pair(folders: &[Folder; 2]) -> [Server; 2] {
    let options = ["--repl-backlog-size", "16kb", "--repl-diskless-sync-delay", "0"];
    let servers = [0, 1].map(|at| larder().dir(&folders[at]).args(&options).start());
    let [replica, primary] = &servers;
    assert_eq!(primary.ask("MSET a 1 b 2 c 3 d 4 e 5 f 6 g 7 h 8"), "OK");
    assert_eq!(replica.ask(format!("REPLICAOF 127.0.0.1 {}", primary.port)), "OK");
    until("it has the data", || replica.ask_any("GET a") == "1");
    servers
}

#[test]
#[ignore = "needs several servers"]
fn who_watches_or_caches_hears_of_what_changed_while_a_replica_was_away() {
    let folders = ["changes-replica", "changes-primary"].map(Folder::new);
    let [replica, primary] = pair(&folders);
    let (mut watcher, mut cache) = (replica.connect(), replica.connect());
    assert_eq!(watcher.ask("WATCH a"), "OK");
    cache.ask("HELLO 3");
    assert_eq!(cache.ask("CLIENT TRACKING ON"), "OK");
    assert_eq!(cache.ask("GET a"), "1");
    change_without(&replica, &primary, "SET a 5");
    assert!(primary.ask("INFO stats").contains("sync_changes_ok:1\r\n"));
    assert_eq!(watcher.ask("MULTI"), "OK");
    watcher.ask("PING");
    assert_eq!(watcher.ask("EXEC"), "nil");
    while line(&mut cache).trim_end() != "invalidate" {}
    // Nothing is noted any more.
    assert_eq!(primary.ask("CONFIG SET repl-changed-keys 0"), "OK");
    change_without(&replica, &primary, "SET a 6");
    assert_eq!(replica.ask("GET a"), "6");
    assert!(primary.ask("INFO stats").contains("sync_changes_ok:1\r\n"));
}

#[test]
fn a_new_primary_knows_what_changed_since_its_replicas_came_over() {
    let folders = ["changes-new", "changes-old"].map(Folder::new);
    let [new, old] = pair(&folders);
    assert_eq!(new.ask("REPLICAOF NO ONE"), "OK");
    assert_eq!(old.ask(format!("REPLICAOF 127.0.0.1 {}", new.port)), "OK");
    until("it follows", || old.ask("INFO replication").contains("master_link_status:up"));
    change_without(&old, &new, "SET a 5");
    assert_eq!(old.ask("GET a"), "5");
    let stats = new.ask("INFO stats").text();
    assert!(
        stats.contains("sync_full:0\r\n") && stats.contains("sync_changes_ok:1\r\n"),
        "{stats}"
    );
}

#[test]
#[ignore = "needs several servers"]
fn who_waits_at_a_replica_is_served_by_its_primary() {
    let folders = ["fed-waiter", "fed-waiter-primary"].map(Folder::new);
    let (replica, primary) = writable_replica(&folders);
    let mut waiting = replica.connect();
    waiting.send("BLPOP list 0");
    until("it waits", || replica.ask("INFO clients").contains("blocked_clients:1"));
    assert_eq!(primary.ask("RPUSH list one"), 1);
    assert_eq!(waiting.read(), ["list", "one"]);
}

/// A replica that loads says so from time to time.
#[test]
fn who_is_silent_after_its_copy_goes() {
    let folder = Folder::new("silent-after-copy");
    let options = ["--repl-timeout", "1", "--repl-diskless-sync-delay", "0"];
    let server = larder().dir(&folder).args(&options).start();
    let mut replica = asking(&server);
    std::io::copy(&mut replica, &mut std::io::sink()).unwrap();
    until("it is logged", || in_log(&folder, "Disconnecting timedout replica (full sync)"));
}

/// As Valkey 8 does for who said so.
#[test]
#[ignore = "needs several servers"]
fn who_follows_redirections_is_sent_to_the_primary() {
    let folders = [Folder::new("sent-from"), Folder::new("sent-to")];
    let primary = larder().dir(&folders[0]).start();
    let follow = format!("127.0.0.1 {}", primary.port);
    let replica = larder().dir(&folders[1]).args(&["--replicaof", &follow]).start();
    let (mut client, mut other) = (replica.connect(), replica.connect());
    assert!(client.ask_error("READONLY").contains("cluster support disabled"));
    assert_eq!(client.ask("CLIENT CAPA redirect"), "OK");
    let redirect = format!("REDIRECT 127.0.0.1:{}", primary.port);
    assert_eq!(primary.ask("SET key 0"), "OK");
    until("it follows", || other.ask_any("GET key") == "0");
    for writable in ["no", "yes"] {
        other.ask(format!("CONFIG SET replica-read-only {writable}"));
        assert_eq!([client.ask_any("GET key"), client.ask_any("SET key 1")], [&redirect[..]; 2]);
    }
    assert_eq!(client.ask("READONLY"), "OK");
    assert_eq!(client.ask("GET key"), "0");
    assert_eq!([client.ask_any("SET key 1"), client.ask("PING")], [&redirect[..], "PONG"]);
    assert!(other.ask_error("SET key 1").starts_with("READONLY"));
    assert_eq!(replica.ask("REPLICAOF NO ONE"), "OK");
    assert_eq!(client.ask("SET key 1"), "OK");
}

/// Neither the append-only file nor the backlog nor the replica's input keeps what one command made grow.
#[test]
#[ignore = "needs several servers"]
fn a_huge_command_leaves_no_memory_behind() {
    const ROOM: u64 = 8 << 20;
    let folders = ["huge-primary", "huge-replica"].map(Folder::new);
    let servers =
        folders.each_ref().map(|folder| larder().dir(folder).option("appendonly", "yes").start());
    let [primary, replica] = &servers;
    assert_eq!(replica.ask(format!("REPLICAOF 127.0.0.1 {}", primary.port)), "OK");
    until("it follows", || replica.ask("INFO replication").contains("master_link_status:up"));
    let used = |server: &Server| -> u64 { server.figure("used_memory") };
    let before = [used(primary), used(replica)];
    let (text, element) = ("x".repeat(30 << 20), "y".repeat(20 << 10));
    let push = [&["RPUSH", "list"][..], &vec![element.as_str(); 1000]].concat();
    for words in [&["SET", "text", &text][..], &["DEL", "text"], &push, &["LPOP", "list", "1000"]] {
        primary.ask(words);
    }
    assert_eq!(primary.ask("SET last 1"), "OK");
    until("it has all", || replica.ask_any("GET last") == "1");
    for (server, before) in servers.iter().zip(before) {
        until("memory is as it was", || used(server) < before + ROOM);
    }
}

/// Redis 7.0 does not know such a command, and says nothing.
#[test]
fn the_log_warns_where_a_replica_may_lose_the_ttl_of_fields() {
    const WARNING: &str = "Hash fields have TTLs, which Redis before 7.4";
    let folder = Folder::new("field-ttl");
    let server = larder().dir(&folder).start();
    let mut replica = server.connect();
    assert_eq!(replica.ask("REPLCONF capa psync2"), "OK");
    replica.send("PSYNC ? -1");
    until("it follows", || server.ask("INFO replication").contains("state=online"));
    assert_eq!(server.ask("HSET h f v"), 1);
    assert!(!in_log(&folder, WARNING));
    assert_eq!(server.ask("HEXPIRE h 1000 FIELDS 1 f"), "1");
    until("it is told", || in_log(&folder, WARNING));
}
