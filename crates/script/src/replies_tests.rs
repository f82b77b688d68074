//! Plays the scripts of the folder `replies` and compares each reply with the one that Redis 7.4 gave.
//!
//! A file holds scripts, each followed by `=> ` and its reply with line ends and bytes beyond ASCII escaped, divided by lines of `;;`.
//! If Redis 7.4 is installed, it is asked again, so that no record can be wrong; with `LARDER_RECORD` set, its replies are written down.

use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use larder_protocol::Version;
use larder_testing::{Peer, free_port};

use crate::testing::{MapHost, eval};
use crate::{Budget, Interpreter};

/// A script and its recorded reply.
struct Case {
    script: String,
    reply: String,
}

fn files() -> Vec<PathBuf> {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("replies");
    let entries = std::fs::read_dir(folder).expect("the folder is there");
    let mut files: Vec<_> = entries.map(|entry| entry.expect("readable").path()).collect();
    files.sort();
    files
}

fn read(file: &PathBuf) -> Vec<Case> {
    let text = std::fs::read_to_string(file).expect("readable");
    let cases =
        text.split("\n;;\n").map(|case| case.trim_matches('\n')).filter(|case| !case.is_empty());
    let split = |case: &str| match case.rsplit_once("\n=> ") {
        Some((script, reply)) => Case { script: script.to_owned(), reply: reply.to_owned() },
        None => Case { script: case.to_owned(), reply: String::new() },
    };
    cases.map(split).collect()
}

fn escaped(reply: &[u8]) -> String {
    let mut text = String::new();
    for &byte in reply {
        match byte {
            b'\r' => text.push_str("\\r"),
            b'\n' => text.push_str("\\n"),
            b' '..=b'~' => text.push(char::from(byte)),
            _ => write!(text, "\\x{byte:02x}").expect("memory does not fail"),
        }
    }
    text
}

#[test]
fn replies_are_those_of_redis() {
    let mut wrong = String::new();
    let mut played = 0;
    for file in files() {
        let mut interpreter = Interpreter::new("7.4.7", 1);
        let mut host = MapHost::default();
        for case in read(&file) {
            let source = case.script.as_bytes();
            let reply =
                eval(&mut interpreter, &mut host, source, Budget::default(), Version::Resp2);
            let reply = escaped(&reply);
            played += 1;
            if reply != case.reply {
                writeln!(wrong, "{}\n  redis  {}\n  larder {reply}", case.script, case.reply)
                    .expect("memory does not fail");
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
    assert!(played > 200, "only {played} scripts");
}

/// A Redis 7.4 of this test's own, and a connection to it.
struct Server {
    _process: larder_testing::Server,
    stream: BufReader<TcpStream>,
}

impl Server {
    /// `None` if it is not installed.
    fn start() -> Option<Server> {
        let (mut command, port) = (Command::new(Peer::Redis74.program()?), free_port());
        command
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""])
            .stdout(Stdio::null());
        let _process = larder_testing::Server::start(command, port).expect("it starts");
        let stream = TcpStream::connect(("127.0.0.1", port)).expect("it listens");
        Some(Server { _process, stream: BufReader::new(stream) })
    }

    fn ask(&mut self, words: &[&str]) -> Vec<u8> {
        let mut request = format!("*{}\r\n", words.len());
        for word in words {
            write!(request, "${}\r\n{word}\r\n", word.len()).expect("memory does not fail");
        }
        self.stream.get_mut().write_all(request.as_bytes()).expect("it reads");
        let (mut reply, mut wanted) = (Vec::new(), 1_i64);
        while wanted > 0 {
            wanted -= 1;
            let start = reply.len();
            self.stream.read_until(b'\n', &mut reply).expect("it answers");
            let line = reply.get(start..).unwrap_or_default().trim_ascii_end().to_vec();
            let (kind, number) = line.split_first().expect("it lives");
            let number = std::str::from_utf8(number).ok().and_then(|text| text.parse::<i64>().ok());
            match (kind, number) {
                (b'$', Some(len @ 0..)) => {
                    let mut bytes = vec![0; usize::try_from(len).expect("short") + 2];
                    self.stream.read_exact(&mut bytes).expect("it answers");
                    reply.extend(bytes);
                }
                (b'*', Some(len @ 0..)) => wanted += len,
                _ => {}
            }
        }
        reply
    }
}

#[test]
fn records_are_what_redis_replies() {
    let Some(mut server) = Server::start() else { return };
    let records = std::env::var_os("LARDER_RECORD").is_some();
    for file in files() {
        server.ask(&["FLUSHALL"]);
        let mut text = String::new();
        for case in read(&file) {
            let reply = escaped(&server.ask(&["EVAL", &case.script, "0"]));
            if !records {
                assert_eq!(case.reply, reply, "{}", case.script);
            }
            write!(text, "{}\n=> {reply}\n;;\n", case.script).expect("memory does not fail");
        }
        if records {
            std::fs::write(&file, text).expect("writable");
        }
    }
}
