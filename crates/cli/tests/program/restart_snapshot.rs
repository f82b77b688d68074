//! The snapshot with which `larder cluster` carries the data of a cache without persistence across a restart.

use std::thread::sleep;
use std::time::Duration;

use larder_cluster::layout::TOOL_NAME_PREFIX;
use larder_testing::{Folder, Server, until};

use crate::harness::larder;
use crate::harness::operated::Operated;

/// Longer than the period at which a node looks at the file.
const TWO_TICKS: Duration = Duration::from_millis(2200);

fn write(node: &Server, value: &str) {
    let request = format!("SET k {value}");
    until("the node serves", || node.ask(request.as_str()) == "OK");
}

fn read(node: &Server) -> String {
    until("the node serves", || node.ask("CLUSTER INFO").contains("cluster_state:ok"));
    node.ask("GET k").text()
}

/// A single node that has loaded the snapshot of `larder cluster shutdown`, in which the key is `old`.
fn restarted(lines: &str) -> Operated {
    let mut cluster = Operated::start("a", lines);
    cluster[0].ask("CLUSTER ADDSLOTSRANGE 0 16383");
    write(&cluster[0], "old");
    cluster.expect("shutdown @0 --yes", 0, &["All nodes have stopped"]);
    cluster.nodes[0].start_again().unwrap();
    assert_eq!(read(&cluster[0]), "old");
    cluster
}

fn has_snapshot(cluster: &Operated) -> bool {
    cluster.folder.path(&format!("{}/dump.rdb", cluster[0].port)).exists()
}

fn crash(cluster: &mut Operated) {
    cluster.nodes[0].kill().unwrap();
    cluster.nodes[0].start_again().unwrap();
}

#[test]
fn a_crash_does_not_bring_back_the_values_of_the_last_planned_stop() {
    let mut cluster = restarted("save \"\"");
    sleep(TWO_TICKS);
    crash(&mut cluster);
    assert_eq!(read(&cluster[0]), "old", "the file stays while it is current");
    write(&cluster[0], "new");
    until("the snapshot is deleted", || !has_snapshot(&cluster));
    crash(&mut cluster);
    assert_eq!(cluster[0].ask("DBSIZE"), 0);
}

#[test]
fn the_snapshots_of_users_and_of_save_points_stay() {
    let mut by_hand = restarted("save \"\"");
    by_hand[0].ask("SAVE");
    let periodic = restarted("save 3600 1");
    for _ in 0..2 {
        write(&by_hand[0], "new");
        write(&periodic[0], "new");
        sleep(TWO_TICKS);
        assert!(has_snapshot(&periodic));
        crash(&mut by_hand);
        assert_eq!(read(&by_hand[0]), "old");
    }
}

#[test]
fn the_first_reply_to_a_write_already_rules_old_values_out() {
    let mut cluster = restarted("save \"\"");
    write(&cluster[0], "new");
    crash(&mut cluster);
    assert_eq!(cluster[0].ask("DBSIZE"), 0);
}

#[test]
fn another_server_never_deletes_the_file_and_its_owner_not_for_an_expiry() {
    let mut cluster = restarted("save \"\"");
    cluster[0].ask("SET short x PX 4000");
    cluster.expect("shutdown @0 --yes", 0, &[]);
    let copy = Folder::new("cold-backup");
    std::fs::copy(cluster[0].path("dump.rdb"), copy.path("dump.rdb")).unwrap();
    let viewer = larder().dir(&copy).option("save", "").start();
    viewer.ask("SET k viewed");
    cluster.nodes[0].start_again().unwrap();
    until("the key has expired", || cluster[0].ask("EXISTS short") == 0);
    sleep(TWO_TICKS);
    assert!(copy.path("dump.rdb").exists() && has_snapshot(&cluster));
}

#[test]
fn a_planned_restart_gives_the_users_snapshot_back() {
    let mut cluster = restarted("save \"\"");
    write(&cluster[0], "saved");
    cluster[0].ask("SAVE");
    let saved = std::fs::read(cluster[0].path("dump.rdb")).unwrap();
    for value in ["carried", "again"] {
        write(&cluster[0], value);
        cluster.expect("shutdown @0 --yes", 0, &[]);
        cluster.nodes[0].start_again().unwrap();
        assert_eq!(read(&cluster[0]), value);
    }
    write(&cluster[0], "new");
    assert_eq!(std::fs::read(cluster[0].path("dump.rdb")).unwrap(), saved);
}

#[test]
fn a_restart_command_that_fails_leaves_no_old_values_and_one_that_is_slow_loses_no_write() {
    let mut cluster = restarted("save \"\"");
    let save_as_tool = |node: &Server| {
        let mut tool = node.connect();
        tool.pipeline([format!("CLIENT SETNAME {TOOL_NAME_PREFIX}test").as_str(), "SAVE"]);
        tool
    };
    let tool = save_as_tool(&cluster[0]);
    write(&cluster[0], "late");
    cluster[0].signal("-TERM").unwrap();
    cluster.nodes[0].wait().unwrap();
    drop(tool);
    cluster.nodes[0].start_again().unwrap();
    assert_eq!(read(&cluster[0]), "late");

    drop(save_as_tool(&cluster[0]));
    write(&cluster[0], "new");
    until("the snapshot is deleted", || !has_snapshot(&cluster));
}
