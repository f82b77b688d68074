//! The forwarding port. Node 0 owns the keys `b` and `c`, and node 1 owns `a` and `d`.

mod answers;
mod blocking;
mod commands;
mod faults;
mod json;
mod listening;
mod neighbours;
mod searching;
mod users;

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use larder_protocol::Value;
use larder_testing::free_ports;

use crate::harness::nodes::{ask, id_of};
use crate::harness::{Folder, PATIENCE, PROGRAM, Server, until};

/// The slot of the key `a`.
const SLOT_OF_A: u16 = 15495;

/// Nodes with a forwarding port each.
struct Cluster {
    nodes: Vec<Server>,
    first: u16,
    count: u16,
    _folder: Folder,
}

impl Cluster {
    /// One primary for each range of slots, and then so many replicas of the last primary.
    fn start(name: &str, ranges: &[&str], replicas: u16, options: &[&str]) -> Cluster {
        let shards = u16::try_from(ranges.len()).unwrap();
        let (folder, count) = (Folder::new(name), shards + replicas);
        let first = free_ports(2 * count);
        let node = |port: u16| {
            let home = folder.path(&port.to_string());
            fs::create_dir_all(&home).unwrap();
            let line = format!(
                "--port {port} --forward-port {} --cluster-enabled yes --cluster-databases 2 --cluster-node-timeout 5000 \
                 --repl-diskless-sync-delay 0 --forward-timeout 60000",
                port + count
            );
            let (dir, log) = (home.display().to_string(), folder.path("log").display().to_string());
            let mut args: Vec<&str> = line.split(' ').collect();
            args.extend(["--save", "", "--dir", &dir, "--logfile", &log].iter().chain(options));
            Server::larder(&args, port)
        };
        let nodes = (first..first + count).map(node).collect();
        for (port, range) in (first..).zip(ranges).filter(|(_, range)| !range.is_empty()) {
            assert_eq!(ask(port, &format!("CLUSTER ADDSLOTSRANGE {range}")), "OK");
        }
        for port in first + 1..first + count {
            assert_eq!(ask(port, &format!("CLUSTER MEET 127.0.0.1 {first}")), "OK");
        }
        let cluster = Cluster { nodes, first, count, _folder: folder };
        cluster.until_all("CLUSTER NODES", |nodes| {
            nodes.lines().count() == usize::from(count) && !nodes.contains("handshake")
        });
        cluster.until_all("CLUSTER INFO", |info| info.contains("cluster_state:ok"));
        for at in shards..count {
            assert_eq!(
                cluster.ask(at, &format!("CLUSTER REPLICATE {}", cluster.id(shards - 1))),
                "OK"
            );
            until("it replicates", || cluster.ask(at, "INFO").contains("master_link_status:up"));
        }
        cluster.until_all("CLUSTER NODES", |nodes| {
            nodes.matches("slave").count() == usize::from(replicas)
        });
        cluster
    }

    fn of_two(name: &str, replicas: u16, options: &[&str]) -> Cluster {
        Cluster::start(name, &["0 8191", "8192 16383"], replicas, options)
    }

    fn until_all(&self, line: &str, holds: impl Fn(&str) -> bool) {
        until(line, || (0..self.count).all(|at| holds(&self.ask(at, line))));
    }

    /// Asks a node on its usual port.
    fn ask(&self, at: u16, line: &str) -> String {
        ask(self.first + at, line)
    }

    fn id(&self, at: u16) -> String {
        id_of(self.first + at)
    }

    /// Connects to a node's forwarding port.
    fn connect(&self, at: u16) -> Plain {
        Plain::to(self.first + self.count + at)
    }

    /// Moves a slot as a whole.
    fn move_slot(&self, slot: u16, from: u16, to: u16) {
        let line = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", self.id(to));
        until("the move begins", || self.ask(from, &line) == "OK");
        let owner = format!("{slot} {slot} 127.0.0.1 {} ", self.first + to);
        let is_back = |slots: &str| slots.contains("8192 16383");
        self.until_all("CLUSTER SLOTS", |slots| {
            slots.contains(&owner) || to == 1 && is_back(slots)
        });
    }

    fn until_blocked(&self, at: u16, count: usize) {
        let line = format!("blocked_clients:{count}\r\n");
        until(&line, || self.ask(at, "INFO clients").contains(&line));
    }
}

/// A client that knows no cluster.
struct Plain {
    stream: TcpStream,
    input: Vec<u8>,
}

impl Plain {
    fn to(port: u16) -> Plain {
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Plain { stream, input: Vec::new() }
    }

    /// Sends inline commands, which are separated by `; `, at once. Returns their number.
    fn send(&mut self, lines: &str) -> usize {
        // A closed connection shows in the next reply.
        let _ = self.stream.write_all(format!("{}\r\n", lines.replace("; ", "\r\n")).as_bytes());
        lines.split("; ").count()
    }

    /// The next reply or push as text, or `closed`.
    fn next(&mut self) -> String {
        let mut buffer = vec![0; 1 << 16];
        loop {
            if let Some((value, used)) = larder_protocol::parse(&self.input).unwrap() {
                self.input.drain(..used);
                return text_of(&value);
            }
            match self.stream.read(&mut buffer).map_err(|error| error.kind()) {
                Ok(0) | Err(ErrorKind::ConnectionReset) => return "closed".to_owned(),
                Ok(count) => self.input.extend_from_slice(&buffer[..count]),
                Err(ErrorKind::Interrupted) => {}
                Err(kind) => panic!("no reply: {kind}"),
            }
        }
    }

    fn ask(&mut self, lines: &str) -> String {
        let count = self.send(lines);
        (0..count).map(|_| self.next()).collect::<Vec<_>>().join("; ")
    }

    #[track_caller]
    fn expect(&mut self, lines: &str, replies: &str) {
        assert_eq!(self.ask(lines), replies, "{lines}");
    }

    /// The last reply must contain these words.
    #[track_caller]
    fn expect_in_last(&mut self, lines: &str, words: &str) {
        let count = self.send(lines);
        let last = (0..count).map(|_| self.next()).last().unwrap();
        assert!(last.contains(words), "{lines}: {last}");
    }
}

fn text_of(value: &Value) -> String {
    let list = |values: Vec<&Value>| {
        format!("[{}]", values.into_iter().map(text_of).collect::<Vec<_>>().join(" "))
    };
    match value {
        Value::Null | Value::NullArray => "nil".to_owned(),
        Value::Integer(number) => number.to_string(),
        Value::Array(values) | Value::Set(values) | Value::Push(values) => {
            list(values.iter().collect())
        }
        Value::Map(pairs) => list(pairs.iter().flat_map(|(key, value)| [key, value]).collect()),
        Value::Error(text) | Value::Double(text) => String::from_utf8_lossy(text).into_owned(),
        other => String::from_utf8_lossy(other.as_bytes().unwrap()).into_owned(),
    }
}

#[test]
fn outside_a_cluster_the_port_is_like_the_usual_one() {
    let folder = Folder::new("forward-alone");
    let server = Server::in_folder(&folder, &[]);
    let port = larder_testing::free_port();
    assert_eq!(server.ask(&format!("CONFIG SET forward-port {port}")), ["OK"]);
    Plain::to(port).expect("SELECT 5; MSETNX a 1 b 2; RENAME a c; DBSIZE", "OK; 1; OK; 2");
}

#[test]
fn up_opens_and_prints_the_port() {
    let (folder, first) = (Folder::new("forward-up"), free_ports(6));
    let mut command = std::process::Command::new(PROGRAM);
    let line = format!(
        "up --shards 1 --replicas 2 --cluster-node-timeout 20000 --port {first} --forward-port {}",
        first + 3
    );
    command.args(line.split(' ')).arg("--dir").arg(folder.path("up"));
    command.stdout(fs::File::create(folder.path("out")).unwrap());
    let _up = larder_testing::Server::launch_cluster(command, first).unwrap();
    let address = format!("redis://127.0.0.1:{}", first + 3);
    until("it is printed", || fs::read_to_string(folder.path("out")).unwrap().contains(&address));
    let mut client = Plain::to(first + 5);
    client.expect("MSETNX a 1 b 2; WAIT 2 0", "1; 2");
    for to in [first + 1, first + 2, first] {
        until("it takes over", || {
            ask(to, "CLUSTER FAILOVER");
            client.expect(
                "MULTI; INCR a; INCR b; EXEC; DECR a; DECR b",
                "OK; QUEUED; QUEUED; [2 3]; 1; 2",
            );
            ask(to, "ROLE").starts_with("master")
        });
    }
}
