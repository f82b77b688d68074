//! Sends a case in any of the protocols, and brings its replies into a form that can be compared.

use std::io::{BufRead, ErrorKind, Read};

use anyhow::{Context, Result, ensure};
use larder_testing::{Client, Reply};

use super::case::{Check, PASSWORD, Request, Words};
use crate::check::conformance::render;
use crate::check::memcached::generator::packet;

const NOOP: u8 = 0x0a;
const LOGIN: u8 = 0x21;
/// The opaque value of the request that marks the end of a binary reply.
const FENCE: u32 = 1;

/// The replies to one case.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Answer {
    /// All of them, without CAS values and times.
    pub text: String,
    /// The first error among them.
    pub error: Option<String>,
}

/// A connection.
pub struct Exchange {
    client: Client,
    /// The number of unread replies to the login and to the commands that precede a request.
    unread: usize,
    /// Whether the server has closed it.
    pub is_closed: bool,
}

impl Exchange {
    /// Connects, and sends a login in the protocol of a request. Its reply is read with that of the request.
    pub fn open(port: u16, user: &str, request: &Request) -> Result<Exchange> {
        let mut exchange = Exchange { client: Client::try_to(port)?, unread: 1, is_closed: false };
        match request {
            Request::Resp(_) => exchange.client.try_send(["AUTH", user, PASSWORD])?,
            Request::Text(_) => {
                let login = format!("{user} {PASSWORD}");
                let request = format!("set login 0 0 {}\r\n{login}\r\nmn\r\n", login.len());
                exchange.client.try_send_bytes(request.as_bytes())?;
            }
            Request::Binary { .. } => {
                let login = format!("\0{user}\0{PASSWORD}");
                exchange.send_binary(LOGIN, [b"", b"PLAIN", login.as_bytes()])?;
            }
        }
        Ok(exchange)
    }

    /// Sends a command before the next request. It must succeed.
    pub fn precede(&mut self, command: &str) -> Result<()> {
        self.unread += 1;
        Ok(self.client.try_send(command)?)
    }

    /// Sends a request. `fill` replaces the placeholders of a word.
    pub fn send(&mut self, request: &Request, fill: &dyn Fn(&[u8]) -> Vec<u8>) -> Result<()> {
        match request {
            Request::Resp(commands) => {
                let filled = |words: &Words| words.iter().map(|word| fill(word)).collect();
                self.client.try_send_all(commands.iter().map(filled).collect::<Vec<Words>>())?;
                Ok(())
            }
            Request::Text(text) => {
                Ok(self.client.try_send_bytes(&[&fill(text.as_bytes())[..], b"mn\r\n"].concat())?)
            }
            Request::Binary { opcode, extras, key, value } => {
                self.send_binary(*opcode, [extras, &fill(key.as_bytes()), &fill(value.as_bytes())])
            }
        }
    }

    /// Reads the replies to the request that was sent.
    pub fn receive(&mut self, request: &Request, check: Check) -> Result<Answer> {
        for _ in 0..std::mem::take(&mut self.unread) {
            let error = match request {
                Request::Resp(_) => self.client.try_read().map(|_| None)?,
                Request::Text(_) => self.read_text()?.error,
                Request::Binary { .. } => self.read_binary()?.error,
            };
            ensure!(error.is_none(), "before the request: {error:?}");
        }
        let commands = match request {
            Request::Resp(commands) => commands,
            Request::Text(_) => return self.read_text(),
            Request::Binary { .. } => return self.read_binary(),
        };
        let mut answer = Answer::default();
        if check == Check::Disrupts {
            // A primary answers SYNC by closing the connection if it gives the snapshot up.
            let line = self.read_line()?.unwrap_or_else(|| "-closed".to_owned());
            return Ok(Answer { error: line.strip_prefix('-').map(str::to_owned), text: line });
        }
        for _ in commands {
            let mut reply = self.client.try_read_any()?;
            if let (Check::Unordered, Reply::Array(items)) = (check, &mut reply) {
                items.sort_by_cached_key(render);
            }
            answer.error = answer.error.or_else(|| reply.first_error().map(str::to_owned));
            answer.text += &(render(&reply) + " ");
        }
        Ok(answer)
    }

    fn send_binary(&mut self, opcode: u8, parts: [&[u8]; 3]) -> Result<()> {
        Ok(self.client.try_send_bytes(
            &[packet(opcode, 0, 0, parts), packet(NOOP, FENCE, 0, [b""; 3])].concat(),
        )?)
    }

    /// Waits for input, and returns false at the end of the connection.
    fn has_input(&mut self) -> Result<bool> {
        loop {
            self.is_closed = match self.client.fill_buf() {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::ConnectionReset => true,
                input => input.context("no reply in time")?.is_empty(),
            };
            return Ok(!self.is_closed);
        }
    }

    fn read_line(&mut self) -> Result<Option<String>> {
        if !self.has_input()? {
            return Ok(None);
        }
        Ok(Some(self.client.try_read_line()?.trim_end().to_owned()))
    }

    /// Reads up to the reply to `mn`. No value of the sweep looks like a line of the protocol.
    fn read_text(&mut self) -> Result<Answer> {
        let mut answer = Answer::default();
        while let Some(line) = self.read_line()?.filter(|line| line != "MN") {
            let mut words: Vec<&str> = line.split(' ').collect();
            match words[0] {
                "ERROR" | "CLIENT_ERROR" | "SERVER_ERROR" => {
                    answer.error.get_or_insert(line.clone());
                }
                "VALUE" => words.truncate(4),
                _ => words.retain(|flag| !flag.starts_with(['c', 'l', 't'])),
            }
            answer.text += &(words.join(" ") + " | ");
        }
        answer.text += if self.is_closed { "closed" } else { "" };
        Ok(answer)
    }

    fn read_binary(&mut self) -> Result<Answer> {
        /// Success, and the statuses that describe an item: not found, exists and not stored.
        const NO_ERRORS: [u8; 4] = [0, 1, 2, 5];
        let mut answer = Answer::default();
        while self.has_input()? {
            let mut header = [0; 24];
            self.client.read_exact(&mut header)?;
            let [_, _, length, opaque, ..] = *header.as_chunks().0 else { break };
            let mut body = vec![0; u32::from_be_bytes(length) as usize];
            self.client.read_exact(&mut body)?;
            if u32::from_be_bytes(opaque) == FENCE {
                return Ok(answer);
            }
            let reply = format!("{:#04x} {}", header[7], body.escape_ascii());
            if !NO_ERRORS.contains(&header[7]) {
                answer.error.get_or_insert(reply.clone());
            }
            answer.text += &(reply + " | ");
        }
        answer.text += "closed";
        Ok(answer)
    }
}
