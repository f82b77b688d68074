//! The window of rolling upgrades, against mocks of earlier releases. `cargo xtask check upgrade` runs the real ones.

use std::io::{self, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::thread;

use larder_cluster::bus::{self, Body, Decoded, ExtensionSet, Extensions, Header, Kind, Message};
use larder_cluster::{NodeId, SlotSet};
use larder_testing::{Folder, Reply, Setup, free_port, until};

use crate::harness::{PROGRAM, larder};

const OWN_ID: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
const MOCK_ID: &str = "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb";
const THE_WAY: &str = "Upgrade to 0.5 or 0.6 first, node by node; or stop all nodes";
const PASSWORD: &str = "secret";

/// A server that answers what is asked about its release, and pings on the bus.
#[derive(Clone, Copy)]
struct Mock {
    /// The field of INFO with its version.
    version: &'static str,
    port: u16,
    bus_port: u16,
}

impl Mock {
    fn start(version: &'static str) -> Mock {
        let mock = Mock { version, port: free_port(), bus_port: free_port() };
        mock.listen(mock.port, Mock::serve_client);
        mock.listen(mock.bus_port, Mock::serve_bus);
        mock
    }

    fn listen(self, port: u16, serve: fn(Mock, TcpStream) -> io::Result<()>) {
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                thread::spawn(move || serve(self, stream));
            }
        });
    }

    fn serve_client(self, mut stream: TcpStream) -> io::Result<()> {
        let mut input = BufReader::new(stream.try_clone()?);
        let mut is_logged_in = false;
        let bulk = |text: &str| format!("${}\r\n{text}\r\n", text.len());
        let has_trunks = ["larder_version:0.4.0", "larder_version:0.5.0"].contains(&self.version);
        loop {
            let words = Reply::read_from(&mut input)?.texts();
            is_logged_in |= words[0] == "AUTH" && words.last().unwrap() == PASSWORD;
            let reply = match words[0].as_str() {
                _ if !is_logged_in => "-NOAUTH Authentication required.\r\n".to_owned(),
                "AUTH" => "+OK\r\n".to_owned(),
                "CLUSTER" => bulk(MOCK_ID),
                "INFO" => bulk(&format!("# Server\r\n{}\r\n", self.version)),
                "CLIENT" if has_trunks => break,
                _ => "-ERR unknown command\r\n".to_owned(),
            };
            stream.write_all(reply.as_bytes())?;
        }
        stream.write_all(b"+OK STANDBY\r\n")?;
        input.read_exact(&mut [0; 26])?;
        // A pong, or the offer of sequences, which has the number 1.
        let number = u8::from(self.version.ends_with("0.5.0"));
        stream.write_all(&[0, 0, 0, 0, 0, 0, 0, 0, 7, number, 0, 0, 0])
    }

    fn serve_bus(self, mut stream: TcpStream) -> io::Result<()> {
        loop {
            let mut frame = vec![0; 8];
            stream.read_exact(&mut frame)?;
            frame.resize(u32::from_be_bytes(frame[4..].try_into().unwrap()) as usize, 0);
            stream.read_exact(&mut frame[8..])?;
            let Ok(Decoded::Full(Message { header, .. })) = bus::decode(&frame) else { continue };
            let header = Header {
                sender: NodeId::parse(MOCK_ID.as_bytes()).unwrap(),
                slots: SlotSet::new(),
                port: self.port,
                bus_port: self.bus_port,
                reads_short: false,
                release: None,
                settings: [0; 13],
                ..header
            };
            let extensions = Extensions::default();
            let body = Body::Heartbeat { kind: Kind::Pong, gossip: Vec::new(), extensions };
            stream.write_all(&bus::encode(&Message { header, body }, ExtensionSet::Larder))?;
        }
    }

    /// A node whose nodes.conf lists a member with this ID at the mock's address. Also returns the text of that file.
    fn beside(self, folder: &Folder, id: &str, variables: &str) -> (Setup, String) {
        let Mock { port, bus_port, .. } = self;
        let text = format!(
            "{OWN_ID} 127.0.0.1:1@2 myself,master - 0 0 1 connected 0-16383\n\
             {id} 127.0.0.1:{port}@{bus_port} master - 0 0 2 connected\n\
             vars currentEpoch 2 lastVoteEpoch 0{variables}\n"
        );
        folder.file("nodes.conf", &text);
        (larder().cluster_enabled().password(PASSWORD).dir(folder), text)
    }
}

#[track_caller]
fn expect_refusal(setup: &Setup, subject: &str) {
    let mut server = setup.try_launch().unwrap();
    assert_eq!(server.ended(), Some(78));
    let log = server.log();
    assert!(log.contains(subject) && log.matches(THE_WAY).count() == 1, "{log}");
}

#[test]
fn a_node_exits_beside_an_old_member_and_changes_no_file() {
    for version in ["larder_version:0.1.0", "larder_version:0.4.0"] {
        let mock = Mock::start(version);
        let folder = Folder::new("old-member");
        let (setup, text) = mock.beside(&folder, MOCK_ID, "");
        let subject = format!("The member 127.0.0.1:{} runs", mock.port);
        expect_refusal(&setup.option("appendonly", "yes"), &subject);
        assert_eq!(std::fs::read_to_string(folder.path("nodes.conf")).unwrap(), text);
        assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 2, "only the log is new");
    }
}

#[test]
fn a_node_starts_beside_the_window_redis_and_a_stranger() {
    let other_id = MOCK_ID.replace('b', "c");
    for (version, id) in [
        ("larder_version:0.5.0", MOCK_ID),
        ("redis_version:7.0.15", MOCK_ID),
        ("larder_version:0.4.0", &other_id),
    ] {
        let folder = Folder::new("fit-member");
        let server = Mock::start(version).beside(&folder, id, "").0.start();
        assert_eq!(server.ask("PING"), "PONG");
    }
}

#[test]
fn an_upgraded_node_restarts_beside_an_old_member_and_rejects_it() {
    let folder = Folder::new("stray-member");
    let mock = Mock::start("larder_version:0.4.0");
    let (setup, _) = mock.beside(&folder, MOCK_ID, " writtenBy 0.7");
    let mut server = setup.start();
    until("the log names the way", || server.log().contains(THE_WAY));
    server.restart().unwrap();
    until("the new process logs it too", || server.log().matches(THE_WAY).count() == 2);
}

#[test]
fn a_running_node_lets_only_a_node_of_the_window_join() {
    let server = larder().cluster_enabled().password(PASSWORD).start();
    let meet = |mock: Mock| {
        server.ask(format!("CLUSTER MEET 127.0.0.1 {} {}", mock.port, mock.bus_port));
    };
    meet(Mock::start("larder_version:0.4.0"));
    until("the log names the way", || server.log().contains(THE_WAY));
    assert!(!server.ask("CLUSTER NODES").contains(MOCK_ID));
    meet(Mock::start("larder_version:0.5.0"));
    until("the upgraded node is a member", || server.ask("CLUSTER NODES").contains(MOCK_ID));
    assert_eq!(server.log().matches(THE_WAY).count(), 1);
}

#[test]
fn a_replica_exits_beside_an_old_primary_but_not_beside_redis() {
    let replica_of = |version| {
        let port = Mock::start(version).port.to_string();
        larder().password(PASSWORD).args(&["--replicaof", "127.0.0.1", &port])
    };
    expect_refusal(&replica_of("larder_version:0.4.0"), "The primary 127.0.0.1:");
    for version in ["larder_version:0.5.0", "redis_version:7.0.15"] {
        replica_of(version).start();
    }
}

#[test]
fn a_primary_rejects_a_replica_of_the_first_release() {
    let server = larder().start();
    for _ in 0..2 {
        let mut link = server.connect();
        link.ask("REPLCONF listening-port 1 capa eof capa psync2 larder 1");
        assert!(link.ask_error("PSYNC ? -1").contains(THE_WAY));
    }
    assert_eq!(server.log().matches(THE_WAY).count(), 1);
}

#[test]
fn the_tool_makes_no_plan_for_an_old_server() {
    let mock = Mock::start("larder_version:0.4.0\r\nrole:master");
    let line = format!("cluster config set --yes -a {PASSWORD} 127.0.0.1:{} timeout 1", mock.port);
    let output = Command::new(PROGRAM).args(line.split(' ')).output().unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(!output.status.success() && said.contains(THE_WAY), "{said}");
}
