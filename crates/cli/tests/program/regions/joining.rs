//! Regions that join a group with the keys that they hold.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use larder_testing::until;

use super::{Site, cluster, create, geo, pair, set_cut, settle};

const PREFIXES: &str = "--shared s: --invalidate c: --local c:lock:";
const KEEP: [&str; 2] = ["--key-groups", "kept prefix=c:kept: keep"];

#[track_caller]
fn add(seed: &Site, name: &str, new: &Site, flags: &str) -> String {
    let line = format!("add-region {} {name}={} --yes {flags}", seed.address(), new.address());
    let (status, text) = geo(line.trim_end());
    assert_eq!(status, 0, "{text}");
    text
}

fn send(site: &Site, lines: &str) {
    site.connect().pipeline(lines.split(';').map(str::trim));
}

#[test]
#[ignore = "needs several servers"]
fn a_join_drops_invalidate_keys_in_that_region_only_and_spares_local_and_kept_ones() {
    // A young group has no settled writes yet, and in an old one each member repairs the new region.
    for is_old in [false, true] {
        let options = ["--region-tombstone-margin", if is_old { "1" } else { "600" }];
        let [a, b] = [(); 2].map(|()| Site::start(&options));
        create(PREFIXES, &[&a, &b]);
        let c = Site::start(&KEEP);
        a.ask("SET c:page a");
        c.ask("MSET c:page c c:lock:1 c c:kept:1 c other c");
        if is_old {
            settle(&[&a, &b]);
        }
        let flags = "--keep-elsewhere --accept-loss";
        let (status, text) = geo(&format!("add-region {} r2={} {flags}", a.address(), c.address()));
        assert!(status == 1 && text.contains("Drop 1 key in r2, and go ahead?"), "{text}");
        assert!(text.contains("spare 1 kept key"), "{text}");
        add(&a, "r2", &c, flags);
        assert_eq!(c.ask("MGET c:page c:lock:1 c:kept:1 other"), "nil c c c");
        assert_eq!(c.field("region_joining_slots"), "0");
        b.ask("DEL c:kept:1");
        c.until("GET c:kept:1", "nil");
        assert_eq!(a.ask("GET c:page"), "a");
    }
}

#[test]
#[ignore = "needs several servers"]
fn the_second_region_joins_like_any_other_and_each_loss_needs_its_flag() {
    let [a, b] = [(); 2].map(|()| Site::start(&KEEP));
    send(&a, "SET c:page old EX 600; SET s:both a; SET c:kept:1 a");
    send(&b, "SET c:page old EX 600; SET c:lasting old; MSET s:both z s:own z c:kept:1 z");
    let mut line = format!("create --yes {PREFIXES} r0={} r1={}", a.address(), b.address());
    for (loss, flag) in [
        ("r1 holds 2 shared keys", "--merge-shared"),
        ("1 key in r0 with an invalidate prefix may be stale", "--drop-everywhere"),
        ("1 key without a TTL in r1, such as 'c:lasting'", "--accept-loss"),
    ] {
        let (status, text) = geo(&line);
        assert!(status == 1 && text.contains(loss) && text.contains(flag), "{text}");
        assert_eq!([&a, &b].map(|it| it.field("regions_enabled")), ["0"; 2]);
        line += &format!(" {flag}");
    }
    assert_eq!(geo(&line).0, 0);
    a.until("MGET c:page c:lasting c:kept:1 s:both s:own", "nil nil a a z");
    b.until("MGET c:page c:lasting c:kept:1 s:both s:own", "nil nil z a z");
}

#[test]
#[ignore = "needs several servers"]
fn keys_that_the_first_region_caches_after_the_plan_are_dropped_too() {
    let [a, b] = [(); 2].map(|()| Site::start(&[]));
    // A wrong login keeps the links down, so the key arrives after the plan and before the links.
    b.ask("CONFIG SET region-user nobody region-auth wrong");
    std::thread::scope(|scope| {
        scope.spawn(|| create(PREFIXES, &[&a, &b]));
        until("the plan runs", || a.field("regions_enabled") == "1");
        a.ask("SET c:page old EX 600");
        b.ask("CONFIG SET region-user \"\" region-auth \"\"");
    });
    assert_eq!(a.ask("EXISTS c:page"), 0);
}

#[test]
#[ignore = "needs several servers"]
fn the_plan_of_a_join_names_missing_key_groups_and_a_queue_that_it_would_drop() {
    let [a, b] = [(); 2].map(|()| Site::start(&["--key-groups", "logins prefix=s: keep"]));
    create(PREFIXES, &[&a, &b]);
    let c = Site::start(&[]);
    c.ask("RPUSH c:jobs one");
    let (_, text) =
        geo(&format!("add-region {} r2={} --dry-run --accept-loss", a.address(), c.address()));
    for phrase in [
        "set its key groups to 'shared prefix=s: db=0 keep'",
        "the list 'c:jobs'",
        "come back from the group",
    ] {
        assert!(text.contains(phrase), "{text}");
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_merge_adds_what_the_group_lacks_and_changes_none_of_its_values() {
    for is_old in [false, true] {
        let options = ["--region-tombstone-margin", if is_old { "1" } else { "600" }];
        let [a, b, c] = [(); 3].map(|()| Site::start(&options));
        let replica = Site::replica_of(&c, &[]);
        send(&a, "SET s:first a; HSET s:type f a; HSET s:early f a; EXPIRE s:early 9000");
        create(PREFIXES, &[&a, &b]);
        if is_old {
            settle(&[&a, &b]);
        }
        send(&a, "SET s:both a; INCRBY s:count 105; HSET s:hash f a; PFADD s:hll a");
        // This key arrives in several pieces.
        a.connect().pipeline((0..3000).map(|member| format!("ZADD s:board 7 {member}")));
        send(&c, "MSET s:first z s:both z s:type z s:count 3; SET s:own z EX 500; PFADD s:hll x y");
        send(&c, "HSET s:hash f z g z; EXPIRE s:hash 500; HSET s:early f z g z; SADD s:set m");
        send(&c, "ZADD s:board 9 999 9 new; JSON.SET s:doc $ [1]");
        let (status, text) = geo(&format!("add-region {} r2={} --yes", a.address(), c.address()));
        assert!(status == 1 && text.contains("holds 11 shared keys"), "{text}");
        assert_eq!(a.field("region_peer1"), "");

        add(&a, "r2", &c, "--merge-shared");
        if is_old {
            settle(&[&a, &b, &c]);
        }
        for site in [&a, &b, &c, &replica] {
            site.until("DBSIZE", "11");
            site.until("MGET s:first s:both s:count s:own", "a a 105 z");
            site.until("HMGET s:hash f g", "a z");
            site.until("HMGET s:early f g", "a z");
            site.until("ZMSCORE s:board 999 new", "7 9");
            assert_eq!(site.ask("HGET s:type f"), "a");
            assert_eq!(site.ask("JSON.GET s:doc"), "[1]");
            assert_eq!(site.ask("TTL s:hash"), "-1");
            for key in ["s:own", "s:early"] {
                let expiry = format!("PEXPIRETIME {key}");
                assert!(
                    site.ask(&expiry) != "-1" && site.ask(&expiry).text() == a.ask(&expiry).text()
                );
            }
        }
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_drop_deletes_the_shared_keys_of_that_region_only() {
    let ((a, _b), c) = (pair(PREFIXES), Site::start(&[]));
    let replica = Site::replica_of(&c, &[]);
    a.ask("SET s:both a");
    send(&c, "MSET s:both z s:own z other z; RPUSH s:list z");
    let line = format!("add-region {} r2={} --yes --merge-shared", a.address(), c.address());
    let (status, text) = geo(&line);
    assert!(status == 1 && text.contains("is a list") && text.contains("Nothing was"), "{text}");
    assert!(add(&a, "r2", &c, "--drop-shared").contains("drop its shared keys (3 now)"));
    for site in [&c, &replica] {
        site.until("MGET s:both s:own other", "a nil z");
        assert_eq!(site.ask("EXISTS s:list"), "0");
    }
    assert_eq!(a.ask("KEYS *"), "s:both");
}

#[test]
#[ignore = "needs several servers"]
fn a_rebuilt_region_joins_while_it_counts_and_loses_no_increment() {
    let (a, mut b) = pair(PREFIXES);
    b.ask("INCRBY s:group 1000000");
    settle(&[&a, &b]);
    b.server.kill().unwrap();
    std::fs::remove_file(b.server.home.path("regions.conf")).unwrap();
    b.server.start_again().unwrap();
    b.ask("MSET s:own 0 s:group 5 c:page old");
    let is_done = AtomicBool::new(false);
    let count = std::thread::scope(|scope| {
        let counter = scope.spawn(|| {
            let (mut client, mut count) = (b.connect(), 0);
            while !is_done.load(Ordering::Relaxed) {
                count += 1;
                assert_eq!(client.ask("INCR s:own").text(), count.to_string());
                client.ask("CACHE.INVALIDATE MATCH c:none*");
                std::thread::sleep(Duration::from_millis(1));
            }
            count
        });
        let line = format!(
            "add-region {} r1={} --yes --merge-shared --accept-loss",
            a.address(),
            b.address()
        );
        let result = geo(&line);
        is_done.store(true, Ordering::Relaxed);
        assert_eq!(result.0, 0, "{}", result.1);
        counter.join().unwrap()
    });
    settle(&[&a, &b]);
    for site in [&a, &b] {
        assert_eq!(site.ask("MGET s:own s:group c:page").text(), format!("{count} 1000000 nil"));
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_join_outlasts_a_restart_and_its_early_writes_leave_the_values_of_the_group_alone() {
    let [a, b] = [(); 2].map(|()| Site::start(&[]));
    a.ask("SET s:n 100");
    create(PREFIXES, &[&a, &b]);
    settle(&[&a, &b]);
    let mut c = Site::start(&["--appendonly", "yes"]);
    c.ask("MSET s:n 3 s:own z c:page old");
    let settings = a.ask("REGION SETTINGS").text().replace("self r0", "self r2");
    let settings =
        format!("{settings}region r2 2 1 {}\n", c.address()).replace("epoch ", "epoch 1");
    // The region can reach the others, but they cannot compare it yet.
    set_cut(&[&c], true);
    for (site, name) in [(&a, "r0"), (&b, "r1"), (&c, "r2")] {
        let own = settings.replace("self r2", &format!("self {name}"));
        assert_eq!(site.ask(format!("REGION CONFIGURE {own:?} MERGE")), "OK");
    }
    c.restart();
    assert_eq!(c.field("region_joining_slots"), "16384");
    until("an increment has reached the group", || {
        c.ask("INCR s:probe");
        a.ask("EXISTS s:probe") == "1"
    });
    c.ask("INCR s:n");
    a.until("GET s:n", "101");
    set_cut(&[&c], false);
    for site in [&a, &b, &c] {
        site.until("MGET s:n s:own c:page", "101 z nil");
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_cluster_joins_and_all_regions_can_drop_their_invalidate_keys() {
    let ((a, b), c) = (pair(PREFIXES), cluster(2, Duration::ZERO, &[]));
    a.ask("MSET c:page a c:lock:1 a s:a a");
    // The tags b and a lie in the first and the second shard.
    c[0].ask("MSET s:{b} z c:{b} z");
    c[1].ask("MSET s:{a} z c:{a} z");
    let text = add(&a, "r2", &c[0], "--merge-shared --drop-everywhere --accept-loss");
    assert!(text.contains("may have missed an invalidation (1 now)"), "{text}");
    assert_eq!(a.ask("MGET c:page c:lock:1 s:{a} s:{b}"), "nil a z z");
    assert_eq!(c[0].ask("MGET s:{b} c:{b}"), "z nil");
    assert_eq!(c[1].ask("MGET s:{a} c:{a}"), "z nil");
    assert_eq!(b.field("region_prefixes_changing"), "0");
}

#[test]
#[ignore = "needs several servers"]
fn a_joining_region_keeps_the_shared_keys_that_the_group_keeps() {
    let cache = ["--maxmemory", "64mb", "--maxmemory-policy", "volatile-lru"];
    let keeping = [&cache[..], &["--key-groups", "carts prefix=s:cart: keep"]].concat();
    let [a, b] = [(); 2].map(|()| Site::start(&keeping));
    create(PREFIXES, &[&a, &b]);
    let c = Site::start(&cache);
    add(&a, "r2", &c, "");
    assert!(c.ask("CONFIG GET key-groups")[1].contains("prefix=s:cart:"));

    let d = Site::start(&["--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru"]);
    let (status, text) = geo(&format!("add-region {} r3={} --yes", a.address(), d.address()));
    assert!(status == 1 && text.contains("could evict shared keys"), "{text}");
}
