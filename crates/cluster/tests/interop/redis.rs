//! Real redis-server processes on loopback ports, and their replies.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;

use larder_testing::{Folder, Peer, Server, free_port};

/// A reply of RESP2.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reply {
    Null,
    Int(i64),
    Text(String),
    Error(String),
    List(Vec<Reply>),
}

impl Reply {
    pub fn text(&self) -> &str {
        match self {
            Reply::Text(text) | Reply::Error(text) => text,
            other => panic!("not a text: {other:?}"),
        }
    }
}

pub struct Redis {
    server: Server,
    folder: Folder,
    pub port: u16,
}

impl Redis {
    pub fn start() -> Redis {
        Redis::start_with(free_port(), None)
    }

    /// Starts one that finds this nodes.conf.
    pub fn start_with(port: u16, nodes_conf: Option<&str>) -> Redis {
        let folder = Folder::new("bus");
        if let Some(text) = nodes_conf {
            folder.file("nodes.conf", text);
        }
        Redis { server: Server::start(command(port, &folder), port).unwrap(), folder, port }
    }

    /// Kills the process as a crash does.
    pub fn kill(&mut self) {
        self.server.kill().unwrap();
    }

    /// Starts it again with its nodes.conf and without data.
    pub fn restart(&mut self) {
        self.server.start_again().unwrap();
    }

    pub fn nodes_conf(&self) -> String {
        std::fs::read_to_string(self.folder.path("nodes.conf")).unwrap()
    }

    pub fn call(&self, words: &str) -> Reply {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.write_all(format!("{words}\r\n").as_bytes()).unwrap();
        read(&mut BufReader::new(stream))
    }

    pub fn id(&self) -> String {
        self.call("CLUSTER MYID").text().to_owned()
    }

    /// The line of CLUSTER NODES about a node.
    pub fn line_of(&self, id: &str) -> Option<String> {
        let nodes = self.call("CLUSTER NODES");
        nodes.text().lines().find(|line| line.starts_with(id)).map(str::to_owned)
    }
}

fn command(port: u16, folder: &Folder) -> Command {
    let port = port.to_string();
    let options = [
        ["--port", &port],
        ["--cluster-enabled", "yes"],
        ["--cluster-node-timeout", "1000"],
        ["--bind", "127.0.0.1"],
        ["--repl-diskless-sync-delay", "0"],
        ["--save", ""],
    ];
    let program = std::env::var("LARDER_INTEROP_SERVER");
    let mut command = Command::new(program.unwrap_or(Peer::Redis70.tool("redis-server")));
    let log = std::fs::File::create(folder.path("log")).unwrap();
    command.args(options.concat()).current_dir(&folder.0).stdout(log);
    command
}

fn read(stream: &mut BufReader<TcpStream>) -> Reply {
    let mut line = String::new();
    stream.read_line(&mut line).unwrap();
    let line = line.trim_end();
    let (kind, rest) = line.split_at(1);
    let number = || rest.parse::<i64>().unwrap();
    match kind {
        "+" => Reply::Text(rest.to_owned()),
        "-" => Reply::Error(rest.to_owned()),
        ":" => Reply::Int(number()),
        "*" if number() < 0 => Reply::Null,
        "*" => Reply::List((0..number()).map(|_| read(stream)).collect()),
        "$" if number() < 0 => Reply::Null,
        "$" => {
            let mut bytes = vec![0; usize::try_from(number()).unwrap() + 2];
            stream.read_exact(&mut bytes).unwrap();
            bytes.truncate(bytes.len() - 2);
            Reply::Text(String::from_utf8(bytes).unwrap())
        }
        other => panic!("unexpected reply: {other}{rest}"),
    }
}
