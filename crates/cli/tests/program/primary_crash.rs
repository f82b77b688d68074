//! In the default mode, a crash of the primary's process loses no acknowledged write while the replica keeps up.

use std::sync::atomic::{AtomicU64, Ordering};

use larder_testing::{Client, Server, Setup, until};

use crate::harness::larder;

struct Pair {
    primary: Server,
    replica: Server,
}

impl Pair {
    fn start() -> Pair {
        Pair::of(larder().start())
    }

    fn of(primary: Server) -> Pair {
        let replica = larder().start_replica_of(&primary);
        let mut client = primary.connect();
        assert_eq!(client.ask("SET ready 1"), "OK");
        assert_eq!(client.ask("WAIT 1 0"), 1);
        Pair { primary, replica }
    }

    /// Increments `counter` so many times, and returns the last reply.
    fn count(&self, times: usize) -> String {
        let mut client = self.primary.connect();
        (0..times).map(|_| client.ask("INCR counter")).last().unwrap().text()
    }
}

fn link_is(replica: &Server, status: &str) -> bool {
    replica.ask("INFO replication").contains(format!("master_link_status:{status}"))
}

/// Increments a key in pipelines of this depth until the connection breaks, and keeps the last acknowledged value.
fn count_until_crash(mut client: Client, key: usize, depth: usize, acknowledged: &AtomicU64) {
    let request = format!("INCR counter:{key}");
    while let Ok(replies) = client.try_pipeline_any(vec![request.as_str(); depth]) {
        acknowledged.store(replies[depth - 1].number(), Ordering::Relaxed);
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_killed_primary_has_sent_every_acknowledged_write() {
    crash_under_load(&larder(), [1; 4]);
}

#[test]
#[ignore = "needs several servers"]
fn a_killed_primary_with_four_busy_workers_has_sent_every_acknowledged_write() {
    let setup = larder().option("workers", 4).option("spread-connections", "yes");
    crash_under_load(&setup, [1, 1, 4, 4, 16, 16, 16, 16]);
}

#[test]
#[ignore = "needs several servers"]
fn a_killed_primary_with_an_aof_has_sent_every_acknowledged_write() {
    crash_under_load(&larder().option("appendonly", "yes"), [1, 1, 4, 16]);
}

/// Kills primaries while clients write with these pipeline depths. `LARDER_CRASH_ROUNDS` sets the number of rounds.
fn crash_under_load<const CLIENTS: usize>(primary: &Setup, depths: [usize; CLIENTS]) {
    let rounds = std::env::var("LARDER_CRASH_ROUNDS").map_or(6, |text| text.parse().unwrap());
    for round in 0..rounds {
        let mut pair = Pair::of(primary.start());
        let acknowledged = depths.map(|_| AtomicU64::new(0));
        std::thread::scope(|scope| {
            for (key, last) in acknowledged.iter().enumerate() {
                let client = pair.primary.connect();
                scope.spawn(move || count_until_crash(client, key, depths[key], last));
            }
            let least = 50 + round * 37 % 200;
            until("all clients count", || {
                acknowledged.iter().all(|last| last.load(Ordering::Relaxed) > least)
            });
            pair.primary.kill().unwrap();
        });
        assert_eq!(pair.replica.ask("REPLICAOF NO ONE"), "OK");
        for (key, last) in acknowledged.into_iter().enumerate() {
            let kept: u64 = pair.replica.ask(format!("GET counter:{key}")).number();
            let last = last.into_inner();
            assert!(kept >= last, "round {round}: {last} was acknowledged, and {kept} is left");
        }
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_applies_what_its_socket_holds_when_the_link_breaks() {
    let mut pair = Pair::start();
    pair.replica.signal("-STOP").unwrap();
    let last = pair.count(500);
    pair.primary.kill().unwrap();
    pair.replica.signal("-CONT").unwrap();
    until("the link is down", || link_is(&pair.replica, "down"));
    assert_eq!(pair.replica.ask("GET counter"), last);
}

#[test]
#[ignore = "needs several servers"]
fn a_promotion_reads_what_the_socket_of_the_dead_primary_still_holds() {
    for _ in 0..5 {
        let mut pair = Pair::start();
        let mut operator = pair.replica.connect();
        assert_eq!(operator.ask("PING"), "PONG");
        pair.replica.signal("-STOP").unwrap();
        // More than the replica's socket takes, and less than the primary's.
        pair.primary.connect().pipeline(vec!["INCR counter"; 15_000]);
        pair.primary.kill().unwrap();
        operator.send("REPLICAOF NO ONE");
        pair.replica.signal("-CONT").unwrap();
        assert_eq!(operator.read(), "OK");
        assert_eq!(operator.ask("GET counter"), "15000");
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_promotion_does_not_wait_for_a_frozen_primary() {
    let pair = Pair::start();
    let last = pair.count(100);
    pair.primary.signal("-STOP").unwrap();
    assert_eq!(pair.replica.ask("REPLICAOF NO ONE"), "OK");
    assert_eq!(pair.replica.ask("GET counter"), last);
    assert_eq!(pair.replica.log().matches("sent REPLICAOF NO ONE").count(), 1);
}

#[test]
#[ignore = "needs several servers"]
fn writes_that_a_pause_holds_back_outlive_the_link() {
    for end_of_pause in ["CLIENT UNPAUSE", "REPLICAOF NO ONE"] {
        let mut pair = Pair::start();
        assert_eq!(pair.replica.ask("CLIENT PAUSE 600000 WRITE"), "OK");
        let last = pair.count(100);
        pair.primary.kill().unwrap();
        until("the link is down", || link_is(&pair.replica, "down"));
        assert_eq!(pair.replica.ask("GET counter"), "nil");
        assert_eq!(pair.replica.ask(end_of_pause), "OK");
        until(end_of_pause, || pair.replica.ask_any("GET counter") == last);
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_promotion_beside_a_live_primary_keeps_what_has_arrived() {
    let pair = Pair::start();
    assert_eq!(pair.replica.ask("CLIENT PAUSE 600000 WRITE"), "OK");
    let last = pair.count(100);
    // TCP sends only a few segments before they are acknowledged, so the last writes may still be in the primary's socket.
    let sent = pair.primary.figure("master_repl_offset");
    until("the writes have arrived", || pair.replica.figure("slave_read_repl_offset") >= sent);
    assert_eq!(pair.replica.ask("REPLICAOF NO ONE"), "OK");
    assert_eq!(pair.replica.ask("GET counter"), last);
    assert_eq!(pair.replica.ask("ROLE")[0], "master");
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_that_reads_nothing_delays_no_client_and_catches_up() {
    let mut pair = Pair::start();
    pair.replica.signal("-STOP").unwrap();
    let mut client = pair.primary.connect();
    // Far more than the sockets of both sides hold.
    let value = "x".repeat(50_000);
    for key in 0..600 {
        assert_eq!(client.ask(format!("SET big:{key} {value}")), "OK");
    }
    pair.replica.signal("-CONT").unwrap();
    assert_eq!(client.ask("WAIT 1 0"), 1);
    assert_eq!(pair.replica.ask("DBSIZE"), 601);
    assert!(pair.primary.ask("INFO stats").contains("sync_partial_ok:0"), "the link has lasted");

    // The workers have taken over again.
    let last = pair.count(200);
    pair.primary.kill().unwrap();
    until("the link is down", || link_is(&pair.replica, "down"));
    assert_eq!(pair.replica.ask("GET counter"), last);
}
