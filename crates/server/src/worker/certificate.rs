//! The user that a client is by its certificate (`tls-auth-clients-user`). The certificate itself was judged in the handshake.

use larder_net::CertificateField;

use crate::client::connection::Client;
use crate::config::TlsUser;
use crate::server::Server;
use crate::server::users::log::Entry;
use crate::system::clock::now;
use crate::system::log::verbose;

/// Logs a client in whose handshake is over, if its certificate names a user who may. Others begin as anybody does.
#[cold]
pub fn log_in_by_certificate(server: &Server, client: &mut Client) {
    client.connection.shows_certificate = false;
    let field = match server.node.config().tls_auth_clients_user {
        TlsUser::Off => return,
        TlsUser::CommonName => CertificateField::CommonName,
        TlsUser::Uri => CertificateField::Uri,
    };
    let Some(names) = client.connection.stream.certificate_names(field) else { return };
    match server.users.first_enabled(&names) {
        Some(user) => {
            client.session.login.authenticated = true;
            client.session.log_in(user);
        }
        None => {
            let entry = Entry {
                reason: "tls-cert",
                context: "toplevel",
                object: Vec::new(),
                username: names.first().cloned().unwrap_or_default().into_bytes(),
                at: now(),
                client: client.view().describe(now()),
            };
            server.users.log.add(entry, server.node.config().acllog_max_len);
            let peer = client.connection.stream.peer();
            verbose(&format!("The certificate of the client at {peer} names no user: {names:?}"));
        }
    }
}
