//! Forwarded requests beside a frozen node or a silent link, and their clients that give up.

use super::world::{ENTRY, OWNER, SPARE, World, millis, seconds};
use crate::client::connection::Service;

#[test]
fn a_thawed_node_forwards_no_write_that_was_given_up() {
    let mut world = World::forwarding("");
    let known = world.connect(ENTRY);
    world.ask(known, "SET quiet 1");
    world.freeze(ENTRY);
    let impatient = [world.send(known, "SET a old"), world.send(ENTRY, "SET a old")];
    let patient = world.send(ENTRY, "INCR b");
    let quiet = world.connect_to(ENTRY, Service::Memcached);
    world.write_bytes(quiet, "delete quiet noreply\r\n");
    world.hang_up(quiet);
    world.advance(seconds(2));
    impatient.into_iter().for_each(|client| world.half_close(client));
    world.ask(OWNER, "SET a new");
    world.resume(ENTRY);
    assert!(impatient.into_iter().all(|client| world.read(client).is_error("LOADING")));
    assert_eq!(world.read(patient), 1);
    world.advance(seconds(1));
    assert_eq!(world.ask(OWNER, "GET a; EXISTS quiet"), "new; 0");
}

#[test]
fn a_write_that_was_given_up_on_a_silent_link_overwrites_no_newer_one() {
    let mut world = World::forwarding("");
    world.ask(ENTRY, "SET k first");
    world.hold_link(ENTRY, OWNER);
    let old = world.send(ENTRY, "SET k old");
    world.advance(seconds(2));
    world.hang_up(old);
    world.ask(OWNER, "SET k new");
    world.heal_link(ENTRY, OWNER);
    assert_eq!(world.ask(ENTRY, "GET k"), "new");
}

#[test]
fn no_part_of_a_pipeline_runs_that_was_given_up_on_a_frozen_owner() {
    let mut world = World::forwarding("");
    world.ask(ENTRY, "SET a 0");
    world.freeze(OWNER);
    let impatient = world.send(ENTRY, &["INCR a"; 100].join("; "));
    world.advance(seconds(2));
    world.half_close(impatient);
    let patient = world.send(ENTRY, "INCR b");
    world.resume(OWNER);
    assert_eq!([impatient, patient].map(|client| world.replies(client)), ["closed", "1"]);
    assert_eq!(world.ask(patient, "GET a"), "0");
}

#[test]
fn a_pipeline_is_given_up_too_if_its_first_request_was_never_sent() {
    let mut world = World::forwarding("");
    world.freeze(OWNER);
    let impatient = world.send(ENTRY, "GET a; PING; SET b old");
    world.advance(seconds(2));
    world.half_close(impatient);
    world.resume(OWNER);
    world.advance(seconds(1));
    assert_eq!(world.ask(ENTRY, "EXISTS b"), "0");
}

#[test]
fn the_owner_learns_that_the_client_of_a_waiting_write_has_given_up() {
    for patience in [millis(50), seconds(2)] {
        let mut world = World::forwarding("");
        world.administer(OWNER, "CLIENT PAUSE 600000 WRITE");
        let impatient = world.send(ENTRY, "SET a old");
        world.advance(patience);
        world.hang_up(impatient);
        world.administer(OWNER, "CLIENT UNPAUSE");
        assert_eq!(world.ask(OWNER, "EXISTS a"), "0");
    }
}

#[test]
fn a_paused_write_holds_no_other_client_and_waits_while_its_owner_answers() {
    let mut world = World::forwarding("forward-timeout 5000");
    world.ask(OWNER, "SET a 1");
    world.administer(OWNER, "CLIENT PAUSE 600000 WRITE");
    let writer = world.send(ENTRY, "INCR a");
    world.advance(seconds(20));
    assert_eq!(world.ask(ENTRY, "GET a"), "1");
    assert_eq!(world.replies(writer), "");
    world.administer(OWNER, "CLIENT UNPAUSE");
    assert_eq!(world.read(writer), 2);
}

#[test]
fn a_waiting_write_is_given_up_once_its_owner_has_been_silent_for_the_timeout() {
    let mut world = World::forwarding("forward-timeout 5000");
    world.ask(OWNER, "SET a 1");
    world.administer(OWNER, "CLIENT PAUSE 600000 WRITE");
    let writer = world.send(ENTRY, "INCR a");
    world.advance(seconds(20));
    world.freeze(OWNER);
    world.advance(seconds(3));
    assert_eq!(world.replies(writer), "");
    world.advance(millis(2300));
    assert_eq!(world.replies(writer), "closed");
    world.resume(OWNER);
    world.administer(OWNER, "CLIENT UNPAUSE");
    assert_eq!(world.ask(ENTRY, "GET a"), "1");
}

#[test]
fn publish_counts_the_subscribers_of_a_silent_node_without_waiting_for_it() {
    let mut world = World::two_shards("forward-port 6379");
    let listener = world.connect(SPARE);
    world.ask(listener, "SUBSCRIBE room");
    world.freeze(SPARE);
    let publishers = [ENTRY, OWNER].map(|node| world.send(node, "PUBLISH room 1"));
    world.settle();
    assert_eq!(publishers.map(|client| world.replies(client)), ["1", "1"]);
}

#[test]
fn a_shard_that_has_long_been_failed_fails_requests_at_once() {
    let mut world = World::two_shards("forward-timeout 5000");
    world.ask(ENTRY, "GET a");
    world.freeze(OWNER);
    world.declare_failed(OWNER);
    let client = world.send(ENTRY, "GET a");
    assert!(world.read(client).is_error("CLUSTERDOWN"));
    assert_eq!(world.now().as_secs(), 5);
    world.advance(millis(100));
    world.send(client, "SET a 1");
    assert!(world.replies(client).starts_with("CLUSTERDOWN"));
}

#[test]
fn an_invalidation_overtakes_the_reply_of_a_silent_shard_and_follows_it_again() {
    let mut world = World::two_shards("");
    let client = world.connect(ENTRY);
    world.ask(client, "HELLO 3; CLIENT TRACKING ON; SET a far; SET b old; GET b");
    world.freeze(OWNER);
    world.send(client, "GET a; GET b");
    world.ask(ENTRY, "SET b new");
    world.advance(millis(100));
    assert_eq!(world.replies(client), "[invalidate [b]]");
    // Later ones do not wait at all.
    world.send(client, "GET c");
    world.ask(ENTRY, "SET c new");
    assert_eq!(world.replies(client), "[invalidate [c]]");
    world.resume(OWNER);
    world.advance(millis(100));
    assert_eq!(world.replies(client), "far; old; [invalidate [b]]; nil; [invalidate [c]]");
}

#[test]
fn a_listener_drops_its_cache_when_the_reader_s_node_is_silent_or_gone() {
    const FLUSH: &str = "[message __redis__:invalidate nil]";
    let mut world = World::two_shards("cluster-node-timeout 5000");
    let [reader, listener] = [ENTRY, SPARE].map(|node| world.connect(node));
    let id = world.ask(listener, "CLIENT ID");
    world.ask(listener, "SUBSCRIBE __redis__:invalidate");
    world.ask(reader, &format!("CLIENT TRACKING ON REDIRECT {id}"));
    world.advance(seconds(10));
    assert_eq!(world.replies(listener), "");
    world.freeze(ENTRY);
    world.advance(seconds(5));
    assert!(world.replies(listener).starts_with(FLUSH));
    world.cut_link(ENTRY, SPARE);
    assert_eq!(world.replies(listener), FLUSH);
}

#[test]
fn a_thawed_node_also_drops_the_writes_of_clients_that_were_between_two_threads() {
    let mut world = World::two_shards("workers 2");
    let away = world.hold_slot(ENTRY, "b");
    world.freeze_worker(ENTRY, 1);
    let [_, arriving] = [ENTRY; 2].map(|node| world.connect(node));
    world.freeze(ENTRY);
    let old = [away, arriving].map(|client| world.send(client, "SET a old"));
    world.advance(seconds(2));
    old.into_iter().for_each(|client| world.hang_up(client));
    world.ask(OWNER, "SET a new");
    world.resume(ENTRY);
    world.release_slots(ENTRY);
    world.advance(seconds(1));
    assert_eq!(world.ask(OWNER, "GET a"), "new");
}

/// The local part of a split request comes back over a link of the node to itself.
#[test]
fn the_split_write_of_a_departed_client_runs_at_once_and_before_newer_ones() {
    for rest in ["", "; DBSIZE; SET c last"] {
        let mut world = World::two_shards("");
        world.hold_slot(ENTRY, "c");
        let old = world.send(ENTRY, &format!("GET c; MSET a old b old{rest}"));
        world.hang_up(old);
        let newer = world.send(ENTRY, "SET b new GET");
        world.release_slots(ENTRY);
        world.advance(millis(50));
        assert_eq!(world.replies(newer), "old", "{rest}");
    }
}

#[test]
fn only_the_first_question_to_all_nodes_waits_for_a_silent_one() {
    let mut world = World::two_shards("");
    for node in [ENTRY, OWNER, SPARE] {
        world.send(node, "SUBSCRIBE room");
    }
    let client = world.connect(ENTRY);
    assert_eq!(world.ask(client, "PUBSUB NUMSUB room"), "[room 3]");
    world.freeze(SPARE);
    world.send(client, "PUBSUB NUMSUB room; PUBSUB CHANNELS; PUBSUB NUMPAT");
    world.advance(millis(450));
    assert_eq!(world.replies(client), "");
    world.advance(millis(100));
    assert_eq!(world.replies(client), "[room 2]; [room]; 0");
    world.resume(SPARE);
    world.settle();
    assert_eq!(world.ask(client, "PUBSUB NUMSUB room"), "[room 3]");
}

#[test]
fn a_crowd_that_waits_for_one_key_passes_in_order_without_waiting_for_timers() {
    let mut world = World::forwarding("");
    world.cut_link(ENTRY, OWNER);
    let crowd: Vec<_> = (0..150).map(|_| world.send(ENTRY, "INCR a; EXPIRE a 60")).collect();
    world.advance(millis(200));
    world.heal_link(ENTRY, OWNER);
    world.advance(millis(100));
    for (client, number) in crowd.into_iter().zip(1..) {
        assert_eq!(world.replies(client), format!("{number}; 1"));
    }
}
