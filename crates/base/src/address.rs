//! The address of a node's client port, as people write it. It must never resolve a name.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

/// A host name or IP address, and a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    /// An IPv6 address has no brackets here.
    pub host: String,
    /// The client port.
    pub port: u16,
}

/// Text that is not an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadAddress(String);

impl fmt::Display for BadAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "'{}' is not an address; write HOST:PORT, such as 10.0.0.1:6379", self.0)
    }
}

impl std::error::Error for BadAddress {}

impl Address {
    /// The address of this host and port.
    #[must_use]
    pub fn new(host: impl Into<String>, port: u16) -> Address {
        Address { host: host.into(), port }
    }

    /// False for a node whose address the cluster has lost.
    #[must_use]
    pub fn is_known(&self) -> bool {
        !self.host.is_empty() && self.port != 0
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Address { host, port } = self;
        f.pad(&if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        })
    }
}

impl FromStr for Address {
    type Err = BadAddress;

    /// Reads `HOST:PORT` or `[IPV6]:PORT`. A port alone means this machine.
    fn from_str(text: &str) -> Result<Address, BadAddress> {
        let (host, port) = text.rsplit_once(':').unwrap_or(("", text));
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let is_host = !host.ends_with(':') && !host.contains(['/', ' ', '[', ']', '@']);
        match port.parse() {
            Ok(port) if port != 0 && is_host => {
                Ok(Address::new(if host.is_empty() { "127.0.0.1" } else { host }, port))
            }
            _ => Err(BadAddress(text.to_owned())),
        }
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Address {
        Address::new(address.ip().to_string(), address.port())
    }
}
