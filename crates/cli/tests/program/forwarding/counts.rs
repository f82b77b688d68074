//! PUBLISH and PUBSUB count the subscribers of all nodes.

use larder_testing::until;

use super::one_server::one_shard;
use super::{Cluster, PATIENT, Plain};

const IN_SCRIPT: &str = "EVAL return(redis.call([[PUBLISH]],[[room]],1)) 0";

#[test]
#[ignore = "needs several servers"]
fn every_way_to_publish_counts_each_subscriber_once() {
    let (cluster, mut pool) = one_shard(PATIENT);
    let mut listeners = [0, 1, 2].map(|at| cluster.connect(at));
    let mut expect_count = |count: usize| {
        for client in &mut pool {
            let lines = format!("PUBLISH room 1; MULTI; PUBLISH room 1; EXEC; {IN_SCRIPT}");
            client.expect(&lines, &format!("{count}; OK; QUEUED; [{count}]; {count}"));
        }
    };
    expect_count(0);
    let change = |listener: &mut Plain, line: &str| {
        listener.send(line);
        while listener.next().contains("message") {}
    };
    for (at, listener) in listeners.iter_mut().enumerate() {
        change(listener, "SUBSCRIBE room");
        expect_count(2 * at + 1);
        // This pattern also needs relays on the other nodes, which must not count.
        change(listener, "PSUBSCRIBE *");
        expect_count(2 * at + 2);
    }
    change(&mut listeners[2], "UNSUBSCRIBE");
    expect_count(5);
    pool[1].expect(
        "MULTI; PUBSUB NUMSUB room; PUBSUB NUMPAT; PUBSUB CHANNELS; EXEC",
        "OK; QUEUED; QUEUED; QUEUED; [[room 2] 1 [room]]",
    );
    drop(listeners);
    until("none is left", || pool[0].ask("PUBLISH room 1") == "0");
}

#[test]
#[ignore = "needs several servers"]
fn clients_of_the_usual_port_count_too_but_get_the_count_of_their_node() {
    let cluster = Cluster::of_two(1, PATIENT);
    let mut listener = Plain(cluster[2].connect());
    listener.ask("SUBSCRIBE room");
    listener.ask("SSUBSCRIBE a");
    for at in 0..3 {
        let mut client = cluster.connect(at);
        until("both count", || client.ask("PUBLISH room 1; SPUBLISH a 1") == "1; 1");
    }
    assert_eq!(cluster[0].ask("PUBLISH room 1"), 0);
    assert!(
        cluster[0]
            .ask_error(format!("CLIENT SUBSCRIBERS {} 0", cluster[1].id()))
            .contains("FORWARDING")
    );
}

#[test]
#[ignore = "needs several servers"]
fn the_count_needs_no_answer_and_outlasts_lost_links_and_failovers() {
    let (mut cluster, [mut near, _, _]) = one_shard(PATIENT);
    let [mut far, mut listener] = [1, 2].map(|at| cluster.connect(at));
    listener.ask("SUBSCRIBE room");
    cluster[2].signal("-STOP").unwrap();
    // Only a count that does not ask the frozen node can include its subscriber.
    [&mut near, &mut far].into_iter().for_each(|client| client.expect("PUBLISH room 1", "1"));
    cluster[2].signal("-CONT").unwrap();
    cluster[0].ask("CLIENT KILL TYPE normal");
    let mut near = cluster.connect(0);
    until("the node has reported again", || near.ask("PUBLISH room 2") == "1");
    cluster.promote(1);
    [&mut near, &mut far].into_iter().for_each(|client| client.expect("PUBLISH room 3", "1"));
    cluster.nodes[2].kill().unwrap();
    until("its subscribers are gone", || far.ask("PUBLISH room 4") == "0");
}
