//! Slot moves between real processes where a node fails, lags or is too small, and what clients notice of a move.

use larder_testing::{Client, Folder, Peer, free_ports, until};

use crate::harness::larder;
use crate::harness::nodes::{ask, ask_any, ask_error, halves, id_of, join, node};
use crate::whole_slots::{begin, newest, wait_for_end};

/// Makes a node the replica of another, and waits until it is online.
fn replicate(replica: u16, primary: u16) {
    assert_eq!(ask(replica, format!("CLUSTER REPLICATE {}", id_of(primary))), "OK");
    until("the replica is online", || {
        ask(primary, "INFO replication").contains("state=online")
            && ask(replica, "INFO replication").contains("master_link_status:up")
    });
}

/// Keys in slot 3300, that of `{b}`, hidden ones included.
fn keys_in_slot(port: u16) -> String {
    Client::to(port).ask_any("CLUSTER COUNTKEYSINSLOT 3300").text()
}

fn send(port: u16, line: &str) -> Client {
    let mut client = Client::to(port);
    client.send(line);
    client
}

fn open_slot(source: u16, target: u16) {
    assert_eq!(ask(target, format!("CLUSTER SETSLOT 3300 IMPORTING {}", id_of(source))), "OK");
    assert_eq!(ask(source, format!("CLUSTER SETSLOT 3300 MIGRATING {}", id_of(target))), "OK");
}

#[test]
#[ignore = "needs several servers"]
fn a_target_that_was_paused_in_the_last_step_does_not_take_the_slot_later() {
    let (folder, source) = (Folder::new("move-paused"), free_ports(2));
    let (nodes, target) = (join(&folder, source, 2), source + 1);
    assert_eq!(ask(source, "SET b before"), "OK");
    assert_eq!(ask(target, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 1"), "OK");
    begin(source, "3300 3300", target);
    until("the move is granted", || newest(target).0 == "failover-granted");
    nodes[1].signal("-STOP").unwrap();
    let silent = "The target node went silent while writes were paused";
    assert_eq!(wait_for_end(source), ("failed".to_owned(), silent.to_owned()));
    // It waits in the target's socket, so the target goes on before it sees the closed connection or soon after.
    let mut release = send(target, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
    nodes[1].signal("-CONT").unwrap();
    assert_eq!(release.read(), "OK");
    assert_eq!(wait_for_end(target).0, "failed");
    until("the target has dropped its copy", || keys_in_slot(target) == "0");
    until("the source serves the slot", || ask_any(source, "GET b") == "before");
}

#[test]
#[ignore = "needs several servers"]
fn a_source_resumes_its_writes_when_the_target_dies_in_the_last_step() {
    let (folder, source) = (Folder::new("move-dies"), free_ports(2));
    let (mut nodes, target) = (join(&folder, source, 2), source + 1);
    assert_eq!(ask(source, "SET b before"), "OK");
    assert_eq!(ask(source, "CONFIG SET cluster-manual-failover-timeout 600000"), "OK");
    assert_eq!(ask(target, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 1"), "OK");
    begin(source, "3300 3300", target);
    until("the move is granted", || newest(target).0 == "failover-granted");
    nodes[1].signal("-KILL").unwrap();
    nodes[1].ended();
    assert_eq!(wait_for_end(source), ("failed".into(), "Connection lost to target".into()));
    nodes[1] = node(&folder, target);
    until("the source takes writes", || ask_any(source, "SET b after") == "OK");
    until("the target has dropped its copy", || keys_in_slot(target) == "0");
}

#[test]
#[ignore = "needs several servers"]
fn a_source_that_gives_its_last_slots_to_an_empty_node_becomes_its_replica() {
    let (folder, source) = (Folder::new("move-last"), free_ports(3));
    let setup = halves(&folder, source, 3).with_votes("with keepers it stays an empty primary");
    let (_nodes, target) = (setup.start(), source + 2);
    assert_eq!(ask(source, "SET b 1"), "OK");
    begin(source, "0 8191", target);
    assert_eq!(wait_for_end(target).0, "success");
    until("the target serves the key", || ask_any(target, "GET b") == "1");
    until("the source replicates it", || {
        ask(source, "INFO replication").contains("master_link_status:up")
            && ask_any(source, "DBSIZE") == 1
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_move_waits_for_the_replica_of_the_target() {
    let (folder, source) = (Folder::new("move-replica"), free_ports(3));
    let (_nodes, target, replica) = (join(&folder, source, 3), source + 1, source + 2);
    replicate(replica, target);
    assert_eq!(ask(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1"), "OK");
    begin(source, "3300 3300", target);
    until("the snapshot is there", || newest(source).0 == "waiting-to-pause");
    assert_eq!(ask(replica, "CLIENT PAUSE 60000 WRITE"), "OK");
    assert_eq!(ask(source, "SET b 1"), "OK");
    assert_eq!(ask(target, "CONFIG SET cluster-manual-failover-timeout 1000"), "OK");
    assert_eq!(ask(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 0"), "OK");
    assert_eq!(wait_for_end(source).0, "failed");
    assert_eq!(ask(source, "GET b"), "1");
}

#[test]
#[ignore = "needs several servers"]
fn migrate_keeps_a_key_until_the_replica_of_the_target_has_it() {
    let (folder, source) = (Folder::new("migrate-replica"), free_ports(3));
    let _nodes = halves(&folder, source, 3).with_votes("keepers move slots only whole").start();
    let (target, replica) = (source + 1, source + 2);
    replicate(replica, target);
    assert_eq!(ask(source, "SET b 1"), "OK");
    open_slot(source, target);
    assert_eq!(ask(replica, "CLIENT PAUSE 60000 WRITE"), "OK");
    let migrate = |ms: u32| format!("MIGRATE 127.0.0.1 {target} b 0 {ms}");
    assert!(ask_error(source, migrate(2000)).starts_with("NOREPLICAS"));
    assert_eq!([keys_in_slot(source), keys_in_slot(target)], ["1", "0"]);

    let mut second = send(source, &migrate(60_000));
    until("it waits for the replica", || ask(target, "INFO clients").contains("blocked_clients:1"));
    assert_eq!(ask(source, "GET b"), "1");
    assert_eq!(ask(replica, "CLIENT UNPAUSE"), "OK");
    assert_eq!(second.read(), "OK");
    assert_eq!([keys_in_slot(source), keys_in_slot(replica)], ["0", "1"]);
}

#[test]
#[ignore = "needs several servers"]
fn clients_that_wait_for_a_migrated_key_are_woken() {
    let (folder, source) = (Folder::new("migrate-blocked"), free_ports(2));
    let (_nodes, target) = (join(&folder, source, 2), source + 1);
    for key in ["b", "{b}stays"] {
        assert_eq!(ask(source, format!("XGROUP CREATE {key} group $ MKSTREAM")), "OK");
    }
    let consumer = "XREADGROUP GROUP group one BLOCK 0 STREAMS b >";
    let lines = [consumer, "XREAD BLOCK 0 STREAMS b $", "XREAD BLOCK 0 STREAMS b {b}stays $ $"];
    let mut clients = lines.map(|line| send(source, line));
    until("they wait", || ask(source, "INFO clients").contains("blocked_clients:3"));
    open_slot(source, target);
    assert_eq!(ask(source, format!("MIGRATE 127.0.0.1 {target} b 0 60000")), "OK");
    let [group, single, both] = clients.each_mut().map(Client::read_error);
    let redirect = format!("ASK 3300 127.0.0.1:{target}");
    assert_eq!([group, single], [&*redirect; 2]);
    assert!(both.starts_with("TRYAGAIN"), "{both}");

    let mut reader = send(source, "XREAD BLOCK 0 STREAMS {b}stays $");
    until("it waits", || ask(source, "INFO clients").contains("blocked_clients:1"));
    let mut transaction = Client::to(source);
    transaction.ask("MULTI");
    transaction.ask(format!("MIGRATE 127.0.0.1 {target} {{b}}stays 0 60000"));
    assert_eq!(transaction.ask("EXEC"), "OK");
    assert_eq!(reader.read_error(), redirect);
}

#[test]
#[ignore = "needs several servers"]
fn a_consumer_is_woken_when_its_stream_leaves_a_standalone_server() {
    let folders = ["source", "target"].map(|name| Folder::new(&format!("migrate-blocked-{name}")));
    let [source, target] = folders.each_ref().map(|folder| larder().dir(folder).start());
    assert_eq!(source.ask("XGROUP CREATE b group $ MKSTREAM"), "OK");
    let mut consumer = send(source.port, "XREADGROUP GROUP group one BLOCK 0 STREAMS b >");
    until("it waits", || source.ask("INFO clients").contains("blocked_clients:1"));
    assert_eq!(source.ask(format!("MIGRATE 127.0.0.1 {} b 0 60000", target.port)), "OK");
    let reply = consumer.read_error();
    assert!(reply.starts_with("UNBLOCKED") || reply.starts_with("NOGROUP"), "{reply}");
}

#[test]
#[ignore = "needs several servers"]
fn keys_that_move_with_their_slot_raise_no_keyspace_events() {
    let (folder, source) = (Folder::new("move-events"), free_ports(2));
    let (_nodes, target) = (join(&folder, source, 2), source + 1);
    assert_eq!(ask(source, "MSET b 1 {b}other 2"), "OK");
    let mut listeners = [source, target].map(|port| {
        assert_eq!(ask(port, "CONFIG SET notify-keyspace-events EA"), "OK");
        let mut listener = Client::to(port);
        listener.ask("PSUBSCRIBE __keyevent*");
        listener
    });
    begin(source, "3300 3300", target);
    assert_eq!(wait_for_end(source).0, "success");
    assert_eq!(ask(source, "DBSIZE"), 0);
    until("the keys are deleted", || keys_in_slot(source) == "0");
    for (listener, (port, key)) in listeners.iter_mut().zip([(source, "k126"), (target, "b")]) {
        assert_eq!(ask(port, format!("APPEND {key} 0")).text().len(), 1);
        assert!(listener.read().text().ends_with(&format!(":append {key}")), "the first event");
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_target_that_is_too_small_keeps_its_keys_under_noeviction() {
    let (folder, source) = (Folder::new("move-small"), free_ports(2));
    let (_nodes, target) = (join(&folder, source, 2), source + 1);
    let fill = |port: u16, tag: &str, count: usize| {
        let script = "for n = 1, ARGV[1] do redis.call('SETRANGE', KEYS[1] .. n, 20000, 'x') end";
        assert_eq!(ask(port, format!("EVAL \"{script}\" 1 {tag} {count}")), "nil");
    };
    fill(source, "{b}", 500);
    fill(target, "{a}", 50);
    let used = Client::to(target).field("used_memory");
    let limit = used.parse::<usize>().unwrap() + (4 << 20);
    let line = format!("CONFIG SET maxmemory {limit} maxmemory-policy noeviction");
    assert_eq!(ask(target, &line), "OK");
    begin(source, "3300 3300", target);
    assert_eq!(wait_for_end(source).0, "failed");
    assert!(wait_for_end(target).1.starts_with("OOM"));
    until("the imported keys are deleted", || keys_in_slot(target) == "0");
    assert_eq!([ask(source, "DBSIZE"), ask(target, "DBSIZE")], ["500", "50"]);
}

#[test]
#[ignore = "needs Valkey 9.1"]
fn slots_move_from_valkey_and_back_with_writes_in_two_databases() {
    let program = Peer::Valkey91.server();
    let common = larder().option("cluster-databases", 2).option("enable-debug-command", "yes");
    let cluster = common.cluster(2, 0).node(0, |node| node.program(program)).start();
    let (valkey, larder) = (cluster[0].port, cluster[1].port);
    let in_database = |port: u16, db: u8, line: &str| {
        let mut client = Client::to(port);
        assert_eq!(client.ask(format!("SELECT {db}")), "OK");
        client.ask(line).text()
    };

    assert_eq!(in_database(valkey, 1, "SET {b}other 1"), "OK");
    for (source, target, value) in [(valkey, larder, "there"), (larder, valkey, "back")] {
        assert_eq!(ask(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1"), "OK");
        begin(source, "3300 3300", target);
        until("the snapshot is there", || newest(source).0 == "waiting-to-pause");
        assert_eq!(ask(source, format!("SET b {value}")), "OK");
        assert_eq!(ask(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 0"), "OK");
        assert_eq!([wait_for_end(source).0, wait_for_end(target).0], ["success"; 2]);
        assert_eq!([0, 1].map(|db| in_database(target, db, "GET b")), [value, "nil"]);
        assert_eq!(in_database(target, 1, "GET {b}other"), "1");
    }
}
