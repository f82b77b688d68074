//! Prefixes whose writes all travel: conflicts, events, expiry, and equality with a plain server.

use std::thread::sleep;
use std::time::Duration;

use larder_base::rng::Rng;
use larder_testing::{Client, Folder, free_ports, until};

use super::{Site, create, cut, geo, pair, set_cut, settle};
use crate::up::Up;

const PREFIX: &str = "--shared s:";

/// The examples in docs/features/regions.md, and more: the write of A and of B before the cut, those during it, the question and its answer.
const CONFLICTS: &[[&str; 6]] = &[
    ["", "", "SET K a", "SET K b", "GET K", "b"],
    ["SET K 1", "", "INCRBY K 2", "INCRBY K 1", "GET K", "4"],
    ["", "", "SET K a", "DEL K", "GET K", "nil"],
    ["", "", "DEL K", "SET K b", "GET K", "b"],
    ["INCRBY K 10", "", "DEL K", "INCR K", "GET K", "1"],
    ["", "INCRBY K 10", "DEL K", "INCR K", "GET K", "1"],
    ["", "", "HSET K f 1", "HSET K g 2", "HMGET K f g", "1 2"],
    ["", "", "HINCRBY K f 1", "HINCRBY K f 2", "HGET K f", "3"],
    ["SADD K x", "", "SADD K y", "DEL K", "EXISTS K", "0"],
    ["SADD K x", "", "DEL K", "SADD K y", "SMEMBERS K", "y"],
    ["SADD K x", "", "SADD K x", "SREM K x", "EXISTS K", "0"],
    ["", "", "ZADD K 1 x", "ZADD K 2 x", "ZSCORE K x", "2"],
    ["ZADD K 1 x", "", "ZINCRBY K 1 x", "ZINCRBY K 1 x", "ZSCORE K x", "3"],
    ["", "", "SET K a", "HSET K f 1", "HGETALL K", "f 1"],
    ["SET K x", "", "EXPIREAT K 4000000050", "EXPIREAT K 4000000010", "EXPIRETIME K", "4000000010"],
    ["", "", "PFADD K x", "PFADD K y", "PFCOUNT K", "2"],
    ["", "", "EVAL \"return redis.call('INCR',KEYS[1])\" 1 K", "INCR K", "GET K", "2"],
];

#[test]
#[ignore = "needs several servers"]
fn conflicts_end_as_the_table_says() {
    let (a, b) = pair(PREFIX);
    let line =
        |row: usize, column: usize| CONFLICTS[row][column].replace(" K", &format!(" s:{row}"));
    let play = |site: &Site, column: usize| {
        let lines = (0..CONFLICTS.len()).map(|row| line(row, column));
        lines.filter(|line| !line.is_empty()).for_each(|line| _ = site.ask(&line));
        sleep(Duration::from_millis(5));
    };
    play(&a, 0);
    play(&b, 1);
    settle(&[&a, &b]);
    cut(&[&a, &b]);
    play(&a, 2);
    play(&b, 3);
    set_cut(&[&a, &b], false);
    settle(&[&a, &b]);
    for (row, [.., answer]) in CONFLICTS.iter().enumerate() {
        let answers = [&a, &b].map(|site| site.ask(line(row, 4)));
        assert_eq!(answers, [*answer; 2], "{:?}", CONFLICTS[row]);
    }
}

#[test]
#[ignore = "needs several servers"]
fn what_cannot_be_merged_is_refused() {
    let (a, b) = (Site::start(&[]), Site::start(&[]));
    a.ask("RPUSH s:list x");
    let refused = geo(&format!("create --yes {PREFIX} a={} b={}", a.address(), b.address()));
    assert!(refused.0 == 1 && refused.1.contains("'s:list' is a list"), "{refused:?}");
    a.ask("RENAME s:list list");
    a.ask("HSET s:old f a");
    b.ask("HSET s:old g b");
    create(&format!("{PREFIX} --merge-shared"), &[&a, &b]);
    for line in [
        "LPUSH s:k x",
        "XADD s:k * f v",
        "HEXPIRE s:old 10 FIELDS 1 f",
        "RENAME list s:k",
        "SORT list ALPHA STORE s:k",
        "MOVE s:old 1",
        "CACHE.GET s:k",
    ] {
        assert!(a.ask_error(line).contains("cannot be merged between regions"), "{line}");
    }
    a.until("HMGET s:old f g", "a b");
    b.until("HMGET s:old f g", "a b");
}

#[test]
#[ignore = "needs several servers"]
fn a_write_from_another_region_is_seen_like_a_local_one() {
    let (a, b) = pair(PREFIX);
    b.ask("CONFIG SET notify-keyspace-events KA");
    let [mut listener, mut watcher, mut tracker, mut waiter] = [(); 4].map(|()| b.server.connect());
    let heard = |client: &mut Client| {
        let texts = client.read().texts();
        texts.join(" ")
    };
    listener.ask("SUBSCRIBE __keyspace@0__:s:k news");
    heard(&mut listener);
    let id = tracker.ask("CLIENT ID").text();
    tracker.ask("SUBSCRIBE __redis__:invalidate");
    for line in [&format!("CLIENT TRACKING ON REDIRECT {id}"), "GET s:k", "WATCH s:k", "MULTI"] {
        watcher.ask(line);
    }
    std::thread::scope(|scope| {
        let popped = scope.spawn(|| waiter.ask("BZPOPMIN s:queue 0"));
        until("the client waits", || b.field("blocked_clients") == "1");
        for line in ["PUBLISH news local", "SET s:k a", "ZADD s:queue 1 job"] {
            a.ask(line);
        }
        assert_eq!(popped.join().unwrap(), ["s:queue", "job", "1"]);
    });
    assert_eq!(heard(&mut listener), "message __keyspace@0__:s:k set");
    assert_eq!(heard(&mut tracker), "message __redis__:invalidate s:k");
    assert_eq!(watcher.ask("EXEC"), "nil");
    a.until("EXISTS s:queue", "0");
}

#[test]
#[ignore = "needs several servers"]
fn an_extension_outlasts_a_cut_and_other_keys_expire() {
    let (a, b) = pair(PREFIX);
    a.ask("SET s:extended x");
    b.until("GET s:extended", "x");
    let mut client = a.server.connect();
    for line in ["MULTI", "PEXPIRE s:extended 3000", "SET s:due x PX 3000", "EXEC"] {
        client.ask(line);
    }
    b.until("GET s:due", "x");
    set_cut(&[&a, &b], true);
    assert_eq!(a.ask("PERSIST s:extended"), "1");
    b.until("EXISTS s:extended s:due", "0");
    set_cut(&[&a, &b], false);
    b.until("GET s:extended", "x");
    for site in [&a, &b] {
        site.until("DBSIZE", "1");
        until("one shadow is left", || site.field("region_shadow_keys") == "1");
    }
}

#[test]
#[ignore = "needs several servers"]
fn an_eviction_reaches_all_regions_and_a_full_region_says_so() {
    let (a, b) = pair(PREFIX);
    a.ask("SET s:evicted x");
    b.until("GET s:evicted", "x");
    b.ask("CONFIG SET maxmemory-policy allkeys-random maxmemory 1");
    a.until("GET s:evicted", "nil");
    a.ask("SET s:late x");
    b.until_link("raise 'maxmemory'");
    b.ask("CONFIG SET maxmemory 0");
    b.until("GET s:late", "x");
}

#[test]
#[ignore = "needs several servers"]
fn an_old_backup_brings_no_deleted_key_back() {
    let (a, mut b) = pair(PREFIX);
    for line in ["MSET s:deleted old s:changed old s:kept x", "SADD s:set gone stays", "INCR s:n"] {
        b.ask(line);
    }
    a.until("GET s:n", "1");
    assert_eq!(b.ask("SAVE"), "OK");
    for line in ["DEL s:deleted", "SET s:changed new", "SREM s:set gone"] {
        a.ask(line);
    }
    b.ask("INCR s:n");
    settle(&[&a, &b]);
    b.restart();
    for site in [&b, &a] {
        site.until("MGET s:deleted s:changed s:kept s:n", "nil new x 2");
        site.until("SMEMBERS s:set", "stays");
    }
}

/// K is a key, M a member and N a number.
const COMMANDS: &str = "SET K N|SET K M NX|SET K M XX GET|SET K N KEEPTTL|SET K N EXAT 400000000N|GETSET K N|GETDEL K|DEL K K|\
    UNLINK K|MSET K N K M|MSETNX K N K N|APPEND K N|SETRANGE K N M|INCR K|INCR K|DECRBY K N|INCRBYFLOAT K N.5|GETEX K PERSIST|\
    EXPIREAT K 400000000N|EXPIREAT K 400000000N GT|EXPIRE K 0|PERSIST K|EXPIRETIME K|RENAME K K|RENAMENX K K|COPY K K REPLACE|\
    HSET K M N M N|HSETNX K M N|HDEL K M M|HINCRBY K M N|HINCRBYFLOAT K M N.5|HGETDEL K FIELDS 1 M|HMGET K M M|\
    SADD K M M N|SREM K M N|SMOVE K K M|SUNIONSTORE K K K|SINTERSTORE K K K|SCARD K|ZADD K N M N M|ZADD K GT CH N M|\
    ZADD K XX INCR N M|ZINCRBY K N.25 M|ZREM K M|ZPOPMIN K|ZPOPMAX K N|ZMPOP 2 K K MIN COUNT 2|ZREMRANGEBYSCORE K N N|\
    ZREMRANGEBYRANK K 0 0|ZUNIONSTORE K 2 K K|ZRANGESTORE K K 0 1|GEOADD K N N M|ZRANGE K 0 -1 WITHSCORES|TYPE K|GET K";

fn random_command(rng: &mut Rng) -> String {
    let commands: Vec<&str> = COMMANDS.split('|').collect();
    let word = |word: &str, rng: &mut Rng| match word {
        // One key is local.
        "K" => ["s:0", "s:1", "s:2", "s:3", "s:4", "s:5", "local"][rng.below_usize(7)].to_owned(),
        "M" => format!("m{}", rng.below(4)),
        _ if word.bytes().filter(u8::is_ascii_alphabetic).eq(*b"N") => {
            word.replace('N', &rng.below(10).to_string())
        }
        _ => word.to_owned(),
    };
    let words = commands[rng.below_usize(commands.len())].split(' ');
    words.map(|it| word(it, rng)).collect::<Vec<_>>().join(" ")
}

#[test]
#[ignore = "needs several servers"]
fn a_region_that_writes_alone_answers_as_a_plain_server() {
    let (mut a, b) = (Site::start(&["--appendonly", "yes"]), Site::start(&[]));
    let (replica, plain) = (Site::replica_of(&a, &[]), Site::start(&[]));
    create(PREFIX, &[&a, &b]);
    let digest = "DEBUG DIGEST-VALUE s:0 s:1 s:2 s:3 s:4 s:5";
    let (mut rng, mut region, mut reference) =
        (Rng::new(1), a.server.connect(), plain.server.connect());
    for round in 0..40 {
        let lines: Vec<String> = (0..60).map(|_| random_command(&mut rng)).collect();
        for line in &lines {
            assert_eq!(region.ask_any(line), reference.ask_any(line), "{line} in {lines:?}");
        }
        let expected = plain.ask(digest);
        assert_eq!(a.ask(digest), expected, "{lines:?}");
        for copy in [&replica, &b] {
            until(&format!("round {round} has arrived: {lines:?}"), || {
                copy.ask_any(digest) == expected
            });
        }
    }
    assert!(b.field("region_peer0").contains("repaired_keys=0,"));
    a.ask("SADD s:popped 1 2 3 4 5 6");
    a.ask("SPOP s:popped 3");
    b.until("DEBUG DIGEST-VALUE s:popped", &a.ask_any("DEBUG DIGEST-VALUE s:popped").text());
    b.relay.set_cut(true);
    a.relay.set_cut(true);
    a.restart();
    assert_eq!(a.ask(digest), plain.ask(digest));
}

#[test]
#[ignore = "needs several servers"]
fn up_runs_two_regions_and_finds_them_again() {
    let (folder, port) = (Folder::new("up-regions"), free_ports(101));
    for (count, options) in
        [(1, "--regions 2 --invalidate-databases 1 --unsharded-databases 2"), (2, "")]
    {
        let up = Up::start(&folder, &format!("{options} --port {port} --shards 1 --replicas 0"));
        assert_eq!(up.cli("incr visits"), count.to_string());
        until("the count has arrived", || {
            Client::to(port + 100).ask_any("GET visits") == count.to_string()
        });
        let [mut here, mut there] = [port, port + 100].map(Client::to);
        there.pipeline(["SELECT 1", "CACHE.SET cache:k v TTL 600000 LOCAL TAGS 1 menu"]);
        here.pipeline(["SELECT 1", "CACHE.INVALIDATE TAGS menu"]);
        until("the tag has arrived", || there.ask_any("DBSIZE") == 0);
        assert_eq!(there.info("cluster").get("unsharded_databases"), Some("2"));
        up.stop();
    }
}

#[test]
#[ignore = "needs several servers"]
fn increx_counts_in_every_region_and_its_ttl_travels() {
    let (a, b) = pair(PREFIX);
    a.ask("INCREX s:gone BYINT 5");
    a.ask("INCREX s:kept EXAT 4000000000");
    settle(&[&a, &b]);
    set_cut(&[&a, &b], true);
    assert_eq!(a.ask("INCREX s:n BYINT 7 UBOUND 5 SATURATE EXAT 4000000000 ENX"), "5 5");
    assert_eq!(b.ask("INCREX s:n BYINT 2 EXAT 4000000000 ENX"), "2 2");
    assert_eq!(b.ask("INCREX s:n BYINT 9 UBOUND 5 PERSIST"), "2 0");
    b.ask("INCREX s:gone EXAT 1");
    b.ask("INCREX s:kept PERSIST");
    a.ask("INCREX s:f BYFLOAT 1.5 EXAT 4000000001");
    set_cut(&[&a, &b], false);
    settle(&[&a, &b]);
    for site in [&a, &b] {
        assert_eq!(site.ask("MGET s:n s:gone s:kept s:f"), "7 nil 2 1.5");
        let ends = ["n", "kept", "f"].map(|key| site.ask(format!("EXPIRETIME s:{key}")));
        assert_eq!(ends, ["4000000000", "-1", "4000000001"]);
    }
}
