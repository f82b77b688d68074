//! What the tests of the real program add to `larder-testing`: a client that speaks inline commands, and shortcuts
//! that stop the test on an error. It must never talk to a server that it did not start.

pub mod cold;
pub mod follower;
pub mod memcached;
pub mod nodes;
pub mod operated;
pub mod web;

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::ops::{Deref, DerefMut};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

pub use larder_testing::{Folder, PATIENCE, until};
use larder_testing::{Probe, free_port, probe};

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_larder");

/// Whether the log of the server in the folder has these words.
pub fn in_log(folder: &Folder, words: &str) -> bool {
    fs::read_to_string(folder.path("log")).unwrap().contains(words)
}

/// A running server, killed at the end if it still runs.
pub struct Server(larder_testing::Server);

impl Server {
    pub fn start(program: &str, args: &[&str], port: u16, input: Option<&str>) -> Server {
        let mut server = Server::launch(program, args, port, input);
        server.wait_until_serving().unwrap();
        server
    }

    /// The same, and does not wait until it serves.
    pub fn launch(program: &str, args: &[&str], port: u16, input: Option<&str>) -> Server {
        let mut command = Command::new(program);
        command.args(args).stdin(Stdio::piped()).stdout(Stdio::null());
        let mut server = larder_testing::Server::launch(command, port).unwrap();
        let input = input.unwrap_or_default().as_bytes();
        server.child.stdin.take().unwrap().write_all(input).unwrap();
        Server(server)
    }

    pub fn larder(args: &[&str], port: u16) -> Server {
        Server::start(PROGRAM, args, port, None)
    }

    /// With its files in the folder, and a log; it saves by itself nothing.
    pub fn in_folder(folder: &Folder, options: &[&str]) -> Server {
        let (port, place) = (free_port(), folder.0.display().to_string());
        let log = folder.path("log").display().to_string();
        let port_text = port.to_string();
        let args = ["--port", &port_text, "--dir", &place, "--logfile", &log, "--save", ""];
        Server::larder(&[&args[..], options].concat(), port)
    }

    pub fn connect(&self) -> Client {
        Client::to(self.port)
    }

    pub fn ask(&self, line: &str) -> Vec<String> {
        self.connect().ask(line)
    }

    pub fn signal(&self, signal: &str) {
        self.0.signal(signal).unwrap();
    }

    /// Waits until the backlog holds fewer bytes. A replica that has left keeps its part until its thread has ended.
    pub fn until_backlog_below(&self, bytes: usize) {
        until("the backlog is trimmed", || {
            let info = self.ask("INFO replication").remove(0);
            let line = info.lines().find_map(|line| line.strip_prefix("repl_backlog_histlen:"));
            line.unwrap().parse::<usize>().unwrap() < bytes
        });
    }

    /// How often its event loops have turned.
    pub fn turns(&self) -> u64 {
        let info = self.ask("INFO everything").remove(0);
        let line = info.lines().find_map(|line| line.strip_prefix("eventloop_cycles:")).unwrap();
        line.parse().unwrap()
    }

    /// Whether it says that it loads.
    pub fn loads(&self) -> bool {
        probe(self.port) == Probe::Loading
    }

    /// Waits for its end; the code it ends with.
    pub fn ended(&mut self) -> Option<i32> {
        self.wait().unwrap().code()
    }
}

impl Deref for Server {
    type Target = larder_testing::Server;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Server {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

pub struct Client(pub BufReader<TcpStream>);

impl Client {
    pub fn to(port: u16) -> Client {
        Client::try_to(port).unwrap()
    }

    fn try_to(port: u16) -> io::Result<Client> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        Ok(Client(BufReader::new(stream)))
    }

    /// Sends an inline command; the reply as a flat list of texts.
    pub fn ask(&mut self, line: &str) -> Vec<String> {
        let answer = self.try_ask(line);
        answer.unwrap_or_else(|error| panic!("{line} is not answered: {error}"))
    }

    fn try_ask(&mut self, line: &str) -> io::Result<Vec<String>> {
        let texts = self.try_ask_bytes(line)?;
        Ok(texts.into_iter().map(|text| String::from_utf8(text).unwrap()).collect())
    }

    /// The same, where the answer may be no text.
    pub fn ask_bytes(&mut self, line: &str) -> Vec<Vec<u8>> {
        let answer = self.try_ask_bytes(line);
        answer.unwrap_or_else(|error| panic!("{line} is not answered: {error}"))
    }

    fn try_ask_bytes(&mut self, line: &str) -> io::Result<Vec<Vec<u8>>> {
        self.0.get_mut().write_all(format!("{line}\r\n").as_bytes())?;
        // A read with a timeout is not restarted after a signal, such as that of another test's server when it exits.
        while let Err(error) = self.0.fill_buf() {
            if error.kind() != io::ErrorKind::Interrupted {
                return Err(error);
            }
        }
        let mut texts = Vec::new();
        self.reply_bytes(&mut texts);
        Ok(texts)
    }

    pub fn reply(&mut self, texts: &mut Vec<String>) {
        let mut bytes = Vec::new();
        self.reply_bytes(&mut bytes);
        texts.extend(bytes.into_iter().map(|text| String::from_utf8(text).unwrap()));
    }

    fn reply_bytes(&mut self, texts: &mut Vec<Vec<u8>>) {
        let mut head = String::new();
        self.0.read_line(&mut head).unwrap();
        let head = head.trim_end();
        match head.split_at_checked(1) {
            Some(("*" | "$", "-1")) => texts.push(b"nil".to_vec()),
            Some((kind @ ("*" | "%"), count)) => {
                let each = if kind == "%" { 2 } else { 1 };
                for _ in 0..each * count.parse::<usize>().unwrap() {
                    self.reply_bytes(texts);
                }
            }
            Some(("$", size)) => {
                let mut text = vec![0; size.parse::<usize>().unwrap() + 2];
                self.0.read_exact(&mut text).unwrap();
                text.truncate(text.len() - 2);
                texts.push(text);
            }
            Some((_, text)) => texts.push(text.as_bytes().to_vec()),
            None => texts.push(b"closed".to_vec()),
        }
    }

    pub fn is_closed_within(&mut self, limit: Duration) -> bool {
        let begun = Instant::now();
        self.0.get_ref().set_read_timeout(Some(limit)).unwrap();
        loop {
            match self.0.read(&mut [0; 1]) {
                // A stopped process that goes on.
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                // What was sent to a server that had closed already.
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return true,
                read => return matches!(read, Ok(0)) && begun.elapsed() < limit,
            }
        }
    }
}

/// Runs the program, which must end by itself.
pub fn run(args: &[&str]) -> Output {
    Command::new(PROGRAM).args(args).stdin(Stdio::null()).output().unwrap()
}

pub fn refusal(args: &[&str]) -> String {
    let output = run(args);
    assert_eq!(output.status.code(), Some(1), "{args:?}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}
