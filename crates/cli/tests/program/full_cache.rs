//! `larder cluster` on nodes that are at `maxmemory`: jobs make room or refuse beforehand, and the plans and `status` say so.

use crate::harness::operated::Operated;

const UNCHANGED: &str = "Nothing was changed.";

/// Writes values of 20 KB without a TTL until the node refuses them, or 8 MB are written.
fn fill(cluster: &Operated, node: usize, tags: &[&str]) {
    let mut client = cluster[node].connect();
    for (number, tag) in tags.iter().cycle().take(400).enumerate() {
        let reply = client.ask_any(format!("SETRANGE {{{tag}}}{number} 20000 x"));
        assert!(reply == 20_001 || reply.is_error("OOM"), "{reply}");
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_full_cache_gives_up_a_shard_if_its_policy_can_make_room() {
    let cluster = Operated::start("ab", "maxmemory 10mb\nmaxmemory-policy volatile-lru");
    cluster.expect("create @0 @1 --no-keepers --yes", 0, &[]);
    // Three of these tags belong to each half of the slots.
    for node in 0..2 {
        let tags = ["b", "c", "f", "a", "d", "e"];
        let own: Vec<&str> = tags.into_iter().filter(|tag| cluster.owner(tag) == node).collect();
        fill(&cluster, node, &own);
    }
    cluster.expect("status @0", 1, &["@0 has reached maxmemory and refuses writes"]);
    cluster.expect("remove @0 @1 --yes", 1, &["@0 is too full", "at least", UNCHANGED]);

    cluster.expect("config set @0 maxmemory-policy allkeys-lru --yes --allow-eviction", 0, &[]);
    assert!(!cluster.expect("status @0", 1, &[]).contains("refuses writes"));
    cluster.expect("remove @0 @1 --yes", 0, &["Node @0 will evict about"]);
    assert!(cluster[0].ask("CLUSTER NODES").contains("0-16383"));
    for tag in ["a", "d", "e", "b", "c", "f"] {
        assert_eq!(cluster[0].ask(format!("SET {tag} 1")), "OK");
    }
    assert!(cluster[0].ask("DBSIZE").number::<usize>() > 100);
}

#[test]
fn config_set_and_restore_say_what_a_limit_does_to_the_data() {
    let cluster = Operated::start("a", "cluster-enabled no\nmaxmemory-policy allkeys-lru");
    fill(&cluster, 0, &["a"]);
    cluster.expect("config set @0 maxmemory 4 --yes", 1, &["no room for keys", UNCHANGED]);
    cluster.expect("config set @0 maxmemory 8mb --dry-run", 0, &["@0 will evict about"]);
    assert!(!cluster.expect("config set @0 maxmemory 1gb --yes", 0, &[]).contains("Warning"));

    let backup = cluster.folder.path("backup").display().to_string();
    cluster.expect(&format!("backup @0 {backup} --yes"), 0, &[]);
    let line = "config set @0 maxmemory 8mb maxmemory-policy noeviction --yes";
    cluster.expect(line, 0, &["@0 will refuse writes"]);
    let restore = format!("restore @0 {backup} --replace");
    cluster.expect(&format!("{restore} --data-only --yes"), 1, &["at least", UNCHANGED]);
    assert_eq!(cluster[0].ask("DBSIZE"), 400);
    cluster.expect(&format!("{restore} --options --yes"), 1, &["make it evict", UNCHANGED]);
    cluster.expect(
        &format!("{restore} --options --ignore-size --dry-run"),
        0,
        &["allkeys-lru", "@0 will evict about"],
    );
}
