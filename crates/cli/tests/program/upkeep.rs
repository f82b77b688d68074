//! What a cluster does by itself: balancing, seeds, replacing a node that lost its files, and functions for new shards.

use std::fs;

use larder_testing::{Client, ClusterSetup, Folder, Peer, Server, Setup, free_ports, until};

use crate::addresses::start_node;
use crate::harness::larder;
use crate::harness::nodes::{ask, ask_any, id_of, join, placed};
use crate::harness::operated::Operated;

const SECRET: &str = "correct-horse-battery";
const FAST: [&str; 6] =
    ["--repl-diskless-sync-delay", "0", "--cluster-node-timeout", "3000", "--appendonly", "yes"];

fn log(folder: &Folder, port: u16) -> String {
    larder_testing::read_log(folder.path(&format!("{port}/log")))
}

/// A replica refuses to shut down while it rewrites its append-only file after a full sync.
fn shut_down(port: u16) {
    until("it shuts down", || {
        let mut client = Client::to(port);
        client.send("SHUTDOWN");
        client.is_closed()
    });
}

fn is_primary(port: u16) -> bool {
    ask(port, "ROLE").starts_with("master")
}

/// Every node knows exactly `count` working nodes, and every replica is in sync.
fn is_whole(first: u16, count: u16) -> bool {
    (first..first + count).all(|port| {
        let nodes = ask(port, "CLUSTER NODES");
        ask(port, "CLUSTER INFO").contains("cluster_state:ok")
            && nodes.text().lines().count() == usize::from(count)
            && !["fail", "handshake", "disconnected"].iter().any(|word| nodes.contains(word))
            && !ask(port, "INFO replication").contains("master_link_status:down")
    })
}

/// Three primaries, and then replicas of each in turn. `own` adds the options of a node.
fn create(
    folder: &Folder,
    first: u16,
    count: usize,
    own: impl Fn(usize, Setup) -> Setup,
) -> ClusterSetup {
    let setup =
        (3..count).fold(larder().args(&FAST).cluster(3, 0), |setup, at| setup.replica_of(at % 3));
    let mut ports = first..;
    setup.each(|at, node| own(at, placed(node, folder, ports.next().unwrap())))
}

fn start_with_seeds(folder: &Folder, port: u16, seeds: &str, secret: &str) -> Server {
    with_seeds(placed(larder(), folder, port).args(&FAST), seeds, secret).start()
}

fn with_seeds(setup: Setup, seeds: &str, secret: &str) -> Setup {
    setup.args(&["--cluster-seeds", seeds, "--cluster-secret", secret, "--loglevel", "debug"])
}

fn seeds(first: u16, count: u16) -> String {
    (first..first + count).map(|port| format!("localhost:{port} ")).collect()
}

#[test]
#[ignore = "needs several servers"]
fn a_cluster_finds_itself_at_new_addresses_and_replaces_a_node_that_lost_its_files() {
    let (folder, old) = (Folder::new("seeds"), free_ports(8));
    let (new, seeds) = (old + 4, seeds(old, 8));
    let start = |port| start_with_seeds(&folder, port, &seeds, SECRET);
    let nodes = create(&folder, old, 4, |_, node| with_seeds(node, &seeds, SECRET)).start().nodes;
    // The key is in slot 3300, on the first node.
    assert_eq!(ask(old, "SET b kept"), "OK");
    for mut node in nodes.into_iter().rev() {
        shut_down(node.port);
        assert_eq!(node.ended(), Some(0));
        let home = |port: u16| folder.path(&port.to_string());
        fs::rename(home(node.port), home(node.port + 4)).unwrap();
    }
    let mut nodes: Vec<Server> = (new..new + 4).map(start).collect();
    until("the cluster is whole", || is_whole(new, 4));
    assert_eq!(ask(new, "GET b"), "kept");

    let old_id = id_of(new);
    nodes[0].kill().unwrap();
    fs::remove_dir_all(folder.path(&new.to_string())).unwrap();
    nodes[0] = start(new);
    until("it replicates, and its old ID is forgotten", || !is_primary(new) && is_whole(new, 4));
    assert!(!ask(new + 1, "CLUSTER NODES").contains(&old_id));
    assert_eq!(ask(new + 3, "GET b"), "kept");
    assert_eq!(ask(new, "DBSIZE"), 1);
    assert!((new..new + 4).all(|port| !log(&folder, port).contains(SECRET)));
}

#[test]
#[ignore = "needs several servers"]
fn a_node_joins_only_with_the_secret_and_stays_out_after_a_reset() {
    let (folder, first) = (Folder::new("secret"), free_ports(2));
    let (guest, seeds) = (first + 1, seeds(first, 1));
    let _seed = start_with_seeds(&folder, first, &seeds, SECRET);
    assert_eq!(ask(first, "CLUSTER ADDSLOTSRANGE 0 16383"), "OK");
    let mut node = start_with_seeds(&folder, guest, &seeds, "another");
    let is_logged = |port| log(&folder, port).contains("does not have this node's cluster-secret");
    until("both report the secret", || is_logged(first) && is_logged(guest));
    assert!(is_whole(first, 1));

    assert_eq!(ask(guest, format!("CONFIG SET cluster-secret {SECRET}")), "OK");
    until("it has joined", || is_whole(first, 2));
    assert_eq!(ask(first, format!("CLUSTER FORGET {}", id_of(guest))), "OK");
    assert_eq!(ask(guest, "CLUSTER RESET"), "OK");
    node.kill().unwrap();
    let _node = start_with_seeds(&folder, guest, &seeds, SECRET);
    until("it reports that it stays out", || log(&folder, guest).contains("it was removed"));
    assert!(is_whole(first, 1));
    assert_eq!(ask(guest, format!("CLUSTER MEET 127.0.0.1 {first}")), "OK");
    until("it is back", || is_whole(first, 2));
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_that_leaves_its_shard_is_still_empty_after_a_restart() {
    for command in ["CLUSTER RESET HARD", "CLUSTER REPLICATE NO ONE"] {
        let (folder, first) = (Folder::new("reset-replica"), free_ports(3));
        let (mut nodes, replica) = (join(&folder, first, 3), first + 2);
        assert_eq!(ask(replica, format!("CLUSTER REPLICATE {}", id_of(first))), "OK");
        until("it is in sync", || ask(replica, "ROLE").contains("connected"));
        assert_eq!(ask(first, "SET b value"), "OK");
        until("it has the key", || ask_any(replica, "DBSIZE") == 1);
        assert_eq!(ask(replica, command), "OK");
        shut_down(replica);
        nodes[2].start_again().unwrap();
        assert_eq!(ask(replica, "DBSIZE"), 0, "{command}");
    }
}

/// Three primaries in the zones b, a and b. The first one has a replica in zone c, which the cluster should promote.
fn lopsided(folder: &Folder, first: u16) -> Vec<Server> {
    create(folder, first, 4, |at, node| {
        node.option("availability-zone", ["b", "a", "b", "c"][at])
            .option("cluster-balance-delay", 3_600_000)
    })
    .with_votes("only there does the zone of the primaries decide about the majority")
    .start()
    .nodes
}

#[test]
#[ignore = "needs several servers"]
fn balancing_waits_for_the_connection_of_an_administrators_command() {
    let (folder, first) = (Folder::new("balance"), free_ports(4));
    let (_nodes, replica) = (lopsided(&folder, first), first + 3);
    assert_eq!(ask(first + 1, "ACL SETUSER app on >pass ~* +@all -@admin"), "OK");
    let (mut tool, mut impostor) = (Client::to(first + 1), Client::to(first + 1));
    assert_eq!(tool.ask("CLIENT SETNAME larder-cluster:1"), "OK");
    assert_eq!(impostor.ask("CLIENT SETNAME larder-cluster:2"), "OK");
    assert_eq!(impostor.ask("AUTH app pass"), "OK");
    assert_eq!(ask(replica, "CONFIG SET cluster-balance-delay 100"), "OK");
    until("it waits", || log(&folder, replica).contains("is busy with a 'larder cluster' command"));
    assert!(!is_primary(replica));
    drop(tool);
    until("it has taken over", || is_primary(replica) && !is_primary(first));
    until("it has logged why", || log(&folder, replica).contains("the loss of zone b"));
}

#[test]
#[ignore = "needs Valkey 9.1"]
fn a_member_of_another_kind_stops_balancing() {
    let valkey = Peer::Valkey91.server();
    let (folder, first) = (Folder::new("balance-mixed"), free_ports(5));
    let (_nodes, replica, other) = (lopsided(&folder, first), first + 3, first + 4);
    let _other = start_node(&valkey, &folder, other, &FAST);
    assert_eq!(ask(other, format!("CLUSTER MEET 127.0.0.1 {first}")), "OK");
    until("it has joined", || is_whole(first, 5));
    assert_eq!(ask(replica, "CONFIG SET cluster-balance-delay 100"), "OK");
    until("it waits", || log(&folder, replica).contains("cannot take part"));
    assert!(!is_primary(replica));
    assert!(!log(&folder, other).contains("extension"));
}

#[test]
#[ignore = "needs several servers"]
fn a_new_shard_gets_the_functions_with_its_first_slots() {
    let (folder, first) = (Folder::new("shard-functions"), free_ports(4));
    let (_nodes, whole, by_key) = (join(&folder, first, 4), first + 2, first + 3);
    let library = "\"#!lua name=lib\\nredis.register_function('one', function() return 1 end)\"";
    assert_eq!(ask(first, format!("FUNCTION LOAD {library}")), "lib");
    let moves = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", id_of(whole));
    assert_eq!(ask(first, &moves), "OK");
    until("the move is done", || ask_any(first, "CLUSTER GETSLOTMIGRATIONS").contains("success"));
    assert_eq!(ask(whole, "FCALL one 1 b"), "1");

    for (slot, target, has_it) in [(1, by_key, true), (2, first + 1, false)] {
        assert_eq!(ask(first, format!("CLUSTER SETSLOT {slot} MIGRATING {}", id_of(target))), "OK");
        assert_eq!(ask(target, "FUNCTION LIST").contains("one"), has_it, "slot {slot}");
    }
}

/// One shard on three named machines that find each other. The last one is a witness or a replica.
fn named_machines(folder: &Folder, has_witness: bool) -> (Operated, impl Fn(usize) -> Server) {
    let first = free_ports(3);
    let start = move |number: usize| {
        let setup = placed(larder(), folder, first + u16::try_from(number).unwrap()).args(&FAST);
        with_seeds(setup, &seeds(first, 3), SECRET)
            .option("cluster-announce-human-nodename", format!("machine-{number}"))
            .option("availability-zone", format!("zone-{number}"))
            .option("cluster-witness", if has_witness && number == 2 { "yes" } else { "no" })
            .start()
    };
    let cluster = Operated { nodes: (0..3).map(start).collect(), folder: Folder::new("operator") };
    let third = if has_witness { "--witness @2 --replicas 1" } else { "@2 --replicas 2" };
    cluster.expect(&format!("apply @0 @1 {third} --shards 1 --yes"), 0, &[]);
    (cluster, start)
}

fn wipe(folder: &Folder, node: &mut Server) {
    node.kill().unwrap();
    fs::remove_dir_all(folder.path(&node.port.to_string())).unwrap();
}

#[test]
#[ignore = "needs several servers"]
fn a_rebuilt_witness_takes_its_former_place() {
    let folder = Folder::new("rebuilt-witness");
    let (mut cluster, start) = named_machines(&folder, true);
    let former = cluster[2].id();
    wipe(&folder, &mut cluster.nodes[2]);
    cluster.nodes[2] = start(2);
    until("its former identity is forgotten", || {
        !cluster[0].ask("CLUSTER NODES").contains(&former) && is_whole(cluster[0].port, 3)
    });
}

#[test]
#[ignore = "needs several servers"]
fn after_a_rescue_the_machines_that_have_returned_empty_are_replicas() {
    let folder = Folder::new("rescued");
    let (mut cluster, start) = named_machines(&folder, false);
    let primary = cluster.primaries()[0];
    cluster[primary].ask("SET key kept");
    let others = [(primary + 1) % 3, (primary + 2) % 3];
    others.iter().for_each(|node| wipe(&folder, &mut cluster.nodes[*node]));
    // While the survivor still has its lease, the first new node would replace its predecessor at once.
    until("the survivor has no majority", || {
        cluster[primary].ask("CLUSTER INFO").contains("cluster_state:fail")
    });
    others.iter().for_each(|node| cluster.nodes[*node] = start(*node));
    until("the survivor knows the new nodes, and has no majority", || {
        let nodes = cluster[primary].ask("CLUSTER NODES");
        others.iter().all(|node| nodes.contains(cluster[*node].id()))
            && nodes
                .text()
                .lines()
                .filter(|it| it.contains("noaddr") && it.contains("fail"))
                .count()
                == 2
    });
    cluster.expect(&format!("fix @{primary} --accept-loss --yes"), 0, &[]);
    until("both have the data", || others.iter().all(|node| cluster[*node].ask_any("DBSIZE") == 1));
}
