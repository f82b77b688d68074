//! Planned changes that subscribers, readers, WAIT and half-closed connections must not notice.

use std::net::Shutdown;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use larder_testing::{Client, Server, free_port, until};

use super::{cluster, fail_over, node_of, proxy, restart};

/// Lets the replicas serve readers, until they restart.
fn serve_copies(cluster: &[Server]) {
    cluster
        .iter()
        .for_each(|node| drop(node.ask(format!("CONFIG SET reader-port {}", free_port()))));
}

/// Repeats each step on a thread of its own while `change` runs.
pub(super) fn during(steps: Vec<Box<dyn FnMut() + Send + '_>>, change: impl FnOnce()) {
    let is_over = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        for mut step in steps {
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    step();
                    std::thread::sleep(Duration::from_millis(2));
                }
            });
        }
        let changed = catch_unwind(AssertUnwindSafe(change));
        is_over.store(true, Ordering::Relaxed);
        changed.unwrap();
    });
}

#[test]
#[ignore = "needs several servers"]
fn subscribers_and_wait_notice_neither_failovers_nor_restarts() {
    for shards in [1, 2] {
        let mut cluster = cluster(shards);
        serve_copies(&cluster);
        let proxy = proxy(&cluster);
        let mut subscribers = Vec::new();
        for port in [proxy.port, proxy.port + 1] {
            for request in ["SUBSCRIBE news", "PSUBSCRIBE n*"] {
                let mut subscriber = Client::to(port);
                subscriber.ask(request);
                subscribers.push(subscriber);
            }
        }
        let [mut publisher, mut eager, mut late] = [(); 3].map(|()| proxy.connect());
        let mut published = 0;
        let publish = || {
            publisher.ask(format!("PUBLISH news {published}"));
            published += 1;
        };
        let confirm = || drop(eager.pipeline(["INCR count:0", "INCR count:2", "WAIT 1 50"]));
        late.pipeline(["INCR count:0", "INCR count:2"]);
        during(vec![Box::new(publish), Box::new(confirm)], || {
            fail_over(&cluster);
            for node in [cluster.primaries()[0], 0, 1] {
                restart(&mut cluster, node);
            }
        });
        assert!(late.ask("WAIT 1 0").integer() >= 1);
        for subscriber in &mut subscribers {
            let heard = (0..published).map(|_| subscriber.read().texts().pop().unwrap());
            let mut heard: Vec<usize> = heard.map(|it| it.parse().unwrap()).collect();
            assert!(heard.is_sorted(), "messages have overtaken each other");
            heard.dedup();
            assert_eq!(heard.len(), published);
            assert_eq!(subscriber.ask("PING")[0], "pong");
        }
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_forced_failover_still_makes_wait_uncertain() {
    let cluster = cluster(2);
    let proxy = proxy(&cluster);
    let mut client = proxy.connect();
    let own = node_of(&mut client, &cluster);
    let other = cluster.primaries().into_iter().find(|it| *it != own).unwrap();
    let port = cluster[other].port.to_string();
    let is_its_replica = |it: &&Server| it.ask("ROLE").texts().contains(&port);
    let replica = cluster.iter().filter(|it| it.field("role") == "slave").find(is_its_replica);
    client.pipeline(["INCR count:0", "INCR count:2"]);
    replica.unwrap().ask("CLUSTER FAILOVER FORCE");
    until("the replica has taken over", || !cluster.primaries().contains(&other));
    cluster.expect_soon("status @0", 0, &[]);
    assert!(client.ask_error("WAIT 1 0").starts_with("UNCERTAIN"));
}

#[test]
#[ignore = "needs several servers"]
fn listeners_that_cannot_move_stay_if_they_miss_nothing() {
    let cluster = cluster(1);
    let proxy = proxy(&cluster);
    let [mut client, mut events, mut tracking] = [(); 3].map(|()| proxy.connect());
    client.ask("CONFIG SET notify-keyspace-events E$");
    for own in [&mut events, &mut tracking] {
        until("the client is on the primary", || cluster.primaries() == [node_of(own, &cluster)]);
    }
    events.ask("SUBSCRIBE __keyevent@0__:set");
    tracking.pipeline(["HELLO 3", "CLIENT TRACKING on"]);
    let primary = fail_over(&cluster);
    until("the client has moved", || node_of(&mut client, &cluster) == primary);
    while tracking.read_unless_closed().is_some() {}
    client.ask("SET key value");
    assert_eq!(events.read()[2], "key");
}

#[test]
#[ignore = "needs several servers"]
fn a_client_that_half_closes_in_a_pause_gets_its_reply_and_one_that_times_out_writes_nothing() {
    let cluster = cluster(1);
    let proxy = proxy(&cluster);
    let [mut patient, mut impatient] = [(); 2].map(|()| proxy.connect());
    for own in [&mut patient, &mut impatient] {
        until("the client is on the primary", || cluster.primaries() == [node_of(own, &cluster)]);
    }
    let mut operator = cluster[cluster.primaries()[0]].connect();
    operator.ask("CLIENT PAUSE 60000 WRITE");
    // The proxy finds both at once, however busy the machine is.
    proxy.signal("-STOP").unwrap();
    patient.send("INCR count");
    patient.socket().shutdown(Shutdown::Write).unwrap();
    impatient.send("SET key late");
    proxy.signal("-CONT").unwrap();
    until("both wait", || operator.figure("blocked_clients") == 2);
    std::thread::sleep(Duration::from_millis(100));
    drop(impatient);
    until("the one that has timed out is gone", || operator.figure("blocked_clients") == 1);
    operator.ask("CLIENT UNPAUSE");
    assert_eq!(patient.read(), 1);
    assert_eq!(operator.ask("EXISTS key"), 0);
}

#[test]
#[ignore = "needs several servers"]
fn a_removed_node_hands_its_readers_over() {
    let cluster = cluster(1);
    serve_copies(&cluster);
    let proxy = proxy(&cluster);
    proxy.connect().pipeline(["SET key value", "WAIT 2 0"]);
    let primary = cluster.primaries()[0];
    let old = (primary + 1) % 3;
    // They need three nodes.
    cluster.expect("keepers @0 off --yes", 0, &[]);
    let mut readers = Vec::new();
    until("a reader is on that replica", || {
        readers.push(Client::to(proxy.port + 1));
        readers.last_mut().is_some_and(|it| node_of(it, &cluster) == old)
    });
    let read = || readers.iter_mut().for_each(|it| assert_eq!(it.ask("GET key"), "value"));
    during(vec![Box::new(read)], || {
        cluster.expect(&format!("remove @{primary} @{old} --yes"), 0, &[]);
    });
}
