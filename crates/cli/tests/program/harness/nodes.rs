//! Small clusters whose nodes a test starts one by one.

use std::fs;

use super::{Client, Folder, PROGRAM, Server, until};

/// A node that keeps its data.
pub fn node(folder: &Folder, port: u16) -> Server {
    let home = folder.path(&port.to_string());
    fs::create_dir_all(&home).unwrap();
    let (place, port_text) = (home.display().to_string(), port.to_string());
    let log = home.join("log").display().to_string();
    let own = ["server", "--port", &port_text, "--dir", &place, "--logfile", &log, "--save", ""];
    let cluster = [
        "--cluster-enabled",
        "yes",
        "--cluster-node-timeout",
        "5000",
        "--cluster-databases",
        "2",
        "--enable-debug-command",
        "yes",
        "--appendonly",
        "yes",
        "--repl-diskless-sync-delay",
        "0",
    ];
    Server::start(PROGRAM, &[&own[..], &cluster].concat(), port, None)
}

pub fn ask(port: u16, line: &str) -> String {
    Client::to(port).ask(line).join(" ")
}

pub fn id_of(port: u16) -> String {
    ask(port, "CLUSTER MYID")
}

/// Two primaries with half of the slots each, on the first ports, and empty nodes.
pub fn join(folder: &Folder, first: u16, count: u16) -> Vec<Server> {
    let nodes: Vec<Server> = (first..first + count).map(|port| node(folder, port)).collect();
    assert_eq!(ask(first, "CLUSTER ADDSLOTSRANGE 0 8191"), "OK");
    assert_eq!(ask(first + 1, "CLUSTER ADDSLOTSRANGE 8192 16383"), "OK");
    for port in first + 1..first + count {
        assert_eq!(ask(port, &format!("CLUSTER MEET 127.0.0.1 {first}")), "OK");
    }
    until("all know each other", || {
        (first..first + count).all(|port| {
            let info = ask(port, "CLUSTER INFO");
            info.contains("cluster_state:ok")
                && info.contains(&format!("cluster_known_nodes:{count}"))
                && info.contains("cluster_slots_ok:16384")
                // Until then a node has another name.
                && !ask(port, "CLUSTER NODES").contains("handshake")
        })
    });
    nodes
}
