//! Starts the real program with several workers and sends it scripts from several connections: they are atomic beside each other,
//! and a slow one can be ended. It must never touch a server that it did not start.

use std::io::{BufRead, BufReader};
use std::time::{Duration, Instant};

use larder_testing::{Client, Folder, Server, until};

use crate::harness::larder;

const BUSY: &str =
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";

/// Asks until the script is slow enough to be told of, on whichever worker it runs.
fn wait_for_busy(server: &Server) {
    until("the server is busy", || server.ask_any("CLIENT LIST").starts_with("BUSY"));
}

#[test]
fn a_slow_script_can_be_ended_by_others() {
    for appends in ["no", "yes"] {
        is_ended_by_others("1", appends, BUSY);
        is_ended_by_others("2", appends, "PONG");
    }
}

fn is_ended_by_others(workers: &str, appends: &str, pong: &str) {
    let folder = Folder::new(&format!("slow-script-{workers}-{appends}"));
    let options = ["--workers", workers, "--busy-reply-threshold", "50", "--appendonly", appends];
    let server = larder().dir(&folder).args(&options).start();
    assert_eq!(server.ask("SET key 1"), "OK");
    let (mut running, mut waiting) = (server.connect(), server.connect());
    for (source, keys, pong) in [
        ("while true do end", "0", pong),
        ("while true do pcall(function() while true do end end) end", "1 key", pong),
        ("redis.call('get', 'undeclared') while true do end", "0", pong),
        // It has the server to itself.
        ("redis.call('keys', '*') while true do end", "0", BUSY),
    ] {
        running.send(format!("EVAL \"{source}\" {keys}"));
        wait_for_busy(&server);
        assert_eq!(waiting.ask_any("PING"), pong);
        assert_eq!(server.ask_error("FUNCTION KILL"), BUSY);
        assert_eq!(server.ask("SCRIPT KILL"), "OK");
        assert!(running.read_error().starts_with("ERR Script killed by user with SCRIPT KILL..."));
        assert_eq!(waiting.ask("PING"), "PONG");
    }
    assert_eq!(server.ask_error("SCRIPT KILL"), "NOTBUSY No scripts in execution right now.");
}

#[test]
fn a_script_that_has_written_is_ended_with_the_server_alone() {
    let mut server = larder().option("busy-reply-threshold", "50").start();
    let mut running = server.connect();
    running.send("EVAL \"redis.call('set', KEYS[1], 1) while true do end\" 1 key");
    wait_for_busy(&server);
    assert!(server.ask_error("SCRIPT KILL").starts_with("UNKILLABLE "));
    assert_eq!(server.ask_error("SHUTDOWN"), BUSY);
    server.connect().send("SHUTDOWN NOSAVE");
    assert_eq!(server.ended(), Some(0));
}

#[test]
fn a_script_ends_by_itself_in_the_end() {
    let options = ["--busy-reply-threshold", "0", "--script-time-limit", "100"];
    let server = larder().args(&options).start();
    let begun = Instant::now();
    assert!(
        server.ask_error("EVAL \"while true do end\" 0").starts_with("ERR Script ran for too long")
    );
    assert!(begun.elapsed() >= Duration::from_millis(100));
}

/// A script that runs for so many milliseconds, and counts its runs in its key.
fn spin(key: &str, millis: u32) -> String {
    let source = "local function now() local t = redis.call('time') return t[1] * 1e3 + t[2] / 1e3 end \
        local runs, stop = redis.call('incr', KEYS[1]), now() + ARGV[1] while now() < stop do end return runs";
    format!("EVAL \"{source}\" 1 {key} {millis}\r\n")
}

/// Sends a script that holds a key's slot until it is ended, and returns its connection once it runs.
fn hold(server: &Server, key: &str) -> Client {
    hold_while(server, key, "true")
}

/// The same for as long as a Lua expression is true.
fn hold_while(server: &Server, key: &str, condition: &str) -> Client {
    let (mut running, mut listening) = (server.connect(), server.connect());
    listening.ask("SUBSCRIBE begun");
    let source = format!("redis.call('publish', 'begun', '') while {condition} do end");
    running.send(format!("EVAL \"{source}\" 1 {key}"));
    assert_eq!(listening.read(), "message begun ");
    running
}

fn has_reply(client: &mut Client) -> bool {
    !client.is_silent_for(Duration::from_millis(1))
}

/// Whatever needs a slot that a script holds, or the server to itself, waits aside, on the script's worker as on another.
#[test]
fn what_waits_for_a_script_holds_up_nobody() {
    for spreads in ["no", "yes"] {
        let folder = Folder::new(&format!("beside-scripts-{spreads}"));
        let options =
            ["--workers", "2", "--spread-connections", spreads, "--busy-reply-threshold", "0"];
        waits_aside(&larder().dir(&folder).args(&options).start());
    }
}

fn waits_aside(server: &Server) {
    let mut free = server.connect();
    assert_eq!(free.ask("MSET {held}text 1 free 2"), "OK");
    assert_eq!(free.ask("SET {held}brief 1 PX 100"), "OK");
    let mut running = hold_while(server, "{held}", "redis.call('publish', 'over', '') == 0");
    let requests = [
        ("MULTI\r\nAPPEND {held}text 1\r\nGET free\r\nEXEC\r\n", "OK QUEUED QUEUED 2 2"),
        ("WATCH free {held}text\r\n", "OK"),
        ("MEMORY USAGE {held}other\r\n", "nil"),
        ("SCAN 0 COUNT 100000 MATCH *text\r\n", "0 {held}text"),
        ("BLMOVE list {held}list LEFT LEFT 0\r\n", "element"),
        ("CONFIG SET hz 10\r\n", "OK"),
        ("MULTI\r\nPUBLISH a b\r\nEXEC\r\n", "OK QUEUED 0"),
    ];
    let mut waiting = requests.map(|_| server.connect());
    for (client, (request, _)) in waiting.iter_mut().zip(&requests) {
        client.send_bytes(request);
        for _ in 0..20 {
            assert_eq!(free.ask("GET free"), "2", "beside {request}");
        }
        client.send("ECHO later");
    }
    server.connect().send("SET {held}left 1");
    assert_eq!(free.ask("RPUSH list element"), 1);
    // The key that is due is not waited for, either.
    assert_eq!(free.ask("BLPOP nothing 0.2"), "nil");
    assert_eq!(free.ask("LLEN list"), 1);
    assert!(!has_reply(&mut running), "the script was waited for");
    let mut releasing = server.connect();
    releasing.ask("SUBSCRIBE over");
    assert_eq!(running.read(), "nil");
    for (client, (request, expected)) in waiting.iter_mut().zip(&requests) {
        let replies: Vec<String> = request.trim().lines().map(|_| client.read().text()).collect();
        assert_eq!(replies.join(" "), *expected, "{request}");
        assert_eq!(client.read(), "later");
    }
    until("who has left has written", || free.ask_any("GET {held}left") == "1");
    until("what was due is gone", || server.ask_any("DBSIZE") == 4);
}

#[test]
fn scripts_write_to_a_full_cache_that_evicts() {
    let server =
        larder().args(&["--maxmemory", "12mb", "--maxmemory-policy", "allkeys-lru"]).start();
    let mut client = server.connect();
    let requests = |number: usize| {
        let source = format!("return redis.call('setrange', 'key{number}', 19999, 'x')");
        ["", "#!lua\\n", "redis.call('select', 0)"]
            .map(|head| format!("EVAL \"{head} {source}\" 0"))
    };
    for number in 0..1500 {
        assert_eq!(client.ask(&requests(number)[number % 3]), "20000");
    }
    assert_eq!(client.ask("CONFIG SET maxmemory-policy noeviction maxmemory 1"), "OK");
    assert!(requests(0).iter().all(|request| client.ask_error(request).starts_with("OOM ")));
}

#[test]
#[ignore = "measures time"]
fn timed_eviction_passes_over_the_slot_of_a_script() {
    let options = ["--workers", "2", "--maxmemory", "12mb", "--maxmemory-policy", "allkeys-lru"];
    let server = larder().args(&options).start();
    let mut client = server.connect();
    let value = "x".repeat(20_000);
    let mut fill = |first: usize| {
        let begun = Instant::now();
        for number in first..first + 1000 {
            assert_eq!(client.ask(format!("SET {{{}}}{number} {value}", number % 3)), "OK");
        }
        begun.elapsed()
    };
    let alone = fill(0);
    // Nearly all keys are in it, and eviction has met it.
    let swell = "EVAL \"for i = 1, 20000 do redis.call('set', '{held}' .. i, 1) end\" 0";
    assert_eq!(server.ask(swell), "nil");
    assert_eq!(server.ask(format!("SET one {value}")), "OK");
    let _running = hold(&server, "held");
    let beside = fill(1000);
    assert!(beside < 5 * alone + Duration::from_secs(3), "{beside:?}, and {alone:?} alone");
}

#[test]
fn who_waits_for_a_slow_script_is_told_so() {
    let server = larder().args(&["--workers", "2", "--busy-reply-threshold", "200"]).start();
    let mut running = [hold(&server, "one"), hold(&server, "two")];
    let mut client = server.connect();
    client.send_bytes(
        "GET one\r\nSET free 1\r\nMULTI\r\nINCR free\r\nINCR two\r\nEXEC\r\nGET free\r\n",
    );
    let aborted = format!("EXECABORT Transaction discarded because of: {BUSY}");
    for expected in [BUSY, "OK", "OK", "QUEUED", "QUEUED", &aborted, "1"] {
        assert_eq!(client.read_any(), expected);
    }
    until("both are ended", || client.ask_any("SCRIPT KILL").starts_with("NOTBUSY"));
    assert!(
        running.iter_mut().all(|running| running.read_error().starts_with("ERR Script killed"))
    );
    // It waits until it may.
    let mut running = hold(&server, "one");
    assert_eq!(client.ask("SCRIPT KILL"), "OK");
    assert!(running.read_error().starts_with("ERR Script killed"));
}

#[test]
fn the_connection_of_a_long_script_misses_nothing() {
    let server = larder().option("workers", "2").start();
    let (mut running, mut other) = (server.connect(), server.connect());
    running.send_bytes("HELLO 3\r\nSUBSCRIBE news\r\n");
    let mut lines =
        BufReader::new(running.socket().try_clone().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line == "news"));
    running.send_bytes(spin("key", 300) + "UNSUBSCRIBE\r\n");
    std::thread::sleep(Duration::from_millis(30));
    let is_heard = other.ask("PUBLISH news meanwhile") == 1;
    running.send("ECHO later");
    let before: Vec<String> = lines.by_ref().take_while(|line| line != "unsubscribe").collect();
    assert_eq!(before.iter().any(|line| line == "meanwhile"), is_heard, "{before:?}");
    assert!(lines.any(|line| line == "later"));
}

/// More long scripts than there are stand-ins, amid pipelines that fill whole batches.
#[test]
fn requests_beside_long_scripts_run_once_and_in_order() {
    const CLIENTS: usize = 16;
    const ROUNDS: usize = 4;
    const DEPTH: usize = 600;
    let server = larder().option("workers", "2").start();
    std::thread::scope(|scope| {
        for number in 0..CLIENTS {
            let mut client = server.connect();
            scope.spawn(move || {
                let mut requests = vec![format!("INCR {number}\r\n"); DEPTH];
                requests[number * 30] =
                    spin(&number.to_string(), 15 + 30 * u32::from(number % 4 == 0));
                for round in 0..ROUNDS {
                    client.send_bytes(requests.concat());
                    for count in round * DEPTH + 1..=(round + 1) * DEPTH {
                        assert_eq!(client.read(), count.to_string());
                    }
                }
            });
        }
    });
    let stats = server.ask("INFO commandstats").text();
    assert!(
        stats.contains(&format!("cmdstat_incr:calls={},", CLIENTS * ROUNDS * DEPTH)),
        "{stats}"
    );
    assert!(stats.contains(&format!("cmdstat_eval:calls={},", CLIENTS * ROUNDS)), "{stats}");
}

#[test]
fn long_scripts_that_follow_each_other_let_others_in_between() {
    const SCRIPTS: usize = 200;
    let server = larder().args(&["--workers", "2", "--spread-connections", "yes"]).start();
    let [mut running, one, two] = [(); 3].map(|()| server.connect());
    running.send_bytes(spin("key", 30).repeat(SCRIPTS));
    assert_eq!(running.read(), "1");
    for mut client in [one, two] {
        assert_eq!(client.ask("CONFIG SET hz 10"), "OK");
        assert!(client.ask("GET key").number::<usize>() < SCRIPTS / 2);
    }
}

#[test]
fn scripts_of_several_workers_are_atomic() {
    const MOVE: &str = "local from, to = tonumber(redis.call('get', KEYS[1])), tonumber(redis.call('get', KEYS[2])) \
        redis.call('set', KEYS[1], from - 1) redis.call('set', KEYS[2], to + 1) return from + to";
    // It names its keys as it goes, in an order that another turns round.
    const MOVE_NAMED: &str = "local one, two = 'a' .. '', 'b' .. '' if ARGV[1] == 'b' then one, two = two, one end \
        local sum = redis.call('get', one) + redis.call('get', two) \
        redis.call('decr', one) redis.call('incr', two) return sum";
    let server = larder().args(&["--workers", "2", "--spread-connections", "yes"]).start();
    assert_eq!(server.ask("MSET a 500 b 500"), "OK");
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
                    assert_eq!(client.ask(sum), "1000");
                }
            });
        }
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_script_chooses_which_copies_get_its_writes() {
    let (folder, other) = (Folder::new("set-repl"), Folder::new("set-repl-replica"));
    let options = ["--appendonly", "yes", "--appendfsync", "always"];
    let mut primary = larder().dir(&folder).args(&options).start();
    let port = primary.port.to_string();
    let replica = larder().dir(&other).args(&["--replicaof", "127.0.0.1", &port]).start();
    until("it follows", || replica.ask("INFO").contains("master_link_status:up"));
    let write = |to: &str| format!("redis.set_repl(redis.REPL_{to}) redis.call('incr', '{to}') ");
    let each = ["ALL", "REPLICA", "NONE", "AOF"].map(write);
    // Under the locks of its slots and in the exclusive section; all together and each alone.
    for first in ["", "redis.call('keys', '*')"] {
        for writes in [each.concat()].iter().chain(&each) {
            assert_eq!(primary.ask(format!("EVAL \"{first} {writes} return 1\" 0")), "1");
        }
    }
    let offset = |server: &Server| {
        let info = server.ask("INFO replication").text();
        info.lines().find(|line| line.starts_with("master_repl_offset")).unwrap().to_owned()
    };
    let holds = |server: &Server, there: &str, missing: &str| {
        assert_eq!(server.ask(format!("MGET ALL {there}")), ["4", "4"]);
        assert_eq!(server.ask(format!("EXISTS NONE {missing}")), 0);
    };
    until("it has caught up", || offset(&replica) == offset(&primary));
    holds(&replica, "REPLICA", "AOF");
    primary.signal("-KILL").unwrap();
    primary.ended();
    holds(&larder().dir(&folder).args(&options).start(), "AOF", "REPLICA");
}

#[test]
fn the_interpreters_of_many_workers_evict_no_keys() {
    // Each worker runs the script itself.
    let server = larder()
        .option("workers", 64)
        .option("spread-connections", "yes")
        .option("offload-long-requests", "no")
        .option("maxmemory", "14mb")
        .option("maxmemory-policy", "allkeys-lru")
        .start();
    let mut clients: Vec<Client> = (0..128).map(|_| server.connect()).collect();
    let script = "local all = {} for i = 1, 3000 do all[i] = {tostring(i)} end return #all";
    for (key, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.ask(format!("EVAL \"{script}\" 1 key:{key}")), 3000);
        assert_eq!(client.ask(format!("SETRANGE key:{key} 30000 x")), 30_001);
    }
    assert_eq!(server.figure("evicted_keys"), 0);
    assert!(server.figure("mem_working_scripts") < 6 << 20);
}

#[test]
fn info_tells_what_interpreters_keep() {
    let server = larder().option("workers", "1").start();
    let bytes = |name: &str| -> usize {
        let info = server.ask("INFO memory").text();
        let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.unwrap().parse().unwrap()
    };
    assert_eq!(bytes("used_memory_vm_total"), 0);
    assert_eq!(server.ask("EVAL \"return 1\" 0"), "1");
    let for_scripts = bytes("used_memory_lua");
    assert!((1000..100_000).contains(&for_scripts), "{for_scripts}");
    let library = "#!lua name=l\\nlocal kept redis.register_function('keep', function() kept = string.rep('x', 1e6) return 1 end)";
    assert_eq!(server.ask(format!("FUNCTION LOAD \"{library}\"")), "l");
    assert_eq!(server.ask("FCALL keep 0"), "1");
    let for_functions = bytes("used_memory_vm_functions");
    assert!((1_000_000..1_100_000).contains(&for_functions), "{for_functions}");
    assert_eq!(bytes("used_memory_vm_total"), for_scripts + for_functions);
    assert_eq!(server.ask("FUNCTION FLUSH"), "OK");
    assert_eq!(bytes("used_memory_vm_functions"), 0);
}

#[test]
fn monitor_shows_the_commands_of_scripts() {
    let server = larder().start();
    let mut monitor = server.connect();
    assert_eq!(monitor.ask("MONITOR"), "OK");
    // Under the lock of its slot, and in the exclusive section.
    for (first, db) in [("ping", 0), ("select', '3", 3)] {
        let script = format!("redis.call('{first}') return redis.call('set', KEYS[1], 'value')");
        assert_eq!(server.ask(format!("EVAL \"{script}\" 1 key")), "OK");
        let lines = [(); 3].map(|()| monitor.read());
        assert!(lines[0].contains("] \"EVAL\" ") && lines[1].contains(" lua] "), "{lines:?}");
        assert!(
            lines[2].text().ends_with(&format!("[{db} lua] \"set\" \"key\" \"value\"")),
            "{lines:?}"
        );
    }
}

#[test]
fn commands_that_would_wait_answer_a_script_at_once() {
    let server = larder().start();
    let call = |words: &str| server.ask(format!("EVAL \"return redis.call({words})\" 2 from to"));
    for words in [
        "'blpop', KEYS[1], 0",
        "'brpop', KEYS[1], 'undeclared', 0",
        "'brpoplpush', KEYS[1], KEYS[2], 0",
        "'blmove', KEYS[1], KEYS[2], 'left', 'left', 0",
        "'bzpopmin', KEYS[1], 0",
        "'bzpopmax', KEYS[1], 0",
    ] {
        assert_eq!(call(words), ["nil"], "{words}");
    }
    assert_eq!(call("'wait', 1, 0"), ["0"]);
    assert_eq!(call("'waitaof', 0, 1, 0"), ["0", "0"]);
    assert_eq!(server.ask("RPUSH from element"), 1);
    assert_eq!(call("'blpop', KEYS[1], 0"), ["from", "element"]);
}
