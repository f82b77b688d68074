//! The ports and sockets at which clients arrive.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use larder_admin::Address;
use larder_net::{KeyFile, Listener, Stream, TlsConfig, TlsFiles};
use larder_server::system::log::warning;

pub const BACKLOG: i32 = 4096;

#[derive(clap::Args)]
pub struct Places {
    /// The port that leads to the primaries; 0 = none
    #[arg(long, default_value_t = 6379)]
    pub port: u16,
    /// The port for reads that may be stale; 0 = none [default: the next one after --port]
    #[arg(long)]
    reader_port: Option<u16>,
    /// An address to listen on; may be repeated [default: 127.0.0.1, and ::1 if the machine has it]
    #[arg(long, value_name = "ADDRESS")]
    bind: Vec<IpAddr>,
    /// Accept clients without TLS beyond loopback, such as the containers of this machine
    #[arg(long, conflicts_with = "tls_cert_file")]
    allow_plain_text: bool,
    /// The certificate with which the ports speak TLS to their clients
    #[arg(long, value_name = "FILE", requires = "tls_key_file")]
    tls_cert_file: Option<PathBuf>,
    /// Its key
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    tls_key_file: Option<PathBuf>,
    /// A Unix socket that leads to the primaries. Any user with access to its folder can connect
    #[arg(long, value_name = "PATH")]
    unixsocket: Option<PathBuf>,
    /// A Unix socket for reads that may be stale
    #[arg(long, value_name = "PATH")]
    reader_unixsocket: Option<PathBuf>,
    /// The port for /healthz, /readyz and /metrics, which need no login [default: none]
    #[arg(long, value_name = "PORT")]
    http_port: Option<u16>,
    /// The address of that port
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1", requires = "http_port")]
    http_bind: IpAddr,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Writes,
    Reads,
    Http,
}

/// A port or a Unix socket.
pub struct Entrance {
    pub listener: Listener,
    pub purpose: Purpose,
    pub place: String,
}

/// The listening sockets of a predecessor, by their places.
pub type Inherited = BTreeMap<String, OwnedFd>;

/// The certificate for clients, and why its files were last refused.
pub struct ClientTls {
    files: TlsFiles,
    state: Mutex<(TlsConfig, Option<String>)>,
}

impl Entrance {
    pub fn describe(&self) -> String {
        let purpose = match self.purpose {
            Purpose::Writes => "reads and writes",
            Purpose::Reads => "reads that may be stale",
            Purpose::Http => "probes and metrics",
        };
        format!("Ready to accept connections on {}, for {purpose}.", self.place)
    }
}

impl Places {
    /// What tells this proxy from the others of its machine.
    pub fn identity(&self) -> String {
        format!("{:?} {} {:?}", self.bind.first(), self.port, self.unixsocket)
    }

    pub fn tls(&self) -> Result<Option<ClientTls>, String> {
        let Some((certificate, key)) = self.tls_cert_file.clone().zip(self.tls_key_file.clone())
        else {
            return match self.bind.iter().find(|it| !it.is_loopback() && !self.allow_plain_text) {
                Some(address) => Err(format!(
                    "On {address}, passwords and data would cross a network as plain text. Add --allow-plain-text if you trust that network, or --tls-cert-file and --tls-key-file."
                )),
                None => Ok(None),
            };
        };
        ClientTls::read(TlsFiles::new(KeyFile { certificate, key, pass: String::new() })).map(Some)
    }

    pub fn listen(&self, mut inherited: Inherited) -> Result<Vec<Entrance>, String> {
        let next = self.port.checked_add(1).filter(|_| self.port > 0).unwrap_or(0);
        let hosts = match self.bind.is_empty() {
            true => vec![[127, 0, 0, 1].into(), std::net::Ipv6Addr::LOCALHOST.into()],
            false => self.bind.clone(),
        };
        let mut entrances = Vec::new();
        for (purpose, option, hosts, port) in [
            (Purpose::Writes, "--port", &*hosts, self.port),
            (Purpose::Reads, "--reader-port", &hosts, self.reader_port.unwrap_or(next)),
            (Purpose::Http, "--http-port", &[self.http_bind], self.http_port.unwrap_or(0)),
        ] {
            for (at, host) in hosts.iter().map(IpAddr::to_string).enumerate().filter(|_| port > 0) {
                let place = Address::new(&host, port).to_string();
                let listener = match inherited.remove(&place) {
                    Some(socket) => Ok(Listener::adopt(socket, None)),
                    None => Listener::tcp(&host, port, BACKLOG),
                };
                let is_optional = at > 0 && self.bind.is_empty();
                match listener {
                    Ok(listener) => entrances.push(Entrance { listener, purpose, place }),
                    Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
                        return Err(format!(
                            "Can't listen on {place}: {error}. Choose another {option}, or replace a running proxy with --take-over."
                        ));
                    }
                    Err(_) if is_optional => {}
                    Err(error) => return Err(format!("Can't listen on {place}: {error}.")),
                }
            }
        }
        for (purpose, path) in
            [(Purpose::Writes, &self.unixsocket), (Purpose::Reads, &self.reader_unixsocket)]
        {
            let Some(path) = path else { continue };
            let place = path.display().to_string();
            let listener = match inherited.remove(&place) {
                Some(socket) => Listener::adopt(socket, Some(path)),
                None => listen_on_unix_socket(path, &place)?,
            };
            entrances.push(Entrance { listener, purpose, place });
        }
        if entrances.iter().all(|it| it.purpose == Purpose::Http) {
            return Err("With --port 0, the proxy needs --unixsocket.".to_owned());
        }
        Ok(entrances)
    }
}

fn listen_on_unix_socket(path: &Path, place: &str) -> Result<Listener, String> {
    // Listening replaces the file of a socket.
    if Stream::connect_unix(place).is_ok() {
        return Err(format!(
            "Another program listens on {place}. Stop it, or choose another path."
        ));
    }
    // Like a loopback port, it is open to all local users, who must still log in.
    Listener::unix(path, 0o666, None, BACKLOG)
        .map_err(|error| format!("Can't listen on {place}: {error}."))
}

impl ClientTls {
    pub fn read(files: TlsFiles) -> Result<ClientTls, String> {
        Ok(ClientTls { state: Mutex::new((TlsConfig::read(&files)?, None)), files })
    }

    pub fn current(&self) -> TlsConfig {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    /// Reads the files again, so that a renewed certificate needs no restart.
    pub fn renew(&self) {
        let read = TlsConfig::read(&self.files);
        let (current, refusal) = &mut *self.state.lock().unwrap_or_else(PoisonError::into_inner);
        match read {
            Ok(config) => (*current, *refusal) = (config, None),
            Err(reason) if refusal.as_ref() == Some(&reason) => {}
            Err(reason) => {
                warning(&format!("{reason}. The former certificate stays in force."));
                *refusal = Some(reason);
            }
        }
    }
}
