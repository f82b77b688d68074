//! Clients that leave a standalone server before all their requests are answered.

use super::world::{SERVER, World, seconds};

#[test]
fn a_parked_pop_takes_nothing_after_its_client_has_left() {
    let mut world = World::standalone("");
    world.ask(SERVER, "RPUSH jobs one");
    world.hold_slot(SERVER, "jobs");
    let leaving = world.send(SERVER, "BLPOP jobs 0");
    world.half_close(leaving);
    assert_eq!(world.replies(leaving), "closed");
    world.release_slots(SERVER);
    assert_eq!(world.ask(SERVER, "LLEN jobs"), "1");
}

#[test]
fn nothing_is_popped_for_a_client_that_has_left_a_busy_worker() {
    let mut world = World::standalone("workers 2");
    let (consumer, producer) = (world.send(SERVER, "BLPOP jobs 0"), world.connect(SERVER));
    world.freeze_worker(SERVER, 1);
    world.hang_up(consumer);
    assert_eq!(world.ask(producer, "RPUSH jobs one; DEL jobs"), "1; 1");
    assert!(!world.is_closed(consumer));
    world.resume(SERVER);
    assert_eq!(world.ask(producer, "EXISTS jobs"), "0");
}

#[test]
fn a_write_behind_a_parked_cache_get_runs_after_its_client_has_left() {
    let mut world = World::standalone("");
    world.ask(SERVER, "CACHE.SET page old TTL 9999999");
    world.hold_slot(SERVER, "page");
    let leaving = world.send(SERVER, "CACHE.GET page; DEL page");
    world.half_close(leaving);
    assert_eq!(world.replies(leaving), "");
    world.release_slots(SERVER);
    assert_eq!(world.replies(leaving), "[hit old nil]; 1; closed");
}

#[test]
fn the_writes_of_a_client_that_gave_up_run_before_newer_ones() {
    for write in ["RPUSH log old", r#"EVAL "redis.call('rpush', 'log', 'old')" 1 held"#] {
        for is_own_request_long in [false, true] {
            let mut world = World::standalone("");
            let holder = world.hold_slot(SERVER, "held");
            let leaving = if is_own_request_long { holder } else { world.connect(SERVER) };
            world.send(leaving, "GET held");
            world.send(leaving, write);
            world.hang_up(leaving);
            let newer = world.send(SERVER, "RPUSH log new");
            world.advance(seconds(5));
            world.release_slots(SERVER);
            assert_eq!(world.read(newer), 2, "{write}");
        }
    }
}

#[test]
fn long_reads_are_skipped_after_the_connection_has_broken_but_writes_run() {
    let mut world = World::standalone("");
    world.ask(SERVER, "SETRANGE text 4000000 x");
    let leaving = world.send(SERVER, &format!("{}SET last 1", "BITCOUNT text; ".repeat(100)));
    world.hang_up(leaving);
    world.advance(seconds(1));
    assert_eq!(world.ask(SERVER, "EXISTS last"), "1");
    // Only a failed send shows that the client has closed both directions.
    assert!(world.figure(SERVER, "long_requests_started") < 10);
}

#[test]
fn a_half_closed_connection_gets_a_reply_that_waited_for_its_commit() {
    for requests in ["INCR count", "INCR count; BLPOP nothing 0"] {
        // The gate opens after so many turns, and once in the turn that reads the end of the input.
        for turns in 0..5 {
            let mut world = World::standalone("");
            world.require_commits(SERVER);
            let client = world.write(SERVER, requests);
            world.write_end(client);
            (0..turns).for_each(|_| _ = world.take_steps(usize::MAX));
            world.commit(SERVER);
            world.settle();
            world.commit(SERVER);
            assert_eq!(world.replies(client), "1; closed");
        }
    }
}

#[test]
fn a_killed_client_runs_nothing_that_was_read_in_the_same_turn() {
    let mut world = World::standalone("");
    let [killing, killed] = [SERVER; 2].map(|node| world.connect(node));
    let id = world.ask(killed, "CLIENT ID");
    world.write(killing, &format!("CLIENT KILL ID {id}"));
    world.write(killed, "SET key 1");
    assert_eq!(world.replies(killed), "closed");
    assert_eq!(world.ask(SERVER, "EXISTS key"), "0");
}

#[test]
fn input_behind_the_last_request_keeps_no_worker_busy() {
    for last in ["QUIT\r\n", "*x\r\n"] {
        let mut world = World::standalone("");
        world.ask(SERVER, "SETRANGE long 1999999 x");
        let client = world.write_bytes(SERVER, format!("GET long\r\n{last}"));
        world.stop_reading(client);
        assert!(world.ask(SERVER, "CLIENT LIST").contains("flags=c"));
        world.send(client, "PING");
        world.half_close(client);
        world.advance(seconds(1));
        assert!(world.figure(SERVER, "eventloop_cycles") < 100);
    }
}
