//! The user of an HTTP request: the login, and what the user's permissions allow to see.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_acl::User;
use larder_commands::Args;
use larder_diagnostics::masks;
use larder_diagnostics::timeline::Sight;
use larder_http::metrics::Sample;
use larder_http::{Login, Proof, Viewer};
use larder_net::CertificateField;
use larder_net::tls::certificate_names;
use larder_protocol::response::Value;
use larder_store::DbIndex;

use super::{reading, samples};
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
    proof: Proof,
    peer: SocketAddr,
}

/// Finds the user as the client ports do: by password, otherwise by certificate, otherwise the default user if that is open.
pub fn log_in(server: &Arc<Server>, login: &Login<'_>) -> Option<UserView> {
    let view = |user, proof| UserView { server: Arc::clone(server), user, proof, peer: login.peer };
    server.held_settings().check_login().ok()?;
    if let Some(credentials) = login.credentials {
        let Some(user) = server.users.log_in(&credentials.user, &credentials.password) else {
            note_wrong_password(server, &credentials.user, login);
            return None;
        };
        server.users.note_login(
            &user,
            &credentials.password,
            Some(login.peer.ip().to_canonical()),
            now(),
        );
        let proof = if user.needs_no_password() { Proof::Nothing } else { Proof::Password };
        return Some(view(user, proof));
    }
    if let Some(user) = user_of_certificate(server, login) {
        return Some(view(user, Proof::Certificate));
    }
    let default = server.users.default_user();
    users::is_open(&default).then(|| view(default, Proof::Nothing))
}

fn user_of_certificate(server: &Server, login: &Login<'_>) -> Option<Arc<User>> {
    let field = match server.node.config().tls_auth_clients_user {
        TlsUser::Off => return None,
        TlsUser::CommonName => CertificateField::CommonName,
        TlsUser::Uri => CertificateField::Uri,
    };
    server.users.first_enabled(&certificate_names(login.certificate?, field))
}

fn note_wrong_password(server: &Server, username: &[u8], login: &Login<'_>) {
    server.users.note_failed_login(username, &larder_net::PeerAddr::Tcp(login.peer), now());
    let entry = log::Entry {
        reason: "auth",
        context: "toplevel",
        object: b"HTTP".to_vec(),
        username: username.to_vec(),
        at: now(),
        client: format!("addr={}", login.peer),
    };
    server.users.log.add(entry, server.node.config().acllog_max_len);
    server.users.log.refused_http_logins.fetch_add(1, Ordering::Relaxed);
}

impl UserView {
    fn is_own_mask(&self, name: &[u8]) -> bool {
        masks::parts(name).is_some() && self.server.users.sees_masks(&self.user)
    }
}

impl Viewer for UserView {
    fn proof(&self) -> Proof {
        self.proof
    }

    fn name(&self) -> &[u8] {
        self.user.name()
    }

    fn sight(&self) -> Sight {
        let users = &self.server.users;
        Sight {
            users: users.may_list_users(&self.user),
            clients: users.may_list_clients(&self.user),
        }
    }

    /// A command that `rename-command` has taken away is not offered here either.
    fn may_run(&self, command: &[&str]) -> bool {
        let words: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
        let args = Args::new(&words);
        self.server.node.engine.registry.find(args.at(0)).is_some_and(|entry| {
            let request = Request::resolve(&self.server.node.engine.keyspace, entry, args, None);
            rights::judge(&self.user, &request, DbIndex(0)).is_ok()
        })
    }

    fn samples(&self) -> Vec<Sample> {
        samples::all(&self.server, &|command| self.may_run(command))
    }

    fn read(&self, command: &[&str]) -> Option<Value> {
        let words: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
        self.may_run(command)
            .then(|| reading::run(&self.server, &self.user, self.peer, Args::new(&words)))?
    }

    fn may_see_key(&self, db: u8, name: &[u8]) -> bool {
        users::may_see_key(&self.user, Some(DbIndex(db)), name) || self.is_own_mask(name)
    }

    fn may_count_all_keys(&self) -> bool {
        users::may_see_all_keys(&self.user, None) || self.server.users.sees_masks(&self.user)
    }

    fn may_read_key(&self, db: u8, name: &[u8]) -> bool {
        users::may_read_key(&self.user, Some(DbIndex(db)), name)
    }

    /// Any argument can contain the name of a key: a script, a pattern, a value. So a user who may not read all keys sees only
    /// the command and its permitted keys. The log does not tell the database.
    fn visible_words(&self, words: &[&[u8]]) -> Vec<bool> {
        if users::may_see_all_keys(&self.user, None) {
            return vec![true; words.len()];
        }
        let args = Args::new(words);
        let mut visible: Vec<bool> = (0..words.len()).map(|at| at == 0).collect();
        let entry = self.server.node.engine.registry.find(args.at(0));
        let Some(entry) = entry.filter(|entry| entry.command.fits(args.len())) else {
            return visible;
        };
        let request = Request::resolve(&self.server.node.engine.keyspace, entry, args, None);
        for (at, (word, is_visible)) in words.iter().zip(&mut visible).enumerate().skip(1) {
            let is_key = request.keys.iter().any(|key| key.name == *word);
            *is_visible = (at == 1 && entry.command.subcommand(args).is_some())
                || (is_key
                    && (users::may_see_key(&self.user, None, word) || self.is_own_mask(word)));
        }
        visible
    }
}
