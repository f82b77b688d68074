//! `larder cluster` advises repeating a command only if that can help, and passes over no node that it could not inspect.

use crate::harness::operated::Operated;

#[test]
#[ignore = "needs several servers"]
fn no_command_that_needs_all_nodes_passes_over_one_that_refuses_the_login() {
    let cluster = Operated::start("abcd", "");
    cluster.expect("create @0 @1 @2 --replicas 2 --yes", 0, &[]);
    let backup = cluster.folder.path("backup").display().to_string();
    cluster.expect(&format!("backup @0 {backup} --yes"), 0, &[]);
    let primary = cluster.primaries()[0];
    let locked = (primary + 1) % 3;
    assert_eq!(cluster[locked].ask("CONFIG SET requirepass secret"), "OK");
    for line in [
        "remove SEED LOCKED",
        "add SEED @3",
        "rebalance SEED",
        "fix SEED",
        "failover SEED LOCKED",
        "keepers SEED on",
        "no-loss SEED off",
        "config set SEED timeout 9",
        "rotate-password SEED --new-pass other",
        "restore SEED BACKUP --replace",
    ] {
        let line = line.replace("SEED", &format!("@{primary}")).replace("BACKUP", &backup);
        let line = line.replace("LOCKED", &format!("@{locked}"));
        let problem = format!("Node @{locked} is unreachable");
        let phrases = [&problem, "Nothing was changed", "with the same login"];
        cluster.expect(&format!("{line} --yes"), 1, &phrases);
    }
    // Another node of the shard holds all that a backup needs.
    cluster.expect(&format!("backup @{primary} {backup} --yes"), 0, &["holds 0 keys"]);
}

#[test]
#[ignore = "needs several servers"]
fn a_lasting_refusal_is_not_answered_with_a_repetition() {
    let cluster = Operated::start("ab", "rename-command FLUSHALL \"\"\nrename-command CONFIG \"\"");
    cluster.expect("create @0 --yes", 0, &[]);
    let backup = cluster.folder.path("backup").display().to_string();
    cluster.expect(&format!("backup @0 {backup} --yes"), 0, &[]);
    for line in [&format!("restore @0 {backup} --replace"), "config set @0 timeout 9"] {
        let text = cluster.expect(&format!("{line} --yes"), 1, &["unknown command"]);
        // The findings say how to complete a restore that has begun.
        let mut advice = text.lines().filter(|line| !line.starts_with("  - "));
        assert!(!advice.any(|line| line.contains("again")), "{text}");
    }
}
