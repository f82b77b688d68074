//! The listening sockets of a running server: opened at the start, and opened anew when CONFIG SET changes `bind` or
//! `port`. It must never know who connects.

use std::io;
use std::path::Path;

use larder_net::{Listener, TlsConfig};
use parking_lot::{Mutex, MutexGuard};

use crate::config::Config;
use crate::system::log::warning;

/// How clients reach a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    /// `port`.
    Tcp,
    /// `tls-port`.
    Tls,
    /// `unixsocket`.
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
        if let Some(path) = &config.unixsocket {
            let group = match config.unixsocketgroup.as_str() {
                "" => None,
                name => Some(group(name).ok_or_else(|| format!("There is no group '{name}'"))?),
            };
            let (path_of, mode) = (Path::new(path), config.unixsocketperm);
            let listener = Listener::unix(path_of, mode, group, config.tcp_backlog)
                .map_err(|error| format!("Could not listen on the unix socket {path}: {error}"))?;
            add(&mut inner, format!("the unix socket {path}"), listener, ListenerKind::Unix);
        }
        if inner.0.is_empty() {
            return Err("Nothing to listen on: set port, tls-port, bind or unixsocket".to_owned());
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
            let wanted = (config.port != 0 || config.tls_port != 0) && !config.bind.is_empty();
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
    pub fn find(&self, number: u64) -> Option<&Listener> {
        self.0.0.iter().find(|bound| bound.number == number).map(|bound| &bound.listener)
    }
}

fn add(
    inner: &mut (Vec<BoundListener>, u64),
    place: String,
    listener: Listener,
    kind: ListenerKind,
) {
    let (listeners, next) = inner;
    listeners.push(BoundListener { number: *next, place, watched: false, listener, kind });
    *next += 1;
}

fn open_tcp(
    inner: &mut (Vec<BoundListener>, u64),
    config: &Config,
    tls: Option<&TlsConfig>,
) -> Result<(), String> {
    if config.port != 0 {
        open_port(inner, config, config.port, None)?;
    }
    match tls.filter(|_| config.tls_port != 0) {
        Some(tls) => open_port(inner, config, config.tls_port, Some(tls)),
        None => Ok(()),
    }
}

/// Listens on a port of every address of `bind`.
fn open_port(
    inner: &mut (Vec<BoundListener>, u64),
    config: &Config,
    port: u16,
    tls: Option<&TlsConfig>,
) -> Result<(), String> {
    let (kind, suffix) =
        if tls.is_some() { (ListenerKind::Tls, " (TLS)") } else { (ListenerKind::Tcp, "") };
    for host in &config.bind {
        let (optional, host) = match host.strip_prefix('-') {
            Some(host) => (true, host),
            None => (false, host.as_str()),
        };
        match Listener::tcp(host, port, config.tcp_backlog) {
            Ok(mut listener) => {
                if let Some(tls) = tls {
                    listener.set_tls(tls.clone());
                }
                add(inner, format!("{host} port {port}{suffix}"), listener, kind);
            }
            // An address that this machine lacks may be missing; a taken port may not.
            Err(error) if optional && error.kind() != io::ErrorKind::AddrInUse => {}
            // Packaged files name `::1` also where the kernel has no IPv6.
            Err(error) if larder_net::lacks_protocol(&error) => {
                warning(&format!("WARNING: Does not listen on {host} port {port}: {error}"));
            }
            Err(error) => return Err(format!("Could not listen on {host} port {port}: {error}")),
        }
    }
    Ok(())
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
