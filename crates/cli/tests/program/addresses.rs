//! How cluster nodes find each other, what they write to nodes.conf, and what the first client of a starting server is told.

use std::fs;
use std::net::TcpStream;

use larder_testing::{Client, Folder, PATIENCE, Peer, Server, Setup, free_ports, until};

use crate::harness::nodes::{ask, id_of, join, node, placed};
use crate::harness::{PROGRAM, larder, launch_exactly};

/// Starts a cluster node of any server program in the subfolder of its port.
pub fn start_node(program: &str, folder: &Folder, port: u16, options: &[&str]) -> Server {
    placed(Setup::new(program), folder, port).args(options).start()
}

fn shut_down(server: &mut Server) {
    server.ask_closing("SHUTDOWN NOSAVE NOW");
    assert_eq!(server.ended(), Some(0));
}

fn own_line(port: u16) -> String {
    let nodes = ask(port, "CLUSTER NODES");
    nodes.text().lines().find(|line| line.contains("myself")).unwrap().to_owned()
}

#[test]
#[ignore = "needs several servers"]
fn nodes_that_announce_a_host_name_connect_to_each_other() {
    let (folder, first) = (Folder::new("host-name"), free_ports(2));
    let start = |port| start_node(PROGRAM, &folder, port, &["--cluster-announce-ip", "localhost"]);
    let mut nodes = [first, first + 1].map(start);
    assert_eq!(ask(first, format!("CLUSTER MEET 127.0.0.1 {}", first + 1)), "OK");
    let are_connected = || {
        [first, first + 1].into_iter().all(|port| {
            let nodes = ask(port, "CLUSTER NODES");
            nodes.text().matches(" localhost:").count() == 2
                && nodes.text().matches(" connected").count() == 2
                && ask(port, "INFO clients").contains("cluster_connections:2\r")
        })
    };
    until("both are connected by name", are_connected);
    shut_down(&mut nodes[0]);
    nodes[0] = start(first);
    until("both are connected again", are_connected);
}

#[test]
#[ignore = "needs several servers"]
fn a_node_at_a_new_address_reports_that_address() {
    let (folder, first) = (Folder::new("new-address"), free_ports(2));
    let mut nodes = join(&folder, first, 2);
    let file = folder.path(&format!("{first}/nodes.conf"));
    let (old, new) = (format!(" 127.0.0.9:{first}@"), format!(" 127.0.0.1:{first}@"));
    let mut restart_with_old_address = || {
        shut_down(&mut nodes[0]);
        let text = fs::read_to_string(&file).unwrap();
        assert!(text.contains(&new), "{text}");
        fs::write(&file, text.replace(&new, &old)).unwrap();
        nodes[0] = node(&folder, first);
    };
    restart_with_old_address();
    until("it has learned its address", || own_line(first).contains(&new));

    // Without peers it names no address, so clients keep the one that they used.
    assert_eq!(ask(first, format!("CLUSTER FORGET {}", id_of(first + 1))), "OK");
    assert_eq!(ask(first + 1, "CLUSTER RESET HARD"), "OK");
    restart_with_old_address();
    assert!(own_line(first).contains(&format!(" :{first}@")));
}

#[test]
fn nodes_conf_is_up_to_date_after_a_shutdown() {
    let (folder, port) = (Folder::new("conf-at-end"), free_ports(1));
    let mut server = start_node(PROGRAM, &folder, port, &[]);
    for slot in 1..=3 {
        assert_eq!(ask(port, format!("CLUSTER ADDSLOTS {slot}")), "OK");
    }
    shut_down(&mut server);
    let text = fs::read_to_string(folder.path(&format!("{port}/nodes.conf"))).unwrap();
    assert!(text.contains(" connected 1-3\n"), "{text}");
    assert!(!folder.path(&format!("{port}/nodes.conf.newest")).exists());
}

#[test]
#[ignore = "needs Redis 7.4, Redis 8.8 and Valkey 9.1"]
fn redis_and_valkey_take_over_a_nodes_conf_with_zones_and_client_addresses() {
    for peer in [Peer::Redis74, Peer::Redis88, Peer::Valkey91] {
        let program = peer.server();
        let (folder, port) = (Folder::new("conf-taken-over"), free_ports(1));
        let zone = ["--availability-zone", "eu-1a"];
        let client = ["--cluster-announce-client-ipv4", "127.0.0.1"];
        let mut server = start_node(PROGRAM, &folder, port, &[zone, client].concat());
        let id = id_of(port);
        shut_down(&mut server);
        server = start_node(&program, &folder, port, &[]);
        assert_eq!(id_of(port), id, "{peer:?}");
        shut_down(&mut server);
        let _server = start_node(PROGRAM, &folder, port, &[]);
        assert_eq!(id_of(port), id, "after {peer:?}");
    }
}

#[test]
#[ignore = "needs Redis 7.0"]
fn a_shard_that_redis_7_0_began_keeps_one_id() {
    let redis = Peer::Redis70.server();
    let cluster = larder().cluster(1, 1).node(0, |node| node.program(redis)).start();
    let new = cluster[1].port;
    let shard = ask(new, "CLUSTER MYSHARDID");
    assert_eq!(shard.bytes().len(), 40);
    assert_eq!(ask(new, "CLUSTER FAILOVER TAKEOVER"), "OK");
    assert!(own_line(new).contains("master"));
    assert_eq!(ask(new, "CLUSTER MYSHARDID"), shard);
}

#[test]
fn the_first_command_to_a_server_without_data_is_served() {
    for (options, command) in [
        (&[][..], "SET key value"),
        (&["--appendonly", "yes"], "SET key value"),
        (&["--cluster-enabled", "yes"], "CLUSTER ADDSLOTS 1"),
    ] {
        for _ in 0..3 {
            let (folder, port) = (Folder::new("first-command"), free_ports(1));
            let (place, port_text) = (folder.0.display().to_string(), port.to_string());
            let own = ["--port", &port_text, "--dir", &place];
            let _server = launch_exactly(PROGRAM, &[&own[..], options].concat(), port);
            // No pause between the attempts: the first moments are the subject.
            let begun = std::time::Instant::now();
            while TcpStream::connect(("127.0.0.1", port)).is_err() {
                assert!(begun.elapsed() < PATIENCE, "it does not listen");
                std::thread::yield_now();
            }
            assert_eq!(Client::to(port).ask(command), "OK", "{options:?}");
        }
    }
}
