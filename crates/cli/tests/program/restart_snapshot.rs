//! The snapshot with which `larder cluster` carries the data of a cache without persistence across a restart.

use std::thread::sleep;
use std::time::Duration;

use larder_testing::{Server, until};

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
