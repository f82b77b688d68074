//! A connection to a running server: commands out, replies back, with a deadline for each. It must never know what is asked.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use larder_net::{ReadOutcome, Stream, TlsConfig, Until, WriteOutcome};

use larder_protocol::encode::encode_command;
use larder_protocol::response::{self, Value};

/// A node that takes longer counts as silent.
const PATIENCE: Duration = Duration::from_millis(500);

/// An open connection.
pub struct Link {
    stream: Stream,
}

impl Link {
    /// Connects, by TLS if certificates are given.
    ///
    /// # Errors
    /// Nothing listens there, it takes too long, or one side does not accept the other's certificate.
    pub fn open(address: SocketAddr, tls: Option<&TlsConfig>) -> io::Result<Link> {
        let host = address.ip().to_string();
        let mut stream = Stream::connect(&host, address.port(), None, PATIENCE)?;
        if let Some(tls) = tls {
            stream = stream.connect_tls(tls, PATIENCE)?;
        }
        Ok(Link { stream })
    }

    /// Sends commands in one pipeline and returns their replies, error replies included.
    ///
    /// # Errors
    /// The connection fails. It must not be used any more then: late replies would be taken for those of other commands.
    pub fn pipeline<W: AsRef<[u8]>>(&mut self, commands: &[Vec<W>]) -> io::Result<Vec<Value>> {
        let mut request = Vec::new();
        for command in commands {
            encode_command(&mut request, command);
        }
        self.send(&request)?;
        let (mut replies, mut received, mut part) = (Vec::new(), Vec::new(), [0; 16 * 1024]);
        while replies.len() < commands.len() {
            if let Some((value, length)) = response::parse(&received).map_err(io::Error::other)? {
                received.drain(..length);
                replies.push(value);
                continue;
            }
            let count = self.receive(&mut part)?;
            received.extend_from_slice(part.get(..count).unwrap_or(&[]));
        }
        Ok(replies)
    }

    fn send(&self, bytes: &[u8]) -> io::Result<()> {
        let (mut rest, begun) = (bytes, Instant::now());
        while !rest.is_empty() {
            match self.stream.write(rest) {
                WriteOutcome::Bytes(0) if begun.elapsed() > PATIENCE => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                WriteOutcome::Bytes(0) => self.stream.wait(Until::Writable, PATIENCE),
                WriteOutcome::Bytes(count) => rest = rest.get(count..).unwrap_or(&[]),
                WriteOutcome::Failed(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Waits for bytes; how many came.
    fn receive(&self, part: &mut [u8]) -> io::Result<usize> {
        let begun = Instant::now();
        loop {
            match self.stream.read(part) {
                ReadOutcome::Bytes(count) => return Ok(count),
                ReadOutcome::WouldBlock if begun.elapsed() > PATIENCE => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                ReadOutcome::WouldBlock => self.stream.wait(Until::Readable, PATIENCE),
                ReadOutcome::Closed => return Err(io::ErrorKind::UnexpectedEof.into()),
                ReadOutcome::Failed(error) => return Err(error),
            }
        }
    }

    /// Sends one command and returns its reply as text.
    ///
    /// # Errors
    /// The connection fails, or the reply is an error or no text.
    pub fn text(&mut self, words: &[&str]) -> io::Result<String> {
        match self.pipeline(&[words.to_vec()])?.pop() {
            Some(Value::Bulk(text) | Value::Simple(text)) => {
                Ok(String::from_utf8_lossy(&text).into_owned())
            }
            Some(Value::Error(text)) => Err(io::Error::other(String::from_utf8_lossy(&text))),
            other => Err(io::Error::other(format!("{other:?}"))),
        }
    }
}
