//! Starts the real program with several workers and sends it scripts from several connections: they are atomic beside each other,
//! and a slow one can be ended. It must never touch a server that it did not start.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test stops where it is surprised"
)]

use std::io::Write;
use std::time::{Duration, Instant};

mod harness;

use harness::{Client, Folder, Server};

const BUSY: &str =
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";

fn send(client: &mut Client, text: &str) {
    client.0.get_mut().write_all(text.as_bytes()).unwrap();
}

fn reply(client: &mut Client) -> String {
    let mut texts = Vec::new();
    client.reply(&mut texts);
    texts.join(" ")
}

/// Asks until the script is slow enough to be told of, on whichever worker it runs.
fn wait_for_busy(server: &Server) {
    harness::until("the server is busy", || server.ask("INFO")[0].starts_with("BUSY"));
}

#[test]
fn a_slow_script_can_be_ended_by_others() {
    for appends in ["no", "yes"] {
        is_ended_by_others(appends);
    }
}

fn is_ended_by_others(appends: &str) {
    let folder = Folder::new(&format!("slow-script-{appends}"));
    let options = ["--workers", "2", "--busy-reply-threshold", "50", "--appendonly", appends];
    let server = Server::in_folder(&folder, &options);
    assert_eq!(server.ask("SET key 1"), ["OK"]);
    let (mut running, mut waiting) = (server.connect(), server.connect());
    for (source, keys) in [
        // It keeps to its keys, or has the server to itself.
        ("while true do end", "0"),
        ("while true do pcall(function() while true do end end) end", "1 key"),
        ("redis.call('get', 'undeclared') while true do end", "0"),
    ] {
        send(&mut running, &format!("EVAL \"{source}\" {keys}\r\n"));
        wait_for_busy(&server);
        assert_eq!(waiting.ask("PING"), [BUSY]);
        assert_eq!(server.ask("FUNCTION KILL"), [BUSY]);
        assert_eq!(server.ask("SCRIPT KILL"), ["OK"]);
        assert!(reply(&mut running).starts_with("ERR Script killed by user with SCRIPT KILL..."));
        assert_eq!(waiting.ask("PING"), ["PONG"]);
    }
    assert_eq!(server.ask("SCRIPT KILL"), ["NOTBUSY No scripts in execution right now."]);
}

#[test]
fn a_script_that_has_written_is_ended_with_the_server_alone() {
    let folder = Folder::new("unkillable");
    let mut server = Server::in_folder(&folder, &["--busy-reply-threshold", "50"]);
    let mut running = server.connect();
    send(&mut running, "EVAL \"redis.call('set', KEYS[1], 1) while true do end\" 1 key\r\n");
    wait_for_busy(&server);
    assert!(server.ask("SCRIPT KILL")[0].starts_with("UNKILLABLE "));
    assert_eq!(server.ask("SHUTDOWN"), [BUSY]);
    send(&mut server.connect(), "SHUTDOWN NOSAVE\r\n");
    assert_eq!(server.ended(), Some(0));
}

#[test]
fn a_script_ends_by_itself_in_the_end() {
    let folder = Folder::new("script-limit");
    let options = ["--busy-reply-threshold", "20", "--script-time-limit", "100"];
    let server = Server::in_folder(&folder, &options);
    let begun = Instant::now();
    assert!(
        server.ask("EVAL \"while true do end\" 0")[0].starts_with("ERR Script ran for too long")
    );
    assert!(begun.elapsed() >= Duration::from_millis(100));
}

/// While a script holds a slot for long, whoever needs that waits, and others of the same worker are served.
#[test]
fn others_wait_only_for_the_slots_of_a_script() {
    let folder = Folder::new("slots-of-scripts");
    let options = [
        ["--workers", "2"],
        ["--spread-connections", "yes"],
        ["--busy-reply-threshold", "100"],
        ["--script-time-limit", "200"],
    ];
    let server = Server::in_folder(&folder, &options.concat());
    let mut clients: Vec<Client> = (0..8).map(|_| server.connect()).collect();
    let mut running = clients.remove(0);
    // Ten times the limit, since it has written.
    send(&mut running, "EVAL \"redis.call('set', KEYS[1], 1) while true do end\" 1 held\r\n");
    wait_for_busy(&server);
    clients.iter_mut().for_each(|client| send(client, "APPEND held x\r\n"));
    std::thread::sleep(Duration::from_millis(20));
    let mut served = 0;
    for _ in 0..8 {
        // Those of the worker that runs the script are told to wait.
        served += usize::from(server.ask("SET free 1") == ["OK"]);
    }
    assert!(served > 0, "nobody was served beside the script");
    assert!(reply(&mut running).starts_with("ERR Script ran for too long"));
    let mut lengths = Vec::new();
    for client in &mut clients {
        lengths.extend(reply(client).parse::<usize>());
    }
    lengths.sort_unstable();
    let expected: Vec<usize> = (2..2 + lengths.len()).collect();
    assert!(!lengths.is_empty() && lengths == expected, "{lengths:?}");
}

/// Connections that are served while a script runs, and one more. Those of its worker are told that it is busy.
fn connect_beside_script(server: &Server, count: usize) -> (Client, Vec<Client>) {
    let mut beside = Vec::new();
    harness::until("connections of the other worker", || {
        let mut client = server.connect();
        if client.ask("PING") == ["PONG"] {
            beside.push(client);
        }
        beside.len() > count
    });
    (beside.remove(0), beside)
}

/// Whatever needs a slot that a script holds waits aside, what needs the server to itself is refused, and others of the same worker are
/// served meanwhile.
#[test]
fn what_waits_for_a_script_holds_up_nobody() {
    let folder = Folder::new("beside-scripts");
    let options =
        [["--workers", "2"], ["--spread-connections", "yes"], ["--busy-reply-threshold", "20"]];
    let server = Server::in_folder(&folder, &options.concat());
    assert_eq!(server.ask("MSET {held}text 1 free 2"), ["OK"]);
    assert_eq!(server.ask("SET {held}brief 1 PX 100"), ["OK"]);
    let mut running = server.connect();
    send(&mut running, "EVAL \"while true do end\" 1 {held}\r\n");
    wait_for_busy(&server);
    let aborted = format!("OK QUEUED EXECABORT Transaction discarded because of: {BUSY}");
    let requests = [
        ("MULTI\r\nAPPEND {held}text 1\r\nGET free\r\nEXEC\r\n", "OK QUEUED QUEUED 2 2"),
        ("WATCH free {held}text\r\n", "OK"),
        ("MEMORY USAGE {held}other\r\n", "nil"),
        ("SCAN 0 COUNT 100000 MATCH *text\r\n", "0 {held}text"),
        ("BLMOVE list {held}list LEFT LEFT 0\r\n", "element"),
        ("INFO\r\n", BUSY),
        ("MULTI\r\nPUBLISH a b\r\nEXEC\r\n", &aborted),
    ];
    let (mut free, mut waiting) = connect_beside_script(&server, requests.len());
    for (client, (request, _)) in waiting.iter_mut().zip(&requests) {
        send(client, request);
        for _ in 0..20 {
            assert_eq!(free.ask("GET free"), ["2"], "beside {request}");
        }
    }
    assert_eq!(free.ask("RPUSH list element"), ["1"]);
    // The key that is due is not waited for, either.
    std::thread::sleep(Duration::from_millis(200));
    assert_eq!(free.ask("LLEN list"), ["1"]);
    assert_eq!(free.ask("SCRIPT KILL"), ["OK"]);
    assert!(reply(&mut running).starts_with("ERR Script killed by user with SCRIPT KILL..."));
    for (client, (request, expected)) in waiting.iter_mut().zip(&requests) {
        let replies: Vec<String> = request.trim().lines().map(|_| reply(client)).collect();
        assert_eq!(replies.join(" "), *expected, "{request}");
    }
    harness::until("what was due is gone", || server.ask("DBSIZE") == ["3"]);
}

#[test]
fn scripts_of_several_workers_are_atomic() {
    const MOVE: &str = "local from, to = tonumber(redis.call('get', KEYS[1])), tonumber(redis.call('get', KEYS[2])) \
        redis.call('set', KEYS[1], from - 1) redis.call('set', KEYS[2], to + 1) return from + to";
    // It names its keys as it goes, in an order that another turns round.
    const MOVE_NAMED: &str = "local one, two = 'a' .. '', 'b' .. '' if ARGV[1] == 'b' then one, two = two, one end \
        local sum = redis.call('get', one) + redis.call('get', two) \
        redis.call('decr', one) redis.call('incr', two) return sum";
    let folder = Folder::new("atomic-scripts");
    let server = Server::in_folder(&folder, &["--workers", "2", "--spread-connections", "yes"]);
    assert_eq!(server.ask("MSET a 500 b 500"), ["OK"]);
    std::thread::scope(|scope| {
        for (number, keys) in ["a b", "b a", "a b", "b a"].into_iter().enumerate() {
            let mut client = server.connect();
            scope.spawn(move || {
                for round in 0..500 {
                    let sum = match (number + round) % 10 {
                        // In the exclusive section, and as one command.
                        0 => "EVAL \"redis.call('select', 0) return redis.call('get', 'a') + redis.call('get', 'b')\" 0",
                        1..=4 => &format!("EVAL \"{MOVE_NAMED}\" 0 {}", &keys[..1]),
                        _ => &format!("EVAL \"{MOVE}\" 2 {keys}"),
                    };
                    assert_eq!(client.ask(sum), ["1000"]);
                }
            });
        }
    });
}

#[test]
fn a_script_chooses_which_copies_get_its_writes() {
    let (folder, other) = (Folder::new("set-repl"), Folder::new("set-repl-replica"));
    let options = ["--appendonly", "yes", "--appendfsync", "always"];
    let mut primary = Server::in_folder(&folder, &options);
    let port = primary.port.to_string();
    let replica = Server::in_folder(&other, &["--replicaof", "127.0.0.1", &port]);
    harness::until("it follows", || replica.ask("INFO")[0].contains("master_link_status:up"));
    let write = |to: &str| format!("redis.set_repl(redis.REPL_{to}) redis.call('incr', '{to}') ");
    let each = ["ALL", "REPLICA", "NONE", "AOF"].map(write);
    // Under the locks of its slots and in the exclusive section; all together and each alone.
    for first in ["", "redis.call('keys', '*')"] {
        for writes in [each.concat()].iter().chain(&each) {
            assert_eq!(primary.ask(&format!("EVAL \"{first} {writes} return 1\" 0")), ["1"]);
        }
    }
    let offset = |server: &Server| {
        let info = server.ask("INFO replication").remove(0);
        info.lines().find(|line| line.starts_with("master_repl_offset")).unwrap().to_owned()
    };
    let holds = |server: &Server, there: &str, missing: &str| {
        assert_eq!(server.ask(&format!("MGET ALL {there}")), ["4", "4"]);
        assert_eq!(server.ask(&format!("EXISTS NONE {missing}")), ["0"]);
    };
    harness::until("it has caught up", || offset(&replica) == offset(&primary));
    holds(&replica, "REPLICA", "AOF");
    primary.signal("-KILL");
    primary.ended();
    holds(&Server::in_folder(&folder, &options), "AOF", "REPLICA");
}
