//! A server with an HTTP port, and a minimal client for it.

use std::io::{Read, Write};
use std::net::TcpStream;

use base64ct::{Base64, Encoding};
use larder_testing::{PATIENCE, Server, free_port};

use crate::harness::larder;

/// A running server and its HTTP port.
pub struct Web {
    pub server: Server,
    pub port: u16,
}

impl Web {
    pub fn start(options: &[&str]) -> Web {
        let port = free_port();
        Web { server: larder().option("http-port", port).args(options).start(), port }
    }

    pub fn get(&self, path: &str) -> (u16, String) {
        get(self.port, path)
    }

    /// `login` is `user:password`.
    pub fn get_as(&self, login: &str, path: &str) -> (u16, String) {
        request(("127.0.0.1", self.port), &format!("GET {path}"), "localhost", Some(login))
    }
}

pub fn get(port: u16, path: &str) -> (u16, String) {
    request(("127.0.0.1", port), &format!("GET {path}"), "localhost", None)
}

/// Sends a method and a path. Returns the status, which is 0 without a response, and the body.
pub fn request(address: (&str, u16), line: &str, host: &str, login: Option<&str>) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let login = login.map(|login| Base64::encode_string(login.as_bytes()));
    let login = login.map(|login| format!("Authorization: Basic {login}\r\n")).unwrap_or_default();
    let head = format!("{line} HTTP/1.1\r\nHost: {host}\r\n{login}Connection: close\r\n\r\n");
    let mut response = String::new();
    // The server may reset the connection of a request that it refuses.
    let _ = stream.write_all(head.as_bytes()).and_then(|()| stream.read_to_string(&mut response));
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    (head.split(' ').nth(1).map_or(0, |status| status.parse().unwrap()), body.to_owned())
}
