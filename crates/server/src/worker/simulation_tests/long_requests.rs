//! Long requests delay only their own connection and the requests for their slots.

use super::world::{SERVER, World, long_request, millis, seconds};

const LARGE_SCAN: &str = "SCAN 0 MATCH none COUNT 20000";

/// How many long requests end during a large SCAN, while eight clients keep so many slots busy.
fn overtakers_of_a_scan(slots: u64) -> usize {
    let mut world = World::standalone("workers 2");
    for key in 0..slots {
        world.ask(SERVER, &format!("SET {key} 1"));
    }
    let hogs = [(); 8].map(|()| {
        let requests = [(); 100].map(|()| long_request(&world.rng.below(slots).to_string()));
        world.send(SERVER, &requests.join("; "))
    });
    assert_eq!(world.ask(SERVER, LARGE_SCAN), "[0 []]");
    hogs.iter().map(|hog| world.replies(*hog).matches('0').count()).sum()
}

#[test]
fn a_large_scan_is_overtaken_by_few_long_requests() {
    for (slots, most) in [(1, 16), (3, 50), (200, 50)] {
        let count = overtakers_of_a_scan(slots);
        assert!(count <= most, "{count} on {slots} slots");
    }
}

#[test]
fn a_scan_that_waits_for_an_endless_request_delays_other_slots_only_briefly() {
    let mut world = World::standalone("");
    world.ask(SERVER, "MSET a 1 b 1");
    world.hold_slot(SERVER, "a");
    world.send(SERVER, &vec![long_request("b"); 20].join("; "));
    let scan = world.send(SERVER, LARGE_SCAN);
    world.advance(millis(50));
    world.ask(SERVER, &long_request("c"));
    assert!(world.now() < millis(300));
    assert_eq!(world.replies(scan), "");
    world.release_slots(SERVER);
    assert_eq!(world.read(scan), "0");
}

#[test]
fn the_exclusive_section_waits_for_long_work_while_short_requests_go_on() {
    let mut world = World::standalone("");
    world.hold_slot(SERVER, "held");
    let listing = world.send(SERVER, "CLIENT LIST");
    world.advance(seconds(1));
    assert!(world.ask(SERVER, "INCR other; CONFIG GET hz").starts_with("1; [hz"));
    assert_eq!(world.replies(listing), "");
    world.release_slots(SERVER);
    assert!(world.replies(listing).contains("cmd=setrange"));
}

#[test]
fn messages_for_the_client_of_a_long_request_are_not_charged_to_its_worker() {
    let mut world = World::standalone("");
    let listener = world.connect(SERVER);
    world.ask(listener, "HELLO 3; SUBSCRIBE news");
    world.send(listener, &long_request("held"));
    world.send(SERVER, "PUBLISH news text");
    assert_eq!(world.server(SERVER).node.workers[0].mail_bytes(), 0);
    assert_eq!(world.replies(listener), "");
    world.release_slots(SERVER);
    assert_eq!(world.replies(listener), "0; [message news text]");
}

#[test]
fn keys_expire_beside_a_slot_that_is_held() {
    let mut world = World::standalone("workers 2");
    for key in 0..=100 {
        world.ask(SERVER, &format!("SET {key} 1 PX 300"));
    }
    world.hold_slot(SERVER, "0");
    world.advance(seconds(2));
    assert_eq!(world.figure(SERVER, "expired_keys"), 100);
    world.release_slots(SERVER);
    world.advance(seconds(2));
    assert_eq!(world.figure(SERVER, "expired_keys"), 101);
}

#[test]
fn a_pipeline_of_long_requests_gets_each_reply_when_it_is_ready() {
    let mut world = World::standalone("");
    let client = world.send(SERVER, &["a", "b", "c"].map(long_request).join("; "));
    for _ in 0..3 {
        world.release_slots(SERVER);
        assert_eq!(world.replies(client), "0");
    }
}

#[test]
fn a_long_request_takes_its_slots_in_the_order_of_arrival() {
    let mut world = World::standalone("");
    let [first, second] = [SERVER; 2].map(|node| world.connect(node));
    world.write(first, "SETRANGE text 3999999 x");
    assert_eq!(world.ask(second, "STRLEN text"), "4000000");
    assert_eq!(world.figure(SERVER, "long_requests_started"), 1);
}

/// A TTL counts from the moment at which the command runs, not from its arrival.
#[test]
fn a_command_happens_when_it_has_its_slots() {
    for request in ["SET key value PX 1000", "MULTI; SET key value PX 1000; EXEC"] {
        let mut world = World::standalone("");
        world.hold_slot(SERVER, "key");
        world.send(SERVER, request);
        world.advance(millis(500));
        let released = world.now();
        world.release_slots(SERVER);
        let left = millis(world.ask(SERVER, "PTTL key").parse().unwrap());
        assert!(left + (world.now() - released) >= millis(999), "{request}: {left:?}");
    }
}
