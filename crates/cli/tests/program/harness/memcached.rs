//! A client of the memcached port. In its requests and replies, `|` stands for a line end.

use std::fmt::Display;
use std::io::{ErrorKind, Read, Write};

use larder_testing::{Client, Server, free_port};

pub struct Memcached(pub Client);

impl Memcached {
    pub fn to(port: u16) -> Memcached {
        Memcached(Client::to(port))
    }

    /// Connects to the memcached port of a server, and opens that port first if need be.
    pub fn of(server: &Server) -> Memcached {
        let mut port: u16 = server.ask("CONFIG GET memcached-port")[1].number();
        if port == 0 {
            port = free_port();
            assert_eq!(server.ask(format!("CONFIG SET memcached-port {port}")), "OK");
        }
        Memcached::to(port)
    }

    pub fn send(&mut self, requests: &str) {
        self.0.write_all(format!("{requests}|").replace('|', "\r\n").as_bytes()).unwrap();
    }

    /// The next line without its end; `closed` if none comes.
    pub fn line(&mut self) -> String {
        match self.0.try_read_line() {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => "closed".to_owned(),
            line => line.unwrap().trim_end().to_owned(),
        }
    }

    /// Sends requests, and returns all their replies.
    pub fn ask(&mut self, requests: impl Display) -> String {
        self.send(&format!("{requests}|mn"));
        let mut lines = Vec::new();
        while lines.last().is_none_or(|line| line != "closed") {
            match self.line() {
                line if line == "MN" => break,
                line => lines.push(line),
            }
        }
        lines.join("|")
    }

    /// Sends a binary request; the status and the body of its response.
    pub fn ask_binary(&mut self, opcode: u8, parts: [&[u8]; 3]) -> (u8, Vec<u8>) {
        let (body, mut header) = (parts.concat(), [0; 24]);
        let [extras, key] = [parts[0], parts[1]].map(|part| u8::try_from(part.len()).unwrap());
        header[..5].copy_from_slice(&[0x80, opcode, 0, key, extras]);
        header[8..12].copy_from_slice(&u32::try_from(body.len()).unwrap().to_be_bytes());
        self.0.write_all(&[&header[..], &body].concat()).unwrap();
        self.0.read_exact(&mut header).unwrap();
        let mut body = vec![0; u32::from_be_bytes(header[8..12].try_into().unwrap()) as usize];
        self.0.read_exact(&mut body).unwrap();
        (header[7], body)
    }

    /// One figure of `stats`.
    pub fn stat(&mut self, name: &str) -> u64 {
        let stats = self.ask("stats");
        let figure = stats.split('|').find_map(|line| line.strip_prefix(&format!("STAT {name} ")));
        figure.unwrap_or_else(|| panic!("no {name} in {stats}")).parse().unwrap()
    }
}
