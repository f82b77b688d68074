//! What changing the number of shards does to a cache and its clients.

use std::time::Duration;

use larder_testing::{Client, ClusterClient, Server, free_port, until};

use crate::harness::operated::Operated;

/// Nodes with forwarding ports, of which the first is a cluster of one shard. Returns that node's forwarding port too.
pub fn one_shard(zones: &str, lines: &str) -> (Operated, u16) {
    let cluster = Operated::start(zones, lines);
    let ports: Vec<u16> = cluster.iter().map(|_| free_port()).collect();
    for (node, port) in cluster.iter().zip(&ports) {
        node.ask(format!("CONFIG SET forward-port {port}"));
    }
    cluster.expect("apply @0 --shards 1 --replicas 0 --yes", 0, &[]);
    (cluster, ports[0])
}

const GROW: &str = "apply @0 @1 --shards 2 --replicas 0 --yes";

fn slot_count(node: &Server) -> u64 {
    let nodes = node.ask("CLUSTER NODES").text();
    let own = nodes.lines().find(|line| line.contains("myself")).unwrap();
    let size = |range: &str| match range.split_once('-') {
        Some((first, last)) => last.parse::<u64>().unwrap() - first.parse::<u64>().unwrap() + 1,
        None => 1,
    };
    own.split(' ').skip(8).map(size).sum()
}

#[test]
#[ignore = "needs several servers"]
fn a_second_shard_needs_consent_for_the_requests_that_it_would_refuse() {
    let (cluster, port) = one_shard("ab", "cluster-databases 4");
    let mut client = Client::to(port);
    client.pipeline(["MSET a 1 b 2", "SUNION c d", "MULTI", "SET {x}a 1", "SET {x}b 1", "EXEC"]);
    let harmless = cluster.expect(&format!("{GROW} --dry-run"), 0, &["get CROSSSLOT"]);
    assert!(!harmless.contains("User "), "{harmless}");

    client.pipeline(["SELECT 2", "MULTI", "SET a 1", "SET b 1", "EXEC", "RENAME a c"]);
    let phrases =
        ["EXEC with keys of several slots in database 2", "unshard @0 2", "--allow-crossslot"];
    let said = cluster.expect(GROW, 1, &phrases);
    assert!(!said.contains("forward-"), "{said}");
    for node in cluster.iter() {
        node.ask("CONFIG SET forward-split-transactions yes forward-rename-across-slots yes");
    }
    cluster.expect(&format!("{GROW} --dry-run"), 0, &["goes on working"]);

    client.ask(["EVAL", "return redis.call('SET', 'undeclared', 1)", "1", "declared"]);
    let refusal = ["User default has sent EVAL", "larder cluster database unshard @0 2"];
    cluster.expect(GROW, 1, &refusal);
    cluster.expect("add @0 @1 --replicas 0 --yes", 1, &refusal);
    cluster.expect(
        &format!("{GROW} --allow-crossslot"),
        0,
        &["This will get CROSSSLOT", "2 shards"],
    );
}

#[test]
#[ignore = "needs several servers"]
fn only_a_cache_is_advised_to_split_its_transactions_and_kept_keys_stay() {
    let lines =
        "cluster-databases 4\nmaxmemory-policy volatile-lru\nkey-groups web prefix=session: keep";
    let (cluster, port) = one_shard("ab", lines);
    let mut client = Client::to(port);
    client.pipeline(["SELECT 1", "MULTI", "SET a 1 EX 999", "SET b 1 EX 999", "EXEC"]);
    let option = ["config set @0 forward-split-transactions yes", "in every sharded database"];
    assert!(!cluster.expect(GROW, 1, &option).contains("database unshard"));

    client.ask("DEL a b");
    assert!(!cluster.expect(GROW, 1, &["database unshard @0 1"]).contains("forward-"));

    client.ask("SET a 1");
    let said = cluster.expect(GROW, 1, &["database unshard @0 1", "move the cache to database 2"]);
    assert!(!said.contains("forward-"), "{said}");

    client.pipeline(["DEL a", "SET session:1 x EX 999"]);
    let said = cluster.expect(GROW, 1, &["database unshard @0 1", "must stay there"]);
    assert!(!said.contains("forward-") && !said.contains("move the cache"), "{said}");
}

#[test]
#[ignore = "needs several servers"]
fn apply_leaves_a_rebalance_alone_and_finishes_an_interrupted_change() {
    let (cluster, port) = one_shard("ab", "");
    // Empty slots are shared out evenly, so most slots need a key.
    for batch in 0..40 {
        Client::to(port).pipeline((0..1000).map(|number| format!("SET {batch}:{number} x")));
    }
    cluster.expect(GROW, 0, &[]);
    let mut client = ClusterClient::to(cluster[0].port);
    client.ask("SETRANGE large 1999999 x");
    cluster.expect("rebalance @0 --yes", 0, &["Move"]);
    let uneven = slot_count(&cluster[0]);
    assert!(uneven.abs_diff(8192) > 2000, "{uneven}");
    client.ask("DEL large");
    cluster.expect(GROW, 0, &["Nothing to do"]);
    assert_eq!(slot_count(&cluster[0]), uneven);

    cluster[1].ask("CLUSTER RESIZING ON");
    cluster.expect("status @0", 1, &["repeat the one that was interrupted"]);
    let said = cluster.expect(GROW, 0, &["Move"]);
    assert!(!said.contains("interrupted"), "{said}");
    assert_eq!((slot_count(&cluster[0]), cluster[1].figure("cluster_resizing")), (8192, 0));
}

#[test]
#[ignore = "needs several servers"]
fn keys_keep_their_use_counts_when_they_move_whole_or_one_by_one() {
    let (cluster, port) =
        one_shard("ab", "maxmemory-policy allkeys-lfu\nlfu-log-factor 0\nlfu-decay-time 0");
    let mut client = Client::to(port);
    // The tag's slot, 15495, goes to the second shard.
    let keys = ["{a}text", "{a}list", "{a}hash"];
    client.pipeline(["SET {a}text v", "RPUSH {a}list v"]);
    client.pipeline((0..200).map(|field| format!("HSET {{a}}hash {field} {}", "v".repeat(99))));
    client.pipeline(["GET {a}text", "LLEN {a}list"].repeat(20));
    let counts = |node: &Server| {
        keys.map(|key| node.ask(["OBJECT", "FREQ", key]).text().parse::<u8>().unwrap())
    };
    let before = counts(&cluster[0]);
    let has_kept = |node: &Server| {
        before.iter().zip(counts(node)).all(|(old, new)| *old > 20 && old.abs_diff(new) <= 3)
    };
    cluster.expect(GROW, 0, &[]);
    assert!(has_kept(&cluster[1]), "{before:?} {:?}", counts(&cluster[1]));

    let (source, target) = (cluster[1].id(), cluster[0].id());
    cluster[0].ask(format!("CLUSTER SETSLOT 15495 IMPORTING {source}"));
    cluster[1].ask(format!("CLUSTER SETSLOT 15495 MIGRATING {target}"));
    for key in keys {
        cluster[1].ask(format!("MIGRATE 127.0.0.1 {} {key} 0 60000", cluster[0].port));
    }
    cluster[0].ask(format!("CLUSTER SETSLOT 15495 NODE {target}"));
    assert!(has_kept(&cluster[0]), "{before:?} {:?}", counts(&cluster[0]));
}

#[test]
#[ignore = "needs several servers"]
fn clients_spread_once_over_new_shards_and_leave_a_removed_node() {
    let (cluster, port) = one_shard("ab", "forward-follow-primary yes");
    let mut earlier = Client::to(port);
    assert_eq!(earlier.ask("SET a 1"), "OK");
    let mut listener = Client::to(port);
    listener.ask("SUBSCRIBE news");
    cluster.expect(GROW, 0, &[]);
    assert!(earlier.is_closed());
    let mut later = Client::to(port);
    assert!(later.is_silent_for(Duration::from_millis(3500)));
    assert_eq!(later.ask("GET a"), "1");
    later.ask("PUBLISH news grown");
    assert_eq!(listener.read(), ["message", "news", "grown"], "a subscriber is not moved");

    let [mut subscriber, mut reader] = [(); 2].map(|()| cluster[1].connect());
    // The message above may still be on its way to this node.
    subscriber.ask("SUBSCRIBE other");
    assert_eq!(reader.ask("GET a"), "1");
    cluster.expect("apply @0 --shards 1 --replicas 0 --yes", 0, &[]);
    assert!(subscriber.is_closed());
    assert!(reader.is_closed());
    assert!(cluster[1].ask_error("GET a").ends_with(&cluster[0].address()));
    assert!(cluster[1].ask_error("SUBSCRIBE news").starts_with("CLUSTERDOWN"));
}

#[test]
#[ignore = "needs several servers"]
fn status_names_a_hot_key_and_a_hot_hash_tag() {
    let (cluster, _) = one_shard("ab", "");
    cluster.expect(GROW, 0, &[]);
    cluster.iter().for_each(|node| drop(node.ask("KEYSTATS")));
    let [mut first, mut second] = [0, 1].map(|node| cluster[node].connect());
    second.ask("SET {a}0 v");
    until("status names both", || {
        first.pipeline(["GET b"; 2000]);
        second.pipeline((0..2000).map(|number| format!("GET {{a}}{number}")));
        let said = cluster.expect("status @0", 1, &[]);
        said.contains("the key \"b\" in slot 3300")
            && said.contains("the hash tag {a} in slot 15495")
    });
}
