//! Blocking commands on the forwarding port behave as on a standalone server, and lose no element.

use super::world::{ENTRY, OWNER, SPARE, World, millis, seconds};

#[test]
fn a_pop_through_a_frozen_node_leaves_its_element_and_goes_on_afterwards() {
    let mut world = World::forwarding("");
    let consumers = [
        ("BLPOP l other 0", "[l a]"),
        ("BRPOP l 0", "[l b]"),
        ("BLMPOP 0 1 m LEFT COUNT 2", "[m [a b]]"),
        ("BZPOPMIN z 0", "[z a 1]"),
        ("BZPOPMAX z 0", "[z b 2]"),
        ("BZMPOP 0 1 y MIN", "[y [[a 1]]]"),
        ("BRPOP jobs 0", "[jobs second]"),
    ]
    .map(|(request, reply)| (world.send(ENTRY, request), reply));
    world.freeze(ENTRY);
    world.ask(OWNER, "RPUSH l a b; RPUSH m a b; ZADD z 1 a 2 b; ZADD y 1 a; RPUSH jobs first");
    assert_eq!(world.ask(OWNER, "BRPOP jobs 0; RPUSH jobs second"), "[jobs first]; 1");
    assert_eq!(
        world.ask(OWNER, "LRANGE l 0 -1; LRANGE m 0 -1; ZRANGE z 0 -1; ZCARD y"),
        "[a b]; [a b]; [a b]; 1"
    );
    world.resume(ENTRY);
    for (consumer, reply) in consumers {
        assert_eq!(world.read(consumer).outline(), reply);
    }
    assert_eq!(world.ask(OWNER, "DBSIZE"), "0");
}

#[test]
fn elements_go_back_into_a_held_slot_without_stopping_the_worker() {
    let mut world = World::forwarding("");
    world.send(ENTRY, "BLPOP a 0");
    world.send(ENTRY, "BLPOP a 0");
    world.freeze(ENTRY);
    world.ask(OWNER, "RPUSH a 1 2 3");
    world.hold_slot(OWNER, "a");
    let exclusive = world.send(OWNER, "MULTI; KEYS none; LRANGE a 0 -1; EXEC");
    world.advance(seconds(1));
    assert_eq!(world.ask(OWNER, "INCR b"), "1");
    world.release_slots(OWNER);
    assert_eq!(world.replies(exclusive), "OK; QUEUED; QUEUED; [[] [1 2 3]]");
}

#[test]
fn a_job_is_not_lost_to_a_consumer_that_was_just_killed_on_another_node() {
    let mut world = World::forwarding("");
    for _ in 0..20 {
        let consumer = world.connect(ENTRY);
        let id = world.ask(consumer, "CLIENT ID");
        world.send(consumer, "BLPOP jobs 0");
        world.ask(OWNER, &format!("CLIENT KILL ID {id}; RPUSH jobs 1"));
        assert_eq!(world.replies(consumer), "closed");
        assert_eq!(world.ask(OWNER, "LPOP jobs"), "1");
    }
}

#[test]
fn a_blocked_reader_keeps_its_position_and_its_timeout_on_a_new_owner() {
    let mut world = World::two_shards("");
    world.ask(SPARE, "XADD a 1-1 before 1");
    let reader = world.send(SPARE, "XREAD BLOCK 0 STREAMS a $");
    let consumers = [SPARE, OWNER].map(|node| world.send(node, "BLPOP {a}list 10"));
    world.advance(seconds(6));
    // The reader's node follows the move only after the next entry has been added.
    world.freeze(SPARE);
    world.move_slot("a", ENTRY);
    world.ask(ENTRY, "XADD a 2-1 after 1");
    world.resume(SPARE);
    assert_eq!(world.read(reader).outline(), "[[a [[2-1 [after 1]]]]]");
    world.advance(millis(3800));
    assert_eq!(consumers.map(|client| world.replies(client)), [""; 2]);
    world.advance(millis(300));
    assert_eq!(consumers.map(|client| world.replies(client)), ["nil"; 2]);
}

#[test]
fn a_pop_on_the_only_shard_follows_each_of_its_keys() {
    let mut world = World::forwarding("");
    let consumers = [ENTRY, OWNER].map(|node| world.send(node, "BLPOP b a 0"));
    world.move_slot("a", ENTRY);
    world.ask(ENTRY, "RPUSH a x x");
    assert_eq!(consumers.map(|client| world.read(client)), ["a x"; 2]);
}

#[test]
fn client_unblock_reaches_a_client_wherever_it_waits() {
    let mut world = World::two_shards("");
    let client = world.connect(ENTRY);
    let id = world.ask(client, "CLIENT ID");
    for request in ["BLPOP a 0", "XREAD BLOCK 0 STREAMS a $", "BRPOP a b d 0"] {
        for (reason, reply) in
            [("TIMEOUT", "nil"), ("ERROR", "UNBLOCKED client unblocked via CLIENT UNBLOCK")]
        {
            assert_eq!(world.ask(ENTRY, &format!("CLIENT UNBLOCK {id}")), "0");
            world.send(client, request);
            assert_eq!(world.ask(ENTRY, &format!("CLIENT UNBLOCK {id} {reason}")), "1");
            assert_eq!(world.read(client), reply, "{request}");
            assert_eq!(world.figure(OWNER, "blocked_clients"), 0);
        }
    }
    assert_eq!(world.ask(client, "RPUSH a x; BLPOP a 0"), "1; [a x]");
}

#[test]
fn a_half_closed_connection_gets_what_is_there_and_does_not_wait() {
    let mut world = World::two_shards("");
    // More than a stream takes at once.
    let large = "x".repeat(1_000_000);
    world.ask(ENTRY, &format!("RPUSH a 1 2; XADD {{a}}s 1-1 f v; RPUSH d {large}"));
    for (requests, replies) in [
        ("BLPOP a 0; PING", "[a 1]; PONG; "),
        ("BLPOP b a 0", "[a 2]; "),
        (
            "XREAD STREAMS {a}s 0; XREAD BLOCK 0 STREAMS {a}s 0",
            &"[[{a}s [[1-1 [f v]]]]]; ".repeat(2),
        ),
        ("BLPOP d 0", &format!("[d {large}]; ")),
        ("BLPOP a 0; PING", ""),
        ("BLPOP b a 0", ""),
    ] {
        let client = world.write(ENTRY, requests);
        world.half_close(client);
        world.advance(millis(100));
        assert_eq!(world.replies(client), format!("{replies}closed"), "{requests}");
    }
    assert_eq!(world.ask(ENTRY, "RPUSH a kept; LLEN a"), "1; 1");
    assert_eq!(world.figure(ENTRY, "forward_unknown_outcomes"), 0);
}

#[test]
fn pipelined_cache_reads_wait_for_a_lease_and_keep_their_order() {
    let mut world = World::two_shards("");
    world.ask(ENTRY, "CACHE.SET d other TTL 600000; CACHE.GET a LEASE 60000");
    let reader =
        world.send(ENTRY, "CACHE.GET a WAIT 60000; CACHE.GET d WAIT 60000; DEL a; EXISTS a");
    world.advance(seconds(1));
    world.ask(ENTRY, "CACHE.SET a loaded TTL 600000");
    assert_eq!(world.replies(reader), "[hit loaded nil]; [hit other nil]; 1; 0");
}

#[test]
fn a_half_closed_connection_gets_the_element_that_its_delayed_pop_has_taken() {
    for request in ["BLPOP a 0", "BLPOP b a 0"] {
        let mut world = World::two_shards("");
        world.ask(OWNER, "RPUSH a job");
        world.require_commits(OWNER);
        world.cut_link(ENTRY, OWNER);
        let consumer = world.send(ENTRY, request);
        world.heal_link(ENTRY, OWNER);
        world.advance(seconds(1));
        world.half_close(consumer);
        world.commit(OWNER);
        assert_eq!(world.replies(consumer), "[a job]; closed");
    }
}

#[test]
fn a_node_that_is_known_to_be_silent_gets_no_job_that_cannot_go_back() {
    let mut world = World::forwarding("");
    world.ask(OWNER, "XGROUP CREATE s workers 0 MKSTREAM");
    let consumers =
        ["BLMOVE in out LEFT LEFT 0", "XREADGROUP GROUP workers one BLOCK 0 STREAMS s >"]
            .map(|request| world.send(ENTRY, request));
    world.freeze(ENTRY);
    world.advance(seconds(2));
    world.ask(OWNER, "RPUSH in job; XADD s 1-1 name job");
    assert_eq!(world.ask(OWNER, "LLEN in; XPENDING s workers - + 9"), "1; []");
    world.resume(ENTRY);
    assert!(consumers.into_iter().all(|consumer| world.read(consumer).contains("job")));
}
