//! A silent address or a slow load costs a shard seconds, and not the whole timeout or the whole load.

use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use larder_net::Listener;
use larder_testing::{Cluster, Server, free_port, until};

use crate::harness::{PROGRAM, larder};

const KEYS: u64 = 200;

#[test]
#[ignore = "needs several servers"]
fn a_replica_stops_calling_a_silent_address_when_it_gets_another_primary() {
    // A listener whose queue is full drops further attempts without an answer.
    let port = free_port();
    let _listener = Listener::tcp("127.0.0.1", port, 1).unwrap();
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    let connect = || TcpStream::connect_timeout(&address, Duration::from_millis(300)).ok();
    let _queued: Vec<_> = std::iter::from_fn(connect).collect();
    let (primary, replica) = (larder().start(), larder().option("repl-timeout", 3600).start());
    replica.ask(format!("REPLICAOF 127.0.0.1 {port}"));
    until("it calls", || replica.log().contains("Connecting to the primary"));
    replica.ask(format!("REPLICAOF 127.0.0.1 {}", primary.port));
    until("it follows the other", || replica.field("master_link_status") == "up");
}

/// One shard with keepers, whose nodes need a minute to load after a restart.
fn shard(is_no_loss: bool) -> Cluster {
    let setup = larder().config("appendonly yes\nsave \"\"").option("cluster-node-timeout", 2000);
    let cluster = setup.option("key-load-delay", 60_000_000 / KEYS).cluster(1, 2).start();
    if is_no_loss {
        cluster[0].ask("CLUSTER NO-LOSS ON");
        until("all are members", || cluster[0].figure("no_loss_members") == 3);
    }
    cluster[0].connect().pipeline((0..KEYS).map(|key| format!("SET {key} 1")));
    for replica in [&cluster[1], &cluster[2]] {
        until("it may vote during a load", || {
            let conf = std::fs::read_to_string(replica.path("nodes.conf")).unwrap();
            conf.contains(" roster ") && replica.ask("DBSIZE").number::<u64>() == KEYS
        });
        // Only the keys of the AOF's base are loaded slowly.
        until("its AOF is rewritten", || replica.try_ask("BGREWRITEAOF").is_ok());
        until("that has ended", || {
            replica.field("aof_rewrite_in_progress") == "0"
                && replica.figure("aof_base_size") > 4 * KEYS
        });
    }
    cluster
}

fn restart_slowly(node: &mut Server) {
    node.kill().unwrap();
    node.launch_again().unwrap();
    until("it votes", || node.log().contains("votes in its cluster while it loads"));
}

fn accepts_writes(node: &Server) -> bool {
    node.try_ask("SET after 1").is_ok()
}

/// Lets the load go on at full speed.
fn finish_load(node: &Server) {
    assert_eq!(node.field("loading"), "1");
    node.ask("CONFIG SET key-load-delay 0");
    until("it is in sync", || {
        node.ask("INFO replication").contains("master_link_status:up")
            && node.ask_any("DBSIZE").as_integer() == i64::try_from(KEYS + 1).ok()
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_takes_over_with_the_vote_of_one_that_is_loading() {
    for is_no_loss in [false, true] {
        let mut cluster = shard(is_no_loss);
        restart_slowly(&mut cluster[1]);
        // It votes only for a replica that has what the primary had when they first met again.
        std::thread::sleep(Duration::from_millis(1500));
        cluster[0].ask("WAIT 1 0");
        cluster[0].kill().unwrap();
        until("the other replica serves", || accepts_writes(&cluster[2]));
        finish_load(&cluster[1]);
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_primary_serves_while_both_its_replicas_load() {
    let mut cluster = shard(false);
    (1..3).for_each(|node| restart_slowly(&mut cluster[node]));
    // Any lease from before the restarts has run out by then.
    std::thread::sleep(Duration::from_millis(2000));
    until("the primary serves", || accepts_writes(&cluster[0]));
    assert_eq!(cluster[0].ask("CLUSTER SLOTS").array()[0].array().len(), 3, "no replica is listed");
    let status = Command::new(PROGRAM).args(["cluster", "status", &cluster[0].address()]).output();
    let text = String::from_utf8(status.unwrap().stdout).unwrap();
    assert!(text.contains("is at risk") && text.contains("is loading its data"), "{text}");
    assert!(text.contains("has not synced with its primary since it started"), "{text}");
    (1..3).for_each(|node| finish_load(&cluster[node]));
}

#[test]
fn idle_sentinel_connections_make_room_and_subscribers_stay() {
    let port = free_port();
    let setup = larder().password("secret").option("maxclients", 20).option("sentinel-port", port);
    let cluster = setup.option("sentinel-anonymous", "yes").cluster(1, 0).start();
    let connect = || larder_testing::Client::to(port);
    let mut subscriber = connect();
    subscriber.ask("SUBSCRIBE +switch-master");
    let _leaked: Vec<_> = (0..25).map(|_| connect()).collect();
    until("an application gets in", || accepts_writes(&cluster[0]));
    assert!(subscriber.ask("PING").contains("pong"));
}
