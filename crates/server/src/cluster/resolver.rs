//! Finds the addresses of seeds, and of bus peers that announce a host name. A lookup can block for seconds, so it runs in a thread of its own.
//! Nothing is cached: a restarted peer often has a new address under the same name.

use std::collections::{HashMap, HashSet, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use larder_cluster::membership::{Event, LinkId};
use larder_net::{Mailbox, Waker};

use crate::system::clock::Instant;
use crate::system::log::warning;
use crate::system::threads;

/// Most lookups that run at once. Further ones wait for their turn.
const LOOKUPS_MAX: usize = 16;
/// Time between two warnings about failed lookups, which are repeated all the time.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// An outbound link that is being opened, with the addresses that are still to be tried.
pub struct Attempt {
    /// The link.
    pub link: LinkId,
    /// The name or IP address that is dialled.
    pub host: String,
    addresses: VecDeque<SocketAddr>,
    /// Whether every address that was tried refused the connection; `None` before the first failure.
    refused: Option<bool>,
}

impl Attempt {
    fn new(link: LinkId, host: String, addresses: &[IpAddr], port: u16) -> Attempt {
        let addresses = addresses.iter().map(|ip| SocketAddr::new(*ip, port)).collect();
        Attempt { link, host, addresses, refused: None }
    }

    /// The next address to try.
    pub fn next_address(&mut self) -> Option<SocketAddr> {
        self.addresses.pop_front()
    }

    /// Records why the last address failed.
    pub fn note_failure(&mut self, error: &io::Error) {
        let is_refusal = error.kind() == io::ErrorKind::ConnectionRefused;
        self.refused = Some(is_refusal && self.refused != Some(false));
    }

    /// The event for the core when no address is left. A refusal speeds up failover, so it counts only if all addresses refused.
    pub fn failure(&self) -> Event {
        match self.refused {
            Some(true) => Event::Refused(self.link),
            Some(false) | None => Event::Closed(self.link),
        }
    }
}

/// A host name and the result of looking it up.
type Lookup = (String, io::Result<Vec<IpAddr>>);

/// The links that wait for a lookup. The bus thread owns it.
pub struct Resolver {
    waiting: HashMap<LinkId, (String, u16)>,
    /// The names of seeds that wait for a lookup.
    seeds: HashSet<String>,
    running: HashSet<String>,
    finished: Arc<Mailbox<Lookup>>,
    warned: Option<Instant>,
}

impl Resolver {
    /// `waker` wakes the bus thread when a lookup has finished.
    pub fn new(waker: Waker) -> Resolver {
        let finished = Arc::new(Mailbox::new(waker));
        let (seeds, running) = Default::default();
        Resolver { waiting: HashMap::new(), seeds, running, finished, warned: None }
    }

    /// Returns the attempt at once if `host` is an IP address. For a name, [`Resolver::take_resolved`] returns it later.
    pub fn resolve(&mut self, link: LinkId, host: String, port: u16) -> Option<Attempt> {
        if let Ok(ip) = host.parse() {
            return Some(Attempt::new(link, host, &[ip], port));
        }
        self.waiting.insert(link, (host, port));
        self.start_lookups();
        None
    }

    /// Looks up the name of a seed. [`Resolver::take_resolved`] reports its addresses.
    pub fn resolve_seed(&mut self, name: String) {
        self.seeds.insert(name);
        self.start_lookups();
    }

    /// Forgets a link that was closed while it waited.
    pub fn cancel(&mut self, link: LinkId) {
        self.waiting.remove(&link);
    }

    /// The attempts whose lookups have finished. A failed lookup gives an attempt without addresses. The addresses of seeds
    /// are added to `events`.
    pub fn take_resolved(&mut self, events: &mut Vec<Event>) -> Vec<Attempt> {
        let (mut lookups, mut attempts) = (Vec::new(), Vec::new());
        self.finished.drain(&mut lookups);
        for (name, result) in lookups {
            self.running.remove(&name);
            let addresses = result.unwrap_or_else(|error| {
                self.warn(&name, &error);
                Vec::new()
            });
            if self.seeds.remove(&name) {
                events.push(Event::Resolved(name.clone(), addresses.clone()));
            }
            let links = self.waiting.extract_if(|_, (host, _)| *host == name);
            attempts.extend(
                links.map(|(link, (host, port))| Attempt::new(link, host, &addresses, port)),
            );
            self.start_lookups();
        }
        attempts
    }

    fn start_lookups(&mut self) {
        for host in self.waiting.values().map(|(host, _)| host).chain(&self.seeds) {
            if self.running.len() >= LOOKUPS_MAX || !self.running.insert(host.clone()) {
                continue;
            }
            let (name, finished) = (host.clone(), Arc::clone(&self.finished));
            let started = threads::spawn("resolver", move || {
                let found = (name.as_str(), 0).to_socket_addrs();
                let result = found.map(|found| found.map(|address| address.ip()).collect());
                finished.push((name, result));
                finished.wake();
            });
            if let Err(error) = started {
                self.finished.push((host.clone(), Err(error)));
            }
        }
    }

    fn warn(&mut self, name: &str, error: &io::Error) {
        if self.warned.is_none_or(|at| at.elapsed() > WARN_EVERY) {
            self.warned = Some(Instant::now());
            let (what, option) = match self.seeds.contains(name) {
                true => ("a seed", "cluster-seeds"),
                false => ("the address of a cluster node", "cluster-announce-ip on that node"),
            };
            warning(&format!(
                "Cannot resolve {name}, {what}: {error}. Check {option}. Further failures are not logged for a minute."
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_counts_as_refusing_only_if_all_its_addresses_refuse() {
        use io::ErrorKind::{ConnectionRefused, HostUnreachable};
        for (failures, is_refusal) in [
            (&[][..], false),
            (&[ConnectionRefused, ConnectionRefused], true),
            (&[HostUnreachable, ConnectionRefused], false),
            (&[ConnectionRefused, HostUnreachable], false),
        ] {
            let mut attempt = Attempt::new(LinkId::Outbound(1), String::new(), &[], 0);
            for kind in failures {
                attempt.note_failure(&(*kind).into());
            }
            assert_eq!(matches!(attempt.failure(), Event::Refused(_)), is_refusal, "{failures:?}");
        }
    }
}
