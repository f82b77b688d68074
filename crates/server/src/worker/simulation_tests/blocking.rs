//! Clients that wait for a key, a lease or the end of a pause.

use super::world::{SERVER, World, seconds};

/// The element arrives in the turn in which the first timeout ends.
#[test]
fn a_wait_is_not_ended_by_the_timeout_of_the_one_before() {
    let mut world = World::standalone("");
    let (waiting, pushing) =
        (world.send(SERVER, "BLPOP list 0.3; BLPOP list 0"), world.connect(SERVER));
    world.freeze(SERVER);
    world.advance(seconds(1));
    world.send(pushing, "RPUSH list one");
    world.resume(SERVER);
    world.advance(seconds(1));
    world.ask(pushing, "RPUSH list two");
    assert_eq!(world.replies(waiting), "[list one]; [list two]");
}

#[test]
fn a_blocked_client_does_not_time_out_beside_its_element() {
    let mut world = World::standalone("");
    let blocked = world.send(SERVER, "BLMOVE jobs active LEFT LEFT 4");
    world.hold_slot(SERVER, "active");
    world.ask(SERVER, "RPUSH jobs one");
    world.advance(seconds(5));
    assert_eq!(world.replies(blocked), "");
    world.release_slots(SERVER);
    assert_eq!(world.replies(blocked), "one");
}

/// The queue of a slot moves on by one request at a time, so the transaction finds some still in it.
#[test]
fn a_client_that_is_listed_as_blocked_can_be_unblocked() {
    let mut world = World::standalone("");
    let [admin, consumers @ ..] = [SERVER; 9].map(|node| world.connect(node));
    world.hold_slot(SERVER, "jobs");
    world.ask(admin, "MULTI");
    for consumer in consumers {
        let id = world.ask(consumer, "CLIENT ID");
        world.ask(admin, &format!("CLIENT LIST ID {id}; CLIENT UNBLOCK {id}"));
        world.send(consumer, "BLPOP jobs 0");
    }
    world.send(admin, "EXEC");
    world.release_slots(SERVER);
    let replies = world.read(admin);
    assert_eq!(replies[15], 0, "the last consumer has not begun");
    for pair in replies.array().chunks(2) {
        assert_eq!(pair[0].contains(" flags=b"), pair[1] == 1, "{}", pair[0]);
    }
}

#[test]
fn a_pause_drops_the_requests_of_a_client_that_leaves() {
    let mut world = World::standalone("");
    let pause = |world: &mut World| {
        ["paused_reason", "paused_actions"].map(|name| world.field(SERVER, name))
    };
    assert_eq!(pause(&mut world), ["none", "none"]);
    assert_eq!(world.figure(SERVER, "paused_timeout_milliseconds"), 0);
    world.ask(SERVER, "CLIENT PAUSE 1000000 WRITE");
    assert_eq!(pause(&mut world), ["client_pause", "write"]);
    let leaving = world.send(SERVER, "SET key 1");
    world.send(leaving, "SET key 2");
    assert!(world.ask(SERVER, "CLIENT LIST").contains("flags=b"));
    world.advance(seconds(1));
    assert!(world.figure(SERVER, "eventloop_cycles") < 100);
    world.hang_up(leaving);
    world.ask(SERVER, "CLIENT UNPAUSE");
    assert_eq!(world.ask(SERVER, "EXISTS key"), "0");
}

#[test]
fn paused_clients_of_all_workers_go_on_as_soon_as_the_pause_ends() {
    let mut world = World::standalone("workers 2");
    world.ask(SERVER, "CLIENT PAUSE 1000000 WRITE");
    let held = ["a", "b"].map(|key| {
        let client = world.send(SERVER, &format!("SET {key} 1"));
        world.send(client, &format!("INCR {key}"))
    });
    assert_eq!(held.map(|client| world.replies(client)), [""; 2]);
    world.send(SERVER, "CLIENT UNPAUSE");
    assert_eq!(held.map(|client| world.replies(client)), ["OK; 2"; 2]);
    assert_eq!(world.ask(held[0], "INCR a"), "3");
}

#[test]
fn a_protocol_error_waits_for_its_turn() {
    let mut world = World::standalone("");
    let client = world.write_bytes(SERVER, "BLPOP list 0.1\r\n\"\r\n");
    assert_eq!(world.read(client), "nil");
    assert!(world.read(client).is_error("ERR Protocol error") && world.is_closed(client));
    let client = world.write_bytes(SERVER, "QUIT\r\n\"\r\n");
    assert_eq!(world.replies(client), "OK; closed");
}

#[test]
fn a_wait_for_a_load_ends_with_the_lease_or_with_its_own_timeout() {
    const WAIT: &str = "CACHE.GET page WAIT 600000 LEASE 600000";
    let mut world = World::standalone("");
    world.ask(SERVER, "CACHE.GET page LEASE 5000");
    assert!(world.ask(SERVER, WAIT).starts_with("[miss"));
    assert_eq!(world.now().as_secs(), 5);
    assert_eq!(world.ask(SERVER, "CACHE.GET page WAIT 2000"), "[busy nil nil]");
    assert_eq!(world.ask(SERVER, &format!("MULTI; {WAIT}; EXEC")), "OK; QUEUED; [[busy nil nil]]");
    assert_eq!(world.now().as_secs(), 7);
    let leaving = world.send(SERVER, WAIT);
    world.hang_up(leaving);
    assert_eq!(world.ask(SERVER, "DEL page"), "1");
    assert_eq!(world.ask(SERVER, "EXISTS page"), "0", "a waiter that has left takes no lease");
}
