//! TLS for the kit's client and servers, with the file names that `larder tls-init` uses.

use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use larder_net::{KeyFile, ReadOutcome, Stream, TlsConfig, Until};
use larder_testing::{Client, PATIENCE, Setup, Transport};

/// Gives a server a TLS port, and the certificates in a folder.
pub fn with_tls(setup: Setup, files: &Path, port: u16) -> Setup {
    setup
        .option("tls-port", port)
        .option("tls-cert-file", files.join("server.crt").display())
        .option("tls-key-file", files.join("server.key").display())
        .option("tls-ca-cert-file", files.join("ca.crt").display())
}

/// Connects as a client that trusts the CA of this name, and shows the certificate named by `identity`.
pub fn connect_tls(
    port: u16,
    files: &Path,
    authority: &str,
    identity: Option<&str>,
) -> io::Result<Client> {
    let file = |name: &str, kind| files.join(name).with_extension(kind);
    let shown = identity.map(|name| KeyFile {
        certificate: file(name, "crt"),
        key: file(name, "key"),
        pass: String::new(),
    });
    let config = TlsConfig::to_connect(&file(authority, "crt"), shown.as_ref()).unwrap();
    let stream =
        Stream::connect("127.0.0.1", port, None, PATIENCE)?.connect_tls(&config, PATIENCE)?;
    Client::over(Blocking { stream, limit: PATIENCE })
}

struct Blocking {
    stream: Stream,
    limit: Duration,
}

impl Transport for Blocking {
    fn set_timeout(&mut self, limit: Duration) -> io::Result<()> {
        self.limit = limit;
        Ok(())
    }
}

impl Read for Blocking {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let begun = Instant::now();
        loop {
            match self.stream.read(buffer) {
                ReadOutcome::Bytes(count) => return Ok(count),
                ReadOutcome::Closed => return Ok(0),
                ReadOutcome::Failed(error) => return Err(error),
                ReadOutcome::WouldBlock => {
                    let left =
                        self.limit.checked_sub(begun.elapsed()).ok_or(ErrorKind::TimedOut)?;
                    self.stream.wait(Until::Readable, left);
                }
            }
        }
    }
}

impl Write for Blocking {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.write_all(bytes, self.limit).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
