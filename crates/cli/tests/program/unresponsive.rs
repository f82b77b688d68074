//! Primaries that live but serve nobody, and caches without persistence that have lost most of their nodes.

use std::io::Read;
use std::process::{Command, Stdio};
use std::time::Duration;

use larder_testing::{Cluster, Server, free_port, until};

use crate::harness::operated::Operated;
use crate::harness::{PROGRAM, larder};

const ENDLESS: &str = "while redis.call('llen', KEYS[1]) > 0 do end";

/// One shard with keepers, whose queue has one job.
fn shard(lines: &str) -> Cluster {
    let setup =
        larder().config("cluster-node-timeout 2000\nbusy-reply-threshold 100").config(lines);
    let cluster = setup.option("enable-debug-command", "yes").cluster(1, 2).start();
    cluster[0].ask("RPUSH queue first");
    until("the replicas are in sync", || (1..3).all(|node| is_in_sync(&cluster[node])));
    cluster
}

fn is_in_sync(node: &Server) -> bool {
    node.ask_any("INFO replication").contains("replica_sync_state:in-sync")
}

/// The replica of the first primary that has taken over, and has this many jobs.
fn successor(cluster: &Cluster, jobs: i64) -> Option<usize> {
    (1..3).find(|node| cluster[*node].ask_any("LLEN queue") == jobs)
}

#[test]
#[ignore = "needs several servers"]
fn a_stuck_primary_is_replaced_and_returns_as_a_replica() {
    let cluster = shard("");
    cluster[0].connect().send("DEBUG SLEEP 12");
    until("a replica takes over", || successor(&cluster, 1).is_some());
    until("the former primary is in sync", || is_in_sync(&cluster[0]));
    assert!(cluster[0].log().contains("A worker of this primary does not answer"));
}

#[test]
#[ignore = "needs several servers"]
fn an_endless_script_is_ended_or_discarded_by_a_failover() {
    let cluster = shard("appendonly yes");
    let mut caller = cluster[0].connect();
    caller.send(["EVAL", ENDLESS, "1", "queue"]);
    until("the script that only reads is ended", || {
        drop(cluster[0].ask_any("LLEN queue"));
        cluster[0].log().contains("A script that has not written is ended")
    });
    assert!(caller.read_error().contains("kept other clients waiting"));
    assert_eq!(cluster[0].field("role"), "master");

    caller.send(["EVAL", &format!("redis.call('rpush', KEYS[1], 'half') {ENDLESS}"), "1", "queue"]);
    until("a replica takes over", || {
        drop(cluster[0].try_ask("LLEN queue"));
        successor(&cluster, 1).is_some()
    });
    until("the former primary is in sync", || is_in_sync(&cluster[0]));
    assert_eq!(cluster[0].connect().pipeline(["READONLY", "LRANGE queue 0 -1"])[1], "first");
    assert_eq!(cluster[0].field("aof_diverged_copy"), "none");
}

#[test]
#[ignore = "needs several servers"]
fn a_repeated_endless_script_leaves_the_successor_a_replica() {
    let cluster = shard("cluster-node-timeout 4000");
    let script = format!("redis.call('rpush', KEYS[1], 'half') {ENDLESS}");
    let request = ["EVAL", &script, "1", "queue"];
    let mut callers = [0, 1, 2].map(|node| cluster[node].connect());
    callers.iter_mut().for_each(|caller| caller.send(request));
    let is_followed = |node: usize| {
        let other = &cluster[3 - node];
        let port = format!("master_port:{}\r", cluster[node].port);
        other.ask_any("INFO replication").contains(&port) && is_in_sync(other)
    };
    until("the script runs on a successor that has a replica", || {
        // The replicas redirect the script, so it is the first request that the successor serves.
        for _ in 0..100 {
            for caller in &mut callers[1..] {
                if caller.has_input_within(Duration::from_millis(1)).unwrap() {
                    drop(caller.read_any());
                    caller.send(request);
                }
            }
        }
        drop(cluster[0].try_ask("LLEN queue"));
        (1..3).any(|node| cluster[node].ask_any("LLEN queue").contains("BUSY") && is_followed(node))
    });
}

#[test]
#[ignore = "needs several servers"]
fn an_endless_script_is_discarded_in_no_loss_mode() {
    let cluster = shard("appendonly yes\nappendfsync always");
    until("the mode is on", || cluster[0].ask_any("CLUSTER NO-LOSS ON") == "OK");
    until("a write is confirmed", || {
        cluster[0].try_ask("SET key value").is_ok_and(|it| it == "OK")
    });
    until("the replicas are members", || {
        cluster[0].log().matches("replies wait for it").count() >= 2
    });
    let mut caller = cluster[0].connect();
    caller.send(["EVAL", &format!("redis.call('rpush', KEYS[1], 'half') {ENDLESS}"), "1", "queue"]);
    until("a replica takes over", || {
        drop(cluster[0].try_ask("LLEN queue"));
        successor(&cluster, 1).is_some()
    });
    until("the script ends", || cluster[0].log().contains("A script was ended by the failover"));
    until("the former primary is in sync", || is_in_sync(&cluster[0]));
}

#[test]
#[ignore = "needs several servers"]
fn a_script_that_may_go_on_is_a_finding_and_gives_way_to_a_forced_failover() {
    let lines = "cluster-node-timeout 2000\nbusy-reply-threshold 100\ncluster-end-busy-scripts no\nworkers 2";
    let cluster = Operated::start("abc", lines);
    cluster.expect("apply @0 @1 @2 --shards 1 --replicas 2 --yes", 0, &[]);
    let primary = cluster.owner("queue");
    cluster[primary].ask("RPUSH queue first");
    let mut caller = cluster[primary].connect();
    caller.send(["EVAL", &format!("redis.call('rpush', KEYS[1], 'half') {ENDLESS}"), "1", "queue"]);
    until("the primary reports the script", || {
        drop(cluster[primary].ask_any("LLEN queue"));
        cluster[primary].figure("busy_script_ms") > 0
    });
    cluster.expect("status @0", 1, &["refused with BUSY"]);
    let heir = (primary + 1) % 3;
    cluster.expect(&format!("failover @{heir} --force --yes"), 0, &[]);
    until("the heir serves", || cluster[heir].ask_any("LRANGE queue 0 -1") == "first");
    until("the former primary is in sync", || is_in_sync(&cluster[primary]));
}

#[test]
fn a_log_that_nobody_reads_stops_no_worker() {
    let port = free_port();
    let mut command = Command::new(PROGRAM);
    command.args(["server", "--save", "", "--port", &port.to_string()]).stdout(Stdio::piped());
    let mut server = Server::start(command, port).unwrap();
    let script = "for line = 1, 100 do redis.log(redis.LOG_WARNING, string.rep('x', 1000)) end";
    until("lines are dropped", || {
        server.ask(["EVAL", script, "0"]);
        server.figure("log_lines_dropped") > 0
    });
    server.signal("-TERM").unwrap();
    let mut text = String::new();
    server.child.stdout.take().unwrap().read_to_string(&mut text).unwrap();
    assert!(text.contains("lines are missing here"));
}

#[test]
#[ignore = "needs several servers"]
fn a_cache_without_persistence_serves_without_its_former_primary() {
    let mut cluster = shard("");
    (0..3).for_each(|node| cluster[node].signal("-STOP").unwrap());
    (0..3).for_each(|node| cluster[node].kill().unwrap());
    (1..3).for_each(|node| cluster[node].start_again().unwrap());
    until("an empty replica takes over", || successor(&cluster, 0).is_some());
    cluster[0].start_again().unwrap();
    until("the former primary is in sync", || is_in_sync(&cluster[0]));
}

#[test]
#[ignore = "needs several servers"]
fn apply_rescues_a_cache_whose_keepers_have_lost_their_folders() {
    let mut cluster = Operated::start("abc", "cluster-node-timeout 1000");
    let apply = "apply @0 @1 @2 --shards 1 --replicas 2 --yes";
    cluster.expect(apply, 0, &[]);
    let primary = cluster.owner("key");
    assert_eq!(cluster[primary].connect().pipeline(["SET key kept", "WAIT 2 0"])[1], 2);
    let lost = [primary, (primary + 1) % 3];
    lost.iter().for_each(|node| cluster[*node].signal("-STOP").unwrap());
    for node in lost {
        cluster.nodes[node].kill().unwrap();
        let folder = cluster.folder.path(&cluster[node].port.to_string());
        for file in std::fs::read_dir(folder).unwrap().flatten() {
            if file.file_name().to_string_lossy().starts_with("nodes.conf") {
                std::fs::remove_file(file.path()).unwrap();
            }
        }
    }
    lost.iter().for_each(|node| cluster.nodes[*node].start_again().unwrap());
    cluster.expect_soon(apply, 1, &["Most keepers have returned without their files"]);
    cluster.expect(&format!("{apply} --accept-loss"), 0, &["The cluster is healthy", "3 keepers"]);
    assert_eq!(cluster[cluster.owner("key")].ask("GET key"), "kept");
}
