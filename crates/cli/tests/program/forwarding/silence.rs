//! A node that is frozen for a while loses no job, and does not run what its clients have given up.

use std::net::Shutdown;
use std::thread::sleep;
use std::time::Duration;

use super::{Client, Cluster, PATIENT, until};

/// Longer than all limits from which a silence counts.
const FREEZE: Duration = Duration::from_millis(1500);

#[test]
#[ignore = "needs several servers"]
fn a_pop_through_a_frozen_node_leaves_its_element_and_goes_on_afterwards() {
    let cluster = Cluster::start(&["0 16383"], 1, PATIENT);
    let pops = [
        ("BLPOP l other 0", "[l a]"),
        ("BRPOP l 0", "[l b]"),
        ("BLMPOP 0 1 m LEFT COUNT 2", "[m [a b]]"),
        ("BZPOPMIN z 0", "[z a 1]"),
        ("BZPOPMAX z 0", "[z b 2]"),
        ("BZMPOP 0 1 y MIN", "[y [[a 1]]]"),
        ("BRPOP jobs 0", "[jobs second]"),
    ];
    let workers = pops.map(|(request, reply)| {
        let mut worker = cluster.connect(1);
        worker.send(request);
        (worker, reply)
    });
    cluster.until_blocked(0, pops.len());
    cluster[1].signal("-STOP").unwrap();
    let mut healthy = cluster.connect(0);
    healthy.ask("RPUSH l a b; RPUSH m a b; ZADD z 1 a 2 b; ZADD y 1 a; RPUSH jobs first");
    healthy.expect("BRPOP jobs 0; RPUSH jobs second", "[jobs first]; 1");
    let all = "LRANGE l 0 -1; LRANGE m 0 -1; ZRANGE z 0 -1; ZCARD y";
    until("the elements are back", || healthy.ask(all) == "[a b]; [a b]; [a b]; 1");
    cluster[1].signal("-CONT").unwrap();
    for (mut worker, reply) in workers {
        assert_eq!(worker.next(), reply);
    }
    healthy.expect("DBSIZE", "0");
}

#[test]
#[ignore = "needs several servers"]
fn a_thawed_node_forwards_no_write_that_was_given_up() {
    let cluster = Cluster::start(&["0 16383"], 1, PATIENT);
    let memcached = cluster.open(1, "memcached-port");
    let [mut known, mut patient, mut other] = [1, 1, 0].map(|at| cluster.connect(at));
    known.ask("SET quiet 1");
    cluster[1].signal("-STOP").unwrap();
    let mut impatient = [known, cluster.connect(1)];
    for client in &mut impatient {
        client.send("SET a old");
        client.0.socket().shutdown(Shutdown::Write).unwrap();
    }
    Client::to(memcached).send_bytes("delete quiet noreply\r\n");
    patient.send("INCR b");
    other.ask("SET a new");
    sleep(FREEZE);
    cluster[1].signal("-CONT").unwrap();
    for client in &mut impatient {
        assert!(client.next().starts_with("CLUSTERDOWN"));
    }
    assert_eq!(patient.next(), "1");
    until("the quiet write has run", || other.ask("EXISTS quiet") == "0");
    other.expect("GET a", "new");
}

/// To the trunk, a frozen owner is the same as a network that is cut and heals.
#[test]
#[ignore = "needs several servers"]
fn no_part_of_a_pipeline_runs_that_was_given_up_on_a_silent_link() {
    let cluster = Cluster::start(&["0 16383"], 1, PATIENT);
    let [mut impatient, mut patient] = [1, 1].map(|at| cluster.connect(at));
    impatient.ask("SET a 0");
    patient.ask("SET b 0");
    cluster[0].signal("-STOP").unwrap();
    cluster.forward(1, 16, || _ = impatient.send(&["INCR a"; 100].join("; ")));
    sleep(FREEZE);
    impatient.0.socket().shutdown(Shutdown::Write).unwrap();
    cluster.forward(1, 1, || _ = patient.send("INCR b"));
    cluster[0].signal("-CONT").unwrap();
    assert!(impatient.0.is_closed());
    assert_eq!(patient.next(), "1");
    patient.expect("GET a", "0");
}

#[test]
#[ignore = "needs several servers"]
fn a_pipeline_is_given_up_too_if_its_first_request_was_never_sent() {
    let cluster = Cluster::start(&["0 16383"], 1, PATIENT);
    let [mut impatient, mut patient] = [1, 1].map(|at| cluster.connect(at));
    cluster[0].signal("-STOP").unwrap();
    cluster.forward(1, 1, || _ = impatient.send("GET a; PING; SET b old"));
    sleep(FREEZE);
    impatient.0.socket().shutdown(Shutdown::Write).unwrap();
    cluster.forward(1, 1, || _ = patient.send("SET b new"));
    cluster[0].signal("-CONT").unwrap();
    assert_eq!(patient.next(), "OK");
    while impatient.0.try_read_any().is_ok() {}
    patient.expect("GET b", "new");
}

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
