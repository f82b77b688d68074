//! The syntax of `cluster-seeds`. It must never resolve a name.

use std::net::Ipv6Addr;

/// Most seeds in the option. A name may stand for many more addresses.
const SEEDS_MAX: usize = 256;
/// A node's bus port is so far above its client port unless `cluster-port` is set.
const BUS_PORT_OFFSET: u16 = 10_000;

/// One word of the option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seed<'a> {
    /// A name or an IP address, without brackets.
    pub host: &'a str,
    /// The bus port; `None` if it is the same as this node's.
    pub bus_port: Option<u16>,
}

impl<'a> Seed<'a> {
    /// Reads `host`, `host:port` or `host:port@bus-port`. An IPv6 address needs brackets if a port follows.
    pub fn parse(word: &'a str) -> Option<Seed<'a>> {
        let is_ipv6 = |host: &&str| host.parse::<Ipv6Addr>().is_ok();
        let host_of = |text: &'a str| match text.strip_prefix('[') {
            Some(inner) => inner.strip_suffix(']').filter(is_ipv6),
            None => Some(text).filter(|text| is_name(text)),
        };
        if let Some(host) = Some(word).filter(is_ipv6).or_else(|| host_of(word)) {
            return Some(Seed { host, bus_port: None });
        }
        let port = |text: &str| text.parse::<u16>().ok().filter(|port| *port != 0);
        let (host, ports) = word.rsplit_once(':')?;
        let bus_port = match ports.split_once('@') {
            Some((client, bus)) => port(client).and(port(bus))?,
            None => port(ports)?.checked_add(BUS_PORT_OFFSET)?,
        };
        Some(Seed { host: host_of(host)?, bus_port: Some(bus_port) })
    }
}

/// A number alone is a port without its host, which a resolver would take for an IP address.
fn is_name(text: &str) -> bool {
    text.len() < 256
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
        && !text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Checks the words of the option. Commas separate seeds as spaces do.
pub(super) fn parse_list(words: &[&str]) -> Result<Vec<String>, String> {
    let seeds = words.iter().flat_map(|word| word.split(',')).filter(|word| !word.is_empty());
    let seeds: Vec<String> = seeds.map(str::to_owned).collect();
    if seeds.len() > SEEDS_MAX {
        return Err(format!("at most {SEEDS_MAX} seeds are allowed; one name can stand for many"));
    }
    match seeds.iter().position(|word| Seed::parse(word).is_none()) {
        Some(at) => Err(format!("seed {} is not host, host:port or host:port@bus-port", at + 1)),
        None => Ok(seeds),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, RawConfig};

    #[test]
    fn a_seed_names_a_host_and_perhaps_its_ports() {
        for (word, host, bus_port) in [
            ("larder.cache.svc", "larder.cache.svc", None),
            ("10.0.0.1:7000", "10.0.0.1", Some(17_000)),
            ("node_1:60000@7100", "node_1", Some(7100)),
            ("fd00::7000", "fd00::7000", None),
            ("[::1]", "::1", None),
            ("[::1]:7000", "::1", Some(17_000)),
        ] {
            assert_eq!(Seed::parse(word), Some(Seed { host, bus_port }), "{word}");
        }
        for word in ["", "7000", ":7000", "a:", "a:0", "a:60000", "a:1@", "a@1", "[a]:1", "x://a:1"]
        {
            assert_eq!(Seed::parse(word), None, "{word}");
        }
    }

    #[test]
    fn seeds_need_a_secret() {
        let parse = |text: &str| RawConfig::from_text("test", text.as_bytes()).unwrap().parse();
        let error = parse("cluster-seeds a b").unwrap_err().to_string();
        assert!(error.contains("needs a cluster-secret"), "{error}");
        let config = parse("cluster-seeds a,b c:1\ncluster-secret s").unwrap();
        assert_eq!(config.cluster_seeds, ["a", "b", "c:1"]);
        assert!(config.set(&[(b"cluster-secret", b"")]).is_err());
        assert!(config.set(&[(b"cluster-secret", b""), (b"cluster-seeds", b"")]).is_ok());
        assert!(Config::default().set(&[(b"cluster-seeds", b"a")]).is_err());
    }
}
