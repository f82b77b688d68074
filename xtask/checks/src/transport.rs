//! A transport for the test kit's client that can use TLS.

use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;

use larder_net::{ReadOutcome, Stream, TlsConfig, Until, WriteOutcome};
use larder_testing::{Client, Transport};

/// A wait is counted in steps of this length, so that a stop of the whole machine uses up only one of them.
const STEP: Duration = Duration::from_millis(100);

struct Blocking {
    stream: Stream,
    limit: Duration,
}

/// Connects to a loopback port. `limit` is the longest silence that a read or a write accepts.
pub fn connect(port: u16, tls: Option<&TlsConfig>, limit: Duration) -> io::Result<Client> {
    connect_to("127.0.0.1", port, tls, limit)
}

/// The same for another loopback address.
pub fn connect_to(
    host: &str,
    port: u16,
    tls: Option<&TlsConfig>,
    limit: Duration,
) -> io::Result<Client> {
    let mut stream = Stream::connect(host, port, None, limit)?;
    stream.set_nodelay(true);
    if let Some(tls) = tls {
        stream = stream.connect_tls(tls, limit)?;
    }
    let mut client = Client::over(Blocking { stream, limit })?;
    client.set_timeout(limit)?;
    Ok(client)
}

impl Blocking {
    fn wait(&self, until: Until, left: &mut Duration) -> io::Result<()> {
        *left = left.checked_sub(STEP).ok_or(ErrorKind::TimedOut)?;
        self.stream.wait(until, STEP);
        Ok(())
    }
}

impl Transport for Blocking {
    fn set_timeout(&mut self, limit: Duration) -> io::Result<()> {
        self.limit = limit;
        Ok(())
    }
}

impl Read for Blocking {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut left = self.limit;
        loop {
            match self.stream.read(buffer) {
                ReadOutcome::Bytes(count) => return Ok(count),
                ReadOutcome::WouldBlock => self.wait(Until::Readable, &mut left)?,
                ReadOutcome::Closed => return Ok(0),
                ReadOutcome::Failed(error) => return Err(error),
            }
        }
    }
}

impl Write for Blocking {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut left = self.limit;
        loop {
            match self.stream.write(bytes) {
                WriteOutcome::Bytes(0) if !bytes.is_empty() => {
                    self.wait(Until::Writable, &mut left)?
                }
                WriteOutcome::Bytes(count) => return Ok(count),
                WriteOutcome::Failed(error) => return Err(error),
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
