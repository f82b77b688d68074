//! Keys that `key-groups` keeps, and the adaptive policy, on real servers.

use larder_testing::{Folder, Server, free_port, until};

use crate::harness::memcached::Memcached;
use crate::harness::web::get;
use crate::harness::{PROGRAM, larder};

fn cache(policy: &str) -> larder_testing::Setup {
    larder().option("maxmemory", "24mb").option("maxmemory-policy", policy).option("workers", 2)
}

/// Writes keys of 10 kB with a TTL.
fn fill(server: &Server, prefix: &str, count: usize) {
    let (mut client, value) = (server.connect(), "x".repeat(10_000));
    for number in 0..count {
        assert_eq!(client.ask(["SET", &format!("{prefix}{number}"), &value, "EX", "9000"]), "OK");
    }
}

/// Whether the tool succeeds, and all that it prints.
fn tool(line: &str) -> (bool, String) {
    let mut command = std::process::Command::new(PROGRAM);
    let output = command.args(line.split(' ')).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn kept_keys_outlast_a_flood_and_then_fill_the_memory() {
    let server = cache("allkeys-adaptive").option("key-groups", "jobs prefix=job: keep").start();
    fill(&server, "job:", 300);
    fill(&server, "page:", 4000);
    assert!(server.figure("evicted_keys") > 1000);
    assert_eq!(server.ask("KEYS job:*").texts().len(), 300);
    until("they are counted", || server.figure("kept_keys") == 300);
    assert!((3_000_000..3_500_000).contains(&server.figure("kept_data")));

    let mut client = server.connect();
    let mut add = |number| client.try_ask(format!("SETRANGE job:more:{number} 10000 x")).err();
    let refusal = (0..4000).find_map(&mut add).unwrap().to_string();
    assert!(refusal.contains("OOM") && refusal.contains("key-groups"), "{refusal}");
    assert_eq!(server.ask("KEYS page:*").texts().len(), 0);
    server.ask("CONFIG SET maxmemory 26mb");
    let status = format!("cluster status {}", server.address());
    until("status warns", || {
        tool(&status).1.contains("key-groups keeps them. Largest prefixes: job:")
    });

    server.ask(["CONFIG", "SET", "key-groups", ""]);
    fill(&server, "page:", 500);
}

#[test]
fn known_sessions_and_jobs_outlast_a_flood_unless_that_is_switched_off() {
    const KNOWN: [&str; 4] =
        ["sess:", "shop:1:django.contrib.sessions.cache", "spring:session:", "arq:job:"];
    let server = cache("volatile-adaptive").start();
    let left = |prefix: &str| server.ask(format!("KEYS {prefix}*")).texts().len();
    for prefix in KNOWN {
        fill(&server, prefix, 100);
    }
    fill(&server, "page:", 4000);
    assert_eq!(KNOWN.map(left), [100; 4]);
    server.ask("CONFIG SET keep-sessions-and-jobs no");
    fill(&server, "other:", 4000);
    assert!(KNOWN.map(left).iter().sum::<usize>() < 400);
}

#[test]
fn a_group_above_its_share_loses_keys_and_is_reported() {
    let groups = "carts prefix=cart: keep=20%";
    for (prefix, name, share) in [("sess:", "sessions", 1200), ("cart:", "carts", 480)] {
        let server = cache("volatile-adaptive").option("key-groups", groups).start();
        let left = |prefix: &str| server.ask(format!("KEYS {prefix}*")).texts().len();
        fill(&server, "arq:job:", 50);
        fill(&server, prefix, 6000);
        fill(&server, "page:", 6000);
        assert_eq!(left("arq:job:"), 50);
        assert!((share * 2 / 3..share * 5 / 4).contains(&left(prefix)), "{}", left(prefix));
        let status = format!("cluster status {}", server.address());
        until(
            "status names the group",
            || matches!(tool(&status), (false, text) if text.contains(name) && text.contains("share")),
        );
    }
}

#[test]
fn memcached_items_without_an_expiry_are_evicted_where_that_is_allowed() {
    let value = "x".repeat(10_000);
    for (policy, allowed, evicts) in [
        ("volatile-adaptive", "yes", true),
        ("volatile-lru", "no", false),
        ("noeviction", "yes", false),
    ] {
        let setup = cache(policy).option("memcached-evict-items", allowed);
        let setup = setup.option("key-groups", "kept prefix=kept keep");
        let mut server = setup.option("appendonly", "yes").start();
        let mut client = Memcached::of(&server);
        assert_eq!(server.ask("SET lasting 1"), "OK");
        assert_eq!(client.ask("set kept 0 0 1|k|set old 0 0 1|o"), "STORED|STORED");
        let mut set = |key: String| client.ask(format!("set {key} 0 0 10000|{value}"));
        let refusal = (0..4000).map(|it| set(format!("item:{it}"))).find(|it| it != "STORED");
        assert_eq!(refusal.is_none(), evicts, "{policy}: {refusal:?}");
        if evicts {
            // The items that a restart has loaded make room too.
            server.restart().unwrap();
            fill(&server, "page:", 1500);
            assert!(server.ask("KEYS page:*").texts().len() > 100);
        } else {
            server.ask("CONFIG SET maxmemory 20mb");
            assert!(set("old".to_owned()).starts_with("SERVER_ERROR out of memory"));
            assert_eq!(client.ask("get old"), "END", "a refused set leaves no outdated value");
        }
        assert_eq!(server.ask("EXISTS lasting kept"), 2, "{policy}");
    }
}

#[test]
fn keys_without_a_ttl_are_reported_before_they_fill_the_memory() {
    let http = free_port();
    let server = cache("volatile-adaptive")
        .option("key-groups", "sessions prefix=session: keep")
        .option("http-port", http)
        .start();
    fill(&server, "session:", 5);
    fill(&server, "page:", 1000);
    let (mut client, status) = (server.connect(), format!("cluster status {}", server.address()));
    let mut add = |number| client.try_ask(format!("SETRANGE views/{number} 10000 x")).err();
    let mut stored = 0;
    while tool(&status).0 {
        let more = if stored == 0 { 1200 } else { 150 };
        assert!((stored..stored + more).find_map(&mut add).is_none(), "OOM without a warning");
        stored += more;
        until("they are counted", || server.figure("unevictable_keys") == stored + 5);
    }
    let (_, text) = tool(&status);
    assert!(text.contains("have no TTL. Largest prefixes: views/* (100 %). Give"), "{text}");
    let cure = format!(
        "key-group add {} cache prefix=views/ db=0 evict --allow-eviction`",
        server.address()
    );
    assert!(text.contains(&cure), "{text}");
    let (_, metrics) = get(http, "/metrics");
    let ratio = metrics.lines().find_map(|line| line.strip_prefix("redis_unevictable_ratio "));
    assert!((0.79..1.0).contains(&ratio.unwrap().parse::<f64>().unwrap()), "{ratio:?}");

    let refusal = (stored..4000).find_map(&mut add).unwrap().to_string();
    assert!(refusal.contains("without a TTL") && !refusal.contains("key-groups"), "{refusal}");
    server.ask([
        "CONFIG",
        "SET",
        "key-groups",
        "sessions prefix=session: keep cache prefix=views/ evict",
    ]);
    assert!(tool(&status).0, "the proposed cure ends the finding at once");
    server.ask(["CONFIG", "SET", "key-groups", "sessions prefix=session: keep"]);
    for number in 0..4000 {
        client.ask(format!("EXPIRE views/{number} 9000"));
    }
    until("the cure is noticed", || server.figure("unevictable_keys") == 5);
    assert!(tool(&status).0);
}

#[test]
fn a_wrong_rule_is_refused_with_its_cause() {
    let server = larder().option("key-groups", "jobs prefix=job: keep").start();
    let many: String = (0..65).map(|number| format!(" prefix={number}")).collect();
    for (rule, cause) in [
        ("a keep", "neither prefix= nor db="),
        ("a db=1 kep", "'kep' has neither"),
        ("prefix=a keep", "is not a name"),
        ("a prefix=job:* keep", "not a pattern"),
        ("a prefix= keep", "at least one byte"),
        ("a db=1 keep evict", "both keep and evict"),
        ("a db=16 evict", "database that this server lacks"),
        ("a db=1 keep=no", "needs a share"),
        ("a db=1 size=1", "is not a rule"),
        ("a db=16 keep", "database that this server lacks"),
        ("a db=1 keep b db=1", "the same keys"),
        ("a db=1 a db=2", "defined twice"),
        (format!("a{many}").as_str(), "at most"),
    ] {
        let error = server.ask_error(["CONFIG", "SET", "key-groups", rule]);
        assert!(error.contains(cause), "{rule}: {error}");
    }
    assert_eq!(server.ask("CONFIG GET key-groups")[1], "jobs prefix=job: keep");
}

#[test]
fn retired_names_and_options_still_load() {
    let retired = ["--forward-close-on-unknown", "yes", "--value-compression-min-size", "64"];
    let server = cache("volatile-s3fifo").args(&retired).start();
    assert_eq!(server.ask("CONFIG GET maxmemory-policy")[1], "volatile-adaptive");
    for name in ["forward-close-on-unknown", "value-compression-min-size"] {
        assert!(server.log().contains(name), "the log must say that {name} has no effect");
    }
}

#[test]
#[ignore = "needs several servers"]
fn plans_refuse_targets_that_cannot_keep_the_keys() {
    const GROUPS: &str = "jobs prefix=job: keep";
    let start = || cache("allkeys-adaptive").option("cluster-enabled", "yes").start();
    let (source, target) = (start(), start());
    let (from, to) = (source.address(), target.address());
    let succeeds = |line: String| assert!(matches!(tool(&line), (true, _)), "{line}");
    let refuses = |line: &str, cause: &str| {
        let (has_succeeded, text) = tool(line);
        assert!(!has_succeeded && text.contains(cause), "{line}: {text}");
    };
    succeeds(format!("cluster create {from} --replicas 0 --yes --allow-risk"));
    source.ask(["CONFIG", "SET", "key-groups", GROUPS, "maxmemory", "100mb"]);
    fill(&source, "job:", 2400);
    until("they are counted", || source.figure("kept_keys") == 2400);

    let (folder, lone) = (Folder::new("kept-backup"), cache("allkeys-lru").start());
    let backup = folder.path("backup").display().to_string();
    succeeds(format!("cluster backup {from} {backup} --yes"));
    let restore = format!("cluster restore {} {backup} --yes", lone.address());
    refuses(&restore, "do not fit");
    let restore = format!("{restore} --data-only");
    refuses(&restore, "'job:' in database 0: 2400 keys");
    lone.ask(["CONFIG", "SET", "key-groups", GROUPS]);
    refuses(&restore, "do not fit");

    let add = format!("cluster add {from} {to} --yes");
    refuses(&add, "key-groups");
    target.ask(["CONFIG", "SET", "key-groups", GROUPS, "maxmemory", "12mb"]);
    // A small shard gets no more than it can keep, and cannot take over the rest.
    succeeds(add);
    refuses(&format!("cluster remove {to} {from} --yes"), "key-groups leaves too little to evict");
    let keys = || [&source, &target].map(|it| it.ask("DBSIZE").number::<usize>());
    until("the source has deleted the moved keys", || keys().iter().sum::<usize>() == 2400);
    assert!(keys()[1] > 0 && target.figure("evicted_keys") == 0);
}

#[test]
fn a_cache_without_ttls_turns_over_once_its_group_has_evict() {
    let server = cache("volatile-adaptive").start();
    server.ask(["CONFIG", "SET", "key-groups", "web prefix=session: keep"]);
    let mut client = server.connect();
    client.pipeline([
        "SET setting 1",
        "SELECT 1",
        "RPUSH queue job",
        "SET session:1 Ada",
        "SET views/first x",
    ]);
    let add = format!("cluster key-group add {} cache db=1 evict --yes", server.address());
    let (has_succeeded, refusal) = tool(&add);
    assert!(!has_succeeded && refusal.contains("--allow-eviction"), "{refusal}");
    let (has_succeeded, plan) = tool(&format!("{add} --allow-eviction"));
    assert!(has_succeeded && plan.contains("evictable, such as 'views/first' (db 1). "), "{plan}");

    for number in 0..5000 {
        client.ask(format!("SETRANGE views/{number} 10000 x"));
    }
    assert!(server.figure("evicted_keys") > 2000);
    assert_eq!(client.ask("EXISTS queue session:1"), 2);
    assert_eq!(server.ask("GET setting"), "1");
    until("they are counted", || server.figure("evictable_keys_without_ttl") > 0);
    assert_eq!(server.figure("unevictable_keys"), 3);
    let (is_healthy, status) = tool(&format!("cluster status {}", server.address()));
    assert!(is_healthy, "{status}");

    let (_, plan) = tool(&format!("cluster key-group remove {} cache --dry-run", server.address()));
    assert!(plan.contains("Warning: A rule with `evict` is removed"), "{plan}");
}
