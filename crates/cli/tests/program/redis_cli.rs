//! `redis-cli --cluster` with each of its commands, on one cluster that a client writes to and reads from all the time: nothing is
//! lost, and nothing old is read.

use std::fs;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_testing::{Client, ClusterClient, Folder, Peer, Server, Setup, free_ports, until};

use crate::harness::larder;
use crate::harness::nodes::{check_all_the_time, id_of, placed};

const KEYS: usize = 200;

/// What redis-cli says, and whether it is content.
fn try_cluster(words: &[&str]) -> (bool, String) {
    let mut command = Command::new(Peer::Redis70.tool("redis-cli"));
    let output = command.arg("--cluster").args(words).stdin(Stdio::null()).output().unwrap();
    (output.status.success(), String::from_utf8(output.stdout).unwrap())
}

fn cluster(words: &[&str]) -> String {
    let (is_content, text) = try_cluster(words);
    assert!(is_content, "{words:?}: {text}");
    text
}

/// A node with a file of options, which `set-timeout` writes anew.
fn node(folder: &Folder, port: u16) -> Server {
    placed(larder(), folder, port).config("cluster-node-timeout 5000").start()
}

/// The slots of a node, as `CLUSTER NODES` of another one lists them.
fn slots_of(asked: u16, id: &str) -> Vec<String> {
    let nodes = Client::to(asked).ask("CLUSTER NODES").text();
    let line = nodes.lines().find(|line| line.starts_with(id)).unwrap().to_owned();
    line.split(' ').skip(8).map(str::to_owned).collect()
}

#[test]
#[ignore = "needs Redis 7.0"]
fn redis_cli_does_all_that_it_can_do_to_a_cluster() {
    let folder = Folder::new("redis-cli");
    let first = free_ports(5);
    let nodes: Vec<Server> = (first..first + 5).map(|port| node(&folder, port)).collect();
    let at = |number: u16| format!("127.0.0.1:{}", first + number);
    let (any, added, spare) = (at(0), at(3), at(4));
    cluster(&["create", &any, &at(1), &at(2), "--cluster-yes"]);
    wait_until_all_agree(&any);

    let ends = Arc::new(AtomicBool::new(false));
    let load = check_all_the_time(first, KEYS, Arc::clone(&ends));
    grow(&any, &added, &spare, first);
    wait_until_all_agree(&any);
    mend(&any, first);
    wait_until_all_agree(&any);
    look_and_keep(&folder, &any);
    bring_keys(&any, first);
    shrink(&any, first);
    wait_until_all_agree(&any);
    ends.store(true, Ordering::Release);
    assert!(load.join().unwrap() > 0);
    drop(nodes);
}

/// redis-cli refuses most of its work while a node has yet to hear of the last change.
fn wait_until_all_agree(any: &str) {
    until("all agree", || {
        let text = try_cluster(&["check", any]).1;
        text.contains("All nodes agree") && text.contains("All 16384 slots covered")
    });
}

/// `add-node`, `reshard`, `rebalance`.
fn grow(any: &str, added: &str, spare: &str, first: u16) {
    cluster(&["add-node", added, any]);
    let id = id_of(first + 3);
    let knows = |port: u16, id: &str| Client::to(port).ask("CLUSTER NODES").contains(id);
    until("all know it", || (first..first + 4).all(|port| knows(port, &id)));
    wait_until_all_agree(any);
    let moves = ["--cluster-from", "all", "--cluster-to", &id, "--cluster-slots", "30"];
    cluster(&[&["reshard", any, "--cluster-yes"][..], &moves].concat());
    assert!(!slots_of(first, &id).is_empty());
    wait_until_all_agree(any);
    cluster(&["add-node", spare, any, "--cluster-slave", "--cluster-master-id", &id]);
    until("it follows", || {
        Client::to(first + 4).ask("INFO replication").contains("master_link_status:up")
    });
    until("all know it", || (first..first + 5).all(|port| knows(port, &id_of(first + 4))));
    wait_until_all_agree(any);
    // A hundredth of the others' share, so that this is quick.
    let weight = format!("{id}=0.01");
    let text =
        cluster(&["rebalance", any, "--cluster-weight", &weight, "--cluster-threshold", "1"]);
    assert!(text.contains("Moving"), "{text}");
    let (_, text) = try_cluster(&["check", any]);
    assert!(text.contains("All 16384 slots covered") && !text.contains("open slots: "), "{text}");
}

/// `fix`, after a move that was broken off with some keys on either side.
fn mend(any: &str, first: u16) {
    let key = "key:1";
    let slot = Client::to(first).ask(format!("CLUSTER KEYSLOT {key}")).text();
    let mut follower = ClusterClient::to(first);
    follower.ask(["GET", key]);
    let owner = follower.last_port();
    let target = (first..first + 3).find(|port| *port != owner).unwrap();
    let (from, to) = (id_of(owner), id_of(target));
    let set = |port: u16, change: &str| {
        assert_eq!(Client::to(port).ask(format!("CLUSTER SETSLOT {slot} {change}")), "OK");
    };
    set(target, &format!("IMPORTING {from}"));
    set(owner, &format!("MIGRATING {to}"));
    let migrate = format!("MIGRATE 127.0.0.1 {target} {key} 0 5000");
    assert_eq!(Client::to(owner).ask(&migrate), "OK");
    let (is_content, text) = try_cluster(&["check", any]);
    assert!(!is_content || text.contains("in migrating state"), "{text}");
    cluster(&["fix", any]);
    let open = |port| Client::to(port).ask("CLUSTER NODES").text().contains('[');
    until("no slot is open", || !(first..first + 5).any(open));
}

/// `info`, `call`, `set-timeout`, `backup`.
fn look_and_keep(folder: &Folder, any: &str) {
    let text = cluster(&["info", any]);
    assert!(text.contains(&format!("{KEYS} keys in 4 masters")), "{text}");
    let text = cluster(&["call", any, "PING"]);
    assert_eq!(text.matches("PONG").count(), 5, "{text}");
    let text = cluster(&["set-timeout", any, "4000"]);
    assert!(text.contains("5 OK, 0 ERR"), "{text}");
    let port = any.rsplit_once(':').unwrap().1;
    let options = fs::read_to_string(folder.path(&format!("{port}/server.conf"))).unwrap();
    assert!(options.contains("cluster-node-timeout 4000"), "{options}");
    let copy = folder.path("backup");
    fs::create_dir(&copy).unwrap();
    cluster(&["backup", any, copy.to_str().unwrap()]);
    let files = fs::read_dir(&copy).unwrap().map(|entry| entry.unwrap().path());
    let snapshots: Vec<_> =
        files.filter(|path| path.extension().is_some_and(|e| e == "rdb")).collect();
    assert_eq!(snapshots.len(), 4);
    for snapshot in snapshots {
        let checked =
            Command::new(Peer::Redis70.tool("redis-check-rdb")).arg(snapshot).output().unwrap();
        assert!(checked.status.success(), "{checked:?}");
    }
}

/// `import`, from a redis-server that is in no cluster.
fn bring_keys(any: &str, first: u16) {
    let redis = Setup::peer(Peer::Redis70).start();
    for number in 0..50 {
        assert_eq!(redis.ask(format!("SET other:{number} {number}")), "OK");
    }
    cluster(&["import", any, "--cluster-from", &redis.address()]);
    let mut follower = ClusterClient::to(first);
    for number in 0..50 {
        let key = format!("other:{number}");
        assert_eq!(follower.ask(format!("GET {key}")), number.to_string());
    }
    assert_eq!(redis.ask("DBSIZE"), 0);
}

/// `del-node`: a replica, and a primary whose slots went elsewhere.
fn shrink(any: &str, first: u16) {
    let (primary, replica) = (id_of(first + 3), id_of(first + 4));
    cluster(&["del-node", any, &replica]);
    let (is_content, text) = try_cluster(&["del-node", any, &primary]);
    assert!(!is_content && text.contains("is not empty"), "{text}");
    wait_until_all_agree(any);
    let weight = format!("{primary}=0");
    cluster(&["rebalance", any, "--cluster-weight", &weight, "--cluster-threshold", "1"]);
    wait_until_all_agree(any);
    // Without slots it follows the primary that took the last of them, and is not reset while it loads the data.
    until("it follows", || {
        Client::to(first + 3).ask("INFO replication").contains("master_link_status:up")
    });
    cluster(&["del-node", any, &primary]);
    let text = cluster(&["info", any]);
    assert!(text.contains("in 3 masters"), "{text}");
}
