//! No-loss mode after crashes: damaged files, a sole member, and the readiness of nodes that return or were removed.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::PathBuf;

use larder_testing::{free_port, until};

use crate::harness::PROGRAM;
use crate::harness::operated::Operated;
use crate::harness::web::get;
use crate::no_loss::Trial;

/// The file of a node's AOF that is written to.
fn increment(trial: &Trial, node: usize) -> PathBuf {
    let home = trial.cluster.folder.path(&trial.cluster[node].port.to_string());
    let files = fs::read_dir(home.join("appendonlydir")).unwrap().map(|it| it.unwrap().path());
    files.filter(|path| path.to_string_lossy().ends_with(".incr.aof")).max().unwrap()
}

fn crash(trial: &mut Trial, node: usize) {
    trial.signal(node, "-KILL");
    trial.cluster.nodes[node].ended();
}

/// Empty nodes, and their HTTP ports.
fn with_probes(zones: &str, lines: &str) -> (Operated, Vec<u16>) {
    let mut cluster = Operated::start("", "");
    let ports: Vec<u16> = zones.chars().map(|_| free_port()).collect();
    for (zone, port) in zones.chars().zip(&ports) {
        let own = format!("availability-zone {zone}\nhttp-port {port}\nworkers 1");
        cluster.add(PROGRAM, &format!("{own}\ncluster-node-timeout 2000\n{lines}"));
    }
    (cluster, ports)
}

/// A primary and a replica in no-loss mode. The third node is a witness.
fn with_witness(lines: &str) -> (Trial, Vec<u16>) {
    let (cluster, ports) = with_probes("abc", &format!("cluster-balance no\n{lines}"));
    cluster.expect("create @0 @1 --replicas 1 --yes", 0, &[]);
    assert_eq!(cluster[2].ask(format!("CLUSTER MEET 127.0.0.1 {}", cluster[0].port)), "OK");
    until("the witness is known", || cluster[0].ask("CLUSTER NODES").contains(cluster[2].id()));
    cluster.expect("no-loss @0 on --keep-appendfsync --yes", 0, &[]);
    let trial = Trial { cluster, down: Vec::new() };
    until("both are members", || (0..2).all(|node| trial.has(node, "no_loss_in_sync:1")));
    (trial, ports)
}

#[test]
#[ignore = "needs several servers"]
fn members_with_shortened_files_leave_the_shard_to_the_one_that_is_further() {
    let mut trial =
        Trial::one_shard("appendonly yes\nappendfsync always\ncluster-node-timeout 5000");
    trial.await_members();
    let (primary, _) = trial.run("SET early 1");
    let shortened = [primary, (primary + 1) % 3];
    let lengths = shortened.map(|node| fs::metadata(increment(&trial, node)).unwrap().len());
    trial.run("SET late 1");
    (0..3).for_each(|node| trial.signal(node, "-STOP"));
    (0..3).for_each(|node| crash(&mut trial, node));
    for (node, len) in shortened.into_iter().zip(lengths) {
        OpenOptions::new().write(true).open(increment(&trial, node)).unwrap().set_len(len).unwrap();
        trial.start_again(node);
    }
    trial.start_again((primary + 2) % 3);
    assert_eq!(trial.run("GET late").1, "1");
}

#[test]
#[ignore = "needs several servers"]
fn a_sole_member_with_an_aof_recovers_by_itself() {
    let (mut trial, _) = with_witness("appendonly yes\nappendfsync no");
    let (primary, _) = trial.run("INCR n");
    crash(&mut trial, 1 - primary);
    until("it is alone", || trial.has(primary, "no_loss_members:1"));
    for (count, is_torn) in [("2", false), ("3", true)] {
        assert_eq!(trial.run("INCR n").1, count);
        crash(&mut trial, primary);
        if is_torn {
            // An interrupted write: one whole command without its checksum, and a part of the next.
            let mut file =
                OpenOptions::new().append(true).open(increment(&trial, primary)).unwrap();
            file.write_all(b"*2\r\n$4\r\nINCR\r\n$1\r\nm\r\n*2\r\n$4\r\nIN").unwrap();
        }
        trial.start_again(primary);
        assert_eq!(trial.run("GET n"), (primary, count.to_owned()));
    }
    trial.start_again(1 - primary);
    until("the replica is a member again", || trial.has(1 - primary, "no_loss_in_sync:1"));
    crash(&mut trial, primary);
    assert_eq!(trial.run("GET n").1, "3");
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_is_ready_only_as_a_member_and_a_witness_is_ready() {
    let (mut trial, ports) = with_witness("");
    let is_ready = |node: usize| get(ports[node], "/readyz").0 == 200;
    until("all are ready", || (0..3).all(is_ready));
    for _ in 0..2 {
        let (primary, _) = trial.run("INCR n");
        crash(&mut trial, primary);
        trial.start_again(primary);
        until("it is ready again", || is_ready(primary));
        assert!(trial.has(primary, "no_loss_in_sync:1"));
    }
    assert_eq!(trial.run("GET n").1, "2");
}

#[test]
#[ignore = "needs several servers"]
fn a_removed_node_is_not_ready_until_it_is_added_again() {
    let (mut cluster, ports) = with_probes("abc", "");
    let readiness = || get(ports[2], "/readyz");
    until("a node that has never joined is ready", || readiness().0 == 200);
    // Two nodes stay, which are too few for keepers.
    cluster.expect("create @0 @1 @2 --replicas 2 --no-keepers --yes", 0, &[]);
    cluster.expect("remove @0 @2 --yes", 0, &[]);
    until("it is not ready", || readiness().1.contains("was removed"));
    cluster.nodes[2].signal("-KILL").unwrap();
    cluster.nodes[2].ended();
    cluster.nodes[2].start_again().unwrap();
    until("it is still not ready", || readiness().1.contains("was removed"));
    assert_eq!(readiness().0, 503);
    assert_eq!(cluster[2].ask(format!("CLUSTER MEET 127.0.0.1 {}", cluster[0].port)), "OK");
    until("it is ready again", || readiness().0 == 200);
}
