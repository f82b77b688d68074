//! Messages, keyspace events and invalidations from other nodes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::faults::{Stop, move_key_by_key};
use super::{Cluster, PATIENT, SLOT_OF_A, settled, until};

#[test]
#[ignore = "needs several servers"]
fn events_and_messages_arrive_once_from_every_shard() {
    let cluster = Cluster::of_two(1, &[]);
    let mut writer = cluster.connect(0);
    writer.expect("CONFIG SET notify-keyspace-events E$", "OK");
    cluster.until_all("CONFIG GET notify-keyspace-events", |value| value.contains('E'));
    // The replica listens first. Otherwise it could get the other round's messages, which the bus delivers later.
    for entry in [2, 0] {
        let mut listener = cluster.connect(entry);
        listener.expect("PSUBSCRIBE *; SSUBSCRIBE a", "[psubscribe * 1]; [ssubscribe a 1]");
        for (line, message) in [
            ("SET a 1", "[pmessage * __keyevent@0__:set a]"),
            ("SET b 1", "[pmessage * __keyevent@0__:set b]"),
            ("PUBLISH news 1", "[pmessage * news 1]"),
            ("SPUBLISH a 2", "[smessage a 2]"),
            ("SET d 1", "[pmessage * __keyevent@0__:set d]"),
        ] {
            writer.ask(line);
            assert_eq!(listener.next(), message);
        }
        listener.expect("PUNSUBSCRIBE", "[punsubscribe * 0]");
    }
    let mut listener = cluster.connect(1);
    listener.expect("SSUBSCRIBE a", "[ssubscribe a 1]");
    cluster.move_slot(SLOT_OF_A, 1, 0);
    until("the new owner has the subscription", || writer.ask_any("SPUBLISH a 3") == "1");
    assert_eq!(listener.next(), "[smessage a 3]");
}

#[test]
#[ignore = "needs several servers"]
fn a_replicas_own_event_is_not_delivered_when_a_subscription_ends() {
    let cluster = Cluster::start(&["0 16383"], 1, PATIENT);
    settled(&cluster.nodes);
    // Only the replica announces events, so any event that its client gets would have been a second one.
    cluster[1].ask("CONFIG SET notify-keyspace-events E$");
    let mut listener = cluster.connect(1);
    listener.ask("HELLO 3; PSUBSCRIBE *");
    let ends = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = Stop(&ends);
        scope.spawn(|| {
            let mut writer = cluster.connect(0);
            while !ends.load(Ordering::Relaxed) {
                writer.ask(["SET a 1"; 50].join("; "));
            }
        });
        // UNSUBSCRIBE first takes the client's messages out of its worker's mailbox, where they gather during a long pipeline.
        let [requests, replies] =
            ["UNSUBSCRIBE news", "[unsubscribe news 1]"].map(|it| [it; 500].join("; "));
        (0..100).for_each(|_| listener.expect(&requests, &replies));
    });
}

#[test]
#[ignore = "needs several servers"]
fn invalidations_are_relayed() {
    let cluster = Cluster::of_two(0, &[]);
    let mut client = cluster.connect(0);
    client.expect_in_last("HELLO 3; CLIENT TRACKING ON; MGET a b", "[nil nil]");
    for (at, key) in [(1, "a"), (0, "b")] {
        cluster[at].ask(format!("SET {key} 1"));
        assert_eq!(client.next(), format!("[invalidate [{key}]]"));
    }
    cluster[1].ask("CLIENT KILL TYPE normal");
    assert_eq!(client.next(), "[invalidate nil]");

    client.expect("CLIENT TRACKING OFF; CLIENT TRACKING ON OPTIN", "OK; OK");
    client.expect("GET a; CLIENT CACHING YES; GET d", "1; OK; nil");
    cluster[1].ask("SET a 2");
    cluster[1].ask("SET d 2");
    assert_eq!(client.next(), "[invalidate [d]]");

    let mut target = cluster.connect(0);
    let id = target.ask("CLIENT ID");
    target.ask("SUBSCRIBE __redis__:invalidate");
    let mut old = cluster.connect(0);
    old.expect(&format!("CLIENT TRACKING ON REDIRECT {id} BCAST PREFIX d"), "OK");
    cluster[1].ask("SET a 3");
    cluster[1].ask("SET d 3");
    // A flush comes first if the node has reviewed its listeners while the link was opening.
    let news = (0..2).map(|_| target.next()).find(|it| !it.ends_with(" nil]"));
    assert_eq!(news.unwrap(), "[message __redis__:invalidate [d]]");
    old.expect("GET d", "3");
}

#[test]
#[ignore = "needs several servers"]
fn planned_changes_lose_and_double_no_shard_message() {
    publish_during(&Cluster::of_two(1, PATIENT), |cluster| {
        cluster.move_slot(SLOT_OF_A, 1, 0);
        cluster.move_slot(SLOT_OF_A, 0, 1);
        cluster.promote(2);
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_move_key_by_key_loses_and_doubles_no_shard_message() {
    let cluster = Cluster::with_open_slots(&super::HALVES, 1, PATIENT);
    publish_during(&cluster, |cluster| move_key_by_key(cluster, 1, 0));
}

fn publish_during(cluster: &Cluster, change: fn(&Cluster)) {
    let ends = AtomicBool::new(false);
    let mut listeners = [0, 1, 2].map(|entry| cluster.connect(entry));
    listeners.iter_mut().for_each(|it| it.expect("SSUBSCRIBE a", "[ssubscribe a 1]"));
    cluster.until_all("PUBSUB SHARDNUMSUB a", |count| count == "a 3");
    thread::scope(|scope| {
        let _stop = Stop(&ends);
        scope.spawn(|| {
            let mut publisher = cluster.connect(0);
            for number in (0..).take_while(|_| !ends.load(Ordering::Relaxed)) {
                publisher.ask(format!("SPUBLISH a {number}"));
                for listener in &mut listeners {
                    assert_eq!(listener.next(), format!("[smessage a {number}]"));
                }
                thread::sleep(Duration::from_millis(2));
            }
        });
        change(cluster);
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_cached_miss_ends_when_its_slot_moves_and_pushes_pass_a_blocked_command() {
    let cluster = Cluster::of_two(1, PATIENT);
    let mut clients = [0, 1, 2].map(|entry| cluster.connect(entry));
    for client in &mut clients {
        client.ask("HELLO 3; CLIENT TRACKING ON; GET a; GET b; SUBSCRIBE news");
        client.send("BLPOP d 0");
    }
    cluster.until_blocked(1, 3);
    let mut expect = |push| clients.iter_mut().for_each(|client| assert_eq!(client.next(), push));
    cluster[0].ask("PUBLISH news 1");
    expect("[message news 1]");
    cluster[0].ask("SET b 1");
    expect("[invalidate [b]]");
    cluster.move_slot(SLOT_OF_A, 1, 0);
    expect("[invalidate nil]");
}

#[test]
#[ignore = "needs several servers"]
fn pipelined_changes_of_subscriptions_reach_the_owner_before_their_replies_and_the_others_later() {
    let cluster = Cluster::of_two(1, PATIENT);
    let mut listener = cluster.connect(0);
    let mut change = |verb: &str, step: usize, left: usize| {
        let names = || (0..600).step_by(step).map(|number| format!("{{a}}{number}"));
        let replies = listener.0.pipeline(names().map(|name| format!("{verb} {name}")));
        assert!(replies.iter().map(|reply| reply[1].text()).eq(names()));
        let count = |at| cluster[at].ask("PUBSUB SHARDCHANNELS").text().split_whitespace().count();
        // The last one closes the links, which nothing confirms.
        assert!(left == 0 || count(1) == left);
        until("all nodes follow", || (0..3).all(|at| count(at) == left));
    };
    change("SSUBSCRIBE", 1, 600);
    change("SUNSUBSCRIBE", 2, 300);
    change("SUNSUBSCRIBE", 1, 0);
    change("SSUBSCRIBE", 3, 200);
    cluster.promote(2);
    cluster.connect(0).ask("SPUBLISH {a}1 no; SPUBLISH {a}597 yes");
    assert_eq!(listener.next(), "[smessage {a}597 yes]");
}
