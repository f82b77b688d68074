//! Nodes that shut down, are removed, or return without their files.

use super::{Client, Cluster, PATIENT, Plain, free_port, larder, until};
use crate::harness::web::get;

#[test]
fn a_node_that_leaves_answers_what_it_has_forwarded_and_closes_its_clients() {
    let mut cluster = Cluster::start(&["0 16383"], 2, PATIENT);
    for entry in [1, 2] {
        let port = cluster.first + cluster.count + entry;
        let mut text = Client::to(cluster.open(entry, "memcached-port"));
        let [mut idle, mut blocked, mut busy] = [port; 3].map(Plain::to);
        idle.ask("RPUSH jobs first; SET count 0");
        blocked.send("BLPOP empty 0");
        cluster.until_blocked(0, 1);
        let mut owner = cluster[0].connect();
        owner.ask("CLIENT PAUSE 600000 WRITE");
        busy.send("LPOP jobs");
        text.send_bytes("incr count 1\r\n");
        cluster.until_blocked(0, 3);
        cluster[entry].ask("CONFIG SET shutdown-timeout 600");
        match entry {
            1 => cluster[entry].signal("-TERM").unwrap(),
            _ => drop(cluster[entry].ask("CLUSTER RESET HARD")),
        }
        assert!(idle.0.is_closed() && blocked.0.is_closed());
        until("the port is closed", || Client::try_to(port).is_err());
        owner.ask("CLIENT UNPAUSE");
        assert_eq!([busy.next(), text.try_read_line().unwrap()], ["first", "1"]);
        assert!(busy.0.is_closed() && text.is_closed());
        cluster.until_blocked(0, 0);
    }
    assert_eq!(cluster.nodes[1].ended(), Some(0));
    cluster[2].ask(format!("CLUSTER MEET 127.0.0.1 {}", cluster.first));
    until("the port opens again", || Client::try_to(cluster.first + cluster.count + 2).is_ok());
    cluster.connect(2).expect("GET count", "1");
}

#[test]
fn a_node_without_its_files_is_ready_only_with_its_copy() {
    let secret = "s".repeat(32);
    let common = larder().option("cluster-secret", &secret).cluster_enabled();
    let (http, primary) = (free_port(), common.start());
    primary.ask("CLUSTER ADDSLOTSRANGE 0 16383");
    until("it serves", || primary.ask_any("SET a 1") == "OK");
    let node = common.option("cluster-seeds", primary.address()).option("http-port", http).start();
    until("it has joined", || node.ask_any("GET a").is_error("MOVED"));
    assert!(get(http, "/readyz").1.contains("no copy"));
    node.ask(format!("CLUSTER REPLICATE {}", primary.id()));
    until("it is ready", || get(http, "/readyz").0 == 200);
    assert_eq!(node.ask("DBSIZE"), 1);
}
