//! Opens a trunk to a node, in a thread that may block, and says why a node cannot be used.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use larder_admin::Address;
use larder_cluster::NodeId;
use larder_net::Stream;
use larder_proxy::{Failure, UNSENT_BYTES_MAX};
use larder_remote::{Access, Cause, Connection, Error};
use larder_server::system::log::warning;

use super::NODES_FILE;
use super::authorities::Authorities;
use super::state::StateFolder;
use crate::endpoint::Endpoint;
use crate::login::{self, Login};
use crate::password_file;
use crate::profile::{CA_FILE, read_optional};

/// It allows for one lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Where the first addresses and the login come from. Files are read for each dial, so a new password or CA needs no restart.
pub enum Source {
    Folder(PathBuf, StateFolder),
    Named {
        seeds: Vec<Address>,
        access: Access,
        login: Box<Login>,
        pass_file: Option<PathBuf>,
    },
    /// The login of the nodes that `larder up` runs.
    Launcher(Box<dyn Fn() -> Result<Access, String> + Send + Sync>),
}

/// A connection that a node has accepted as a trunk.
pub struct Opened {
    pub stream: Stream,
    pub node: NodeId,
    pub round_trip: Duration,
}

pub struct Dialer {
    source: Source,
    name: String,
    /// Some node has accepted the login and the choice of TLS.
    has_connected: AtomicBool,
    /// The last addresses of each name, for the time in which the resolver is down.
    resolved: Mutex<BTreeMap<Address, Vec<SocketAddr>>>,
}

impl Source {
    pub fn of(
        words: &[String],
        login: &Login,
        pass_file: Option<PathBuf>,
        state: &StateFolder,
    ) -> Result<Source, String> {
        if let [word] = words
            && Path::new(word).is_dir()
        {
            return match login.is_given() || pass_file.is_some() {
                true => {
                    Err(format!("{word} has the login and the CA, so leave out the login options."))
                }
                false => Ok(Source::Folder(word.into(), state.clone())),
            };
        }
        words.iter().filter(|word| word.contains('@')).for_each(|url| login::hide_argument(url));
        let endpoints = parse(words.iter().map(String::as_str))?;
        let first = endpoints.iter().find(|it| it.has_credentials()).or(endpoints.first());
        let is_url = words.iter().any(|word| word.contains("://"));
        let login = login.with_url(first.filter(|_| is_url).cloned());
        let login = Box::new(login.with_password(read_password(pass_file.as_deref())?));
        let seeds = endpoints.into_iter().map(|it| it.address).collect();
        Ok(Source::Named { seeds, access: login.access()?, login, pass_file })
    }

    pub fn seeds(&self) -> Result<Vec<Address>, String> {
        self.access()?;
        match self {
            Source::Folder(folder, _) => {
                Ok(read(folder)?.into_iter().map(|it| it.address).collect())
            }
            Source::Named { seeds, .. } => Ok(seeds.clone()),
            Source::Launcher(_) => Ok(Vec::new()),
        }
    }

    fn authorities(&self) -> Option<Authorities> {
        let Source::Folder(folder, state) = self else { return None };
        Some(Authorities::new(folder.join(CA_FILE), state))
    }

    fn access(&self) -> Result<Access, String> {
        let folder = match self {
            Source::Folder(folder, _) => folder,
            Source::Named { access, login, pass_file, .. } => {
                let password = read_password(pass_file.as_deref())?.or(access.password.clone());
                return Ok(Access { user: access.user.clone(), password, tls: login.read_tls()? });
            }
            Source::Launcher(access) => return access(),
        };
        let endpoints = read(folder)?;
        let first = endpoints
            .first()
            .ok_or_else(|| format!("{} names no node.", folder.join(NODES_FILE).display()))?;
        let tls = self.authorities().filter(|_| first.is_tls).map(|it| it.read()).transpose()?;
        let credentials = first.credentials(false);
        Ok(Access { user: credentials.user, password: credentials.password, tls })
    }
}

fn read_password(file: Option<&Path>) -> Result<Option<String>, String> {
    let read = |path| {
        let password = password_file::read(path)?.filter(|it| !it.is_empty());
        password.ok_or_else(|| format!("--pass-file: {} is missing or empty.", path.display()))
    };
    file.map(read).transpose()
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
    pub fn new(source: Source, name: String) -> Dialer {
        Dialer { source, name, has_connected: AtomicBool::new(false), resolved: Mutex::default() }
    }

    fn resolve(&self, address: &Address) -> io::Result<Vec<SocketAddr>> {
        let found = (address.host.as_str(), address.port).to_socket_addrs().map(Vec::from_iter);
        let mut resolved = self.resolved.lock().unwrap_or_else(PoisonError::into_inner);
        found
            .inspect(|found| drop(resolved.insert(address.clone(), found.clone())))
            .or_else(|error| resolved.get(address).cloned().ok_or(error))
    }

    fn learn_authorities(&self, connection: &mut Connection) {
        // A node that refuses the question has none to offer, or refuses the trunk too.
        if let Some(authorities) =
            self.source.authorities().filter(|_| connection.stream().is_tls())
            && let Ok(pem) = connection.text(&["CLIENT", "PROXY", &self.name, "AUTHORITIES"])
        {
            authorities.learn(pem.as_bytes()).unwrap_or_else(|reason| warning(&reason));
        }
    }

    pub fn dial(&self, address: &Address) -> Result<Opened, Failure> {
        let access = self.source.access().map_err(Failure::Refused)?;
        let unreachable = |error| Failure::Unreachable(format!("{}.", Cause::from(error)));
        let (addresses, began) = (self.resolve(address).map_err(unreachable)?, Instant::now());
        let stream =
            Stream::connect_to_any(addresses, None, CONNECT_TIMEOUT).map_err(unreachable)?;
        let (connection, connecting) =
            (Connection::over(stream, address, REPLY_TIMEOUT), began.elapsed());
        let explain = |error: Error| self.explain(&error, &access);
        let mut connection =
            Connection::begin(Ok(connection), address, &access).map_err(explain)?;
        self.learn_authorities(&mut connection);
        let asked = Instant::now();
        match connection.text(&["CLIENT", "PROXY", &self.name]) {
            Ok(reply) => {
                match reply.strip_prefix("OK ").and_then(|id| NodeId::parse(id.as_bytes())) {
                    Some(node) => {
                        self.has_connected.store(true, Ordering::Relaxed);
                        // The first includes the attempts at other addresses, and the second the node's work.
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
            Source::Folder(..) if error.is_login() => {
                "; copy the files of the profile's folder `proxy` over the old ones"
            }
            Source::Folder(..) | Source::Launcher(_) => "",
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
