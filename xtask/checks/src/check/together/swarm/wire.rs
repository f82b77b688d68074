//! One blocking connection, plain or with TLS, that reads RESP values or lines. It must never know what is asked.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use larder_net::{ReadOutcome, Stream, TlsConfig, Until, WriteOutcome};
use larder_protocol::encode::encode_command;
use larder_protocol::response::{Value, parse};

use crate::process::text_of;

/// A wait is counted in steps of this length, so that a stop of the whole machine uses up only one of them.
const STEP: Duration = Duration::from_millis(100);

/// An open connection.
pub struct Wire {
    stream: Stream,
    received: Vec<u8>,
    /// The longest silence that a read or a write accepts.
    limit: Duration,
}

/// The fields of INFO or CLUSTER INFO.
pub struct Info(pub BTreeMap<String, String>);

impl Wire {
    /// Connects to a port of loopback.
    pub fn open(port: u16, tls: Option<&TlsConfig>, limit: Duration) -> Result<Wire> {
        let mut stream = Stream::connect("127.0.0.1", port, None, limit)?;
        stream.set_nodelay(true);
        if let Some(tls) = tls {
            stream = stream.connect_tls(tls, limit)?;
        }
        Ok(Wire { stream, received: Vec::new(), limit })
    }

    /// Sends bytes as they are.
    pub fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        let mut left = self.limit;
        while !bytes.is_empty() {
            match self.stream.write(bytes) {
                WriteOutcome::Bytes(0) => self.wait(Until::Writable, &mut left)?,
                WriteOutcome::Bytes(count) => bytes = &bytes[count..],
                WriteOutcome::Failed(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn wait(&self, until: Until, left: &mut Duration) -> Result<()> {
        *left = left.checked_sub(STEP).context("no answer in time")?;
        self.stream.wait(until, STEP);
        Ok(())
    }

    fn receive(&mut self) -> Result<()> {
        let (mut buffer, mut left) = ([0; 16_384], self.limit);
        loop {
            match self.stream.read(&mut buffer) {
                ReadOutcome::Bytes(count) => {
                    self.received.extend_from_slice(&buffer[..count]);
                    return Ok(());
                }
                ReadOutcome::WouldBlock => self.wait(Until::Readable, &mut left)?,
                ReadOutcome::Closed => bail!("the server closed the connection"),
                ReadOutcome::Failed(error) => return Err(error.into()),
            }
        }
    }

    /// The next line of text, without its end.
    pub fn line(&mut self) -> Result<String> {
        loop {
            if let Some(end) = self.received.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.received.drain(..=end).collect();
                return Ok(String::from_utf8_lossy(&line).trim_end().to_owned());
            }
            self.receive()?;
        }
    }

    fn value(&mut self) -> Result<Value> {
        loop {
            if let Some((value, used)) = parse(&self.received).context("not RESP")? {
                self.received.drain(..used);
                return Ok(value);
            }
            self.receive()?;
        }
    }

    /// Sends commands in one write. Single spaces separate the arguments of each.
    pub fn send(&mut self, commands: &[impl AsRef<str>]) -> Result<()> {
        let mut bytes = Vec::new();
        for command in commands {
            encode_command(&mut bytes, &command.as_ref().split(' ').collect::<Vec<_>>());
        }
        self.write(&bytes)
    }

    /// Sends commands, and reads their replies.
    pub fn pipeline(&mut self, commands: &[impl AsRef<str>]) -> Result<Vec<Value>> {
        self.send(commands)?;
        commands.iter().map(|_| self.value()).collect()
    }

    /// Sends one command, and reads its reply.
    pub fn call(&mut self, command: &str) -> Result<Value> {
        self.send(&[command])?;
        self.value()
    }

    /// Sends a command that must succeed.
    pub fn expect(&mut self, command: &str) -> Result<Value> {
        let reply = self.call(command)?;
        ensure!(!reply.is_error(), "{command:.60}: {}", text_of(reply));
        Ok(reply)
    }

    /// Sends a command that replies with lines of `name:value`.
    pub fn info(&mut self, command: &str) -> Result<Info> {
        let text = text_of(self.expect(command)?);
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Ok(Info(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()))
    }
}

impl Info {
    /// The value of a field, or nothing if it is absent.
    pub fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// The values of the fields `prefix0`, `prefix1` and so on.
    pub fn numbered<'i>(&'i self, prefix: &'i str) -> impl Iterator<Item = &'i str> {
        let is_numbered =
            move |name: &str| name.strip_prefix(prefix).is_some_and(|it| it.parse::<u8>().is_ok());
        self.0.iter().filter(move |(name, _)| is_numbered(name)).map(|(_, value)| value.as_str())
    }
}

/// A string reply as text, or `None` for any other reply.
pub fn string(value: &Value) -> Option<String> {
    value.as_bytes().map(|bytes| String::from_utf8_lossy(bytes).into_owned())
}

/// An integer, or a string that holds one.
pub fn number(value: &Value) -> Option<i64> {
    value.as_integer().or_else(|| string(value)?.parse().ok())
}

/// The elements of an array reply.
pub fn elements(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_default()
}
