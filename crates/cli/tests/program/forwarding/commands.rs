//! Each kind of command through a healthy cluster.

use std::collections::BTreeSet;
use std::net::Shutdown;

use super::{Cluster, Plain, SLOT_OF_A, until};

#[test]
#[ignore = "needs several servers"]
fn each_kind_of_command_finds_its_nodes() {
    let cluster = Cluster::of_two(1, &[]);
    for entry in [0, 2] {
        for check in [keys, order, all_primaries, scan, transactions, scripts, lone_server] {
            let mut client = cluster.connect(entry);
            client.expect("FLUSHALL; SCRIPT FLUSH", "OK; OK");
            check(&cluster, &mut client);
        }
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_caller_waits_for_a_load_through_another_node() {
    let cluster = Cluster::of_two(0, &[]);
    let (mut loader, mut waiter) = (cluster.connect(0), cluster.connect(0));
    let lease = loader.ask("CACHE.GET a LEASE 600000");
    let token = lease.strip_prefix("[miss nil ").unwrap().trim_end_matches(']');
    waiter.send("CACHE.GET a WAIT 600000");
    cluster.until_blocked(1, 1);
    loader.expect(&format!("CACHE.SET a loaded TTL 600000 TOKEN {token}"), "1");
    assert_eq!(waiter.next(), "[hit loaded nil]");
    loader.expect(&format!("DEL a; CACHE.SET a outdated TTL 600000 TOKEN {token}"), "1; 0");
}

fn keys(cluster: &Cluster, client: &mut Plain) {
    client.expect("MSET a 1 b 2 d 4 {a}x 5; MGET d b nothing a {a}x a", "OK; [4 2 nil 1 5 1]");
    assert_eq!([cluster[0].ask("GET b"), cluster[1].ask("GET a")], ["2", "1"]);
    client.expect("EXISTS a b a c; TOUCH a b; DEL b c d; UNLINK b {a}x", "3; 2; 2; 1");
    client.expect("MSET a 7 b 7 d; GET a", "ERR wrong number of arguments for 'mset' command; 1");
    client.expect_in_last("MSETNX b 1 c 2", "hash tag");
    client.expect_in_last("RENAME a b", "CROSSSLOT");
    client.expect("SELECT 1; SET a other; SELECT 0; GET a", "OK; OK; OK; 1");
    cluster.configure("forward-rename-across-slots yes");
    client.expect("EXPIRE a 100", "1");
    client.expect("RENAME a b; MGET a b; RENAME a b", "OK; [nil 1]; ERR no such key");
    assert!((1..=100).contains(&client.ask("TTL b").parse::<u32>().unwrap()));
    client.expect(
        "SET d 4; RENAMENX d b; RENAMENX d c; MGET b c d; TTL c",
        "OK; 0; 1; [1 4 nil]; -1",
    );
    cluster.configure("forward-rename-across-slots no");
    client.expect("HSET a f v", "1");
    client.expect_in_last("HELLO 3; HGETALL a; GET d", "nil");
    client.expect("ZADD d 1.5 m; ZRANGE d 0 -1 WITHSCORES", "1; [[m 1.5]]");
    client.send(
        "CLIENT REPLY SKIP; INCR {a}n; CLIENT REPLY OFF; INCR {a}n; CLIENT REPLY ON; GET {a}n",
    );
    assert_eq!([client.next(), client.next()], ["OK", "2"]);
}

fn order(_: &Cluster, client: &mut Plain) {
    let lines: Vec<_> =
        (1..=700).map(|n| format!("INCR a; INCR b; MGET b a; NO{}", n % 2)).collect();
    client.send(&format!("{}; QUIT", lines.join("; ")));
    client.0.socket().shutdown(Shutdown::Write).unwrap();
    for n in 1..=700 {
        let replies = [client.next(), client.next(), client.next()].join(" ");
        assert_eq!(replies, format!("{n} {n} [{n} {n}]"));
        assert!(client.next().starts_with("ERR unknown command"));
    }
    assert_eq!(client.next(), "OK");
    assert!(client.0.is_closed());
}

fn all_primaries(_: &Cluster, client: &mut Plain) {
    client.expect("RANDOMKEY; SET a 1; RANDOMKEY; SET b 2 EX 100; DBSIZE", "nil; OK; a; OK; 2");
    assert!(["[a b]", "[b a]"].contains(&&*client.ask("KEYS *")));
    client.expect_in_last("INFO", "db0:keys=2,expires=1");
    client.expect("WAIT 0 0; FLUSHDB; DBSIZE", "0; OK; 0");
    client.expect_in_last("SCRIPT KILL", "NOTBUSY");
    let library = r##""#!lua name=l\nredis.register_function('f', function(k) return k[1] end)""##;
    client.expect(&format!("FUNCTION LOAD REPLACE {library}; FCALL f 1 a; FCALL f 1 b"), "l; a; b");
}

fn scan(cluster: &Cluster, client: &mut Plain) {
    let keys: BTreeSet<_> = (0..150).flat_map(|n| [format!("k{n}"), format!("{{a}}{n}")]).collect();
    client.ask(keys.iter().map(|key| format!("SET {key} 1")).collect::<Vec<_>>().join("; "));
    let (mut cursor, mut found, mut has_moved) = (0u64, BTreeSet::new(), false);
    loop {
        let reply = client.ask(format!("SCAN {cursor} COUNT 7")).replace(['[', ']'], "");
        let mut words = reply.split_whitespace();
        cursor = words.next().unwrap().parse().unwrap();
        found.extend(words.map(str::to_owned));
        assert!(cursor < 1 << 53);
        if cursor > 16384 && cursor % 16384 == u64::from(SLOT_OF_A) && !has_moved {
            cluster.move_slot(SLOT_OF_A, 1, 0);
            has_moved = true;
        } else if cursor == 0 {
            break;
        }
    }
    assert!(has_moved);
    assert_eq!(found, keys);
    cluster.move_slot(SLOT_OF_A, 0, 1);
}

/// The refusal comes at that command and at no earlier one, and EXEC repeats it.
#[track_caller]
fn refuses_last_queued(client: &mut Plain, lines: &str, words: &str) {
    let (earlier, last) = lines.rsplit_once("; ").unwrap();
    client.ask(earlier);
    client.expect_in_last(last, words);
    let reply = client.0.ask_error("EXEC");
    assert!(reply.starts_with("EXECABORT") && reply.contains(words), "{reply}");
}

fn transactions(cluster: &Cluster, client: &mut Plain) {
    client.expect("MULTI; INCR a; PING; INCR {a}x; EXEC", "OK; QUEUED; QUEUED; QUEUED; [1 PONG 1]");
    client.expect_in_last("WATCH a; GET a; MULTI; INCR a; EXEC", "[2]");
    client.expect("WATCH a", "OK");
    cluster[1].ask("INCR a");
    client.expect("MULTI; INCR a; EXEC; GET a", "OK; QUEUED; nil; 3");
    client.expect_in_last("WATCH a; INCR a; UNWATCH; WATCH a; MULTI; INCR a; EXEC", "[5]");
    client.expect("WATCH a", "OK");
    cluster[1].ask("CLIENT KILL TYPE normal");
    client.expect_in_last("MULTI; GET a; EXEC", "nil");
    client.expect_in_last("MULTI; INCR a; NOTHING; EXEC", "EXECABORT");
    client.expect_in_last("MULTI; PING; INCR a; NOTHING; EXEC", "EXECABORT");
    client.expect_in_last("MULTI; INCR a; SELECT 1; EXEC", "SELECT cannot be part");
    client.expect_in_last("MULTI; FLUSHDB; EXEC", "FLUSHDB cannot be part");
    refuses_last_queued(client, "MULTI; INCR b; INCR c", "CROSSSLOT");
    refuses_last_queued(client, "WATCH a; MULTI; INCR b", "CROSSSLOT");
    refuses_last_queued(client, "MULTI; CLIENT GETNAME; INCR a", "CLIENT cannot be part");
    refuses_last_queued(client, "MULTI; FLUSHDB", "FLUSHDB cannot be part");
    client.expect_in_last("MULTI; CLIENT GETNAME; EXEC", "[nil]");
    for key in ["{a}n", "{b}n"] {
        let script = format!("EVAL \"return redis.call('INCR', KEYS[1])\" 1 {key}");
        let lines =
            format!("MULTI; SELECT 0; {script}; SELECT 0; SELECT 0; DEL {key}; SELECT 0; EXEC");
        client.expect_in_last(&lines, "[OK 1 OK OK 1 OK]");
        client.expect_in_last(&format!("WATCH {key}; MULTI; SELECT 0; EXEC"), "[OK]");
        client.expect_in_last(&format!("WATCH {key}; INCR {key}; MULTI; SELECT 0; EXEC"), "nil");
        client.expect(&format!("DEL {key}"), "1");
    }
    let pairs = "MSETEX 3 {a}p 1 {b}p NX {a}q 3";
    client.expect(&format!("{pairs} EXAT 9000000000; MGET {{a}}p {{b}}p {{a}}q"), "1; [1 NX 3]");
    client.expect("EXPIRETIME {a}q; EXPIRETIME {b}p", "9000000000; 9000000000");
    client.expect_in_last(&format!("{pairs} EX 9 nx"), "CROSSSLOT");
    client.expect_in_last(&format!("{pairs} EX"), "syntax error");
    client.expect_in_last("MSETEX 4 a 1 b 2 EX 100", "ERR");
    client.expect_in_last("MULTI; SET a 1; SET b 2; SET a 3", "CROSSSLOT");
    client.expect("DISCARD", "OK");
    cluster.configure("forward-split-transactions yes");
    client.expect_in_last(
        &format!("MULTI; {pairs} PX 9000; SELECT 0; DEL {{a}}p {{b}}p {{a}}q; EXEC"),
        "[1 OK 3]",
    );
    refuses_last_queued(client, "MULTI; INCR a; INCR b; SMOVE c d x", "CROSSSLOT");
    let django = "MULTI; MSET d 1 b 2; EXPIRE d 9; PING; INCR b; MGET a b d; DEL d b; EXEC";
    client.expect_in_last(django, "[OK 1 PONG 3 [5 3 1] 2]");
    client.expect_in_last("WATCH a; MULTI; INCR a; INCR b; EXEC", "CROSSSLOT");
    cluster.configure("forward-split-transactions no");
}

fn scripts(_: &Cluster, client: &mut Plain) {
    let script = r#""return redis.call('INCR', KEYS[1])""#;
    let digest = client.ask(format!("SCRIPT LOAD {script}"));
    client.expect(&format!("EVALSHA {digest} 1 a; SCRIPT EXISTS {digest} 0"), "1; [1 0]");
    client.expect_in_last(&format!("SCRIPT FLUSH; EVALSHA {digest} 1 a"), "NOSCRIPT");
    client.expect(&format!("EVAL {script} 1 b; SCRIPT EXISTS {digest}"), "1; [1]");
    client.expect(&format!("EVALSHA {digest} 1 a; GET a; EVAL \"return 7\" 0"), "2; 2; 7");
    // A line end within a reply must not confuse a shared link.
    client.expect(r#"EVAL "return {{ok='x\\ny'}, {err='E x\\r\\ny'}}" 1 a"#, "[x y E x  y]");
    // An error of the script's own is no reason to run it again.
    let failing = r#""redis.call('INCR', KEYS[1]) return redis.error_reply('TRYAGAIN later')""#;
    client.expect(&format!("EVAL {failing} 1 a; GET a"), "TRYAGAIN later; 3");
}

fn lone_server(_: &Cluster, client: &mut Plain) {
    for line in ["redis_mode:standalone", "role:master", "cluster_enabled:0"] {
        client.expect_in_last("INFO", line);
    }
    client.expect_in_last("HELLO", "mode standalone role master");
    client.expect_in_last("ROLE", "[master ");
    client.expect_in_last("SYNC", "does not replicate");
    client.expect("CLUSTER INFO", "ERR This instance has cluster support disabled");
}

#[test]
#[ignore = "needs several servers"]
fn any_keys_go_together_while_one_shard_has_all_slots() {
    let cluster = Cluster::start(&["", "0 16383"], 1, &[]);
    let script = r##""#!lua\nreturn redis.call('MGET', KEYS[1], 'c')""##;
    for entry in 0..3 {
        let mut client = cluster.connect(entry);
        client.expect("FLUSHALL; MSETNX a 1 b 2; RENAME b c; RPUSH d x", "OK; 1; OK; 1");
        client.expect(&format!("EVAL {script} 1 a; BLPOP b d 0"), "[1 2]; [d x]");
        client.expect_in_last("WATCH a; WATCH b; MULTI; INCR a; INCR c; DBSIZE; EXEC", "[2 3 2]");
    }
    assert!(
        cluster[1].ask_error("MGET a c").starts_with("CROSSSLOT"),
        "the usual port is as before"
    );
    cluster.move_slot(SLOT_OF_A, 1, 0);
    let mut client = cluster.connect(1);
    client.expect("MGET a c", "[2 3]");
    client.expect_in_last("RENAME c b", "CROSSSLOT");
}

#[test]
#[ignore = "needs several servers"]
fn a_blocked_command_follows_its_slot_and_ends_with_its_client() {
    let cluster = Cluster::of_two(0, &[]);
    let [mut remote, mut other, mut leaving] = [0; 3].map(|entry| cluster.connect(entry));
    leaving.send("BLPOP a 0; PING");
    cluster.until_blocked(1, 1);
    drop(leaving);
    cluster.until_blocked(1, 0);
    other.expect("RPUSH a kept; LPOP a; BLPOP a 0.01", "1; kept; nil");
    let mut local = cluster.connect(1);
    remote.send("BLPOP a 0; PING");
    local.send("BLPOP a 0; PING");
    cluster.until_blocked(1, 2);
    other.expect("GET d", "nil");
    cluster.move_slot(SLOT_OF_A, 1, 0);
    until("both wait at the new owner", || {
        cluster[0].ask("CLIENT LIST").text().matches("cmd=blpop").count() == 3
    });
    other.expect("RPUSH a x x", "2");
    for client in [&mut remote, &mut local] {
        assert_eq!([client.next(), client.next()], ["[a x]", "PONG"]);
    }
}

#[test]
#[ignore = "needs several servers"]
fn scripts_on_a_hot_key_and_transactions_are_pipelined() {
    let cluster = Cluster::of_two(0, super::PATIENT);
    let (mut client, mut owner) = (cluster.connect(0), cluster[1].connect());
    // The owner lacks the script at first.
    let digest = cluster[0].ask("SCRIPT LOAD \"return redis.call('INCR', KEYS[1])\"").text();
    for (request, reply) in [
        (format!("EVALSHA {digest} 1 a; GET a"), "#; #"),
        (format!("EVALSHA {digest} 2 a {{a}}2"), "#"),
        ("MULTI; INCR a; INCR {a}2; EXEC".to_owned(), "OK; QUEUED; QUEUED; [# #]"),
    ] {
        client.ask("DEL a {a}2");
        let before = owner.figure("total_reads_processed");
        let replies: Vec<_> = (1..=200).map(|n| reply.replace('#', &n.to_string())).collect();
        client.expect(&vec![request.as_str(); 200].join("; "), &replies.join("; "));
        let trips = owner.figure("total_reads_processed") - before;
        assert!(trips < 100, "{request} took {trips} trips");
    }
}
