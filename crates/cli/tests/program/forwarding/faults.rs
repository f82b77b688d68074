//! Slot moves, crashes, hanging owners and clients that do not read.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use super::{Cluster, HALVES, SLOT_OF_A, until};

const ROUNDS: u16 = 4;
/// The long tier plays so many rounds.
const MANY_ROUNDS: u16 = 20;

/// Ends the load when the test leaves its scope, also by a panic.
pub(super) struct Stop<'a>(pub &'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "needs several servers"]
fn counters_stay_exact_and_in_order_through_slot_moves() {
    count_through_slot_moves(&Cluster::of_two(1, &[]), move_whole, ROUNDS / 2);
}

#[test]
#[ignore = "needs several servers"]
fn counters_stay_exact_and_in_order_while_a_slot_moves_key_by_key() {
    count_through_slot_moves(
        &Cluster::with_open_slots(&HALVES, 1, &[]),
        move_key_by_key,
        ROUNDS / 2,
    );
}

#[test]
#[ignore = "plays many rounds"]
fn timed_counters_stay_exact_through_many_slot_moves() {
    count_through_slot_moves(&Cluster::of_two(1, &[]), move_whole, MANY_ROUNDS / 2);
    let cluster = Cluster::with_open_slots(&HALVES, 1, &[]);
    count_through_slot_moves(&cluster, move_key_by_key, MANY_ROUNDS / 2);
}

fn count_through_slot_moves(cluster: &Cluster, move_slot: fn(&Cluster, u16, u16), rounds: u16) {
    let ends = &AtomicBool::new(false);
    let count = |entry: u16| {
        let (mut client, mut n) = (cluster.connect(entry), 0);
        let (x, y) = (format!("{{a}}x{entry}"), format!("{{a}}y{entry}"));
        client.expect(&format!("MSET {x} 0 {y} 0"), "OK");
        while !ends.load(Ordering::Relaxed) {
            let (one, two, three) = (n + 1, n + 2, n + 3);
            client.expect(
                &format!("INCR {x}; INCR {y}; INCR {x}; MSET {x} {two} {y} {three}; GET {y}; MULTI; INCR {x}; EXEC"),
                &format!("{one}; {one}; {two}; OK; {three}; OK; QUEUED; [{three}]"),
            );
            n = three;
            thread::sleep(Duration::from_millis(1));
        }
        client.expect(&format!("MGET {x} {y}"), &format!("[{n} {n}]"));
    };
    thread::scope(|scope| {
        let _stop = Stop(ends);
        (0..3).for_each(|entry| drop(scope.spawn(move || count(entry))));
        until("all count", || {
            cluster[1].ask_any(format!("CLUSTER COUNTKEYSINSLOT {SLOT_OF_A}")) == 6
        });
        for round in 0..rounds {
            let (from, to) = if round % 2 == 0 { (1, 0) } else { (0, 1) };
            move_slot(cluster, from, to);
        }
    });
}

fn move_whole(cluster: &Cluster, from: u16, to: u16) {
    cluster.move_slot(SLOT_OF_A, from, to);
}

pub(super) fn move_key_by_key(cluster: &Cluster, from: u16, to: u16) {
    let set = |at: u16, state: &str, node: u16| {
        let line = format!("CLUSTER SETSLOT {SLOT_OF_A} {state} {}", cluster[node].id());
        until(&line, || cluster[at].ask_any(&line) == "OK");
    };
    set(to, "IMPORTING", from);
    set(from, "MIGRATING", to);
    for key in cluster[from]
        .ask(format!("CLUSTER GETKEYSINSLOT {SLOT_OF_A} 100"))
        .text()
        .split_whitespace()
    {
        assert_eq!(cluster[from].ask(cluster.migrate(key, to)), "OK");
    }
    set(to, "NODE", to);
    set(from, "NODE", to);
}

/// With `appendfsync always` no acknowledged INCR is lost, so each reply must exceed the last one by 1, plus at most the INCRs
/// that were not answered in between.
#[test]
#[ignore = "needs several servers"]
fn a_crash_of_the_owner_doubles_no_write() {
    count_through_crashes(ROUNDS);
}

#[test]
#[ignore = "plays many rounds"]
fn timed_many_crashes_of_the_owner_double_no_write() {
    count_through_crashes(MANY_ROUNDS);
}

fn count_through_crashes(rounds: u16) {
    let mut cluster = Cluster::of_two(0, &["--appendonly", "yes", "--appendfsync", "always"]);
    let (ends, last) = (&AtomicBool::new(false), &AtomicU64::new(0));
    let mut owner = cluster.nodes.remove(1);
    let cluster = &cluster;
    thread::scope(|scope| {
        let _stop = Stop(ends);
        let writer = scope.spawn(|| {
            let (mut client, mut unanswered) = (cluster.connect(0), 0);
            while !ends.load(Ordering::Relaxed) {
                for _ in 0..client.send("INCR a; INCR a; INCR a") {
                    let reply = client.0.read_unless_closed();
                    let Some(reply) = reply.filter(|reply| !reply.is_error("UNCERTAIN")) else {
                        unanswered += 1;
                        continue;
                    };
                    let value: u64 = reply.number();
                    let before = last.swap(value, Ordering::Relaxed);
                    assert!((1..=1 + unanswered).contains(&(value - before)), "{before} {value}");
                    unanswered = 0;
                }
                if unanswered > 0 {
                    client = cluster.connect(0);
                }
            }
        });
        scope.spawn(|| {
            let mut reader = cluster.connect(0);
            while !ends.load(Ordering::Relaxed) {
                reader.expect("GET d", "nil");
                thread::sleep(Duration::from_millis(2));
            }
        });
        for round in 0..=rounds {
            let before = last.load(Ordering::Relaxed);
            until("writes go on", || {
                last.load(Ordering::Relaxed) > before + 9 || writer.is_finished()
            });
            if round < rounds {
                owner.kill().unwrap();
                owner.start_again().unwrap();
            }
        }
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_failover_delays_reads_and_closes_the_client_of_an_unanswered_write() {
    let cluster = Cluster::of_two(1, &[]);
    let [mut reader, mut writer, mut other] = [0; 3].map(|entry| cluster.connect(entry));
    writer.expect("SET a 1; SET b 2", "OK; OK");
    until("the replica has it", || cluster[2].ask_any("DBSIZE") == 1);
    cluster.nodes[1].signal("-STOP").unwrap();
    reader.send("GET a; GET b");
    writer.send("GET b; INCR a; GET b");
    other.expect("GET b", "2");
    cluster.take_over(2);
    until("the replica serves", || {
        cluster[0].ask_any("GET a").text().ends_with(&(cluster.first + 2).to_string())
    });
    other.expect("GET a", "1");
    cluster.nodes[1].signal("-KILL").unwrap();
    assert_eq!([reader.next(), reader.next()], ["1", "2"]);
    assert_eq!(writer.next(), "2");
    assert!(writer.0.is_closed());
    other.expect("GET a", "1");
    other.expect_in_last("INFO stats", "forward_unknown_outcomes:1\r\n");
}

#[test]
#[ignore = "needs several servers"]
fn a_hanging_owner_and_a_client_that_does_not_read_hold_nobody_else_up() {
    let cluster = Cluster::of_two(0, &["--cluster-node-timeout", "60000"]);
    let [mut deaf, mut client] = [0; 2].map(|entry| cluster.connect(entry));
    client.expect("SETRANGE a 999999 x", "1000000");
    deaf.send(&vec!["GET a"; 2000].join("; "));
    let gets = || {
        let stats = cluster[1].ask("INFO commandstats").text();
        let calls = stats.split_once("cmdstat_get:calls=").map_or("0,", |(_, rest)| rest);
        calls.split_once(',').unwrap().0.parse::<u32>().unwrap()
    };
    until("it has more than its socket takes", || gets() > 20);
    (1..100).for_each(|n| client.expect("INCR d", &n.to_string()));
    assert!(gets() < 100, "its requests wait until it reads");
    assert_eq!(deaf.next().len(), 1_000_000);
    drop(deaf);

    client.expect("GET d", "99");
    cluster[0].ask("CONFIG SET forward-timeout 300");
    cluster.nodes[1].signal("-STOP").unwrap();
    client.expect(
        "GET d; GET b",
        "CLUSTERDOWN No node served the request within forward-timeout; nil",
    );
    // No link is ready, so the write is not sent and has a known outcome.
    client.expect_in_last("INCR d", "CLUSTERDOWN");
    cluster.nodes[1].signal("-CONT").unwrap();
    cluster[0].ask("CONFIG SET forward-timeout 60000");
    client.expect("GET d", "99");
    client.send("GET d; *1\r\n$x");
    assert_eq!([client.next(), client.next()], ["99", "ERR Protocol error: invalid bulk length"]);
}
