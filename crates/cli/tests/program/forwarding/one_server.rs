//! The connections of one application reach different nodes, as they do behind a load balancer.

use larder_testing::{settled, until};

use super::{Cluster, PATIENT, Plain};

pub(super) fn one_shard(options: &[&str]) -> (Cluster, [Plain; 3]) {
    let cluster = Cluster::start(&["0 16383"], 2, options);
    settled(&cluster.nodes);
    let pool = [0, 1, 2].map(|at| cluster.connect(at));
    (cluster, pool)
}

/// Subscribes to invalidations, and returns the command that redirects them there.
fn listen(listener: &mut Plain) -> String {
    let id = listener.ask("CLIENT ID");
    listener.ask("SUBSCRIBE __redis__:invalidate");
    format!("CLIENT TRACKING ON REDIRECT {id}")
}

#[test]
#[ignore = "needs several servers"]
fn invalidations_reach_a_listener_on_any_node() {
    let (cluster, [mut writer, ..]) = one_shard(PATIENT);
    for (reads_at, listens_at, mode) in [(0, 1, ""), (1, 0, ""), (1, 2, ""), (2, 1, " BCAST")] {
        let (mut reader, mut listener) = (cluster.connect(reads_at), cluster.connect(listens_at));
        reader.ask("HELLO 3");
        reader.expect_in_last("CLIENT TRACKING ON REDIRECT 9007199254740991", "does not exist");
        reader.expect("CLIENT GETREDIR", "-1");
        reader.ask(format!("{}{mode}; GET a", listen(&mut listener)));
        writer.ask("INCR a");
        assert_eq!(listener.next(), "[message __redis__:invalidate [a]]");
        drop(listener);
        assert!(reader.next().contains("tracking-redir-broken"));
    }
}

#[test]
#[ignore = "needs several servers"]
fn messages_from_a_pool_keep_their_order_across_channels_and_shards() {
    let cluster = Cluster::of_two(1, PATIENT);
    let (mut pool, mut listener) = ([0, 1, 2].map(|at| cluster.connect(at)), cluster.connect(2));
    pool[1] = Plain::to(cluster.open(1, "reader-port"));
    listener.ask("PSUBSCRIBE c*");
    for number in 0..300 {
        let both = format!("PUBLISH ca {number}; PUBLISH cb {number}");
        pool[number % 3].ask(if number % 2 == 0 { both } else { format!("MULTI; {both}; EXEC") });
    }
    for (number, channel) in (0..300).flat_map(|number| [(number, "ca"), (number, "cb")]) {
        assert_eq!(listener.next(), format!("[pmessage c* {channel} {number}]"));
    }
    pool[2].expect("PUBLISH ca last", "1");
}

#[test]
#[ignore = "needs several servers"]
fn clients_are_listed_everywhere_and_killed_elsewhere_only_by_id_or_address() {
    let (cluster, mut pool) = one_shard(PATIENT);
    pool.iter_mut().for_each(|client| client.expect("CLIENT SETNAME worker; DEL a", "OK; 0"));
    for client in &mut pool {
        assert_eq!(client.ask("CLIENT LIST").matches("name=worker").count(), 3);
        client.expect_in_last("CLIENT KILL NAME worker", "name them by ID");
    }
    let id = pool[2].ask("CLIENT ID");
    assert!(id.parse::<u64>().unwrap() < 1 << 53);
    pool[2].send("BLPOP jobs 0");
    cluster.until_blocked(0, 1);
    pool[1].expect(&format!("CLIENT UNBLOCK {id} ERROR"), "1");
    assert!(pool[2].next().contains("UNBLOCKED"));
    for (filter, field, reply) in
        [("ID ", "id=", "1"), ("ADDR ", "addr=", "1"), ("", "addr=", "OK")]
    {
        let mut victim = cluster.connect(2);
        let info = victim.ask("CLIENT INFO");
        let value = info.split(' ').find_map(|it| it.strip_prefix(field)).unwrap();
        pool[1].expect(&format!("CLIENT KILL {filter}{value}"), reply);
        assert!(victim.0.try_read_any().is_err());
    }
}

#[test]
#[ignore = "needs several servers"]
fn every_node_shows_the_replicas_that_wait_counts() {
    let (cluster, mut pool) = one_shard(PATIENT);
    let port = (cluster.first + cluster.count + 2).to_string();
    for client in &mut pool {
        until("both are shown", || client.ask("INFO replication").contains("connected_slaves:2"));
        until("with a port that forwards", || client.ask("ROLE").contains(&port));
    }
    cluster[2].signal("-KILL").unwrap();
    until("one is left", || pool[1].ask("INFO replication").contains("connected_slaves:1"));
}

#[test]
#[ignore = "needs several servers"]
fn requests_with_keys_of_two_slots_are_pipelined_and_keep_their_order_in_a_failover() {
    let (cluster, [_, mut client, _]) = one_shard(PATIENT);
    let digest = client.ask("SCRIPT LOAD return(redis.call([[INCR]],KEYS[2]))");
    cluster[0].ask("CLIENT PAUSE 60000 WRITE");
    let round = format!("EVALSHA {digest} 2 a b; INCR b; MULTI; DEL c; INCR b; EXEC");
    let mut sent = 0;
    cluster.forward(1, 6, || sent = client.send(&vec![round; 100].join("; ")));
    cluster.promote(2);
    cluster[0].ask("CLIENT UNPAUSE");
    for last in (3..).step_by(3).take(sent / 6) {
        let replies = [(); 6].map(|()| client.next()).join(" ");
        assert_eq!(replies, format!("{} {} OK QUEUED QUEUED [0 {last}]", last - 2, last - 1));
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_waiting_consumer_claims_idle_entries_and_replicas_follow() {
    let (cluster, [_, mut client, _]) = one_shard(PATIENT);
    client.ask("XADD s 1 f 1; XADD s 2 f 2; XADD s 3 f 3; XGROUP CREATE s g 0");
    client.expect("XREADGROUP GROUP g a COUNT 1 CLAIM 0 STREAMS s >", "[[s [[1-0 [f 1] 0 0]]]]");
    client.ask("XREADGROUP GROUP g a STREAMS s >; XDEL s 1; XCLAIM s g a 0 3 TIME 1");
    for (id, deliveries) in [("3-0", 2), ("2-0", 1)] {
        let reply = client.0.ask("XREADGROUP GROUP g b COUNT 1 BLOCK 0 CLAIM 300 STREAMS s >");
        let entry = &reply[0][1][0];
        assert!(
            entry[0] == id && entry[2].number::<u64>() >= 300 && entry[3] == deliveries,
            "{reply}"
        );
    }
    client.ask("WAIT 2 0");
    Plain(cluster[2].connect()).expect("READONLY; XPENDING s g", "OK; [3 1-0 3-0 [[a 1] [b 2]]]");
}

#[test]
#[ignore = "needs several servers"]
fn script_flush_on_the_primary_reaches_the_ports_of_its_replicas() {
    let (_cluster, mut pool) = one_shard(PATIENT);
    let flushes = [
        ("SCRIPT FLUSH", "OK"),
        ("MULTI; SCRIPT FLUSH; EXEC", "OK; QUEUED; [OK]"),
        ("WATCH a; MULTI; SCRIPT FLUSH; EXEC", "OK; OK; QUEUED; [OK]"),
    ];
    for (flush, replies) in flushes {
        for at in [0, 2] {
            let call = format!("EVALSHA {} 1 a", pool[1].ask("SCRIPT LOAD return(1)"));
            pool[at].expect(flush, replies);
            pool.iter_mut().for_each(|client| client.expect_in_last(&call, "NOSCRIPT"));
        }
    }
}

/// The next reply or push. A link that opens late makes a tracking client drop its whole cache first.
fn after_flushes(client: &mut Plain) -> String {
    std::iter::repeat_with(|| client.next()).find(|it| it != "[invalidate nil]").unwrap()
}

#[test]
#[ignore = "needs several servers"]
fn broadcast_tracking_on_a_replica_reports_each_write_of_others_once() {
    let (cluster, [mut writer, mut tracking, _]) = one_shard(PATIENT);
    let mut reader = Plain::to(cluster.open(1, "reader-port"));
    tracking.ask("HELLO 3; CLIENT TRACKING ON BCAST NOLOOP");
    tracking.send("SET own 1");
    assert_eq!(after_flushes(&mut tracking), "OK");
    writer.ask("SET a 1; WAIT 2 0");
    writer.ask("SET b 1; WAIT 2 0");
    assert_eq!([tracking.next(), tracking.next()], ["[invalidate [a]]", "[invalidate [b]]"]);
    tracking.expect("PING", "PONG");
    // This client reads the replica's copy, so it must also hear when that copy changes.
    reader.ask("HELLO 3");
    reader.ask("CLIENT TRACKING ON BCAST");
    writer.ask("SET c 1; WAIT 2 0");
    assert_eq!([after_flushes(&mut reader), reader.next()], ["[invalidate [c]]"; 2]);
    assert_eq!(tracking.next(), "[invalidate [c]]");
    tracking.expect("CLIENT CAPA redirect; READONLY", "OK; OK");
    writer.ask("SET d 1");
    assert_eq!([tracking.next(), tracking.next()], ["[invalidate [d]]"; 2]);
}

#[test]
#[ignore = "needs several servers"]
fn broadcast_tracking_reports_a_write_once_after_a_split_request() {
    let cluster = Cluster::of_two(0, PATIENT);
    let mut tracking = cluster.connect(0);
    let mut writer = cluster.connect(0);
    tracking.ask("HELLO 3; CLIENT TRACKING ON BCAST");
    tracking.send("MGET a b");
    assert_eq!(after_flushes(&mut tracking), "[nil nil]");
    for key in ["{b}1", "{b}2", "{b}3"] {
        writer.ask(format!("SET {key} 1"));
        assert_eq!(tracking.next(), format!("[invalidate [{key}]]"));
        tracking.expect("EXISTS a b", "0");
    }
}

#[test]
#[ignore = "needs several servers"]
fn messages_keep_their_order_while_a_failed_primary_is_replaced() {
    let options = ["--cluster-node-timeout", "2000", "--cluster-replica-no-failover", "yes"];
    let mut cluster = Cluster::start(&["8192 9999", "10000 16383", "0 8191"], 1, &options);
    settled(&cluster.nodes);
    let [mut first, mut second, mut listener] = [0, 0, 1].map(|at| cluster.connect(at));
    listener.ask("SUBSCRIBE news");
    cluster.nodes[2].kill().unwrap();
    cluster.forward(0, 1, || _ = first.send("PUBLISH news 1"));
    until("it has failed", || cluster[0].ask("CLUSTER INFO").contains("slots_fail:8192"));
    cluster.forward(0, 1, || _ = second.send("PUBLISH news 2"));
    cluster.take_over(3);
    assert_eq!([listener.next(), listener.next()], ["[message news 1]", "[message news 2]"]);
}

#[test]
#[ignore = "needs several servers"]
fn requests_without_keys_are_pipelined_and_do_not_run_on_a_former_primary() {
    let (cluster, [_, mut client, mut listener]) = one_shard(PATIENT);
    let mut scripted = cluster.connect(1);
    scripted.ask("SELECT 1; GET a");
    listener.ask("SUBSCRIBE news");
    client.ask("GET a");
    cluster[0].ask("CLIENT PAUSE 60000 WRITE");
    let round =
        |n| format!("MSET a {n} k{n} 1; PUBLISH news {n}; PING; DBSIZE; MGET a b; SUNION x y");
    let rounds: Vec<_> = (1..=50).map(round).collect();
    let scripts = ["EVAL return(redis.call([[INCR]],[[a]])) 0"; 3].join("; ");
    cluster.forward(1, 3, || _ = scripted.send(&scripts));
    cluster.forward(1, 15, || _ = client.send(&rounds.join("; ")));
    cluster.promote(2);
    cluster[0].ask("CLIENT UNPAUSE");
    assert_eq!([(); 3].map(|()| scripted.next()), ["1", "2", "3"]);
    for n in 1..=50 {
        let replies = [(); 6].map(|()| client.next()).join(" ");
        assert_eq!(replies, format!("OK 1 PONG {} [{n} nil] []", n + 1));
        assert_eq!(listener.next(), format!("[message news {n}]"));
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_pipeline_keeps_its_order_when_the_only_shard_begins_to_give_a_slot_away() {
    let cluster = Cluster::start(&["0 16383", ""], 0, PATIENT);
    let mut client = cluster.connect(1);
    client.ask("SADD x 1");
    cluster[0].ask("CLIENT PAUSE 60000 WRITE");
    let round = |n| format!("MSET a {n} b {n}; INCR b; SUNION x y; MGET a b");
    let rounds: Vec<_> = (1..=20).map(round).collect();
    cluster.forward(1, 12, || _ = client.send(&rounds.join("; ")));
    let mut admin = cluster[0].connect();
    admin.pipeline(["CLIENT UNPAUSE", &format!("CLUSTER SETSLOT 1 MIGRATING {}", cluster[1].id())]);
    for n in 1..=20 {
        let replies = [(); 4].map(|()| client.next()).join(" ");
        assert_eq!(replies, format!("OK {0} [1] [{n} {0}]", n + 1));
    }
}

#[test]
#[ignore = "needs several servers"]
fn watched_and_tracked_keys_outlast_changes_of_the_session_on_every_node() {
    let (cluster, [mut writer, ..]) = one_shard(PATIENT);
    let changes = [
        "SELECT 1",
        "HELLO 3",
        "CLIENT NO-TOUCH ON",
        "CLIENT TRACKING ON",
        "CLIENT TRACKING ON; CLIENT TRACKING OFF",
    ];
    for at in [0, 1] {
        for (change, (written, result)) in
            changes.iter().flat_map(|it| [(it, ("c", "[OK]")), (it, ("a", "nil"))])
        {
            let mut client = cluster.connect(at);
            client
                .expect_in_last(&format!("WATCH a a; {change}; WATCH b; CLIENT INFO"), " watch=2 ");
            writer.ask(format!("INCR {written}"));
            client.expect("MULTI; SET d 1; EXEC", &format!("OK; QUEUED; {result}"));
        }
        writer.expect("SELECT 1; DEL d; SELECT 0", "OK; 1; OK");
        let mut client = cluster.connect(at);
        client.ask("HELLO 3; CLIENT TRACKING ON; GET a; SELECT 1; GET b");
        writer.ask("INCR a");
        assert_eq!(client.next(), "[invalidate [a]]");
    }
}

#[test]
#[ignore = "needs several servers"]
fn questions_leave_a_frozen_node_out_and_changes_name_it() {
    let forever = ["--cluster-node-timeout", "3600000", "--forward-timeout", "3600000"];
    let (cluster, [mut client, mut near, mut far]) = one_shard(&forever);
    near.ask("SUBSCRIBE room");
    far.ask("SUBSCRIBE room");
    let unconfirmed = format!("Node {} has not confirmed", cluster[2].id());
    cluster[2].signal("-STOP").unwrap();
    until("the others are counted", || client.ask("PUBSUB NUMSUB room") == "[room 1]");
    client.expect_in_last("SCRIPT FLUSH", &unconfirmed);
    client.expect_in_last("CONFIG SET notify-keyspace-events Eg", &unconfirmed);
    cluster[2].signal("-CONT").unwrap();
    until("all are counted", || client.ask("PUBSUB NUMSUB room") == "[room 2]");
    client.expect("SCRIPT FLUSH; CONFIG SET notify-keyspace-events Eg", "OK; OK");
}

#[test]
#[ignore = "needs several servers"]
fn a_move_takes_along_what_commands_across_slots_have_written() {
    let options = [PATIENT, &["--enable-debug-command", "yes"]].concat();
    let cluster = Cluster::start(&["0 16383", ""], 0, &options);
    let mut client = cluster.connect(0);
    client.ask("RPUSH {b}queue 1 2 3; SET {b}old x EX 1000; MSET {a}gone 1 {a}renamed 2");
    cluster[0].ask("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    cluster[0].ask(format!("CLUSTER MIGRATESLOTS SLOTSRANGE 8192 16383 NODE {}", cluster[1].id()));
    let state = || cluster[0].ask("CLUSTER GETSLOTMIGRATIONS")[0]["state"].text();
    until("the snapshot has been sent", || state() == "waiting-to-pause");

    client.ask("MSET a 1 b 2 d 3; DEL c {a}gone; RENAME {b}old {a}new; RENAME {a}renamed c");
    client.ask("LMOVE {b}queue {a}taken LEFT RIGHT; LSET {a}taken 0 first; RPUSH {a}taken 9");
    client.ask("LMOVE {a}taken {d}done LEFT RIGHT; MSET {a}renamed 5 b 6; DEL {a}renamed b");
    client.ask("SELECT 1; SET b other; RENAME b a; SELECT 0; INCR a");
    cluster[0].ask("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    until("the move has succeeded", || state() == "success");

    client.expect("GET a; GET d; GET c; GET {a}new; EXISTS {a}gone {a}renamed b", "2; 3; 2; x; 0");
    client.expect("LLEN {a}taken; LPOP {a}taken; LPOP {d}done; LLEN {b}queue", "1; 9; first; 2");
    assert!((900..=1000).contains(&client.ask("TTL {a}new").parse::<u32>().unwrap()));
    client.expect("SELECT 1; GET a", "OK; other");
}
