//! Unsharded databases: what works in them, how a cluster gets them, and that no tool strands their keys.

use std::collections::BTreeSet;
use std::fs;

use larder_testing::{Client, Server, free_port, until};

use crate::harness::memcached::Memcached;
use crate::harness::operated::Operated;
use crate::harness::run;

const KEYS: usize = 300;
const LINES: &str = "cluster-databases 4";

/// Empty nodes with forwarding ports.
fn nodes(zones: &str) -> Operated {
    let cluster = Operated::start(zones, LINES);
    cluster
        .iter()
        .for_each(|node| drop(node.ask(format!("CONFIG SET forward-port {}", free_port()))));
    cluster
}

/// Applies a cluster file with the first `count` nodes and these further members.
fn apply(cluster: &Operated, count: usize, members: &str, code: i32, phrases: &[&str]) -> String {
    let nodes: Vec<String> = cluster.iter().take(count).map(Server::address).collect();
    let text = format!(r#"{{"nodes": {nodes:?}, "allowRisk": true, {members}}}"#);
    let file = cluster.folder.file("cluster.json", &text);
    cluster.expect(&format!("apply --file {file} --yes"), code, phrases)
}

/// So many shards without replicas, whose database 0 is unsharded.
fn shards(count: usize) -> Operated {
    let cluster = nodes(&"a".repeat(count));
    let members = format!(r#""shards": {count}, "replicas": 0, "unshardedDatabases": [0]"#);
    apply(&cluster, count, &members, 0, &["database 0 unsharded"]);
    cluster
}

fn client(node: &Server, db: u8) -> Client {
    let mut client = Client::to(node.ask("CONFIG GET forward-port")[1].text().parse().unwrap());
    client.ask(format!("SELECT {db}"));
    client
}

/// Writes the same keys into the databases 0 and 1.
fn fill(node: &Server) {
    for db in [0, 1] {
        client(node, db)
            .pipeline((0..KEYS).map(|number| format!("SET key:{number} {db}:{number}")));
    }
}

fn verify(node: &Server) {
    for db in [0, 1] {
        let mut client = client(node, db);
        let values = client.pipeline((0..KEYS).map(|number| format!("GET key:{number}")));
        assert!(
            values.iter().zip(0..).all(|(value, number)| value.text() == format!("{db}:{number}"))
        );
        assert_eq!(client.ask("KEYS key:*").array().len(), KEYS, "database {db}");
    }
}

fn keys_in(node: &Server, db: u8) -> usize {
    let mut client = node.connect();
    client.ask(format!("SELECT {db}"));
    client.ask("DBSIZE").text().parse().unwrap()
}

/// The primary of slot 0, and another node.
fn home_and_other(cluster: &Operated) -> (&Server, &Server) {
    let home = cluster.owner("key");
    (&cluster[home], &cluster[usize::from(home == 0)])
}

#[test]
#[ignore = "needs several servers"]
fn everything_works_in_an_unsharded_database_through_another_shard() {
    let cluster = shards(3);
    let (home, other) = home_and_other(&cluster);
    fill(other);
    assert_eq!(keys_in(home, 0), KEYS);
    assert!(cluster.iter().all(|node| keys_in(node, 1) > KEYS / 5));

    let (mut app, mut worker) = (client(other, 0), client(other, 0));
    let count = "return #redis.call('SCAN', 0, 'COUNT', 100000)[2] + #redis.call('KEYS', '*')";
    assert_eq!(app.ask(["EVAL", count, "0"]).text(), (2 * KEYS).to_string());
    worker.send("BLMOVE jobs running LEFT RIGHT 0");
    let replies = app.pipeline(["WATCH a b", "MULTI", "RPUSH jobs one", "SET b 1", "EXEC"]);
    assert_eq!(replies[4].array().len(), 2);
    assert_eq!(worker.read(), "one");

    let port = free_port();
    other.ask(format!("CONFIG SET memcached-port {port}"));
    assert_eq!(Memcached::to(port).ask("set item 0 0 1\r\nx"), "STORED");
    assert_eq!(home.ask("GET item"), "x");
    assert_eq!(other.ask_error("GET item"), format!("ASK 0 {}", home.address()));
    assert!(
        app.ask_error("MOVE b 1").contains("Database 0 is unsharded and database 1 is sharded")
    );

    let mut cache = client(other, 1);
    let undeclared = ["EVAL", "for i = 1, 20 do redis.call('GET', i) end", "0"];
    let errors = [
        cache.ask_error("RENAME a b"),
        cache.ask_error(undeclared),
        cache.ask_error(["EVAL", count, "0"]),
    ];
    assert!(errors.iter().all(|it| it.contains("larder cluster database unshard")), "{errors:?}");
    cluster.expect("database list @0", 0, &["2 EVAL by default", "1 RENAME by default"]);
}

#[test]
#[ignore = "needs several servers"]
fn the_plan_for_a_second_shard_leads_to_a_growth_that_breaks_nothing() {
    let cluster = nodes("aaa");
    apply(&cluster, 1, r#""shards": 1, "replicas": 0"#, 0, &[]);
    fill(&cluster[0]);
    let mut queue = client(&cluster[0], 0);
    queue.pipeline(["RPUSH jobs one", "LMOVE jobs running LEFT RIGHT", "SETRANGE large 99999 x"]);
    queue.pipeline((0..KEYS).map(|number| format!("SET result:{number} x")));
    let proposal = [
        "Database 1 is sharded, and has 300 keys",
        "Its users: default",
        "User default has sent LMOVE with keys of several slots in database 0",
        "has observed requests for",
        "larder cluster database unshard @0 0",
        "means emptying it",
        "move the cache to database 2",
    ];
    let grown = r#""shards": 3, "replicas": 0"#;
    apply(&cluster, 3, grown, 1, &proposal);
    queue.ask("FT.CREATE shop PREFIX 1 item: SCHEMA kind TAG");
    cluster.expect("add @0 @1 --replicas 0 --yes", 1, &["the cache's search indexes cannot move"]);

    apply(&cluster, 3, &format!(r#"{grown}, "unshardedDatabases": [0]"#), 0, &["3 shards"]);
    assert_eq!(client(&cluster[2], 0).ask("LMOVE running jobs LEFT RIGHT"), "one");
    apply(&cluster, 3, grown, 0, &["Nothing to do", "database 0 unsharded"]);
    cluster.expect("rebalance @0 --yes", 0, &[]);
    verify(&cluster[1]);

    // The home shard passes to a node of a shard that closes in its place.
    cluster.expect("keepers @0 off --yes", 0, &[]);
    cluster.expect("remove @1 @0 --yes", 0, &["2 shards"]);
    verify(&cluster[2]);
}

#[test]
#[ignore = "needs several servers"]
fn a_shard_that_never_gets_a_key_can_be_added_and_removed() {
    let cluster = nodes("aaa");
    for (node, size) in cluster.iter().zip(["64mb", "256mb", "64mb"]) {
        node.ask(format!("CONFIG SET maxmemory {size}"));
    }
    apply(&cluster, 1, r#""shards": 1, "replicas": 0, "unshardedDatabases": [0]"#, 0, &[]);
    client(&cluster[0], 0).ask("SET job one");
    let plans = [
        apply(&cluster, 2, r#""shards": 2, "replicas": 0"#, 0, &["2 shards"]),
        cluster.expect("add @0 @2 --replicas 0 --yes", 0, &["3 shards"]),
    ];
    assert!(plans.iter().all(|plan| !plan.contains("Not all of the unsharded")), "{plans:?}");
    cluster.expect("remove @0 @2 --yes", 0, &["2 shards"]);
    assert_eq!(client(&cluster[1], 0).ask("GET job"), "one");
}

#[test]
#[ignore = "needs several servers"]
fn with_several_shards_only_an_empty_database_changes_its_kind() {
    let cluster = shards(2);
    fill(&cluster[0]);
    cluster.expect(
        "database unshard @0 1 --yes",
        1,
        &["has 300 keys", "--accept-loss", "Nothing was changed"],
    );
    apply(
        &cluster,
        2,
        r#""shards": 2, "replicas": 0, "unshardedDatabases": []"#,
        1,
        &["database shard"],
    );
    cluster.expect("database unshard @0 4 --yes", 1, &["cluster-databases is 4"]);
    assert!(
        cluster[0].ask_error("SETTINGS CHANGE DATABASE 2 UNSHARDED").contains("closed and empty")
    );

    // An interrupted change can be taken back.
    cluster[0].ask("SETTINGS CHANGE DATABASE 1 CLOSED");
    assert!(client(&cluster[0], 1).ask_error("SET b 1").starts_with("TRYAGAIN"));
    cluster.expect("status @0", 1, &["Database 1 takes no writes"]);
    cluster.expect("database shard @0 1 --yes", 0, &["take writes again"]);
    verify(&cluster[1]);

    cluster.expect(
        "database unshard @0 1 --accept-loss --yes",
        0,
        &["loses its 300 keys", "databases 0,1"],
    );
    assert_eq!(client(&cluster[1], 1).pipeline(["DBSIZE", "MSETNX a 1 b 2"])[1].text(), "1");
    assert_eq!(keys_in(home_and_other(&cluster).0, 1), 2);
}

#[test]
#[ignore = "needs several servers"]
fn slot_0_stays_with_its_keys_through_other_tools_and_restarts() {
    let mut cluster = shards(2);
    fill(&cluster[0]);
    let (home, other) = home_and_other(&cluster);
    for (node, request) in [
        (home, format!("CLUSTER SETSLOT 0 MIGRATING {}", other.id())),
        (other, format!("CLUSTER SETSLOT 0 IMPORTING {}", home.id())),
        (other, format!("CLUSTER SETSLOT 0 NODE {}", other.id())),
        (home, format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 10 NODE {}", other.id())),
        (home, "CLUSTER DELSLOTS 0".to_owned()),
        (home, "CLUSTER FLUSHSLOT 0".to_owned()),
    ] {
        assert!(node.ask_error(&request).contains("Slot 0 must stay"), "{request}");
    }
    home.ask(format!("CLUSTER MIGRATESLOTS SLOTSRANGE 1 8000 NODE {}", other.id()));
    until("the slots have moved", || keys_in(home, 1) < KEYS / 10);
    verify(other);

    // nodes.conf keeps the list if the settings are lost.
    for node in &mut cluster.nodes {
        node.ask("SAVE");
        node.ask("CONFIG REWRITE");
        node.kill().unwrap();
    }
    let files = fs::read_dir(cluster[0].path("")).unwrap().map(|entry| entry.unwrap().path());
    let settings: Vec<_> =
        files.filter(|path| path.to_string_lossy().ends_with("settings.larder")).collect();
    assert!(!settings.is_empty());
    settings.iter().for_each(|path| fs::remove_file(path).unwrap());
    cluster.nodes.iter_mut().for_each(|node| node.start_again().unwrap());
    cluster.expect_soon("status @0", 1, &["is at risk", "database 0 unsharded"]);
    verify(&cluster[1]);
}

#[test]
#[ignore = "needs several servers"]
fn backups_and_imports_put_each_key_in_its_place_in_another_shape() {
    let source = shards(3);
    fill(&source[0]);
    let folder = source.folder.path("backup").display().to_string();
    source.expect(&format!("backup @0 {folder} --yes"), 0, &["600 keys"]);
    let manifest = fs::read_to_string(format!("{folder}/manifest.json")).unwrap();
    assert!(manifest.contains("\"version\": 2"), "{manifest}");

    for count in [1, 5] {
        let target = nodes(&"a".repeat(count));
        apply(&target, count, &format!(r#""shards": {count}, "replicas": 0"#), 0, &[]);
        target.expect(&format!("restore @0 {folder} --yes"), 0, &["database 0 unsharded"]);
        verify(&target[count - 1]);
        let holders: BTreeSet<usize> = target.iter().map(|node| keys_in(node, 0)).collect();
        assert_eq!(holders.last(), Some(&KEYS));
    }

    // Both databases change their kind on the way, and the target has keys that must go.
    let target = nodes("aa");
    apply(&target, 2, r#""shards": 2, "replicas": 0, "unshardedDatabases": [1]"#, 0, &[]);
    for db in [0, 1] {
        client(&target[0], db).pipeline((0..50).map(|number| format!("SET key:old:{number} x")));
    }
    let (from, to) = (source[0].address(), target[0].address());
    let import = vec!["import", &from, &to, "--replace", "--yes"];
    let refusal = crate::harness::refusal(&import);
    assert!(refusal.contains(&format!("database unshard {to} 0")), "{refusal}");
    for words in [[import, vec!["--allow-crossslot"]].concat(), vec!["compare", &from, &to]] {
        let output = run(&words);
        assert!(output.status.success(), "{output:?}");
        let is_warned = format!("{output:?}").contains("The keys of database 0 were on one shard");
        assert_eq!(is_warned, words[0] == "import", "{output:?}");
    }
    verify(&target[1]);
}

#[test]
#[ignore = "needs several servers"]
fn status_warns_when_the_unsharded_data_nears_the_limit() {
    let cluster = shards(2);
    cluster.expect("config set @0 maxmemory 64mb --yes", 0, &[]);
    client(&cluster[0], 0)
        .pipeline((0..50).map(|number| format!("SETRANGE job:{number} 1000000 x")));
    cluster.expect_soon("status @0", 1, &["The unsharded databases (0) take"]);
}

#[test]
#[ignore = "needs several servers"]
fn a_rebalance_lets_the_cache_write_beside_a_full_home_shard() {
    let cluster = shards(2);
    cluster.expect("config set @0 maxmemory 30mb maxmemory-policy volatile-lru --yes", 0, &[]);
    let refusals = |prefix: &str, count: usize| {
        let writes = (0..count).map(|number| format!("SET {prefix}:{number} page EX 999"));
        let replies = client(&cluster[0], 1).pipeline_any(writes);
        replies.iter().filter(|reply| reply.is_error("OOM")).count()
    };
    assert_eq!(refusals("old", 20_000), 0);
    let mut queue = client(&cluster[0], 0);
    for size in [9000, 100] {
        let mut jobs = (0..).map(|number| format!("SETRANGE job:{size}:{number} {size} x"));
        jobs.find(|job| queue.ask_any(job).is_error("OOM"));
    }
    assert!(refusals("new", 1000) > 0);
    cluster.expect_soon("status @0", 1, &["The unsharded databases (0) take"]);
    cluster.expect("rebalance @0 --yes", 0, &["Move"]);
    // Only the keys of slot 0 itself are still refused.
    assert!(refusals("new", 1000) <= 1);
}

#[test]
#[ignore = "needs several servers"]
fn a_file_that_omits_a_database_in_use_does_not_shard_it() {
    let cluster = shards(2);
    let mut worker = client(&cluster[0], 0);
    worker.ask("RPOPLPUSH jobs running");
    let members = r#""shards": 2, "replicas": 0, "unshardedDatabases": [3]"#;
    apply(&cluster, 2, members, 1, &["no longer lists it", "Nothing was changed"]);
    cluster.expect("database shard @0 0 --yes", 0, &[]);
    apply(&cluster, 2, members, 0, &["database 3 unsharded", "get ASK"]);
}
