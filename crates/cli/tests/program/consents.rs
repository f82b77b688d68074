//! No tool makes keys evictable or gives data up without consent, and a consent in a file covers only what it names.

use larder_testing::{Peer, Setup, until};

use crate::harness::operated::Operated;
use crate::harness::{PROGRAM, larder, run};

const CACHE: &str = "cluster-enabled no\nmaxmemory 64mb\nmaxmemory-policy volatile-adaptive";

#[test]
fn keys_that_their_source_never_evicts_need_a_group_or_a_flag() {
    let mut it = Operated::start("a", "cluster-enabled no");
    (0..4).for_each(|_| it.add(PROGRAM, CACHE));
    for line in ["SET cart:1 a EX 900", "SET sess:1 a EX 900", "SET lasting:1 a"] {
        it[0].ask(line);
    }
    let place = it.folder.path("backup").display().to_string();
    it.expect(&format!("backup @0 {place} --yes"), 0, &[]);
    let restore = format!("cluster restore @TARGET {place} --yes");
    let tools =
        [("import @0 @TARGET --yes", "--allow-evictable", 1), (&restore, "--allow-eviction", 3)];
    for (line, flag, first) in tools {
        let attempt = |target: usize, flags: &str| {
            let line =
                it.fill_in(&format!("{} {flags}", line.replace("TARGET", &target.to_string())));
            let output = run(&line.split_whitespace().collect::<Vec<_>>());
            (it[target].ask("DBSIZE"), String::from_utf8(output.stderr).unwrap())
        };
        let (keys, refusal) = attempt(first, "");
        assert!(keys == 0 && refusal.contains("cart:") && refusal.contains(flag), "{refusal}");
        assert!(!refusal.contains("sess:") && !refusal.contains("lasting:"), "{refusal}");
        assert_eq!(attempt(first, flag).0, 3, "{line}");
        it[first + 1].ask(["CONFIG", "SET", "key-groups", "carts prefix=cart: keep"]);
        assert_eq!(attempt(first + 1, "").0, 3, "{line}");
    }
}

#[test]
fn sessions_that_exceed_their_share_need_a_flag() {
    let mut it = Operated::start("a", "cluster-enabled no");
    it.add(PROGRAM, CACHE);
    it[1].ask(["CONFIG", "SET", "key-groups", "sessions prefix=sess: keep=1%"]);
    for number in 0..20 {
        it[0].ask(["SET", &format!("sess:{number}"), &"x".repeat(100_000), "EX", "900"]);
    }
    let place = it.folder.path("backup").display().to_string();
    it.expect(&format!("backup @0 {place} --yes"), 0, &[]);
    for line in ["import @0 @1 --yes".to_owned(), format!("cluster restore @1 {place} --yes")] {
        let output = run(&it.fill_in(&line).split_whitespace().collect::<Vec<_>>());
        let refusal = String::from_utf8(output.stderr).unwrap();
        assert!(refusal.contains("'sess:'") && refusal.contains("keep=N%"), "{refusal}");
        assert_eq!(it[1].ask("DBSIZE"), 0);
    }
}

/// Applies a file with these further fields to the only node.
#[track_caller]
fn apply(it: &Operated, fields: &str, code: i32, phrases: &[&str]) {
    let text = format!(r#"{{"nodes": ["@0"], "shards": 1, "replicas": 0, {fields}}}"#);
    let path = it.folder.file("cluster.json", &it.fill_in(&text));
    it.expect(&format!("apply --yes --file {path}"), code, phrases);
}

#[test]
fn a_file_adds_groups_and_its_consent_covers_only_what_it_names() {
    let it = Operated::start("a", "maxmemory 64mb\nmaxmemory-policy volatile-lru");
    let groups = || it[0].ask("CONFIG GET key-groups")[1].text();
    apply(&it, r#""options": {"key-groups": "jobs prefix=job: keep"}"#, 0, &[]);
    it.expect("key-group add @0 carts prefix=cart: keep --yes", 0, &[]);
    it[0].ask("SET cart:1 a EX 900");
    it[0].ask("SET lasting 1");
    apply(&it, r#""options": {"key-groups": "jobs prefix=job: keep"}"#, 0, &["Nothing to do"]);

    let remove = r#""options": {}, "removeKeyGroups": ["carts"]"#;
    for consent in ["false", "true", r#"["prefix=job:"]"#] {
        apply(&it, &format!(r#"{remove}, "allowEviction": {consent}"#), 1, &["prefix=cart:"]);
    }
    assert!(groups().contains("carts"));
    let consent = r#""allowEviction": ["prefix=cart:"]"#;
    apply(&it, &format!("{remove}, {consent}"), 0, &[]);
    assert_eq!(groups(), "jobs prefix=job: keep");
    let policy = format!(r#""options": {{"maxmemory-policy": "allkeys-lru"}}, {consent}"#);
    apply(&it, &policy, 1, &["maxmemory-policy=allkeys-lru"]);
}

#[test]
#[ignore = "needs several servers"]
fn a_failover_to_a_replica_that_may_have_dropped_writes_needs_consent() {
    let primary = larder().start();
    let replica = Setup::peer(Peer::Valkey91).start_replica_of(&primary);
    primary.ask("JSON.SET document $ 1");
    let failover = format!("FAILOVER TO 127.0.0.1 {}", replica.port);
    for line in ["FAILOVER", &failover] {
        assert!(primary.ask_error(line).contains("ACCEPT-LOSS"), "{line}");
    }
    assert_eq!(primary.ask(format!("{failover} ACCEPT-LOSS")), "OK");
    until("the replica leads", || replica.field("role") == "master");
}
