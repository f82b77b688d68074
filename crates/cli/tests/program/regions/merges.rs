//! What sessions, rate limiters, leaderboards and existing keys can rely on when regions merge.

use std::thread::sleep;
use std::time::Duration;

use larder_testing::{free_port, until};

use super::{Site, create, geo, set_cut, settle};
use crate::harness::memcached::Memcached;

const PREFIX: &str = "--shared s:";

/// Sends commands that are separated by semicolons, and lets the clock move on.
fn play(site: &Site, lines: &str) {
    for line in lines.split("; ").filter(|line| !line.is_empty()) {
        site.ask(line);
    }
    sleep(Duration::from_millis(5));
}

/// Checks lines of the form `command = reply` on all sites.
#[track_caller]
fn expect(sites: &[&Site], lines: &str) {
    for (line, reply) in lines.split("; ").map(|it| it.split_once(" = ").unwrap()) {
        sites.iter().for_each(|site| site.until(line, reply));
    }
}

/// The writes before the cut, those of A and then of B during it, and the result.
const CONFLICTS: &[[&str; 4]] = &[
    [
        "",
        "SET K 0 NX EXAT 4000000000; INCRBY K 5",
        "SET K 0 NX EXAT 4000000001; INCRBY K 3",
        "GET K = 8; EXPIRETIME K = 4000000001",
    ],
    ["", "SETNX K 100; DECR K", "SETNX K 100; DECR K", "GET K = 98"],
    ["", "SET K a NX", "SET K b NX", "GET K = b"],
    ["", "SET K 1 NX", "SET K 2 NX", "GET K = 2"],
    ["", "SET K 7", "SET K 0 NX; INCR K", "GET K = 8"],
    ["", "SET K 0 NX; INCR K", "SET K 7", "GET K = 7"],
    ["", "HSETNX K f 0; HINCRBY K f 5", "HSETNX K f 0; HINCRBY K f 3", "HGET K f = 8"],
    ["", "ZADD K NX 10 x; ZINCRBY K 5 x", "ZADD K NX 10 x; ZINCRBY K 3 x", "ZSCORE K x = 18"],
    ["ZADD K 1 x", "ZADD K GT 9 x 2 y", "ZADD K GT 5 x 3 y", "ZMSCORE K x y = 9 3"],
    ["ZADD K 9 x", "ZADD K LT 1 x", "ZADD K XX LT 5 x", "ZSCORE K x = 1"],
    ["ZINCRBY K 1 x", "ZADD K GT 9 x", "ZADD K GT 5 x", "ZSCORE K x = 9"],
    ["", "ZADD K 9 x", "ZADD K GT 5 x", "ZSCORE K x = 9"],
    ["", "ZADD K GT 9 x", "ZADD K 5 x", "ZSCORE K x = 5"],
    ["ZADD K GT 4 x", "ZADD K GT 9 x; ZREM K x", "ZADD K GT 5 x", "ZSCORE K x = 5"],
    [
        "HSET K f 1; EXPIREAT K 4000000000",
        "DEL K",
        "HSET K g 2",
        "HGETALL K = g 2; EXPIRETIME K = 4000000000",
    ],
    ["SET K 5 EXAT 4000000000", "DEL K", "INCR K", "GET K = 1; EXPIRETIME K = 4000000000"],
    [
        "PFADD K x; EXPIREAT K 4000000000",
        "DEL K",
        "PFADD K y",
        "PFCOUNT K = 1; EXPIRETIME K = 4000000000",
    ],
    ["SET K 5 EXAT 4000000000", "SET K 7", "INCR K", "GET K = 8; TTL K = -1"],
    ["SADD K x; EXPIREAT K 4000000000", "DEL K; SADD K y", "SADD K z", "SCARD K = 2; TTL K = -1"],
];

#[test]
#[ignore = "needs several servers"]
fn counts_scores_and_ttls_survive_concurrent_writes() {
    let (a, b) = (Site::start(&[]), Site::start(&[]));
    let replica = Site::replica_of(&a, &[]);
    create(PREFIX, &[&a, &b]);
    let column = |column: usize| {
        let rows = CONFLICTS.iter().enumerate();
        let lines = rows.map(|(row, it)| it[column].replace(" K", &format!(" s:{row}")));
        lines.collect::<Vec<_>>().join("; ")
    };
    play(&a, &column(0));
    settle(&[&a, &b]);
    set_cut(&[&a, &b], true);
    play(&a, &column(1));
    play(&b, &column(2));
    set_cut(&[&a, &b], false);
    settle(&[&a, &b]);
    expect(&[&a, &b, &replica], &column(3));
}

fn count(site: &Site, step: u32) {
    play(
        site,
        &format!("SET s:n 0 NX; INCRBY s:n {step}; HINCRBY s:h f {step}; ZINCRBY s:z {step} x"),
    );
    play(site, &format!("PFADD s:p {step}; ZADD s:best GT {step} x"));
}

fn counts(sum: u32, steps: u32) -> String {
    format!(
        "GET s:n = {sum}; HGET s:h f = {sum}; ZSCORE s:z x = {sum}; PFCOUNT s:p = {steps}; ZSCORE s:best x = 1000"
    )
}

#[test]
#[ignore = "needs several servers"]
fn early_writes_after_a_restart_add_to_what_the_region_has_lost() {
    let (mut a, b) = (Site::start(&[]), Site::start(&[]));
    a.ask("PFADD s:older-than-the-group x y z");
    create(PREFIX, &[&a, &b]);
    count(&a, 1000);
    // The first restart is empty, and the second loads a file that lacks the last step.
    for (step, sum, steps) in [(1, 1001, 2), (2, 1103, 4)] {
        settle(&[&a, &b]);
        set_cut(&[&a, &b], true);
        a.restart();
        count(&a, step);
        a.ask("PFADD s:older-than-the-group new");
        set_cut(&[&a, &b], false);
        settle(&[&a, &b]);
        expect(&[&a, &b], &counts(sum, steps));
        expect(&[&a, &b], "PFCOUNT s:older-than-the-group = 4");
        a.ask("SAVE");
        count(&a, 100);
    }
}

#[test]
#[ignore = "needs several servers"]
fn early_writes_after_a_failover_add_to_what_the_replica_has_missed() {
    let (mut a, b) = (Site::start(&[]), Site::start(&[]));
    let replica = Site::replica_of(&a, &[]);
    let addresses = format!("r0={},{} r1={}", a.address(), replica.address(), b.address());
    assert_eq!(geo(&format!("create --yes {PREFIX} {addresses}")).0, 0);
    until("the replica is in the region", || replica.field("region_rules") == "3");
    count(&a, 1000);
    expect(&[&replica], &counts(1000, 1));
    // The replica follows a closed port, and so falls behind.
    replica.ask(format!("REPLICAOF 127.0.0.1 {}", free_port()));
    count(&a, 100);
    expect(&[&b], &counts(1100, 2));
    a.server.kill().unwrap();
    set_cut(&[&replica, &b], true);
    replica.ask("REPLICAOF NO ONE");
    count(&replica, 1);
    set_cut(&[&replica, &b], false);
    expect(&[&replica, &b], &counts(1101, 3));
}

#[test]
#[ignore = "needs several servers"]
fn a_key_that_is_due_ends_everywhere_unless_it_was_extended() {
    let (a, b) = (Site::start(&[]), Site::start(&[]));
    create(PREFIX, &[&a, &b]);
    play(&a, "HSET s:touched user ada; HSET s:recreated user ada; HSET s:extended user ada");
    play(&a, "SET s:rewritten x; SET s:window 0 NX");
    let keys = ["s:touched", "s:recreated", "s:extended", "s:rewritten", "s:window"];
    keys.iter().for_each(|key| _ = a.ask(format!("PEXPIRE {key} 4000")));
    until("the TTLs have arrived", || b.ask_any("PTTL s:window").text().parse::<u32>().is_ok());
    set_cut(&[&a, &b], true);
    play(&b, "HSET s:touched token t; HSET s:recreated token t; INCRBY s:window 50");
    assert_eq!([b.ask("PERSIST s:extended"), b.ask("PERSIST s:rewritten")], ["1", "1"]);
    a.until(&format!("EXISTS {}", keys.join(" ")), "0");
    play(
        &a,
        "EXPIRE s:touched 1800; EXPIRE s:extended 1800; GETEX s:rewritten EX 9; SET s:rewritten y XX",
    );
    play(&a, "HSET s:recreated user bob; SET s:window 0 NX EX 1800; INCR s:window");
    set_cut(&[&a, &b], false);
    settle(&[&a, &b]);
    expect(&[&a, &b], "EXISTS s:touched = 0; HGETALL s:recreated = user bob; GET s:window = 1");
    expect(&[&a, &b], "HGETALL s:extended = user ada; GET s:rewritten = x");
}

#[test]
#[ignore = "needs several servers"]
fn keys_from_before_the_group_keep_a_value_and_its_ttl() {
    let (a, b, c) = (Site::start(&[]), Site::start(&[]), Site::start(&[]));
    let replica = Site::replica_of(&b, &[]);
    play(
        &a,
        "SET s:two text; SET s:three text; SET s:kept z; SET s:timed z EXAT 4000000000; HSET s:h f 1",
    );
    play(
        &b,
        "HSET s:two f 1; HSET s:three f 1; SET s:kept a EX 9000; SET s:timed a; HSET s:h g 2; EXPIRE s:h 9000",
    );
    play(&c, "SADD s:three x; PFADD s:timed-p x; EXPIREAT s:timed-p 4000000000");
    play(&b, "EXPIREAT s:two 4000000000; PFADD s:p x y");
    play(&a, "PFADD s:p y z");
    // Without MERGE no region joins the others, so all their keys meet without stamps.
    let members =
        (0..).zip([&a, &b, &c]).map(|(id, it)| format!("region r{id} {id} 1 {}\n", it.address()));
    let members: String = members.collect();
    for (id, site) in (0..).zip([&a, &b, &c]) {
        let settings =
            format!("larder-regions 1\ngroup 1\nepoch 1\nself r{id}\n{members}shared s:*");
        assert_eq!(site.ask(format!("REGION CONFIGURE {settings:?}")), "OK");
    }
    a.until("PFCOUNT s:timed-p", "1");
    a.ask("PFADD s:timed-p y");
    settle(&[&a, &b, &c]);
    let all = [&a, &b, &c, &replica];
    // The order of arrival decides among three types.
    expect(&all, &format!("TYPE s:three = {}", a.ask("TYPE s:three")));
    expect(&all, "HGETALL s:two = f 1; EXPIRETIME s:two = 4000000000; EXISTS s:three = 1");
    expect(
        &all,
        "GET s:kept = z; TTL s:kept = -1; GET s:timed = z; EXPIRETIME s:timed = 4000000000",
    );
    expect(&all, "HLEN s:h = 2; TTL s:h = -1; PFCOUNT s:p = 3");
    expect(&all, "PFCOUNT s:timed-p = 2; EXPIRETIME s:timed-p = 4000000000");
}

#[test]
#[ignore = "needs several servers"]
fn create_refuses_what_would_arrive_changed_and_takes_the_rest() {
    let port = free_port();
    let options = ["--memcached-port", &port.to_string(), "--value-compression", "lz4"];
    let (a, b, mut memcached) = (Site::start(&options), Site::start(&[]), Memcached::to(port));
    let refused = |words: &str| {
        let (status, output) =
            geo(&format!("create --yes {PREFIX} a={} b={}", a.address(), b.address()));
        assert!(status == 1 && output.contains(words), "{output}");
        a.ask("DEL s:k");
    };
    assert_eq!(memcached.ask("set s:k 16 0 1|x"), "STORED");
    refused("'s:k' is a memcached item");
    play(&a, "HSET s:k f 1; HEXPIRE s:k 9000 FIELDS 1 f");
    refused("field TTLs");
    assert_eq!(memcached.ask("set s:plain 0 0 1|x"), "STORED");
    let long = "compressible ".repeat(500);
    a.ask(format!("SET s:long {long:?}"));
    create(PREFIX, &[&a, &b]);
    b.until("GET s:plain", "x");
    b.until("GET s:long", &long);
}

#[test]
#[ignore = "needs several servers"]
fn every_write_that_removes_a_key_invalidates_it() {
    let port = free_port();
    let (a, b) = (Site::start(&["--memcached-port", &port.to_string()]), Site::start(&[]));
    let replica = Site::replica_of(&a, &[]);
    create("--invalidate c:", &[&a, &b]);
    let removals = [
        "SET K x; SET K y PXAT 1",
        "SET K x; GETEX K EXAT 1",
        "RPUSH K x; LPOP K",
        "RPUSH K x; BLMOVE K other LEFT LEFT 0",
        "RPUSH K x; LTRIM K 1 0",
        "SADD K x; SREM K x",
        "HSET K f 1; HDEL K f",
        "HSET K f 1; HPEXPIREAT K 1 FIELDS 1 f",
        "ZADD K 1 x; ZPOPMIN K",
        "SET K x; SINTERSTORE K absent",
        "SET K x; SORT absent STORE K",
        "SET K x; BITOP AND K absent",
        "SET K x; EVAL \"redis.call('SET',KEYS[1],'y','PXAT',1)\" 1 K",
    ];
    let requests = ["touch K -1", "gat -1 K", "set K 0 -1 1\r\ny", "mg K T-1"];
    let named = |text: &str, at: usize| text.replace(" K", &format!(" c:{at}"));
    (0..removals.len() + requests.len()).for_each(|at| _ = b.ask(named("SET K b", at)));
    play(&b, "MSET c:changed b c:leased b");
    play(&a, "SET c:changed a; SET c:changed a EX 9000; DEL c:none; RPUSH c:none x y; LPOP c:none");
    let token = a.server.ask("CACHE.GET c:leased LEASE 600000")[2].text();
    play(&a, &format!("CACHE.RELEASE c:leased {token}"));
    removals.iter().enumerate().for_each(|(at, lines)| play(&a, &named(lines, at)));
    for (at, request) in (removals.len()..).zip(requests) {
        a.ask(named("SET K x", at));
        let reply = Memcached::to(port).ask(named(request, at));
        assert!(!reply.contains("ERROR"), "{request}: {reply}");
    }
    (0..removals.len() + requests.len()).for_each(|at| b.until(&named("EXISTS K", at), "0"));
    assert_eq!(b.ask("MGET c:changed c:leased"), "b b");
    replica.until("DEBUG DIGEST", &a.ask_any("DEBUG DIGEST").text());
}

#[test]
fn settings_without_rules_get_the_third() {
    // The other region never answers.
    let site = Site::start(&[]);
    let absent = free_port();
    let settings = format!(
        "larder-regions 1\ngroup 1\nepoch 1\nself a\nregion a 1 1 {}\nregion b 2 1 127.0.0.1:{absent}\nshared s:*",
        site.address()
    );
    site.ask(format!("REGION CONFIGURE {settings:?}"));
    assert_eq!(site.ask("JSON.SET s:k $ 1"), "OK");
    assert_eq!(site.ask("CACHE.INVALIDATE TAGS menu"), 0);
    assert!(site.ask("INFO regions").contains("rules:3"));
}
