//! A primary that is replaced while it is frozen. Freezes without a failover are in the server's `worker::simulation_tests`.

use std::net::Shutdown;
use std::thread::sleep;
use std::time::Duration;

use super::{Cluster, until};

/// Longer than all limits from which a silence counts.
const FREEZE: Duration = Duration::from_millis(1500);

#[test]
#[ignore = "needs several servers"]
fn a_replaced_primary_publishes_no_message_that_was_given_up() {
    let options = ["--cluster-node-timeout", "2000"];
    let cluster = Cluster::start(&["8192 9999", "10000 16383", "0 8191"], 1, &options);
    larder_testing::settled(&cluster.nodes);
    let mut impatient = cluster.connect(2);
    impatient.ask("PING");
    cluster[2].signal("-STOP").unwrap();
    impatient.send("PUBLISH news old");
    impatient.0.socket().shutdown(Shutdown::Write).unwrap();
    sleep(FREEZE);
    until("it is replaced", || cluster[3].ask("ROLE")[0] == "master");
    cluster[2].signal("-CONT").unwrap();
    assert!(impatient.0.try_read_any().ok().is_none_or(|reply| reply.contains("CLUSTERDOWN")));
}

#[test]
#[ignore = "needs several servers"]
fn a_replaced_primary_passes_on_no_write_of_a_connection_that_was_left_open() {
    let options = ["--cluster-node-timeout", "2000"];
    let cluster = Cluster::start(&["0 3999", "4000 8191", "8192 16383"], 1, &options);
    larder_testing::settled(&cluster.nodes);
    let mut abandoned = cluster.connect(2);
    abandoned.ask("PING");
    cluster[2].signal("-STOP").unwrap();
    abandoned.send("SET a old");
    sleep(2 * FREEZE);
    until("its successor has a newer value", || cluster[3].ask_any("SET a new") == "OK");
    cluster[2].signal("-CONT").unwrap();
    assert!(abandoned.0.try_read_any().is_err());
    assert_eq!(cluster[3].ask("GET a"), "new");
}

#[test]
#[ignore = "needs several servers"]
fn a_thawed_node_passes_on_no_large_write_of_a_client_that_has_left() {
    let options = ["--cluster-node-timeout", "60000"];
    let cluster = Cluster::start(&["0 8191", "8192 16383"], 0, &options);
    larder_testing::settled(&cluster.nodes);
    let [mut departed, mut patient] = [0, 0].map(|node| cluster.connect(node));
    departed.ask("GET a");
    patient.ask("GET d");
    cluster[0].signal("-STOP").unwrap();
    // More than the node's socket takes, so that the hang-up stays in the client's.
    let large = "x".repeat(300_000);
    departed.0.send(["SET", "a", &large]);
    departed.0.socket().shutdown(Shutdown::Write).unwrap();
    patient.0.send(["SET", "d", &large]);
    sleep(FREEZE);
    cluster[1].ask("SET a new");
    cluster[0].signal("-CONT").unwrap();
    assert_eq!(patient.0.read(), "OK");
    assert!(departed.0.try_read_any().ok().is_none_or(|reply| reply != "OK"));
    assert_eq!(cluster[1].ask("STRLEN a"), 3);
}
