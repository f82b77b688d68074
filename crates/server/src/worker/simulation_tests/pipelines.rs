//! What a worker does with the time that requests take, and with requests that meet in one turn.

use std::time::Duration;

use super::world::{SERVER, World, millis, seconds};

#[test]
fn a_client_is_idle_only_after_its_requests_have_run() {
    let mut world = World::standalone("timeout 1");
    let client = world.connect(SERVER);
    // Each tick checks only some of the connections.
    for _ in 0..20 {
        assert_eq!(world.ask(client, "DEBUG SLEEP 3; PING"), "OK; PONG");
    }
    world.advance(millis(900));
    assert!(!world.is_closed(client));
    world.advance(seconds(3));
    assert!(world.is_closed(client));
}

#[test]
fn a_key_lives_as_long_as_promised_behind_a_slow_command() {
    for slow in ["DEBUG SLEEP 5", "MULTI; DEBUG SLEEP 5; EXEC"] {
        let mut world = World::standalone("");
        let [first, second] = [SERVER; 2].map(|node| world.connect(node));
        world.write(first, &format!("{slow}; SET own 1 EX 60"));
        world.send(second, "SET other 1 EX 60");
        assert_eq!(world.now().as_secs(), 5);
        assert_eq!(world.ask(SERVER, "TTL own; TTL other"), "60; 60");
    }
}

#[test]
fn a_pipeline_gives_way_after_its_share_of_cpu_time_but_not_after_losing_its_core() {
    let (little, much) = (Duration::from_nanos(100), Duration::from_micros(50));
    for (running, waiting, has_ended) in [(much, little, "0"), (little, much, "1")] {
        let mut world = World::standalone("");
        let [deep, other] = [SERVER; 2].map(|node| world.connect(node));
        world.clock.set_pace(running, waiting);
        world.write(deep, &format!("{}SET ended 1", "SUNION a b; ".repeat(50)));
        assert_eq!(world.ask(other, "EXISTS ended"), has_ended);
    }
}

#[test]
fn an_invalidation_from_another_worker_comes_before_the_reply_to_a_later_request() {
    let mut world = World::standalone("workers 2");
    let [told, writer] = [SERVER; 2].map(|node| world.connect(node));
    world.ask(told, "HELLO 3; CLIENT TRACKING ON BCAST");
    world.freeze_worker(SERVER, 1);
    world.ask(writer, "SET key 1");
    world.send(told, "ECHO late");
    world.resume(SERVER);
    assert_eq!(world.replies(told), "[invalidate [key]]; late");
}

#[test]
fn idle_workers_sleep_but_help_with_a_mass_expiry() {
    let mut world = World::standalone("workers 16, spread-connections no");
    let sets: Vec<_> = (0..3000).map(|key| format!("SET {key} 1 PX 100")).collect();
    // The first worker lends out shares only of a pass that takes long.
    world.clock.set_pace(Duration::from_micros(100), Duration::ZERO);
    // The second round needs the shares that the first has lent out.
    for round in 1..=2 {
        world.ask(SERVER, &format!("DEBUG SET-ACTIVE-EXPIRE 0; {}", sets.join("; ")));
        world.advance(seconds(1));
        world.ask(SERVER, "DEBUG SET-ACTIVE-EXPIRE 1");
        world.advance(seconds(5));
        assert_eq!(world.figure(SERVER, "expired_keys"), round * 3000);
    }
    assert!(
        world.server(SERVER).node.workers[1..].iter().any(|it| it.state.lock().stats.expired > 0)
    );
    world.clock.set_pace(Duration::from_nanos(100), Duration::ZERO);
    world.advance(seconds(5));
    let before = world.figure(SERVER, "eventloop_cycles");
    world.advance(seconds(1));
    assert!(world.figure(SERVER, "eventloop_cycles") - before < 30, "only the first worker ticks");
}
