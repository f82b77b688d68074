//! Blocking commands on the forwarding port behave as on a lone server.

use std::collections::BTreeSet;
use std::net::Shutdown;
use std::thread;

use super::{Cluster, SLOT_OF_A, until};

#[test]
#[ignore = "needs several servers"]
fn a_blocked_reader_keeps_its_position_and_its_timeout_on_a_new_owner() {
    let cluster = Cluster::of_two(1, &[]);
    let [mut reader, mut remote, mut local] = [2, 2, 1].map(|entry| cluster.connect(entry));
    reader.expect("XADD a 1-1 before 1", "1-1");
    reader.send("XREAD BLOCK 0 STREAMS a $");
    remote.send("BLPOP {a}remote 1000");
    local.send("BLPOP {a}local 1000");
    cluster.until_blocked(1, 3);
    assert_eq!(cluster[0].ask("CONFIG SET slowlog-log-slower-than 0"), "OK");
    // The entry node follows the move only after the next entry has been added.
    cluster.nodes[2].signal("-STOP").unwrap();
    let line =
        format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT_OF_A} {SLOT_OF_A} NODE {}", cluster[0].id());
    until("the move begins", || cluster[1].ask_any(&line) == "OK");
    until("the entry is added", || cluster[0].ask_any("XADD a 2-1 after 1") == "2-1");
    cluster.nodes[2].signal("-CONT").unwrap();
    assert_eq!(reader.next(), "[[a [[2-1 [after 1]]]]]");
    cluster.until_blocked(0, 2);
    for (client, key) in [(&mut remote, "{a}remote"), (&mut local, "{a}local")] {
        cluster[0].ask(format!("RPUSH {key} x"));
        assert_eq!(client.next(), format!("[{key} x]"));
        let log = cluster[0].ask("SLOWLOG GET -1");
        assert!(log.contains(format!("BLPOP {key} 9")), "the timeout has begun again: {log}");
    }
}

#[test]
#[ignore = "needs several servers"]
fn client_unblock_reaches_a_client_wherever_it_waits() {
    let cluster = Cluster::of_two(0, &[]);
    let [mut client, mut admin] = [0; 2].map(|entry| cluster.connect(entry));
    let id = client.ask("CLIENT ID");
    for request in ["BLPOP a 0", "XREAD BLOCK 0 STREAMS a $", "BRPOP a b d 0"] {
        for (reason, reply) in
            [("TIMEOUT", "nil"), ("ERROR", "UNBLOCKED client unblocked via CLIENT UNBLOCK")]
        {
            admin.expect(&format!("CLIENT UNBLOCK {id}"), "0");
            client.send(request);
            until("it is blocked", || {
                admin.ask_any(format!("CLIENT UNBLOCK {id} {reason}")) == "1"
            });
            assert_eq!(client.next(), reply, "{request}");
            cluster.until_blocked(1, 0);
        }
    }
    client.expect("RPUSH a x; BLPOP a 0", "1; [a x]");
}

#[test]
#[ignore = "needs several servers"]
fn a_half_closed_connection_gets_what_is_there_and_does_not_wait() {
    let cluster = Cluster::of_two(0, &[]);
    let mut other = cluster.connect(0);
    other.expect("RPUSH a 1 2; XADD {a}s 1-1 f v", "2; 1-1");
    // More than a stream takes at once.
    other.expect("EVAL \"return redis.call('RPUSH', KEYS[1], string.rep('x', 1e6))\" 1 d", "1");
    let large = format!("[d {}]", "x".repeat(1_000_000));
    for (request, replies) in [
        ("BLPOP a 0; PING", &["[a 1]", "PONG"][..]),
        ("BLPOP b a 0", &["[a 2]"]),
        ("XREAD STREAMS {a}s 0; XREAD BLOCK 0 STREAMS {a}s 0", &["[[{a}s [[1-1 [f v]]]]]"; 2]),
        ("BLPOP d 0", &[large.as_str()]),
        ("BLPOP a 0; PING", &[]),
        ("BLPOP b a 0", &[]),
    ] {
        let mut client = cluster.connect(0);
        client.send(request);
        client.0.socket().shutdown(Shutdown::Write).unwrap();
        replies.iter().for_each(|reply| assert_eq!(client.next(), *reply, "{request}"));
        assert!(client.0.is_closed(), "{request}");
    }
    cluster.until_blocked(1, 0);
    other.expect("RPUSH a kept; LLEN a", "1; 1");
    other.expect_in_last("INFO stats", "forward_unknown_outcomes:0\r\n");
}

#[test]
#[ignore = "needs several servers"]
fn pipelined_cache_reads_wait_for_a_lease_and_keep_their_order() {
    let cluster = Cluster::of_two(0, &[]);
    let [mut loader, mut reader] = [0; 2].map(|entry| cluster.connect(entry));
    loader.expect("CACHE.SET d other TTL 600000", "1");
    loader.expect_in_last("CACHE.GET a LEASE 60000", "miss");
    reader.send("CACHE.GET a WAIT 60000; CACHE.GET d WAIT 60000; DEL a; EXISTS a");
    cluster.until_blocked(1, 1);
    loader.expect("CACHE.SET a loaded TTL 600000", "1");
    for wanted in ["loaded", "other", "1", "0"] {
        let reply = reader.next();
        assert!(reply.contains(wanted), "{reply}");
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_pop_across_slots_takes_from_the_first_list_that_has_an_element() {
    let cluster = Cluster::of_two(0, &[]);
    let [mut client, mut other] = [0, 1].map(|entry| cluster.connect(entry));
    client.expect("RPUSH a 1 2; RPUSH b 3 4; SET d text", "2; 2; OK");
    client.expect(
        "BLPOP c b a 0; BRPOP a b 0; BLPOP c a b 0; BRPOP a b d 0",
        "[b 3]; [a 2]; [a 1]; [b 4]",
    );
    client.expect_in_last("BLPOP a b d 0", "WRONGTYPE");
    client.expect(
        "RPUSH b kept; BLPOP a b soon; LPOP b",
        "1; ERR timeout is not a float or out of range; kept",
    );
    client.expect("BLPOP a b 0.05", "nil");
    for (key, owner) in [("a", 1), ("b", 0)] {
        client.send("BLPOP a b c 0");
        cluster.until_blocked(1, 1);
        other.expect(&format!("RPUSH {key} x y"), "2");
        assert_eq!(client.next(), format!("[{key} x]"));
        assert_eq!(cluster[owner].ask(format!("LPOP {key} 9")).text().trim(), "y");
        cluster.until_blocked(1, 0);
    }
    for at in 0..2 {
        assert_eq!(cluster[at].ask("ACL SETUSER worker on >secret ~* +brpop"), "OK");
    }
    client.send("AUTH worker secret; BRPOP b a 0");
    cluster.until_blocked(1, 1);
    other.expect("RPUSH a job", "1");
    assert_eq!([client.next(), client.next()], ["OK", "[a job]"]);
}

#[test]
#[ignore = "needs several servers"]
fn pops_across_slots_lose_and_double_nothing_while_a_slot_moves() {
    const JOBS: usize = 300;
    let cluster = &Cluster::of_two(0, &[]);
    let consume = |entry: u16| {
        let mut client = cluster.connect(entry);
        let jobs = std::iter::repeat_with(|| client.ask("BRPOP a b d 0"));
        jobs.take_while(|job| job != "[d end]").collect::<Vec<_>>()
    };
    let taken: Vec<String> = thread::scope(|scope| {
        let consumers = [0, 1, 0, 1].map(|entry| scope.spawn(move || consume(entry)));
        let mover = scope.spawn(|| {
            cluster.move_slot(SLOT_OF_A, 1, 0);
            cluster.move_slot(SLOT_OF_A, 0, 1);
        });
        let mut producer = cluster.connect(0);
        for job in 0..JOBS {
            producer.ask(format!("LPUSH {} {job}", ["a", "b"][job % 2]));
        }
        mover.join().unwrap();
        until("the lists are empty", || producer.ask_any("EXISTS a b") == "0");
        producer.ask("LPUSH d end end end end");
        consumers.into_iter().flat_map(|consumer| consumer.join().unwrap()).collect()
    });
    let wanted: BTreeSet<_> =
        (0..JOBS).map(|job| format!("[{} {job}]", ["a", "b"][job % 2])).collect();
    assert_eq!((taken.len(), BTreeSet::from_iter(taken)), (JOBS, wanted));
}

#[test]
#[ignore = "needs several servers"]
fn a_pop_on_the_only_shard_follows_each_of_its_keys() {
    let cluster = Cluster::start(&["", "0 16383"], 0, &[]);
    let mut clients = [0, 1].map(|entry| cluster.connect(entry));
    for client in &mut clients {
        client.send("BLPOP b a 0");
    }
    cluster.until_blocked(1, 2);
    cluster.move_slot(SLOT_OF_A, 1, 0);
    assert_eq!(cluster[0].ask("RPUSH a x x"), 2);
    assert_eq!(clients.each_mut().map(super::Plain::next), ["[a x]"; 2]);
}
