//! The listening sockets of a running server: opened at the start, and opened anew when CONFIG SET changes `bind` or
//! a port. It must never know who connects.

use std::io;
use std::path::Path;

use larder_net::{Listener, TlsConfig};
use parking_lot::{Mutex, MutexGuard};

use crate::client::connection::Service;
use crate::config::Config;
use crate::system::log::warning;

/// The options whose change makes CONFIG SET open the TCP sockets again.
pub const OPTIONS: &[&str] = &[
    "bind",
    "port",
    "tls-port",
    "forward-port",
    "forward-tls-port",
    "reader-port",
    "reader-tls-port",
    "sentinel-port",
    "sentinel-tls-port",
    "memcached-port",
    "memcached-tls-port",
];

/// The error of a server without any socket.
pub const NOTHING_TO_LISTEN_ON: &str =
    "Nothing to listen on: set port, tls-port, bind or unixsocket";

/// How clients reach a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    /// Plain TCP.
    Tcp,
    /// TCP with TLS.
    Tls,
    /// A unix socket.
    Unix,
}

impl ListenerKind {
    /// Whether it listens on the addresses of `bind`, and is opened again when they change.
    fn follows_bind(self) -> bool {
        match self {
            ListenerKind::Tcp | ListenerKind::Tls => true,
            ListenerKind::Unix => false,
        }
    }
}

/// One socket.
pub struct BoundListener {
    /// Its number, never used again.
    pub number: u64,
    /// Where it listens, for people.
    pub place: String,
    /// Whether the event loop knows it.
    pub watched: bool,
    /// The socket.
    pub listener: Listener,
    /// How clients reach it.
    pub kind: ListenerKind,
    /// What it offers them.
    pub service: Service,
}

/// All of them. Whoever drops a socket takes it out of the event loop by that alone: there is no second
/// descriptor of it.
#[derive(Default)]
pub struct BoundListeners {
    inner: Mutex<(Vec<BoundListener>, u64)>,
}

impl BoundListeners {
    /// Opens everything that the configuration asks for; `tls`: its certificates.
    ///
    /// # Errors
    /// A text that says what could not be opened.
    pub fn open(config: &Config, tls: Option<&TlsConfig>) -> Result<BoundListeners, String> {
        let listeners = BoundListeners::default();
        let mut inner = listeners.inner.lock();
        open_tcp(&mut inner, config, tls)?;
        let sockets = [
            (&config.unixsocket, Service::Resp),
            (&config.memcached_unixsocket, Service::Memcached),
        ];
        for (path, service) in sockets {
            let Some(path) = path else { continue };
            let group = match config.unixsocketgroup.as_str() {
                "" => None,
                name => Some(group(name).ok_or_else(|| format!("There is no group '{name}'"))?),
            };
            let (path_of, mode) = (Path::new(path), config.unixsocketperm);
            let listener = Listener::unix(path_of, mode, group, config.tcp_backlog)
                .map_err(|error| format!("Could not listen on the unix socket {path}: {error}"))?;
            add(
                &mut inner,
                format!("the unix socket {path}"),
                listener,
                (ListenerKind::Unix, service),
            );
        }
        if inner.0.is_empty() {
            return Err(NOTHING_TO_LISTEN_ON.to_owned());
        }
        drop(inner);
        warn_of_backlog(config);
        Ok(listeners)
    }

    /// Exchanges the TCP sockets for those that `config` asks for; if that fails, those of `old` are opened again.
    /// The caller is in the exclusive section, and tells the first worker to watch the new ones. `tls`: certificates for
    /// `config`, read before anything is closed.
    ///
    /// # Errors
    /// A text that says what could not be opened.
    pub fn reopen(
        &self,
        old: &Config,
        config: &Config,
        tls: Option<&TlsConfig>,
    ) -> Result<(), String> {
        let mut inner = self.inner.lock();
        let old_tls = inner.0.iter().find_map(|bound| bound.listener.tls().cloned());
        // The old ones first: an address and "all addresses" exclude each other.
        inner.0.retain(|bound| !bound.kind.follows_bind());
        let result = open_tcp(&mut inner, config, tls).and_then(|()| {
            let wanted = ports(config).next().is_some() && !config.bind.is_empty();
            let listens = !wanted || inner.0.iter().any(|bound| bound.kind.follows_bind());
            listens.then_some(()).ok_or_else(|| "None of the addresses can be had".to_owned())
        });
        if let Err(reason) = &result {
            warning(reason);
            inner.0.retain(|bound| !bound.kind.follows_bind());
            if let Err(reason) = open_tcp(&mut inner, old, old_tls.as_ref()) {
                warning(&format!("The former addresses are lost, too: {reason}"));
            }
        }
        result
    }

    /// Whether a TCP port is open whose requests are forwarded.
    pub fn has_forwarding(&self) -> bool {
        self.inner
            .lock()
            .0
            .iter()
            .any(|bound| bound.service.forwards() && bound.kind.follows_bind())
    }

    /// Closes the TCP ports of the chosen services.
    pub fn close_ports(&self, is_chosen: impl Fn(Service) -> bool) {
        self.inner
            .lock()
            .0
            .retain(|bound| !(is_chosen(bound.service) && bound.kind.follows_bind()));
    }

    /// Opens those of them that are closed. The caller tells the first worker to watch them.
    pub fn open_ports(
        &self,
        config: &Config,
        tls: Option<&TlsConfig>,
        is_chosen: impl Fn(Service) -> bool,
    ) {
        let mut inner = self.inner.lock();
        let open: Vec<Service> =
            inner.0.iter().filter(|it| it.kind.follows_bind()).map(|it| it.service).collect();
        for (port, service, is_tls) in ports(config) {
            if is_chosen(service)
                && !open.contains(&service)
                && (!is_tls || tls.is_some())
                && let Err(reason) =
                    open_port(&mut inner, config, (port, service), tls.filter(|_| is_tls))
            {
                warning(&reason);
            }
        }
    }

    /// Shows these certificates to those who connect from now on.
    pub fn set_tls(&self, tls: &TlsConfig) {
        let mut inner = self.inner.lock();
        for bound in inner.0.iter_mut().filter(|bound| bound.kind == ListenerKind::Tls) {
            bound.listener.set_tls(tls.clone());
        }
    }

    /// All sockets; to be held for as long as one turn accepts.
    pub fn all(&self) -> ListenersGuard<'_> {
        ListenersGuard(self.inner.lock())
    }

    /// Offers any service on a unix socket.
    #[cfg(test)]
    pub fn add_unix(&self, path: &Path, service: Service) {
        let (place, listener) = (path.display().to_string(), Listener::unix(path, 0, None, 1024));
        add(&mut self.inner.lock(), place, listener.unwrap(), (ListenerKind::Unix, service));
    }

    /// Closes everything, and removes the files of unix sockets.
    pub fn close(&self) {
        self.inner.lock().0.clear();
    }
}

/// The sockets, locked.
pub struct ListenersGuard<'d>(MutexGuard<'d, (Vec<BoundListener>, u64)>);

impl ListenersGuard<'_> {
    /// Each of them.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut BoundListener> {
        self.0.0.iter_mut()
    }

    /// The one of this number, if it is still open.
    pub fn find(&self, number: u64) -> Option<&BoundListener> {
        self.0.0.iter().find(|bound| bound.number == number)
    }
}

fn add(
    inner: &mut (Vec<BoundListener>, u64),
    place: String,
    listener: Listener,
    (kind, service): (ListenerKind, Service),
) {
    let (listeners, next) = inner;
    listeners.push(BoundListener { number: *next, place, watched: false, listener, kind, service });
    *next += 1;
}

/// The TCP ports that the configuration asks for, each with its service and whether it uses TLS.
fn ports(config: &Config) -> impl Iterator<Item = (u16, Service, bool)> {
    let all = [
        (config.port, Service::Resp, false),
        (config.tls_port, Service::Resp, true),
        (config.forward_port, Service::Forwarding, false),
        (config.forward_tls_port, Service::Forwarding, true),
        (config.reader_port, Service::Reader, false),
        (config.reader_tls_port, Service::Reader, true),
        (config.sentinel_port, Service::Sentinel, false),
        (config.sentinel_tls_port, Service::Sentinel, true),
        (config.memcached_port, Service::Memcached, false),
        (config.memcached_tls_port, Service::Memcached, true),
    ];
    all.into_iter().filter(|(port, ..)| *port != 0)
}

/// Whether some port, with or without TLS, sends requests on to the other nodes of a cluster.
pub fn has_port_that_forwards(config: &Config) -> bool {
    ports(config).any(|(_, service, _)| {
        matches!(service, Service::Forwarding | Service::Reader | Service::Memcached)
    })
}

/// Whether some port needs certificates.
pub fn has_tls_port(config: &Config) -> bool {
    ports(config).any(|(.., is_tls)| is_tls)
}

/// Whether the options ask for any socket for clients.
pub fn has_socket(config: &Config) -> bool {
    (ports(config).next().is_some() && !config.bind.is_empty())
        || config.unixsocket.is_some()
        || config.memcached_unixsocket.is_some()
}

/// Checks that the TCP ports fit together, and with the port of the cluster bus.
///
/// # Errors
/// A port is used twice, or needs cluster mode.
pub fn check_ports(config: &Config, bus: Option<u16>) -> Result<(), String> {
    if !config.cluster_enabled
        && ports(config)
            .any(|(_, service, _)| matches!(service, Service::Reader | Service::Sentinel))
    {
        return Err("reader-port, sentinel-port and their TLS forms need cluster-enabled yes. One shard is enough".to_owned());
    }
    let mut seen = std::collections::BTreeSet::new();
    let mut all = ports(config).map(|(port, ..)| port).chain([config.http_port]).chain(bus);
    match all.find(|port| !seen.insert(*port) && !config.bind.is_empty()) {
        Some(port) => Err(format!(
            "Could not listen on port {port} twice. Give each port option and the cluster bus its own number, or 0 to close a port"
        )),
        None => Ok(()),
    }
}

/// Names the first port of the configuration, or the port of the bus, on which another program listens.
pub fn find_taken_port(config: &Config, bus: Option<u16>) -> Option<String> {
    let all = ports(config).map(|(port, ..)| port).chain([config.http_port]).chain(bus);
    let hosts = || config.bind.iter().map(|host| host.strip_prefix('-').unwrap_or(host));
    let mut places =
        all.filter(|port| *port != 0).flat_map(|port| hosts().map(move |it| (it, port)));
    places.find_map(|(host, port)| {
        let error = Listener::check_free(host, port).err()?;
        let role = if bus == Some(port) { ", the cluster bus" } else { "" };
        (error.kind() == io::ErrorKind::AddrInUse).then(|| {
            format!(
                "Could not listen on {host} port {port}{role}: {error}. Another program has this port, such as Redis or a second \
                 Larder. Stop that program, or configure another port"
            )
        })
    })
}

fn open_tcp(
    inner: &mut (Vec<BoundListener>, u64),
    config: &Config,
    tls: Option<&TlsConfig>,
) -> Result<(), String> {
    let has = |wanted| ports(config).any(|(_, service, _)| service == wanted);
    check_ports(config, None)?;
    if has(Service::Sentinel) && !has(Service::Forwarding) {
        warning(
            "WARNING: Sentinel clients cannot use this node as their primary. Set forward-port.",
        );
    }
    for (port, service, is_tls) in ports(config) {
        if !is_tls || tls.is_some() {
            open_port(inner, config, (port, service), tls.filter(|_| is_tls))?;
        }
    }
    Ok(())
}

/// Listens on a port of every address of `bind`.
fn open_port(
    inner: &mut (Vec<BoundListener>, u64),
    config: &Config,
    (port, service): (u16, Service),
    tls: Option<&TlsConfig>,
) -> Result<(), String> {
    let (kind, suffix) =
        if tls.is_some() { (ListenerKind::Tls, " (TLS)") } else { (ListenerKind::Tcp, "") };
    for (place, mut listener) in bind_port(config, port)? {
        if let Some(tls) = tls {
            listener.set_tls(tls.clone());
        }
        add(inner, format!("{place}{suffix}"), listener, (kind, service));
    }
    Ok(())
}

/// Opens a socket for a port on every address of `bind`, each with its description for the log.
///
/// # Errors
/// The address that could not be opened, and why.
pub fn bind_port(config: &Config, port: u16) -> Result<Vec<(String, Listener)>, String> {
    let mut listeners = Vec::new();
    for host in &config.bind {
        let (optional, host) = match host.strip_prefix('-') {
            Some(host) => (true, host),
            None => (false, host.as_str()),
        };
        match Listener::tcp(host, port, config.tcp_backlog) {
            Ok(listener) => listeners.push((format!("{host} port {port}"), listener)),
            // An address that this machine lacks may be missing; a taken port may not.
            Err(error) if optional && error.kind() != io::ErrorKind::AddrInUse => {}
            // Packaged files name `::1` also where the kernel has no IPv6.
            Err(error) if larder_net::lacks_protocol(&error) => {
                warning(&format!("WARNING: Does not listen on {host} port {port}: {error}"));
            }
            Err(error) => return Err(format!("Could not listen on {host} port {port}: {error}")),
        }
    }
    Ok(listeners)
}

/// The kernel shortens longer queues without a word.
fn warn_of_backlog(config: &Config) {
    const PATH: &str = "/proc/sys/net/core/somaxconn";
    let most = std::fs::read_to_string(PATH).ok().and_then(|text| text.trim().parse::<i32>().ok());
    if let Some(most) = most.filter(|most| *most < config.tcp_backlog) {
        warning(&format!(
            "WARNING: The TCP backlog setting of {} cannot be enforced because {PATH} is set to the lower value of {most}.",
            config.tcp_backlog
        ));
    }
}
/// The number of a group, from its name in /etc/group or the number itself.
fn group(name: &str) -> Option<u32> {
    if let Ok(number) = name.parse() {
        return Some(number);
    }
    let text = std::fs::read_to_string("/etc/group").ok()?;
    group_in(&text, name)
}

/// A line is `name:password:number:members`.
fn group_in(text: &str, name: &str) -> Option<u32> {
    let mut lines = text.lines().map(|line| line.split(':').collect::<Vec<_>>());
    lines.find_map(|line| match line.as_slice() {
        [of, _, number, ..] if *of == name => number.parse().ok(),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_found_by_name_and_number() {
        let text = "root:x:0:\n# no group\nwheel:x:10:anna,otto\n";
        assert_eq!((group_in(text, "wheel"), group_in(text, "otto")), (Some(10), None));
        assert_eq!(group("4711"), Some(4711));
    }
}
