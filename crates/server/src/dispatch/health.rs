//! Whether the server accepts writes. The answer comes from the gates themselves, so that `larder cluster status` knows of every
//! reason for a refusal, also of one that is added later.

use std::net::{Ipv4Addr, SocketAddr};

use larder_base::time::Millis;
use larder_commands::{Args, CommandError};
use larder_engine::request::Request;
use larder_net::PeerAddr;

use super::admission::{Attempt, Gate};
use super::outcome::Stop;
use crate::client::codec;
use crate::client::flow::Wait;
use crate::client::session::{Remote, Session};
use crate::client::view::ClientView;
use crate::server::Server;

/// Failovers and slot moves pause writes for less than this, and need no operator.
const LONG_PAUSE_MS: i64 = 10_000;

/// The error code that a SET by an unlimited user would get, or `PAUSED` or `DISKHANG` if it would wait.
pub fn write_refusal(server: &Server, now: Millis) -> Option<String> {
    if server.durability.aof.hangs_ms().is_some() {
        return Some("DISKHANG".to_owned());
    }
    let engine = &server.node.engine;
    let words: [&[u8]; 3] = [b"SET", b"", b""];
    let request = Request::resolve(
        &engine.keyspace,
        engine.registry.find_recorded(b"set")?,
        Args::new(&words),
        None,
    );
    let address = PeerAddr::Tcp(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    let session = Session::new(0, Remote { address, is_tls: false }, true, now);
    let client = ClientView { session: &session, connection: None };
    // The cluster's gate depends on the key, and CLUSTER INFO has its state. Only an attempt to evict closes that for memory.
    let mut gates = Gate::ALL.into_iter().filter(|gate| *gate != Gate::Cluster);
    gates.find_map(|gate| {
        match gate.check(server, client, &request, now, Attempt::First).err()? {
            Stop::Rejected(rejection) => {
                Some(code_of(&codec::error_of(rejection, &session.remote)))
            }
            Stop::Wait(Wait::Pause) => {
                let is_long =
                    server.pause.lock().is_some_and(|(until, _)| until.since(now) > LONG_PAUSE_MS);
                is_long.then(|| "PAUSED".to_owned())
            }
            Stop::Wait(_) => None,
        }
    })
}

fn code_of(error: &CommandError) -> String {
    error
        .as_bytes()
        .iter()
        .take_while(|byte| **byte != b' ')
        .map(|byte| char::from(*byte))
        .collect()
}
