//! The thread `settings-pull` of a replica outside a cluster, which carries the messages of the exchange to its primary. It does not
//! log in: the exchange proves the secret, and the replica's password may be the one that the settings have just replaced.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use larder_cluster::layout::Address;
use larder_remote::Connection;
use larder_settings::Peer;

use crate::server::Server;
use crate::server::held_settings::Input;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Starts the thread, which ends when the sender is dropped.
pub fn start(server: Arc<Server>) -> io::Result<SyncSender<Vec<u8>>> {
    let (sender, messages) = sync_channel::<Vec<u8>>(2);
    std::thread::Builder::new().name("settings-pull".to_owned()).spawn(move || {
        let mut connection = None;
        while let Ok(message) = messages.recv() {
            // A later message belongs to a new attempt, so the earlier one is of no use.
            let message = messages.try_iter().last().unwrap_or(message);
            if let Some(input) = ask(&server, &mut connection, &message) {
                server.held_settings().push(input);
            }
        }
    })?;
    Ok(sender)
}

/// Sends one message. A failure needs no report: the state machine tries again, and the replication link logs the cause.
fn ask(server: &Server, kept: &mut Option<Connection>, message: &[u8]) -> Option<Input> {
    let config = server.node.config();
    let address = config.replicaof.as_ref().map(|(host, port)| Address::new(host, *port))?;
    kept.take_if(|connection| *connection.address() != address || connection.is_stale());
    if kept.is_none() {
        let tls = server.node.certificates.current().filter(|_| config.tls_replication);
        *kept = Some(Connection::connect(&address, TIMEOUT).ok()?.encrypt(tls.as_ref()).ok()?);
    }
    let connection = kept.as_mut()?;
    match connection.call(&[b"SETTINGS", b"EXCHANGE", message]) {
        Ok(reply) => Some(Input::Message(Peer::Primary, reply.as_bytes()?.to_vec())),
        // A server without the command keeps the connection open, unlike one that has too many clients.
        Err(error) if error.has_code("ERR") || error.has_code("NOAUTH") => {
            let is_open =
                connection.call(&["PING"]).map_or_else(|it| it.reply().is_some(), |_| true);
            is_open.then_some(Input::PrimaryUnsupported)
        }
        Err(_) => None,
    }
}
