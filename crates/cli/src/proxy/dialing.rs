//! Opens a trunk to a node, in a thread that may block, and says why a node cannot be used.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use larder_admin::Address;
use larder_cluster::NodeId;
use larder_net::{Stream, TlsConfig};
use larder_proxy::{Failure, UNSENT_BYTES_MAX};
use larder_remote::{Access, Cause, Connection, Error};

use super::NODES_FILE;
use crate::endpoint::Endpoint;
use crate::login::{self, Login};
use crate::password_file;
use crate::profile::{CA_FILE, read_optional};

/// It allows for one lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Where the first addresses and the login come from. Files are read for each dial, so a new password or CA needs no restart.
pub enum Source {
    Folder(PathBuf),
    Named { seeds: Vec<Address>, access: Access, login: Box<Login> },
}

/// A connection that a node has accepted as a trunk.
pub struct Opened {
    pub stream: Stream,
    pub node: NodeId,
    pub round_trip: Duration,
}

pub struct Dialer {
    pub source: Source,
    pub name: String,
    /// Some node has accepted the login and the choice of TLS.
    pub has_connected: AtomicBool,
}

impl Source {
    pub fn of(words: &[String], login: &Login) -> Result<Source, String> {
        if let [word] = words
            && Path::new(word).is_dir()
        {
            return match login.is_given() {
                true => {
                    Err(format!("{word} has the login and the CA, so leave out the login options."))
                }
                false => Ok(Source::Folder(word.into())),
            };
        }
        words.iter().filter(|word| word.contains('@')).for_each(|url| login::hide_argument(url));
        let endpoints = parse(words.iter().map(String::as_str))?;
        let first = endpoints.iter().find(|it| it.has_credentials()).or(endpoints.first());
        let is_url = words.iter().any(|word| word.contains("://"));
        let login = Box::new(login.with_url(first.filter(|_| is_url).cloned()));
        let seeds = endpoints.into_iter().map(|it| it.address).collect();
        Ok(Source::Named { seeds, access: login.access()?, login })
    }

    pub fn seeds(&self) -> Result<Vec<Address>, String> {
        self.access()?;
        match self {
            Source::Folder(folder) => Ok(read(folder)?.into_iter().map(|it| it.address).collect()),
            Source::Named { seeds, .. } => Ok(seeds.clone()),
        }
    }

    fn access(&self) -> Result<Access, String> {
        let folder = match self {
            Source::Folder(folder) => folder,
            Source::Named { access, login, .. } => {
                return Ok(Access { tls: login.read_tls()?, ..access.clone() });
            }
        };
        let endpoints = read(folder)?;
        let first = endpoints
            .first()
            .ok_or_else(|| format!("{} names no node.", folder.join(NODES_FILE).display()))?;
        let tls =
            first.is_tls.then(|| TlsConfig::to_connect(&folder.join(CA_FILE), None)).transpose()?;
        let credentials = first.credentials(false);
        Ok(Access { user: credentials.user, password: credentials.password, tls })
    }
}

fn read(folder: &Path) -> Result<Vec<Endpoint>, String> {
    let path = folder.join(NODES_FILE);
    let text = read_optional(&path)?.ok_or_else(|| {
        format!(
            "{} has no file {NODES_FILE}. Name the folder `proxy` of a profile, or a node.",
            folder.display()
        )
    })?;
    parse(password_file::lines(&text).map(str::trim).filter(|line| !line.starts_with('#')))
        .map_err(|reason| format!("{}: {reason}", path.display()))
}

fn parse<'w>(words: impl Iterator<Item = &'w str>) -> Result<Vec<Endpoint>, String> {
    let endpoints: Vec<Endpoint> = words.map(str::parse).collect::<Result<_, _>>()?;
    if !endpoints.iter().all(|one| endpoints.iter().all(|other| one.agrees_with(other))) {
        return Err("All nodes must have the same login, and all or none must use TLS.".to_owned());
    }
    if endpoints.iter().any(|it| it.db.is_some_and(|db| db > 0)) {
        return Err(
            "Each client chooses its own database, so leave it out of the node's URL.".to_owned()
        );
    }
    Ok(endpoints)
}

impl Dialer {
    pub fn dial(&self, address: &Address) -> Result<Opened, Failure> {
        let access = self.source.access().map_err(Failure::Refused)?;
        let began = Instant::now();
        let mut connection = Connection::connect(address, CONNECT_TIMEOUT)
            .map_err(|error| Failure::Unreachable(format!("{}.", Cause::from(error))))?;
        let connecting = began.elapsed();
        connection.set_timeout(REPLY_TIMEOUT);
        let explain = |error: Error| self.explain(&error, &access);
        let mut connection =
            Connection::begin(Ok(connection), address, &access).map_err(explain)?;
        let asked = Instant::now();
        match connection.text(&["CLIENT", "PROXY", &self.name]) {
            Ok(reply) => {
                match reply.strip_prefix("OK ").and_then(|id| NodeId::parse(id.as_bytes())) {
                    Some(node) => {
                        self.has_connected.store(true, Ordering::Relaxed);
                        // The first includes a look-up of the name, and the second the node's work.
                        let round_trip = connecting.min(asked.elapsed());
                        let stream = connection.into_stream();
                        stream.limit_unsent(UNSENT_BYTES_MAX);
                        Ok(Opened { stream, node, round_trip })
                    }
                    None => Err(Failure::Refused("it is no node of Larder.".to_owned())),
                }
            }
            Err(error) => Err(explain(error)),
        }
    }

    fn explain(&self, error: &Error, access: &Access) -> Failure {
        let reply = error.reply().unwrap_or_default().to_lowercase();
        let is_proven = self.has_connected.load(Ordering::Relaxed);
        let hint = match self.source {
            _ if is_proven && error.reply().is_none() => "",
            Source::Folder(_) if error.is_login() => {
                "; copy the folder `proxy` from the profile again"
            }
            Source::Folder(_) => "",
            Source::Named { .. } => login::hint(error, access),
        };
        let text = format!("{}{hint}.", error.cause.to_string().trim_end_matches('.'));
        if reply.contains("cluster support disabled") {
            Failure::Refused("it is a single server, and the proxy needs a cluster. Connect your applications to it directly.".to_owned())
        } else if reply.contains("unknown subcommand") {
            Failure::Refused("it runs Redis or Valkey, and the proxy needs Larder.".to_owned())
        } else if error.has_code("NOPERM") {
            Failure::Refused(format!("{text} The proxy's user needs the rule +client|proxy."))
        } else if error.is_login()
            || error.has_code("DENIED")
            || is_tls_refusal(&error.cause)
            || !hint.is_empty()
        {
            Failure::Refused(text)
        } else {
            Failure::Passing(text)
        }
    }
}

fn is_tls_refusal(cause: &Cause) -> bool {
    matches!(cause, Cause::Io(error) if error.to_string().contains("certificate"))
}
