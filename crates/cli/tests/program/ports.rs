//! The reader port and the Sentinel port. With two shards, the first owns the keys `b` and `c`, and the second `a` and `d`.

mod reader;
mod sentinel;

use std::fs;
use std::process::Command;

use larder_testing::{Client, ClusterSetup, Folder, Reply, Server, free_port, free_ports, until};

use crate::harness::tls::connect_tls;
use crate::harness::{PROGRAM, larder};

/// The further ports of a node, as offsets from its usual one.
const FORWARD: u16 = 1;
const READER: u16 = 2;
const SENTINEL: u16 = 3;

const ADDRESS: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";

fn start(cluster: ClusterSetup) -> Vec<Server> {
    let cluster = cluster.each(|_, node| {
        let port = free_ports(4);
        node.port(port)
            .option("forward-port", port + FORWARD)
            .option("reader-port", port + READER)
            .option("sentinel-port", port + SENTINEL)
    });
    cluster.start().nodes
}

/// The outlines of the replies to some commands. Both are separated by `; `.
#[track_caller]
fn replies(client: &mut Client, lines: &str) -> String {
    client.pipeline_any(lines.split("; ")).iter().map(Reply::outline).collect::<Vec<_>>().join("; ")
}

#[test]
fn both_ports_need_a_cluster() {
    let server = larder().start();
    for option in ["reader-port", "sentinel-port"] {
        assert!(server.ask_error(format!("CONFIG SET {option} {}", free_port())).contains(option));
    }
    until("the log has the reason", || server.log().contains("need cluster-enabled yes"));
    assert!(server.ask_error("SENTINEL MASTERS").starts_with("ERR unknown command 'SENTINEL'"));
}

#[test]
#[ignore = "needs several servers"]
fn up_opens_both_ports_with_tls_and_can_fail_over() {
    let (folder, first) = (Folder::new("ports-up"), free_ports(13));
    let [forward, reader, sentinel, proxy] = [3, 6, 9, 12].map(|distance| first + distance);
    let line = format!(
        "up --shards 1 --replicas 2 --tls --cluster-node-timeout 60000 --port {first} --forward-tls-port {forward} \
         --reader-tls-port {reader} --sentinel-tls-port {sentinel} --proxy-port {proxy}"
    );
    let mut command = Command::new(PROGRAM);
    command.args(line.split(' ')).arg("--dir").arg(folder.path("up"));
    command.stdout(fs::File::create(folder.path("out")).unwrap());
    let _up = Server::launch_cluster(command, first).unwrap();
    for text in
        [format!("stale: rediss://127.0.0.1:{reader}"), format!("with TLS: 127.0.0.1:{sentinel}")]
    {
        until(&text, || fs::read_to_string(folder.path("out")).unwrap().contains(&text));
    }
    let connect = |port| connect_tls(port, &folder.0.join("up/tls"), "ca", Some("client")).unwrap();
    until("the primary is named", || {
        let asked = connect_tls(sentinel + 1, &folder.0.join("up/tls"), "ca", Some("client"))
            .ok()
            .and_then(|mut it| it.try_ask(ADDRESS).ok());
        asked.is_some_and(|address| address.text() == format!("127.0.0.1 {forward}"))
    });
    let mut directory = connect(sentinel + 1);
    assert!(directory.ask("SENTINEL CKQUORUM mymaster").starts_with("OK 3 usable"));
    assert_eq!(replies(&mut connect(forward), "MSET a 1 b 2; WAIT 2 0"), "OK; 2");
    assert_eq!(replies(&mut connect(reader + 2), "MGET a b; DBSIZE"), "[1 2]; 2");
    assert_eq!(connect(proxy).ask("GET a"), "1");
    let stranger = connect_tls(proxy, &folder.0.join("up/tls"), "ca", None);
    assert!(stranger.and_then(|mut it| it.try_ask("GET a")).is_err(), "it needs a certificate too");
}
