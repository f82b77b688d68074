//! Cluster nodes that a test knows by their ports, and that keep their data in the test's folder.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use larder_testing::{Client, ClusterClient, ClusterSetup, Folder, Reply, Request, Server, Setup};

use crate::harness::larder;

/// Makes a server the node on this port. A later node on the same port finds its files.
pub fn placed(setup: Setup, folder: &Folder, port: u16) -> Setup {
    setup.cluster_enabled().port(port).dir(folder.path(&port.to_string()))
}

/// A node with an AOF and two databases.
pub fn node(folder: &Folder, port: u16) -> Server {
    placed(durable(), folder, port).start()
}

/// Two such primaries with half of the slots each, on the first ports, and empty nodes.
#[track_caller]
pub fn join(folder: &Folder, first: u16, count: u16) -> Vec<Server> {
    halves(folder, first, count).start().nodes
}

/// The same, before it starts.
pub fn halves(folder: &Folder, first: u16, count: u16) -> ClusterSetup {
    let cluster = (2..count).fold(durable().cluster(2, 0), |cluster, _| cluster.primary(""));
    let mut ports = first..;
    cluster.each(|_, node| placed(node, folder, ports.next().unwrap()))
}

fn durable() -> Setup {
    larder()
        .option("cluster-node-timeout", 5000)
        .option("cluster-databases", 2)
        .option("enable-debug-command", "yes")
        .option("appendonly", "yes")
}

#[track_caller]
pub fn ask(port: u16, request: impl Request) -> Reply {
    Client::to(port).ask(request)
}

#[track_caller]
#[must_use]
pub fn ask_error(port: u16, request: impl Request) -> String {
    Client::to(port).ask_error(request)
}

#[track_caller]
#[must_use]
pub fn ask_any(port: u16, request: impl Request) -> Reply {
    Client::to(port).ask_any(request)
}

#[track_caller]
pub fn id_of(port: u16) -> String {
    ask(port, "CLUSTER MYID").text()
}

/// The process ID of a node that `larder up` started.
#[track_caller]
pub fn process_of(port: u16) -> u32 {
    Client::to(port).try_field("process_id").unwrap()
}

/// Writes a number to each key, and then the next one; each must still be there. How many rounds it made.
pub fn check_all_the_time(first: u16, keys: usize, ends: Arc<AtomicBool>) -> JoinHandle<usize> {
    std::thread::spawn(move || {
        let mut follower = ClusterClient::to(first);
        let mut round = 0;
        while !ends.load(Ordering::Acquire) {
            for number in 0..keys {
                let key = format!("key:{number}");
                if round > 0 {
                    assert_eq!(follower.ask(format!("GET {key}")), round.to_string());
                }
                assert_eq!(follower.ask(format!("INCR {key}")), (round + 1).to_string());
            }
            round += 1;
        }
        round
    })
}
