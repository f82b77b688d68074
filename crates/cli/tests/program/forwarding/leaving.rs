//! Nodes that shut down, are removed, or return without their files.

use super::{
    Client, Cluster, Folder, PATIENT, Plain, free_port, larder, memcached, settled, until,
};
use crate::harness::web::get;

#[test]
#[ignore = "needs several servers"]
fn a_node_that_leaves_answers_what_it_has_forwarded_and_closes_its_clients() {
    let mut cluster = Cluster::start(&["0 16383"], 2, PATIENT);
    for entry in [1, 2] {
        let port = cluster.first + cluster.count + entry;
        let mut text = memcached(cluster.open(entry, "memcached-port"));
        let [mut idle, mut blocked, mut busy] = [port; 3].map(Plain::to);
        idle.ask("RPUSH jobs first; SET count 0");
        blocked.send("BLPOP empty 0");
        cluster.until_blocked(0, 1);
        let mut owner = cluster[0].connect();
        owner.ask("CLIENT PAUSE 600000 WRITE");
        busy.send("LPOP jobs");
        text.send_bytes("incr count 1\r\n");
        cluster.until_blocked(0, 3);
        cluster[entry].ask("CONFIG SET shutdown-timeout 600");
        match entry {
            1 => cluster[entry].signal("-TERM").unwrap(),
            _ => drop(cluster[entry].ask("CLUSTER RESET HARD")),
        }
        assert!(idle.0.is_closed() && blocked.0.is_closed());
        until("the port is closed", || Client::try_to(port).is_err());
        owner.ask("CLIENT UNPAUSE");
        assert_eq!([busy.next(), text.try_read_line().unwrap()], ["first", "1"]);
        assert!(busy.0.is_closed() && text.is_closed());
        cluster.until_blocked(0, 0);
    }
    assert_eq!(cluster.nodes[1].ended(), Some(0));
    cluster[2].ask(format!("CLUSTER MEET 127.0.0.1 {}", cluster.first));
    until("the port opens again", || Client::try_to(cluster.first + cluster.count + 2).is_ok());
    cluster.connect(2).expect("GET count", "1");
}

#[test]
#[ignore = "needs several servers"]
fn a_node_without_its_files_is_ready_only_with_its_copy() {
    let secret = "s".repeat(32);
    let common = larder().option("cluster-secret", &secret).cluster_enabled();
    let (http, primary) = (free_port(), common.start());
    primary.ask("CLUSTER ADDSLOTSRANGE 0 16383");
    until("it serves", || primary.ask_any("SET a 1") == "OK");
    let node = common.option("cluster-seeds", primary.address()).option("http-port", http).start();
    until("it has joined", || node.ask_any("GET a").is_error("MOVED"));
    assert!(get(http, "/readyz").1.contains("no copy"));
    node.ask(format!("CLUSTER REPLICATE {}", primary.id()));
    until("it is ready", || get(http, "/readyz").0 == 200);
    assert_eq!(node.ask("DBSIZE"), 1);
}

#[test]
#[ignore = "needs several servers"]
fn a_former_primary_delivers_unread_replies_before_it_ends() {
    let mut cluster = Cluster::start(&["0 16383"], 1, PATIENT);
    let mut client = cluster.connect(1);
    client.ask("SETRANGE a 999999 x");
    // Small replies first, after which many requests may be under way.
    client.ask(vec!["EXISTS d"; 300].join("; "));
    client.send(&vec!["GET a; INCR d"; 80].join("; "));
    until("some have run", || cluster[0].ask("EXISTS d") == 1);
    cluster.promote(1);
    settled(&cluster.nodes);
    cluster[0].ask("CONFIG SET shutdown-timeout 600");
    cluster[0].signal("-TERM").unwrap();
    assert_eq!(cluster.nodes[0].ended(), Some(0));
    let mut count = 0;
    for _ in 0..80 {
        let (value, sum) = (client.next(), client.next());
        assert!(value.len() == 1_000_000 || value.starts_with("TRYAGAIN"), "{value}");
        if !sum.starts_with("TRYAGAIN") {
            count += 1;
            assert_eq!(sum, count.to_string());
        }
    }
    client.expect("GET d", &count.to_string());
}

#[test]
fn a_node_that_loads_its_files_sends_clients_to_other_nodes() {
    let (folder, port) = (Folder::new("forward-loading"), free_port());
    let mut first = larder().dir(&folder).start();
    first.connect().pipeline(["SET a 1", "SAVE"]);
    first.kill().unwrap();
    // Ten minutes a key.
    let slow = larder().dir(&folder).cluster_enabled().option("key-load-delay", 600_000_000);
    let sentinel = free_port();
    let node =
        slow.option("forward-port", port).option("sentinel-port", sentinel).try_launch().unwrap();
    until("it loads", || node.try_ask("INFO").is_ok_and(|info| info.contains("loading:1")));
    assert!(Client::try_to(port).is_err());
    assert!(Client::to(sentinel).try_ask_any("PING").is_err());
}

#[test]
#[ignore = "needs several servers"]
fn a_stale_replica_answers_ping_on_the_ports_that_forward() {
    let cluster = Cluster::start(&["0 16383"], 1, PATIENT);
    settled(&cluster.nodes);
    let reader = Plain::to(cluster.open(1, "reader-port"));
    cluster[1].ask("CONFIG SET replica-serve-stale-data no");
    cluster[0].ask("ACL SETUSER default -psync -sync");
    cluster[0].ask("CLIENT KILL TYPE replica");
    until("it is stale", || cluster[1].ask_any("PING").is_error("MASTERDOWN"));
    for mut client in [cluster.connect(1), reader] {
        client.expect("PING; GET a", "PONG; nil");
    }
}

#[test]
fn a_removed_node_keeps_the_rights_of_its_clients_until_it_has_closed_them() {
    let port = free_port();
    let setup = larder().config("user app off\n").option("cluster-secret", "s".repeat(32));
    let node = setup.option("forward-port", port).cluster_enabled().start();
    node.ask("CLUSTER ADDSLOTSRANGE 0 16383");
    until("the user is stored", || {
        let _ = node.ask_any("SETTINGS CHANGE USER app 3 on >word +@all");
        node.ask_any("AUTH app word") == "OK"
    });
    let mut client = Plain::to(port);
    // An open transaction delays the closing.
    client.ask("AUTH app word; MULTI");
    node.ask("CLUSTER RESET HARD");
    until("the client is closed", || {
        client.0.try_ask_any("PING").map(|reply| assert_eq!(reply, "QUEUED")).is_err()
    });
    until("the user is discarded", || node.ask_any("AUTH app word").is_error("WRONGPASS"));
}
