//! The window of rolling upgrades, against mocks of earlier releases. `cargo xtask check upgrade` runs the previous one.

use std::io::{self, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::thread;

use larder_base::release::{Release, THE_WAY};
use larder_cluster::bus::{self, Body, Decoded, ExtensionSet, Extensions, Header, Kind, Message};
use larder_cluster::{NodeId, SlotSet};
use larder_testing::{Folder, Reply, free_port, until};

use crate::harness::{PROGRAM, larder};

const OWN_ID: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
const MOCK_ID: &str = "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb";
const PASSWORD: &str = "secret";

const TOO_OLD: Release = Release::new(0, 6);

/// A server that reports its release in INFO, and answers pings on the bus.
#[derive(Clone, Copy)]
struct Mock {
    release: Release,
    port: u16,
    bus_port: u16,
}

impl Mock {
    fn start(release: Release) -> Mock {
        let mock = Mock { release, port: free_port(), bus_port: free_port() };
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
        loop {
            let words = Reply::read_from(&mut input)?.texts();
            is_logged_in |= words[0] == "AUTH" && words.last().unwrap() == PASSWORD;
            let reply = match words[0].as_str() {
                _ if !is_logged_in => "-NOAUTH Authentication required.\r\n".to_owned(),
                "AUTH" => "+OK\r\n".to_owned(),
                "INFO" => bulk(&format!("larder_version:{}.0\r\nrole:master\r\n", self.release)),
                _ => "-ERR unknown command\r\n".to_owned(),
            };
            stream.write_all(reply.as_bytes())?;
        }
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
                release: Some(self.release).filter(|it| *it > TOO_OLD),
                settings: [0; 13],
                ..header
            };
            let extensions = Extensions::default();
            let body = Body::Heartbeat { kind: Kind::Pong, gossip: Vec::new(), extensions };
            stream.write_all(&bus::encode(&Message { header, body }, ExtensionSet::Larder))?;
        }
    }
}

#[test]
fn a_node_starts_beside_an_old_member_and_rejects_it() {
    let folder = Folder::new("stray-member");
    let Mock { port, bus_port, .. } = Mock::start(TOO_OLD);
    let text = format!(
        "{OWN_ID} 127.0.0.1:1@2 myself,master - 0 0 1 connected 0-16383\n\
         {MOCK_ID} 127.0.0.1:{port}@{bus_port} master - 0 0 2 connected\n\
         vars currentEpoch 2 lastVoteEpoch 0\n"
    );
    folder.file("nodes.conf", &text);
    let mut server = larder().cluster_enabled().dir(&folder).start();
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
    meet(Mock::start(TOO_OLD));
    until("the log names the way", || server.log().contains(THE_WAY));
    assert!(!server.ask("CLUSTER NODES").contains(MOCK_ID));
    meet(Mock::start(Release::OLDEST_PEER));
    until("the upgraded node is a member", || server.ask("CLUSTER NODES").contains(MOCK_ID));
    assert_eq!(server.log().matches(THE_WAY).count(), 1);
}

#[test]
fn the_tool_makes_no_plan_for_an_old_server() {
    let mock = Mock::start(TOO_OLD);
    let line = format!("cluster config set --yes -a {PASSWORD} 127.0.0.1:{} timeout 1", mock.port);
    let output = Command::new(PROGRAM).args(line.split(' ')).output().unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(!output.status.success() && said.contains(THE_WAY), "{said}");
}
