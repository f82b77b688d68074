//! Keeps a node with `tls-cluster` from starting beside members that still run without it. The two groups could not hear each other,
//! so one would elect a primary while the other still acknowledges writes.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use larder_cluster::bus::{self, Decoded, HEADER_BYTES, Introduction, flags};
use larder_cluster::nodes_conf::NodesConf;
use larder_net::{Stream, TlsConfig};

use crate::config::Config;
use crate::system::clock::Instant;

/// A member that is silent delays the start by this time.
const TIMEOUT: Duration = Duration::from_millis(500);
const ASKED_MAX: usize = 4;
/// Members may be shutting down at this moment. The wait also keeps a supervisor below its limit of restarts.
const PATIENCE: Duration = Duration::from_secs(3);

/// Asks a few members of nodes.conf, the primaries first.
pub fn require_none(config: &Config, tls: &TlsConfig) -> Result<(), String> {
    // The bus reports an unusable file.
    let text = std::fs::read_to_string(&config.cluster_config_file).unwrap_or_default();
    let Ok(Some(mut conf)) = NodesConf::parse(&text) else { return Ok(()) };
    conf.nodes.retain(|node| node.flags & (flags::MYSELF | flags::FAIL) == 0);
    conf.nodes.sort_by_key(|node| node.slots.is_empty());
    let members = conf.nodes.iter().take(ASKED_MAX);
    let members =
        members.filter_map(|node| Some(SocketAddr::new(node.host.parse().ok()?, node.bus_port)));
    let begun = Instant::now();
    while let Some(member) = find_plain(members.clone(), tls) {
        if begun.elapsed() > PATIENCE {
            return Err(format!(
                "This node has tls-cluster yes, but the node at {member} runs without it. Switching node by node loses writes. \
                 Start this node with its former options, then change all files, and run 'larder cluster shutdown'"
            ));
        }
        std::thread::sleep(TIMEOUT);
    }
    Ok(())
}

/// TLS is tried first, because plain text would leave a warning in the log of a healthy member.
fn find_plain(members: impl Iterator<Item = SocketAddr>, tls: &TlsConfig) -> Option<SocketAddr> {
    for member in members {
        let Ok(stream) = Stream::connect(&member.ip().to_string(), member.port(), None, TIMEOUT)
        else {
            continue;
        };
        if stream.connect_tls(tls, TIMEOUT).is_ok() {
            return None;
        }
        if answers_plain_text(member).unwrap_or(false) {
            return Some(member);
        }
    }
    None
}

fn answers_plain_text(member: SocketAddr) -> io::Result<bool> {
    let (mut stream, mut frame) =
        (TcpStream::connect_timeout(&member, TIMEOUT)?, [0; HEADER_BYTES]);
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(&Introduction::Hello.encode())?;
    stream.read_exact(&mut frame)?;
    Ok(matches!(bus::decode(&frame), Ok(Decoded::Introduction(_))))
}
