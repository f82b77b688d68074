//! What happens to keys while MIGRATE waits for its target, between real processes.

use larder_testing::{Client, ClusterClient, Folder, Reply, Server, free_ports, until};

use crate::harness::larder;
use crate::harness::nodes::{ask, ask_error, id_of, join};

/// A slot of the first node, that of `{b}`, is on its way to the second.
fn open_slot(folder: &Folder, keys: &[&str]) -> (Vec<Server>, u16, u16) {
    let source = free_ports(2);
    let (nodes, target) = (join(folder, source, 2), source + 1);
    for key in keys {
        assert_eq!(ask(source, format!("SET {key} old")), "OK");
    }
    assert_eq!(ask(target, format!("CLUSTER SETSLOT 3300 IMPORTING {}", id_of(source))), "OK");
    assert_eq!(ask(source, format!("CLUSTER SETSLOT 3300 MIGRATING {}", id_of(target))), "OK");
    (nodes, source, target)
}

fn send_migrate(source: u16, target: u16, keys: &str) -> Client {
    let mut client = Client::to(source);
    let line = format!("MIGRATE 127.0.0.1 {target} \"\" 0 60000 REPLACE KEYS {keys}\r\n");
    client.send_bytes(&line);
    client
}

/// Begins a MIGRATE whose keys are read, and wait at the target until CLIENT UNPAUSE there.
fn begin_held(source: u16, target: u16, keys: &str) -> Client {
    assert_eq!(ask(target, "CLIENT PAUSE 60000 WRITE"), "OK");
    let client = send_migrate(source, target, keys);
    until("the keys are sent", || ask(target, "INFO clients").contains("blocked_clients:1"));
    client
}

#[must_use]
fn answer(mut client: Client) -> Reply {
    client.read_any()
}

#[test]
#[ignore = "needs several servers"]
fn a_key_that_is_deleted_on_its_way_is_neither_read_nor_overwritten_by_its_old_value() {
    let folder = Folder::new("migrate-deleted");
    let keys = ["{b}gone", "{b}again", "{b}same"];
    let (_nodes, source, target) = open_slot(&folder, &keys);
    let migrate = begin_held(source, target, "{b}gone {b}again {b}again {b}same {b}never");
    assert_eq!(ask(source, "DEL {b}gone {b}again"), 2);
    assert_eq!(ask(source, "GET {b}gone"), "nil");
    assert_eq!(ask(source, "SET {b}again new"), "OK");
    assert!(ask_error(source, "GET {b}never").starts_with("ASK "));
    assert_eq!(ask(target, "CLIENT UNPAUSE"), "OK");
    assert_eq!(answer(migrate), "OK");
    assert_eq!(ask(source, "CLUSTER COUNTKEYSINSLOT 3300"), 0);
    assert!(ask_error(source, "GET {b}gone").starts_with("ASK "));
    let values = keys.map(|key| ClusterClient::to(source).ask(format!("GET {key}")));
    assert_eq!(values, ["nil", "new", "old"]);
}

#[test]
#[ignore = "needs several servers"]
fn changes_that_watch_ignores_arrive_with_their_key() {
    let folder = Folder::new("migrate-groups");
    let (_nodes, source, target) = open_slot(&folder, &["{b}bits"]);
    assert_eq!(ask(source, "CLUSTER SETSLOT 3300 STABLE"), "OK");
    assert_eq!(ask(source, "XADD {b}jobs 1-1 job one"), "1-1");
    assert_eq!(ask(source, "XGROUP CREATE {b}jobs workers 0"), "OK");
    assert_eq!(ask(source, format!("CLUSTER SETSLOT 3300 MIGRATING {}", id_of(target))), "OK");
    let migration = begin_held(source, target, "{b}jobs {b}bits");
    assert!(ask(source, "XREADGROUP GROUP workers first STREAMS {b}jobs >").contains("one"));
    assert_eq!(ask(source, "BITFIELD {b}bits SET u8 #9 0"), "0");
    assert_eq!(ask(target, "CLIENT UNPAUSE"), "OK");
    assert_eq!(answer(migration), "OK");

    let mut client = Client::to(target);
    let mut there = |line: &str| {
        client.ask("ASKING");
        client.ask(line)
    };
    assert_eq!(there("XPENDING {b}jobs workers")[0], "1", "the job would be delivered twice");
    assert_eq!(there("STRLEN {b}bits"), ["10"]);
}

#[test]
#[ignore = "needs several servers"]
fn a_key_that_two_commands_move_arrives() {
    let folder = Folder::new("migrate-twice");
    let (_nodes, source, target) = open_slot(&folder, &["{b}key"]);
    let first = begin_held(source, target, "{b}key");
    let second = send_migrate(source, target, "{b}key");
    until("both run", || ask(source, "INFO clients").contains("blocked_clients:2"));
    assert_eq!(ask(target, "CLIENT UNPAUSE"), "OK");
    assert_eq!([answer(first), answer(second)], ["OK", "NOKEY"]);
    assert_eq!(ClusterClient::to(source).ask("GET {b}key"), "old");
}

#[test]
#[ignore = "needs several servers"]
fn a_server_that_has_become_a_replica_deletes_nothing() {
    let folders =
        ["source", "target", "replica"].map(|name| Folder::new(&format!("migrate-{name}")));
    let [source, target] = [0, 1].map(|at| larder().dir(&folders[at]).start());
    let replica = larder()
        .dir(&folders[2])
        .args(&["--replicaof", "127.0.0.1", &source.port.to_string()])
        .start();
    assert_eq!(source.ask("SET key value"), "OK");
    until("it follows", || {
        replica.ask_any("GET key") == "value" && source.ask("INFO").contains("state=online")
    });
    let migrate = begin_held(source.port, target.port, "key");
    assert_eq!(source.ask("FAILOVER"), "OK");
    until("the roles are exchanged", || source.ask("INFO").contains("master_link_status:up"));
    assert_eq!(target.ask("CLIENT UNPAUSE"), "OK");
    assert!(answer(migrate).starts_with("ERR This server became a replica"));
    assert_eq!(source.ask("GET key"), "value");
}

#[test]
#[ignore = "needs several servers"]
fn a_kept_connection_that_the_target_has_closed_is_replaced() {
    let folder = Folder::new("migrate-closed");
    let (_nodes, source, target) = open_slot(&folder, &["{b}1", "{b}2"]);
    assert_eq!(answer(send_migrate(source, target, "{b}1")), "OK");
    assert_ne!(ask(target, "CLIENT KILL TYPE normal"), "0");
    until("it is closed", || ask(target, "INFO clients").contains("connected_clients:1\r"));
    assert_eq!(answer(send_migrate(source, target, "{b}2")), "OK");
}

#[test]
fn transactions_and_scripts_move_keys() {
    let folders =
        ["source", "target", "replica"].map(|name| Folder::new(&format!("migrate-at-once-{name}")));
    let [source, target] = [0, 1].map(|at| larder().dir(&folders[at]).start());
    let replica = larder()
        .dir(&folders[2])
        .args(&["--replicaof", "127.0.0.1", &source.port.to_string()])
        .start();
    assert_eq!(source.ask("MSET a 1 b 2 c 3"), "OK");
    until("it follows", || replica.ask_any("DBSIZE") == 3);
    let (mut client, port) = (source.connect(), target.port);
    let migrate = |key: &str| format!("MIGRATE 127.0.0.1 {port} {key} 0 5000");
    for line in ["MULTI", "INCR a", &migrate("a"), "EXISTS a", &migrate("a")] {
        client.ask(line);
    }
    assert_eq!(client.ask("EXEC"), ["2", "OK", "0", "NOKEY"]);
    let script = format!("return redis.call('migrate', '127.0.0.1', {port}, KEYS[1], 0, 5000)");
    assert_eq!(client.ask(format!("EVAL \"{script}\" 1 b")), "OK");
    assert_eq!(target.ask("MGET a b c"), ["2", "2", "nil"]);
    until("the replica has let them go", || replica.ask_any("KEYS *") == "c");
}

#[test]
fn a_key_that_is_called_keys_hides_no_other_from_the_rights() {
    let server = larder().start();
    assert_eq!(server.ask("ACL SETUSER mover on nopass +migrate ~own ~keys"), "OK");
    let mut client = server.connect();
    assert_eq!(client.ask("AUTH mover any"), "OK");
    let mut migrate = |keys: &str| {
        client.ask_any(format!("MIGRATE 127.0.0.1 {} \"\" 0 1000 KEYS {keys}", server.port)).text()
    };
    assert!(migrate("secret keys own").starts_with("NOPERM"));
    assert_eq!(migrate("own keys own"), "NOKEY");
}

#[test]
#[ignore = "needs several servers"]
fn a_target_serves_a_transaction_that_names_one_new_key_twice() {
    let folder = Folder::new("migrate-twice");
    let (_nodes, _, target) = open_slot(&folder, &[]);
    let mut client = Client::to(target);
    for (second, expected) in [("{b}other", "TRYAGAIN"), ("{b}new", "1 2")] {
        for line in ["ASKING", "MULTI", "INCR {b}new", &format!("INCR {second}")] {
            client.ask(line);
        }
        let reply = client.ask_any("EXEC").text();
        assert!(reply.starts_with(expected), "{reply}");
    }
}
