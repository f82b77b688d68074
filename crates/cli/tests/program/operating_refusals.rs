//! What `larder cluster` refuses. Each refusal names the problem, the state of the cluster and the way on.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use larder_testing::{Peer, free_port, until};

use crate::harness::PROGRAM;
use crate::harness::operated::Operated;

const UNCHANGED: &str = "Nothing was changed.";

#[test]
#[ignore = "needs several servers"]
fn unfit_nodes_are_refused() {
    let mut cluster = Operated::start("abcd", "");
    cluster.add(PROGRAM, "cluster-enabled no");
    let nobody = format!("127.0.0.1:{}", free_port());
    cluster.expect(&format!("create @0 {nobody} --yes"), 1, &["connection refused", UNCHANGED]);
    cluster.expect(
        "create @0 @4 --no-keepers --yes",
        1,
        &["@4 is not in cluster mode", "--cluster-enabled"],
    );
    cluster.expect("create @0 @0 --no-keepers --yes", 1, &["named twice"]);
    cluster.expect("create @0 --replicas 1 --yes", 1, &["needs 2 nodes"]);
    cluster.expect("create @0", 1, &["not confirmed", "--yes", UNCHANGED]);
    cluster.expect("add @0 @1 --yes", 1, &["larder cluster create"]);
    cluster.expect("create @0 --yes", 0, &[]);
    cluster.expect("create @1 @2 --replicas 1 --yes", 0, &[]);

    cluster.expect("add @0 @1 --yes", 1, &["@1 belongs to another cluster", UNCHANGED, "at risk"]);
    cluster.expect("create @3 @2 --yes", 1, &["@2 belongs to another cluster"]);
    cluster.expect("remove @0 @2 --yes", 1, &["@2 is not a member"]);
    cluster.expect("remove @0 @0 --yes", 1, &["No shard would be left"]);
    cluster.expect("restart @0 --yes", 1, &["has no replica", "--allow-downtime"]);
    assert_eq!(cluster[0].ask("SETRANGE foo 19999999 x"), 20_000_000);
    cluster.expect("add @1 @0 --yes", 1, &["@0 is not empty: it holds 1 key"]);
    assert_eq!(cluster[3].ask("CONFIG SET maxmemory 16mb"), "OK");
    cluster.expect("add @0 @3 --yes", 1, &["@3 is too full", UNCHANGED, "maxmemory"]);
    assert_eq!(cluster[3].ask("CLUSTER NODES").text().lines().count(), 1);

    cluster.expect("config set @1 no-such-option 1 --yes", 1, &["has no option", UNCHANGED]);
    cluster.expect("config set @1 requirepass x --yes", 1, &["rotate-password"]);
    cluster.expect("config set @1 port 1 --yes", 1, &["its own value"]);
    let replica = if cluster[1].ask("ROLE").starts_with("slave") { 1 } else { 2 };
    let seed = format!("@{}", 3 - replica);
    cluster.nodes[replica].kill().unwrap();
    let by_node = format!("config set {seed} timeout 9 --no-save --yes");
    cluster.expect(&by_node, 1, &["unreachable", UNCHANGED]);
    cluster.expect(&format!("remove {seed} @{replica} --yes"), 0, &["cannot be reset", "1 node,"]);
}

#[test]
#[ignore = "needs several servers"]
fn two_zones_are_too_few() {
    // The refusal counts the primaries of a zone, which matters only where they vote.
    let cluster = Operated::start("ababab", "");
    let create = "create @0 @1 @2 @3 @4 @5 --replicas 1 --no-keepers --dry-run";
    cluster.expect(create, 1, &["too few zones", "2 of the 3 primaries", "--allow-risk"]);
    cluster.expect(&format!("{create} --allow-risk"), 0, &["Warning: Afterwards"]);
}

#[test]
#[ignore = "needs several servers"]
fn a_second_command_is_refused_while_the_first_runs() {
    let cluster = Operated::start("ab", "");
    cluster.expect("create @0 @1 --no-keepers --yes", 0, &[]);
    let mut first = cluster.command("config set @0 timeout 1000");
    let mut first = first.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(first.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "Plan:");
    cluster.expect("fix @1 --yes", 1, &["Another `larder cluster` command is running", UNCHANGED]);
    cluster.expect("status @1", 1, &[]);
    first.stdin.take().unwrap().write_all(b"yes\n").unwrap();
    assert!(first.wait().unwrap().success());
    assert_eq!(cluster[1].ask("CONFIG GET timeout"), "timeout 1000");
    cluster.expect("fix @1 --yes", 0, &["Nothing to do"]);
}

#[test]
#[ignore = "needs several servers"]
fn a_standalone_server_has_a_status_and_takes_a_first_password() {
    let mut cluster = Operated::start("a", "cluster-enabled no");
    let primary = cluster[0].port;
    cluster.add(PROGRAM, &format!("cluster-enabled no\nreplicaof 127.0.0.1 {primary}"));
    until("the replica syncs", || {
        cluster[1].ask("INFO replication").contains("master_link_status:up")
    });
    cluster.expect("status @1", 0, &["standalone server is healthy: 2 nodes"]);
    cluster.expect("rebalance @0 --yes", 1, &["not in cluster mode"]);
    cluster.expect("rotate-password @0 --new-pass pw --yes", 0, &["Done"]);
    cluster.expect("status @0", 3, &["NOAUTH", "LARDER_PASSWORD"]);
    cluster.expect("status @0 -a pw", 0, &["2 nodes"]);
}

#[test]
#[ignore = "needs Redis 7.4, Redis 7.0 and Valkey 9.1"]
fn redis_7_4_and_valkey_do_not_replicate_each_other() {
    let mut cluster = Operated::start("a", "");
    for peer in [Peer::Redis74, Peer::Valkey91, Peer::Redis70] {
        cluster.add(&peer.server(), "");
    }
    for pair in ["@1 @2", "@2 @1"] {
        let phrases = ["cannot share a shard", "Redis 7.4", "Valkey 9.1", UNCHANGED];
        cluster.expect(&format!("create {pair} --replicas 1 --dry-run"), 1, &phrases);
    }
    for pair in ["@0 @1", "@2 @0", "@3 @2"] {
        cluster.expect(&format!("create {pair} --replicas 1 --dry-run"), 0, &[]);
    }
}
