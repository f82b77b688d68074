//! Clusters of the real program: started by one command, used by redis-cli, mixed with redis-server.

use std::net::TcpListener;
use std::process::{Command, Stdio};

use larder_testing::{Client, ClusterClient, Folder, Peer, Setup, free_ports, signal, until};

use crate::harness::larder;
use crate::harness::nodes::process_of;
use crate::up::Up;

fn start<'f>(folder: &'f Folder, port: u16, options: &str) -> Up<'f> {
    let shape = "--shards 3 --cluster-node-timeout 1000";
    Up::start(folder, &format!("--port {port} --dir nodes {shape} {options}"))
}

/// Stops the cluster as Ctrl-C does.
fn end(up: Up<'_>, port: u16) {
    up.stop_with("-INT");
    assert!(TcpListener::bind(("127.0.0.1", port)).is_ok(), "a node is left");
}

/// Asks any node, and goes where it is sent: the port that answered, and the answer.
#[track_caller]
fn routed(port: u16, line: &str) -> (u16, String) {
    let mut client = ClusterClient::to(port);
    let reply = client.ask(line);
    (client.last_port(), reply.text())
}

fn redis_cli(args: &[&str]) -> String {
    let output = Command::new(Peer::Redis70.tool("redis-cli"))
        .args(args)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{args:?}: {text}");
    text
}

#[test]
fn a_cluster_goes_on_when_a_node_is_killed_and_keeps_its_data() {
    let folder = Folder::new("up");
    let port = free_ports(6);
    let up = start(&folder, port, "");
    let (owner, answer) = routed(port, "SET key value");
    assert_eq!(answer, "OK");
    until("a replica has it", || Client::to(owner).ask_any("WAIT 1 1000") == 1);
    let pid = process_of(owner);
    signal(pid, "-KILL").unwrap();
    let next = (port..port + 6).find(|port| *port != owner).unwrap();
    until("another node takes over", || {
        ClusterClient::to(next).try_ask("GET key").is_ok_and(|reply| reply == "value")
    });
    until("it is told", || {
        let log = larder_testing::read_log(folder.path("log"));
        log.contains(&format!("127.0.0.1:{owner} died (signal 9)")) && log.contains("has the slots")
    });
    until("the killed node is a replica", || {
        larder_testing::read_log(folder.path("log")).contains(&format!(":{owner} is in sync now"))
    });
    end(up, port);
    let up = start(&folder, port, "");
    assert_eq!(routed(port, "GET key").1, "value");
    end(up, port);
}

#[test]
fn clients_are_sent_where_they_can_go() {
    let folder = Folder::new("told");
    let port = free_ports(6);
    let up = start(&folder, port, "");
    let answers = |line: &str| -> Vec<String> {
        (port..port + 6).map(|node| Client::to(node).ask_any(line).text()).collect()
    };
    // All nodes of a shard take messages for it.
    let sent_on =
        answers("SPUBLISH channel x").iter().filter(|text| text.starts_with("MOVED")).count();
    assert_eq!(sent_on, 4);
    let (owner, _) = routed(port, "GET key");
    let told = Client::to(owner).ask("CONFIG SET cluster-announce-client-ipv4 192.0.2.9").text();
    assert_eq!(told, "OK");
    until("all nodes know the address for clients", || {
        let place = format!(" 192.0.2.9:{owner}");
        answers("GET key").iter().filter(|text| text.ends_with(&place)).count() == 5
    });
    end(up, port);
}

#[test]
#[ignore = "needs Redis 7.0"]
fn redis_cli_moves_slots_with_their_keys() {
    let folder = Folder::new("reshard");
    let port = free_ports(3);
    let up = start(&folder, port, "--replicas 0");
    for number in 0..300 {
        assert_eq!(routed(port, &format!("SET key:{number} {number}")).1, "OK");
    }
    let any = format!("127.0.0.1:{port}");
    let to = Client::to(port + 1).ask("CLUSTER MYID").text();
    let moves = ["--cluster-from", "all", "--cluster-to", &to, "--cluster-slots", "200"];
    redis_cli(&[&["--cluster", "reshard", &any, "--cluster-yes"][..], &moves].concat());
    let report = redis_cli(&["--cluster", "check", &any]);
    assert!(report.contains("All 16384 slots covered"), "{report}");
    for number in 0..300 {
        assert_eq!(routed(port, &format!("GET key:{number}")).1, number.to_string());
    }
    end(up, port);
}

#[test]
#[ignore = "needs Redis 7.0"]
fn a_redis_server_is_a_fellow_member() {
    let folder = Folder::new("mixed");
    let port = free_ports(4);
    let up = start(&folder, port, "--replicas 0 --cluster-require-secret no");
    let output =
        crate::harness::run(&["cluster", "keepers", &format!("127.0.0.1:{port}"), "off", "--yes"]);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(routed(port, "SET key value").1, "OK");
    let (owner, _) = routed(port, "GET key");
    let own = port + 3;
    let redis = Setup::peer(Peer::Redis70)
        .port(own)
        .cluster_enabled()
        .option("cluster-node-timeout", 2000)
        .start();
    let (any, theirs) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{own}"));
    let id = Client::to(owner).ask("CLUSTER MYID").text();
    let part = ["--cluster-slave", "--cluster-master-id", &id];
    redis_cli(&[&["--cluster", "add-node", &theirs, &any][..], &part].concat());
    let is_up = |port: u16| Client::to(port).ask("INFO replication").contains("link_status:up");
    // No primary votes for a node before its heartbeats have shown that it is a replica.
    let is_known = |replica: u16| {
        (port..port + 4).all(|node| {
            let nodes = Client::to(node).ask_any("CLUSTER NODES").text();
            let place = format!(":{replica}@");
            nodes.lines().any(|line| line.contains(&place) && line.contains("slave"))
        })
    };
    until("it follows", || is_up(own) && is_known(own));
    assert_eq!(Client::to(own).ask("CLUSTER FAILOVER"), "OK");
    until("it leads, by the votes of Larder's nodes", || {
        routed(port, "GET key") == (own, "value".into())
    });
    until("Larder follows it", || is_up(owner) && is_known(owner));
    assert_eq!(Client::to(owner).ask("CLUSTER FAILOVER"), "OK");
    until("Larder leads again", || routed(port, "SET key more") == (owner, "OK".into()));
    drop(redis);
    end(up, port);
}

#[test]
#[ignore = "needs several servers"]
fn sort_reads_no_keys_that_other_nodes_may_have() {
    let folder = Folder::new("sort");
    let port = free_ports(2);
    let _nodes = crate::harness::nodes::join(&folder, port, 2);
    let mut client = Client::to(port);
    assert_eq!(client.ask("RPUSH {b}list 1 2"), 2);
    assert_eq!(client.ask("MSET {b}weight1 9 {b}weight2 8"), "OK");
    assert_eq!(client.ask("SORT {b}list BY {b}weight* GET # GET {b}weight*"), ["2", "8", "1", "9"]);
    assert_eq!(client.ask("SORT {b}list BY nosort"), ["1", "2"]);
    for pattern in ["weight*", "{a}weight*", "{*}weight", "*{b}", "{}{b}*"] {
        for (command, option) in [("SORT", "BY"), ("SORT_RO", "GET")] {
            let answer = client.ask_error(format!("{command} {{b}}list {option} {pattern}"));
            let wanted = format!("ERR {option} option of SORT denied in Cluster mode");
            assert!(answer.starts_with(&wanted), "{pattern}: {answer}");
        }
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_flood_of_messages_reaches_another_node_in_order() {
    const MESSAGES: usize = 100_000;
    let folder = Folder::new("flood");
    let port = free_ports(2);
    let _nodes = crate::harness::nodes::join(&folder, port, 2);
    let (mut publisher, mut subscriber) = (Client::to(port), Client::to(port + 1));
    assert_eq!(subscriber.ask("SUBSCRIBE news"), ["subscribe", "news", "1"]);
    let flood: String = (0..MESSAGES).map(|number| format!("PUBLISH news {number}\r\n")).collect();
    publisher.send_bytes(format!("CLIENT REPLY OFF\r\n{flood}"));
    for number in 0..MESSAGES {
        assert_eq!(subscriber.read(), ["message", "news", &number.to_string()]);
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_primary_that_has_lost_its_links_acknowledges_no_write() {
    let setup =
        larder().option("cluster-node-timeout", 15_000).option("enable-debug-command", "yes");
    let cluster = setup.cluster(3, 0).replica_of(0).start();
    let mut client = cluster.nodes[0].connect();
    client.ask("DEBUG DISABLE-CLUSTER-RECONNECTION 1");
    client.ask("DEBUG CLUSTERLINK KILL ALL ALL");
    // The bus thread answers this, so it has acted on the loss by then.
    client.ask("CLUSTER SAVECONFIG");
    assert!(client.try_ask("SET b early").is_err());
    cluster.nodes[0].ask("DEBUG DISABLE-CLUSTER-RECONNECTION 0");
    until("writes resume", || cluster.nodes[0].try_ask("SET b late").is_ok());
}
