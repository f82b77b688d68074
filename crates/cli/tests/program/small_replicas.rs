//! Shards whose nodes differ in size: plans ask before they add a replica that is too small, and `status` names it.

use crate::harness::PROGRAM;
use crate::harness::operated::Operated;

const UNCHANGED: &str = "Nothing was changed.";

/// A cluster of the first node, beside the empty others.
fn machines(megabytes: &[u32]) -> Operated {
    let mut it = Operated::start("", "");
    for size in megabytes {
        it.add(PROGRAM, &format!("workers 1\nmaxmemory-policy allkeys-lru\nmaxmemory {size}mb"));
    }
    it.expect("apply @0 --shards 1 --replicas 0 --yes", 0, &[]);
    it
}

/// Writes 20 MB to the first node.
fn fill(it: &Operated) {
    it[0].connect().pipeline((0..200).map(|number| format!("SETRANGE page:{number} 100000 x")));
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_that_is_too_small_needs_consent_once_and_is_a_finding() {
    let it = machines(&[64, 12]);
    let declare = |more: &str| {
        let text = format!(r#"{{"nodes": ["@0", "@1"], "shards": 1, "replicas": 1{more}}}"#);
        it.folder.file("cluster.json", &it.fill_in(&text));
        format!("apply --file {}", it.folder.path("cluster.json").display())
    };
    let refusal =
        ["@1 has room for 12.0 MiB", "maxmemory to 12mb", "--allow-small-replica", UNCHANGED];
    it.expect(&format!("{} --allow-risk --yes", declare("")), 1, &refusal);
    it.expect("add @0 @1 --replica-of @0 --yes", 1, &refusal);
    it.expect("add @0 @1 --replica-of @0 --allow-small-replica --dry-run", 0, &["too small"]);
    let cured = declare(r#", "options": {"maxmemory": "12mb"}"#);
    assert!(!it.expect(&format!("{cured} --dry-run"), 0, &[]).contains("too small"));

    let said = it.expect(
        &format!("{} --yes", declare(r#", "allowSmallReplica": ["replica=@1"]"#)),
        0,
        &[],
    );
    assert!(said.contains("too small") && !said.contains("will evict"), "{said}");
    it.expect(&format!("{} --yes", declare("")), 0, &[]);
    it.expect("status @0 --json", 1, &["small_replica"]);

    fill(&it);
    it.expect_soon("status @0", 1, &["Replica @1 has outgrown"]);
    assert_eq!([it[0].figure("evicted_keys"), it[1].figure("evicted_keys")], [0, 0]);
    it.expect("failover @0 @1 --dry-run", 0, &["As the primary, node @1 will evict about"]);
}

#[test]
#[ignore = "needs several servers"]
fn a_backup_does_not_mind_shards_of_different_sizes() {
    let it = machines(&[64, 12]);
    it.expect("apply @0 @1 --shards 2 --replicas 0 --yes", 0, &[]);
    let said =
        it.expect(&format!("backup @0 {} --yes", it.folder.path("backup").display()), 0, &[]);
    assert!(!said.contains("The primaries differ"), "{said}");
}

#[test]
#[ignore = "needs several servers"]
fn a_move_to_a_smaller_machine_needs_consent_only_if_the_data_does_not_fit() {
    let it = machines(&[64, 12]);
    let line = "apply @1 --from @0 --shards 1 --replicas 0 --dry-run";
    it.expect(line, 0, &["While the plan runs, @1 is a replica of the larger node @0"]);
    fill(&it);
    it.expect(line, 1, &["its primary @0 holds", "--allow-small-replica"]);
    it.expect(&format!("{line} --allow-small-replica"), 0, &["node @1 will evict about"]);
}

#[test]
#[ignore = "needs several servers"]
fn a_new_cluster_of_unequal_shards_is_balanced_and_takes_the_backup_of_one_shard() {
    let mut it = machines(&[64]);
    for size in [80, 25] {
        it.add(PROGRAM, &format!("workers 1\nmaxmemory-policy allkeys-lru\nmaxmemory {size}mb"));
    }
    let said = it.expect("apply @1 @2 --shards 2 --replicas 0 --yes", 0, &["Join @1, @2 to"]);
    assert!(!said.contains("Move") && !said.contains("differ"), "{said}");
    assert!(!it.expect("rebalance @1 --dry-run", 0, &[]).contains("Move"));
    assert!(!it.expect("status @1 --json", 1, &[]).contains("options_differ"));

    let place = it.folder.path("backup").display().to_string();
    it[0].ask("SET page x");
    it.expect(&format!("backup @0 {place} --yes"), 0, &[]);
    let advice = ["CROSSSLOT", "forward-split-transactions", "--allow-crossslot"];
    it.expect(&format!("restore @1 {place} --dry-run"), 1, &advice);
    it.expect(&format!("restore @1 {place} --dry-run --allow-crossslot"), 0, &["CROSSSLOT"]);
}
