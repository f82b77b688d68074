//! The address and the ports of each node.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use larder_net::Listener;
use larder_server::config::Config;

use super::extra_ports::{EXTRA_PORTS, ExtraPort};

/// The distance from a client port to its bus port, unless `cluster-port` is set.
const BUS_OFFSET: u16 = 10_000;

/// The ports of a node; 0 stands for none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    pub plain: u16,
    pub tls: u16,
    pub bus: u16,
}

impl Ports {
    /// The port by which the node and its folder are named.
    pub fn name(self) -> u16 {
        if self.plain == 0 { self.tls } else { self.plain }
    }
}

/// Where the nodes listen.
pub struct Network {
    /// The address at which the nodes reach each other.
    pub host: IpAddr,
    /// Whether the cluster bus is encrypted.
    pub tls_cluster: bool,
    /// The addresses of `bind` that this machine has.
    bind: Vec<String>,
    /// Each option that sets a port, with its value for the first node.
    first: [(&'static str, u16); 15],
    extra: Vec<Extra>,
}

/// One kind of further port.
struct Extra {
    kind: &'static ExtraPort,
    /// The value for the first node; 0 turns it off.
    first: u16,
    /// The port of each node that has one, by the node's index.
    open: BTreeMap<u16, u16>,
}

impl Network {
    /// `plain` and `tls` are the client ports of the first node.
    pub fn new(config: &Config, plain: u16, tls: u16) -> Result<Network, String> {
        if plain == 0 && tls == 0 {
            return Err("port 0 needs tls-port or --tls: the nodes need a TCP port".to_owned());
        }
        if config.tls_cluster && tls == 0 {
            return Err("tls-cluster yes needs tls-port or --tls".to_owned());
        }
        if !config.tls_cluster && plain == 0 {
            return Err("tls-cluster no needs both --port and --tls-port".to_owned());
        }
        let mut usable = Vec::new();
        for entry in &config.bind {
            let name = entry.strip_prefix('-').unwrap_or(entry);
            match local_address(name) {
                Ok(address) => usable.push((name.to_owned(), address)),
                Err(error) if name != entry || larder_net::lacks_protocol(&error) => {}
                Err(error) => return Err(format!("bind: can't listen on {name}: {error}")),
            }
        }
        let (bind, addresses): (Vec<String>, Vec<IpAddr>) = usable.into_iter().unzip();
        // Protected mode lets replicas in only through loopback.
        let host = addresses.iter().find(|address| address.is_loopback()).or(addresses.first());
        let host = *host.ok_or("bind names no address of this machine")?;
        let first = [
            ("port", plain),
            ("tls-port", tls),
            ("cluster-port", config.cluster_port),
            ("cluster-announce-port", config.cluster_announce_port),
            ("cluster-announce-tls-port", config.cluster_announce_tls_port),
            ("cluster-announce-bus-port", config.cluster_announce_bus_port),
            ("cluster-announce-client-port", config.cluster_announce_client_port),
            ("cluster-announce-client-tls-port", config.cluster_announce_client_tls_port),
            ("replica-announce-port", config.replica_announce_port),
            ("forward-announce-port", config.forward_announce_port),
            ("forward-announce-tls-port", config.forward_announce_tls_port),
            ("reader-announce-port", config.reader_announce_port),
            ("reader-announce-tls-port", config.reader_announce_tls_port),
            ("sentinel-announce-port", config.sentinel_announce_port),
            ("sentinel-announce-tls-port", config.sentinel_announce_tls_port),
        ];
        let extra = |kind: &'static ExtraPort| Extra {
            kind,
            first: (kind.value)(config),
            open: BTreeMap::new(),
        };
        let extra = EXTRA_PORTS.iter().map(extra).collect();
        Ok(Network { host, tls_cluster: config.tls_cluster, bind, first, extra })
    }

    pub fn is_localhost(&self) -> bool {
        self.host == Ipv4Addr::LOCALHOST || self.host == Ipv6Addr::LOCALHOST
    }

    /// A node takes the source address of a connection for the address of its peer. A connection to 127.0.0.2 comes from
    /// 127.0.0.1, where no node may listen, unless these options say otherwise.
    pub fn defaults(&self, config: &Config) -> Vec<(&'static str, String)> {
        if self.is_localhost() && config.bind_source_addr.is_none() {
            return Vec::new();
        }
        ["bind-source-addr", "cluster-announce-ip"].map(|name| (name, self.host.to_string())).into()
    }

    /// The options that set the ports of the node with this index.
    pub fn port_options(&self, index: u16) -> Result<Vec<(&'static str, String)>, String> {
        let option = |(name, first)| Ok((name, count_up(name, first, index)?.to_string()));
        self.first.into_iter().map(option).collect()
    }

    /// The ports of the node with this index.
    pub fn ports(&self, index: u16) -> Result<Ports, String> {
        let [plain, tls, bus, ..] = self.first.map(|(name, first)| count_up(name, first, index));
        let (plain, tls) = (plain?, tls?);
        let (name, client) = if self.tls_cluster { ("tls-port", tls) } else { ("port", plain) };
        let bus = match bus? {
            0 => client.checked_add(BUS_OFFSET).ok_or_else(|| {
                format!("A node would need a {name} above 55535: choose a lower --{name}")
            })?,
            bus => bus,
        };
        Ok(Ports { plain, tls, bus })
    }

    /// Checks that so many nodes can listen on their ports.
    pub fn check_free(&self, count: u16) -> Result<(), String> {
        let mut taken = BTreeMap::new();
        for index in 0..count {
            self.port_options(index)?;
            let Ports { plain, tls, bus } = self.ports(index)?;
            let named = [(plain, "port"), (tls, "tls-port"), (bus, "cluster-port")];
            for (port, name) in named.into_iter().filter(|(port, _)| *port != 0) {
                if let Some(other) = taken.insert(port, name) {
                    return Err(format!(
                        "--{other} and --{name} overlap at {port}: each of them needs {count} ports in a row"
                    ));
                }
                for host in &self.bind {
                    Listener::check_free(host, port).map_err(|error| {
                        format!("Port {port} cannot be had ({error}); choose others with --{name}")
                    })?;
                }
            }
        }
        Ok(())
    }

    /// Gives so many nodes those of their further ports that are free. Returns a notice for each kind that some node lacks.
    pub fn claim_extra_ports(&mut self, count: u16) -> Result<Vec<String>, String> {
        let mut used = BTreeSet::new();
        for index in 0..count {
            let Ports { plain, tls, bus } = self.ports(index)?;
            used.extend([plain, tls, bus]);
        }
        let is_free = |port| self.bind.iter().all(|host| Listener::check_free(host, port).is_ok());
        let mut notices = Vec::new();
        for Extra { kind, first, open } in self.extra.iter_mut().filter(|extra| extra.first != 0) {
            let mut taken = Vec::new();
            for (index, port) in (0..count).zip(*first..=u16::MAX) {
                if used.insert(port) && is_free(port) {
                    open.insert(index, port);
                } else {
                    taken.push(port.to_string());
                }
            }
            if !taken.is_empty() {
                let (option, ports) = (kind.option, taken.join(", "));
                notices.push(match taken.len() {
                    1 => format!("Port {ports} is taken, so one node runs without {option}; choose others with --{option}"),
                    count => format!("Ports {ports} are taken, so {count} nodes run without {option}; choose others with --{option}"),
                });
            }
        }
        Ok(notices)
    }

    /// The options that set the further ports of the node with this index.
    pub fn extra_port_options(&self, index: u16) -> impl Iterator<Item = (&'static str, String)> {
        let port = move |extra: &Extra| extra.open.get(&index).unwrap_or(&0).to_string();
        self.extra.iter().map(move |extra| (extra.kind.option, port(extra)))
    }

    /// The forwarding port of the node with this index, of the same kind as the port that names the node.
    pub fn forwarding_port(&self, index: u16) -> Option<u16> {
        let is_plain = self.ports(0).is_ok_and(|ports| ports.plain != 0);
        let option = if is_plain { "forward-port" } else { "forward-tls-port" };
        self.extra.iter().find(|extra| extra.kind.option == option)?.open.get(&index).copied()
    }

    /// A line for each kind of further port that is open on the node `first` or a later one.
    pub fn announce_extra_ports(&self, first: u16) -> String {
        let line = |extra: &Extra| {
            let address = SocketAddr::new(self.host, *extra.open.range(first..).next()?.1);
            Some(format!("  {}\n", (extra.kind.announce)(address)))
        };
        self.extra.iter().filter_map(line).collect()
    }
}

fn count_up(name: &str, first: u16, index: u16) -> Result<u16, String> {
    let port = if first == 0 { Some(0) } else { first.checked_add(index) };
    port.ok_or_else(|| format!("A node would need a {name} above 65535: choose a lower --{name}"))
}

/// The address at which a listener on an entry of `bind` is reached from this machine.
fn local_address(name: &str) -> io::Result<IpAddr> {
    let listener = Listener::tcp(name, 0, 1)?;
    Ok(match SocketAddr::try_from(rustix::net::getsockname(&listener)?)?.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        address => address,
    })
}
