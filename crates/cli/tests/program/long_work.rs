//! Work that grows with the data outlasts fixed timeouts, shows its progress, and is not done twice. A delay for each key stands in
//! for the size.

use larder_testing::{Client, Server, Setup, free_port, settled, until};

use crate::harness::{larder, run};

fn node() -> Setup {
    larder().option("enable-debug-command", "yes")
}

/// Writes more than the default backlog holds.
fn outrun_backlog(server: &Server) {
    let value = "x".repeat(100_000);
    server.connect().pipeline((0..30).map(|_| ["SET", "hot", &value]));
}

fn replicate(replica: &Server, primary: &Server) {
    replica.ask(format!("REPLICAOF 127.0.0.1 {}", primary.port));
    until("the copies are equal", || {
        replica.field("master_link_status") == "up"
            && replica.ask("DEBUG DIGEST") == primary.ask("DEBUG DIGEST")
    });
}

fn syncs(primary: &Server) -> [u64; 3] {
    ["sync_partial_ok", "sync_changes_ok", "sync_full"].map(|name| primary.figure(name))
}

/// One replica misses these writes, and then returns to the other, which has been promoted. Returns the kinds of sync.
fn return_after_failover(setup: &Setup, missed: &[&str]) -> [u64; 3] {
    let old = setup.start();
    old.ask("DEBUG POPULATE 1000");
    let (new, absent) = (setup.start_replica_of(&old), setup.start_replica_of(&old));
    absent.ask(format!("REPLICAOF 127.0.0.1 {}", free_port()));
    old.connect().pipeline(missed.iter().copied());
    outrun_backlog(&old);
    replicate(&new, &old);
    new.ask("REPLICAOF NO ONE");
    outrun_backlog(&new);
    replicate(&absent, &new);
    syncs(&new)
}

#[test]
fn a_promoted_replica_knows_what_changed_before_its_promotion() {
    let missed = ["SET key:1 new", "DEL key:2 key:3", "MULTI", "RENAME key:4 a", "INCR b", "EXEC"];
    assert_eq!(return_after_failover(&node(), &missed), [0, 1, 0]);
    assert_eq!(return_after_failover(&node(), &["SWAPDB 0 1"]), [0, 0, 1]);
}

#[test]
#[ignore = "needs several servers"]
fn the_backlog_follows_maxmemory_unless_it_is_set() {
    let large = node().option("maxmemory", "2gb");
    assert_eq!(return_after_failover(&large, &[]), [1, 0, 0]);
    assert_eq!(return_after_failover(&large.option("repl-backlog-size", "2mb"), &[]), [0, 1, 0]);
}

#[test]
#[ignore = "needs several servers"]
fn the_search_for_changed_keys_outlasts_the_replicas_timeout() {
    let primary = node().option("repl-ping-replica-period", 1).start();
    primary.ask("DEBUG POPULATE 500");
    let replica = node().option("repl-timeout", 3).start_replica_of(&primary);
    replica.ask(format!("REPLICAOF 127.0.0.1 {}", free_port()));
    outrun_backlog(&primary);
    primary.ask("SET hot small");
    primary.ask("CONFIG SET rdb-key-save-delay 10000");
    replicate(&replica, &primary);
    assert_eq!(syncs(&primary)[1..], [1, 1]);
}

#[test]
#[ignore = "needs several servers"]
fn only_a_limit_that_was_set_drops_a_replica_while_the_disk_has_room() {
    let primary =
        node().option("maxmemory", "200mb").option("enable-protected-configs", "yes").start();
    // The temporary folder may be in memory.
    primary.ask(["CONFIG", "SET", "dir", env!("CARGO_TARGET_TMPDIR")]);
    let replica = node().start_replica_of(&primary);
    replica.signal("-STOP").unwrap();
    (0..100).for_each(|_| outrun_backlog(&primary));
    assert_eq!(primary.figure("connected_slaves"), 1);
    primary.ask(["CONFIG", "SET", "client-output-buffer-limit", "replica 200mb 0 0"]);
    until("it is dropped", || primary.log().contains("(client-output-buffer-limit replica)"));
}

#[test]
#[ignore = "needs several servers"]
fn stopping_nodes_refuse_forwarding_clients_and_save_once() {
    let ports = [free_port(), free_port()];
    let setup = node().option("save", "3600 1");
    let mut cluster =
        setup.cluster(1, 1).each(|at, it| it.option("forward-port", ports[at])).start();
    let mut client = cluster[0].connect();
    client.pipeline((0..200).map(|key| format!("SET {key} x")).chain(["WAIT 1 0".to_owned()]));
    let writer = std::thread::spawn(move || while client.try_ask_any("INCR n").is_ok() {});
    for at in [1, 0] {
        cluster[at].ask("CONFIG SET rdb-key-save-delay 5000");
        cluster[at].signal("-TERM").unwrap();
        until("it saves", || cluster[at].log().contains("Saving the final RDB"));
        assert!(Client::try_to(ports[at]).is_err());
        assert_eq!(cluster[at].ended(), Some(0));
        assert_eq!(cluster[at].log().matches("DB saved on disk").count(), 1);
    }
    writer.join().unwrap();
}

#[test]
#[ignore = "needs several servers"]
fn status_shows_how_far_a_loading_member_is() {
    let mut cluster =
        node().cluster(1, 1).node(1, |it| it.option("key-load-delay", 10_000)).start();
    cluster[0]
        .connect()
        .pipeline((0..800).map(|key| format!("SET {key} x")).chain(["WAIT 1 0".to_owned()]));
    cluster[1].ask("SAVE");
    let (seed, sentence) =
        (cluster[0].address(), format!("Node {} is loading its data: ", cluster[1].address()));
    let loading = cluster[1].address();
    std::thread::scope(|scope| {
        scope.spawn(|| cluster[1].restart().unwrap());
        until("the loading node's own status names the way on", || {
            let text = String::from_utf8(run(&["cluster", "status", &loading]).stderr).unwrap();
            text.contains("is loading its data") && text.contains("Name another node")
        });
        await_rising_share(&seed, &sentence);
    });
    settled([&cluster[0], &cluster[1]]);
}

#[test]
fn status_shows_how_far_a_save_is() {
    let server = node().option("rdb-key-save-delay", 10_000).start();
    server.connect().pipeline(["DEBUG POPULATE 5000", "BGSAVE"]);
    await_rising_share(&server.address(), "is saving a snapshot: ");
}

fn await_rising_share(address: &str, sentence: &str) {
    let mut first = None;
    until("the share rises", || {
        let status = String::from_utf8(run(&["cluster", "status", address]).stdout).unwrap();
        let share = status.split_once(sentence).and_then(|(_, rest)| rest.split_once(" %, about "));
        let share = share.and_then(|(share, _)| share.parse::<u8>().ok());
        share.is_some_and(|share| share > *first.get_or_insert(share))
    });
}
