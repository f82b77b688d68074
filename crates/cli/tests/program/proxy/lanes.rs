//! With several shards, requests go straight to their owners, and clients cannot tell.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use larder_testing::{Client, Server, until};

use super::planned::during;
use super::{cluster, fail_over, node_of, proxy, restart};
use crate::harness::operated::Operated;

/// One on each of two shards.
const KEYS: [&str; 2] = ["count:0", "count:2"];

fn total(cluster: &[Server], name: &str) -> u64 {
    cluster.iter().map(|node| node.figure(name)).sum()
}

/// Waits until the client's requests take one hop.
fn use_lanes(client: &mut Client, cluster: &[Server]) {
    until("the client uses lanes", || {
        let before = total(cluster, "forwarded_requests");
        (0..20).for_each(|at| drop(client.ask(["STRLEN", KEYS[at % 2]])));
        total(cluster, "forwarded_requests") == before
    });
}

#[test]
#[ignore = "needs several servers"]
fn requests_take_one_hop_with_the_rights_and_the_state_of_their_session() {
    let cluster = cluster(2);
    cluster.expect("user set @0 shop on >secret ~count:* +@all -@admin --yes", 0, &[]);
    let proxy = proxy(&cluster);
    let mut client = proxy.connect();
    client.pipeline(["HELLO 3 AUTH shop secret SETNAME till", "SELECT 2"]);
    use_lanes(&mut client, &cluster);
    let before = total(&cluster, "forwarded_requests");
    client.pipeline(["SET count:0 zero", "SET count:2 two"]);
    assert_eq!(client.ask("MGET count:2 count:0 count:2").texts(), ["two", "zero", "two"]);
    assert_eq!(client.ask("EXISTS count:0 count:1 count:2"), 2);
    assert!(client.ask_error("GET other").starts_with("NOPERM"));
    assert_eq!(total(&cluster, "forwarded_requests"), before);
    let listed = cluster.iter().map(|it| it.ask("CLIENT LIST").text().matches("name=till").count());
    assert_eq!(listed.sum::<usize>(), 1);
    cluster.expect("status @0", 0, &["% of the requests", "second hop"]);

    assert!(client.ask_error("MSET count:0 changed other changed").starts_with("NOPERM"));
    assert_eq!(client.ask("GET count:0"), "zero");
    client.ask("SELECT 0");
    use_lanes(&mut client, &cluster);
    cluster.expect("user set @0 shop >newer --yes", 0, &[]);
    client.ask("AUTH shop newer");
    for node in cluster.iter() {
        assert!(!node.ask("CLIENT HOLDERS shop >newer").texts().contains(&"-1".to_owned()));
        assert_eq!(node.ask("CLIENT HOLDERS shop >newer KILL"), 0);
    }
    assert_eq!(client.ask("EXISTS count:0 count:2"), 0);
    cluster.expect("user set @0 shop -get --yes", 0, &[]);
    assert!(KEYS.iter().all(|key| client.ask_error(["GET", key]).starts_with("NOPERM")));
    cluster.expect("user delete @0 shop --yes", 0, &[]);
    assert!(client.is_closed());
}

#[test]
#[ignore = "needs several servers"]
fn a_write_is_not_split_once_its_user_has_lost_a_key() {
    let cluster = cluster(2);
    cluster.expect("user set @0 shop on >secret ~* +@all -@admin --yes", 0, &[]);
    let proxy = proxy(&cluster);
    let mut client = proxy.connect();
    client.ask("AUTH shop secret");
    use_lanes(&mut client, &cluster);
    cluster.expect("user set @0 shop resetkeys ~count:0 --yes", 0, &[]);
    assert!(client.ask_error("MSET count:0 zero count:2 two").starts_with("NOPERM"));
    assert_eq!(client.ask("EXISTS count:0"), 0);
}

#[test]
#[ignore = "needs several servers"]
fn scripts_wait_and_timeouts_know_what_happens_on_lanes() {
    let cluster = cluster(2);
    let proxy = proxy(&cluster);
    let mut client = proxy.connect();
    let digest = client.ask(["SCRIPT", "LOAD", "return redis.call('INCR', KEYS[1])"]).text();
    let own = node_of(&mut client, &cluster);
    let other = cluster.primaries().into_iter().find(|it| *it != own).unwrap();
    cluster[other].ask("SCRIPT FLUSH");
    for count in 1..=20 {
        KEYS.iter().for_each(|key| assert_eq!(client.ask(["EVALSHA", &digest, "1", key]), count));
    }
    assert_eq!(client.ask("WAIT 1 0"), 1);

    client.pipeline(["CACHE.SET {count:0}c zero TTL 60000", "CACHE.SET {count:2}c two TTL 60000"]);
    use_lanes(&mut client, &cluster);
    let before = total(&cluster, "forwarded_requests");
    let batch = client.ask("CACHE.MGET 3 {count:2}c {count:0}c {count:2}c LEASE 1000");
    assert_eq!(batch.texts(), ["two", "zero", "two"]);
    assert_eq!(total(&cluster, "forwarded_requests"), before);

    use_lanes(&mut client, &cluster);
    cluster.iter().for_each(|node| drop(node.ask("CONFIG SET timeout 2")));
    for _ in 0..40 {
        client.pipeline(["GET count:0", "GET count:2"]);
        std::thread::sleep(Duration::from_millis(100));
    }
    cluster.iter().for_each(|node| drop(node.ask("CONFIG SET timeout 0")));

    client.pipeline(["INCR count:0", "INCR count:2"]);
    let port = cluster[other].port.to_string();
    let is_its_replica = |it: &&Server| it.ask("ROLE").texts().contains(&port);
    let replica = cluster.iter().filter(|it| it.field("role") == "slave").find(is_its_replica);
    replica.unwrap().ask("CLUSTER FAILOVER FORCE");
    until("the replica has taken over", || !cluster.primaries().contains(&other));
    cluster.expect_soon("status @0", 0, &[]);
    assert!(client.ask_error("WAIT 1 0").starts_with("UNCERTAIN"));
}

#[test]
#[ignore = "needs several servers"]
fn malformed_and_oversized_requests_get_the_nodes_own_errors() {
    let cluster = cluster(2);
    let proxy = proxy(&cluster);
    for bytes in ["*2\r\n$3\r\nGET\r\n$9999999999\r\n", "*1\r\n:1\r\n", "GET \"open\r\n", "GET\r\n"]
    {
        let [mut client, mut direct] = [proxy.connect(), cluster[0].connect()];
        use_lanes(&mut client, &cluster);
        client.send_bytes(format!("STRLEN count:0\r\nSTRLEN count:2\r\n{bytes}"));
        direct.send_bytes(bytes);
        assert!(client.read() == 0 && client.read() == 0);
        assert_eq!(client.read_error(), direct.read_error());
    }
    let (mut client, large) = (proxy.connect(), "x".repeat(3 << 20));
    use_lanes(&mut client, &cluster);
    KEYS.iter().for_each(|key| drop(client.ask(["SET", key, &large])));
    use_lanes(&mut client, &cluster);
    assert!(client.ask("MGET count:0 count:2").texts() == [large.as_str(); 2]);
}

#[test]
#[ignore = "needs several servers"]
fn a_session_in_an_unsharded_database_moves_to_its_shard() {
    let cluster = cluster(2);
    cluster.expect("database unshard @0 1 --yes", 0, &[]);
    let proxy = proxy(&cluster);
    for mut client in [(); 4].map(|()| proxy.connect()) {
        client.ask("SELECT 1");
        use_lanes(&mut client, &cluster);
    }
}

#[test]
#[ignore = "needs several servers"]
fn pipelines_count_exactly_while_the_cluster_grows_fails_over_restarts_and_shrinks() {
    let mut cluster = Operated::start("abcabc", "appendonly yes");
    let reshape = |cluster: &Operated, shards: usize| {
        let shape = format!("--shards {shards} --replicas {}", 6 / shards - 1);
        cluster.expect(&format!("apply @0 @1 @2 @3 @4 @5 {shape} --allow-risk --yes"), 0, &[]);
    };
    reshape(&cluster, 1);
    let proxy = proxy(&cluster);
    let shared = &AtomicI64::new(0);
    let counter = |group: usize| -> Box<dyn FnMut() + Send + '_> {
        let mut clients = [(); 10].map(|()| (proxy.connect(), 0));
        Box::new(move || {
            let depth = 1 + 2 * group;
            let own = |number| (0..depth).map(move |at| format!("INCR {group}:{number}:{at}"));
            for (number, (client, _)) in clients.iter_mut().enumerate() {
                client.send_all(own(number).chain(["INCR shared".to_owned()]).chain(own(number)));
            }
            for (client, count) in &mut clients {
                (0..depth).for_each(|_| assert_eq!(client.read(), *count + 1));
                assert!(client.read().integer() > *count / 2);
                (0..depth).for_each(|_| assert_eq!(client.read(), *count + 2));
                *count += 2;
                shared.fetch_add(1, Ordering::Relaxed);
            }
            std::thread::sleep(Duration::from_millis(10));
        })
    };
    during((0..5).map(counter).collect(), || {
        reshape(&cluster, 3);
        fail_over(&cluster);
        let primary = cluster.primaries()[1];
        restart(&mut cluster, primary);
        reshape(&cluster, 1);
    });
    assert_eq!(proxy.ask("INCRBY shared 0"), shared.load(Ordering::Relaxed));
}

#[test]
#[ignore = "needs several servers"]
fn a_frozen_primary_closes_no_reader_whose_session_is_elsewhere() {
    let cluster = cluster(2);
    let proxy = proxy(&cluster);
    let mut client = proxy.connect();
    client.pipeline(["MSET count:0 zero count:2 two", "WAIT 1 0"]);
    let own = node_of(&mut client, &cluster);
    use_lanes(&mut client, &cluster);
    let other = cluster.primaries().into_iter().find(|it| *it != own).unwrap();
    cluster[other].signal("-STOP").unwrap();
    let digest = client.ask(["SCRIPT", "LOAD", "return 7"]).text();
    until("the replica serves", || client.try_ask("MGET count:0 count:2").is_ok());
    cluster[other].signal("-CONT").unwrap();
    assert_eq!(node_of(&mut client, &cluster), own);
    assert!(KEYS.iter().all(|key| client.ask(["EVALSHA", &digest, "1", key]) == 7));
}

#[test]
#[ignore = "needs several servers"]
fn a_probe_during_a_long_request_is_answered() {
    const SLOW: &str = "local function now() local t = redis.call('TIME') return t[1] * 1e6 + t[2] end \
                        local began = now() while now() - began < 5e4 do end return 1";
    let cluster = cluster(2);
    let proxy = proxy(&cluster);
    let mut client = proxy.connect();
    for _ in 0..20 {
        assert_eq!(client.ask(["EVAL", SLOW, "0"]), 1);
    }
}
