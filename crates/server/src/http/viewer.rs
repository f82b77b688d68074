//! The user of an HTTP request: the login, and what the user's permissions allow to see.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_acl::User;
use larder_commands::Args;
use larder_http::metrics::Sample;
use larder_http::{Login, Viewer};
use larder_net::CertificateField;
use larder_net::tls::certificate_names;
use larder_store::DbIndex;

use super::samples;
use crate::config::TlsUser;
use crate::dispatch::rights;
use crate::request::Request;
use crate::server::Server;
use crate::server::users::{self, log};
use crate::system::clock::now;

/// A user for the duration of one request.
pub struct UserView {
    server: Arc<Server>,
    user: Arc<User>,
    is_unproven: bool,
}

/// Finds the user as the client ports do: by password, otherwise by certificate, otherwise the default user if that is open.
pub fn log_in(server: &Arc<Server>, login: &Login<'_>) -> Option<UserView> {
    let view = |user, is_unproven| UserView { server: Arc::clone(server), user, is_unproven };
    if let Some(credentials) = login.credentials {
        let Some(user) = server.users.log_in(&credentials.user, &credentials.password) else {
            note_wrong_password(server, &credentials.user, login);
            return None;
        };
        let is_unproven = user.needs_no_password();
        return Some(view(user, is_unproven));
    }
    if let Some(user) = user_of_certificate(server, login) {
        return Some(view(user, false));
    }
    let default = server.users.default_user();
    users::is_open(&default).then(|| view(default, true))
}

fn user_of_certificate(server: &Server, login: &Login<'_>) -> Option<Arc<User>> {
    let field = match server.config().tls_auth_clients_user {
        TlsUser::Off => return None,
        TlsUser::CommonName => CertificateField::CommonName,
        TlsUser::Uri => CertificateField::Uri,
    };
    server.users.first_enabled(&certificate_names(login.certificate?, field))
}

fn note_wrong_password(server: &Server, username: &[u8], login: &Login<'_>) {
    let entry = log::Entry {
        reason: "auth",
        context: "toplevel",
        object: b"HTTP".to_vec(),
        username: username.to_vec(),
        at: now(),
        client: format!("addr={}", login.peer),
    };
    server.users.log.add(entry, server.config().acllog_max_len);
    server.users.log.refused_http_logins.fetch_add(1, Ordering::Relaxed);
}

impl Viewer for UserView {
    fn is_unproven(&self) -> bool {
        self.is_unproven
    }

    /// A command that `rename-command` has taken away is not offered here either.
    fn may_run(&self, command: &[&str]) -> bool {
        let words: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
        let args = Args::new(&words);
        self.server.registry.find(args.at(0)).is_some_and(|entry| {
            let request = Request::resolve(&self.server.keyspace, entry, args, None);
            rights::judge(&self.user, &request, DbIndex(0)).is_ok()
        })
    }

    fn samples(&self) -> Vec<Sample> {
        samples::all(&self.server, &|command| self.may_run(command))
    }
}
