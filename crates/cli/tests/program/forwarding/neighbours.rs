//! A forwarding client delays only itself, and takes no more memory than on a lone server.

use super::{Cluster, Plain, until};

fn number(cluster: &Cluster, at: u16, field: &str) -> u64 {
    let info = cluster[at].ask("INFO everything").text();
    let Some((_, rest)) = info.split_once(&format!("\n{field}")) else { return 0 };
    rest.split(|c: char| !c.is_ascii_digit()).next().unwrap().parse().unwrap()
}

#[test]
#[ignore = "needs several servers"]
fn a_slow_script_holds_only_its_own_slot() {
    let cluster = Cluster::of_two(0, &["--workers", "2", "--busy-reply-threshold", "50"]);
    let [mut slow, mut other] = [0; 2].map(|entry| cluster.connect(entry));
    other.expect("SET d 1", "OK");
    slow.send("EVAL \"while true do end\" 1 a");
    until("it is busy", || cluster[1].ask_any("GET a").starts_with("BUSY"));
    other.expect("INCR d", "2");
    cluster.connect(0).expect("GET d", "2");
    other.expect("SCRIPT KILL", "OK");
    assert!(slow.next().contains("killed"));
    slow.expect("GET d", "2");
}

#[test]
#[ignore = "needs several servers"]
fn an_owner_with_one_worker_tells_old_and_new_clients_of_its_slow_script() {
    let cluster = Cluster::of_two(0, &["--workers", "1", "--busy-reply-threshold", "50"]);
    let [mut slow, mut old, mut new] = [0; 3].map(|entry| cluster.connect(entry));
    old.expect("SET d 1", "OK");
    slow.send("EVAL \"while true do end\" 1 a");
    until("it is busy", || cluster[1].ask_any("GET a").starts_with("BUSY"));
    for client in [&mut old, &mut new] {
        client.expect_in_last("GET d", "BUSY");
    }
    old.expect("SCRIPT KILL", "OK");
    assert!(slow.next().contains("killed"));
    for client in [&mut slow, &mut old, &mut new] {
        client.expect("GET d", "1");
    }
}

#[test]
#[ignore = "needs several servers"]
fn clients_that_do_not_read_evict_nothing_and_their_requests_end_with_them() {
    let options = ["--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru", "--workers", "1"];
    let cluster = Cluster::of_two(0, &options);
    let [mut first, mut second, mut client] = [0; 3].map(|entry| cluster.connect(entry));
    client.expect("SETRANGE a 999999 x; SET b kept", "1000000; OK");
    for deaf in [&mut first, &mut second] {
        // Small replies first, after which many requests may be under way.
        deaf.ask(vec!["EXISTS d"; 300].join("; "));
        deaf.send(&vec!["GET a"; 250].join("; "));
    }
    let gets = || number(&cluster, 1, "cmdstat_get:calls=");
    until("they have more than their sockets take", || gets() > 10);
    (1..200).for_each(|n| client.expect("INCR d; SET c 1", &format!("{n}; OK")));
    assert!(gets() < 100, "the owner is held back: {}", gets());
    assert_eq!([0, 1].map(|at| number(&cluster, at, "evicted_keys:")), [0, 0]);
    drop((first, second));
    until("their streams are closed", || !cluster[1].ask("CLIENT LIST").contains("cmd=get "));
    assert!(gets() < 100, "the rest of their requests is dropped: {}", gets());
}

#[test]
#[ignore = "needs several servers"]
fn a_client_may_send_a_long_pipeline_before_it_reads() {
    let cluster = Cluster::of_two(0, &["--maxmemory", "200mb"]);
    let mut client = cluster.connect(0);
    client.expect("SETRANGE a 199999 x", "200000");
    // 40 MB of replies exceed its share of the pool, and 5 MB of further requests what the sockets hold.
    let long = format!("EXISTS {{a}}{}", "k".repeat(10_000));
    client.send(&[vec!["GET a"; 200], vec![long.as_str(); 500]].concat().join("; "));
    (0..200).for_each(|_| assert_eq!(client.next().len(), 200_000));
    (0..500).for_each(|_| assert_eq!(client.next(), "0"));
}

#[test]
#[ignore = "needs several servers"]
fn forwarding_clients_take_no_connections_of_their_own() {
    let cluster = Cluster::of_two(0, &["--workers", "1"]);
    assert_eq!(cluster[1].ask("CONFIG SET maxclients 10"), "OK");
    let mut clients: Vec<Plain> = (0..30).map(|_| cluster.connect(0)).collect();
    clients[0].expect("CACHE.SET a value TTL 600000", "1");
    for client in &mut clients {
        client.expect_in_last("CACHE.GET a", "value");
        client.send("BLPOP d 0");
    }
    cluster.until_blocked(1, 30);
    assert!(number(&cluster, 1, "connected_clients:") <= 3);
}

#[test]
#[ignore = "needs several servers"]
fn the_trunks_of_many_workers_leave_maxclients_to_clients() {
    let cluster = Cluster::of_two(0, &["--workers", "16", "--spread-connections", "yes"]);
    assert_eq!(cluster[1].ask("CONFIG SET maxclients 8"), "OK");
    for count in 1..=32 {
        cluster.connect(0).expect("INCR a", &count.to_string());
    }
    assert!(number(&cluster, 1, "connected_clients:") > 16);
}

#[test]
#[ignore = "needs several servers"]
fn forwarded_pipelines_keep_their_order_while_their_clients_move() {
    let cluster = Cluster::of_two(0, &crate::workers::SHUFFLED);
    let mut clients: Vec<Plain> = (0..4).map(|_| cluster.connect(0)).collect();
    crate::workers::while_moving(|round| {
        for (who, client) in clients.iter_mut().enumerate() {
            client.send(&vec![format!("INCR {{a}}{who}; INCR {{b}}{who}"); 500].join("; "));
        }
        for client in &mut clients {
            for count in (1..=500).flat_map(|at| [500 * round + at; 2]) {
                assert_eq!(client.next(), count.to_string());
            }
        }
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_script_whose_error_reads_like_a_refusal_runs_once() {
    let cluster = Cluster::of_two(0, &[]);
    let mut client = cluster.connect(0);
    let moved = format!("MOVED {} 127.0.0.1:{}", super::SLOT_OF_A, cluster.first + 1);
    for (n, text) in (1..).zip(["CLUSTERDOWN The cluster is down", &moved]) {
        let script = format!("\"redis.call('INCR', KEYS[1]) return redis.error_reply('{text}')\"");
        client.expect(&format!("EVAL {script} 1 a; GET a"), &format!("{text}; {n}"));
    }
}

#[test]
#[ignore = "needs several servers"]
fn the_streams_of_idle_clients_count_as_working_memory() {
    let cluster = Cluster::of_two(0, super::PATIENT);
    let mut clients: Vec<_> = (0..500).map(|_| cluster.connect(0)).collect();
    clients[0].ask("MGET a b");
    clients.iter_mut().for_each(|client| client.expect("GET b", "nil"));
    let figures = || ["used_memory", "working_memory"].map(|name| cluster[0].figure(name));
    let before = figures();
    clients
        .iter_mut()
        .for_each(|client| client.expect("MGET a b; MGET a b", "[nil nil]; [nil nil]"));
    until("most of their memory is counted", || {
        let [used, counted] = figures();
        counted.saturating_sub(before[1]) > used.saturating_sub(before[0]) / 4 * 3
    });
}
