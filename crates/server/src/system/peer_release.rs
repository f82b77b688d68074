//! Asks another server on its client port whether it is outside the window of rolling upgrades. Only a positive sign counts: a
//! server that is silent, refuses the questions or is not Larder is not too old.

use std::io::Read;
use std::time::Duration;

use larder_base::release::Release;
use larder_cluster::NodeId;
use larder_cluster::layout::Address;
use larder_forward::buffer::Buffer;
use larder_forward::trunk::{Decoder, Frame};
use larder_net::TlsConfig;
use larder_protocol::response::Value;
use larder_remote::Connection;

use super::dialing;
use crate::config::Config;

/// The longest wait for one step. Callers wait no longer for the whole answer.
pub const PATIENCE: Duration = Duration::from_secs(1);
const REPLY_BYTES_MAX: usize = 64 << 10;
/// The first release whose trunks send [`Frame::OffersSequence`].
const SEQUENCE_SINCE: Release = Release::new(0, 5);

/// Asks a server with the login and the encryption of replication. `member` is the ID that a node of this cluster must have, since
/// its address may belong to another server by now.
pub fn is_too_old(
    config: &Config,
    tls: Option<&TlsConfig>,
    address: &Address,
    member: Option<NodeId>,
) -> bool {
    let ask = || {
        let connection = dialing::open(address, config.bind_source_addr.as_deref(), PATIENCE);
        let mut connection =
            connection.ok()?.encrypt(tls.filter(|_| config.tls_replication)).ok()?;
        let user = config.primaryuser.as_deref().unwrap_or("default");
        log_in(&mut connection, user, config.primaryauth.reveal());
        if let Some(id) = member {
            if call(&mut connection, &["CLUSTER", "MYID"])?.as_bytes()? != id.as_bytes() {
                return None;
            }
            // The user of the nodes often may not run INFO, but it may open a trunk.
            let trunk = ["CLIENT", "FORWARDING", user, "STREAMS"];
            if SEQUENCE_SINCE == Release::OLDEST_PEER && call(&mut connection, &trunk).is_some() {
                return offers_sequence(&mut connection).map(|is_offered| !is_offered);
            }
        }
        reported(&mut connection).map(Release::is_too_old)
    };
    ask().unwrap_or(false)
}

/// Logs in if there is a password. A server without one refuses AUTH, and answers the questions all the same.
pub fn log_in(connection: &mut Connection, user: &str, password: &str) {
    if !password.is_empty() {
        call(connection, &["AUTH", user, password]);
    }
}

/// The release in a server's INFO.
pub fn reported(connection: &mut Connection) -> Option<Release> {
    let info = call(connection, &["INFO", "server"])?;
    let text = String::from_utf8_lossy(info.as_bytes()?);
    text.lines().find_map(|line| Release::parse(line.strip_prefix("larder_version:")?))
}

/// Frames are answered in order, so a pong without an offer before it proves that no offer will come.
fn offers_sequence(trunk: &mut Connection) -> Option<bool> {
    let mut frames = Buffer::default();
    Frame::AnswersPings.encode(0, &mut frames);
    Frame::Ping.encode(0, &mut frames);
    trunk.write(frames.bytes()).ok()?;
    let mut decoder = Decoder::default();
    // The node may send a few pings of its own first.
    for byte in std::io::BufReader::new(trunk).bytes().take(64) {
        match decoder.next(&mut &[byte.ok()?][..]).ok()? {
            Some((_, Frame::OffersSequence)) => return Some(true),
            Some((_, Frame::Pong)) => return Some(false),
            Some(_) | None => {}
        }
    }
    None
}

/// The reply to a command, unless it is an error. After a timeout the connection is closed, because a late reply would be taken
/// for that of the next command.
fn call(connection: &mut Connection, words: &[&str]) -> Option<Value> {
    connection.send(words).ok()?;
    let reply = connection.receive_within(PATIENCE, REPLY_BYTES_MAX).ok().flatten();
    if reply.is_none() {
        connection.stream().shutdown();
    }
    reply.filter(|reply| !reply.is_error())
}
