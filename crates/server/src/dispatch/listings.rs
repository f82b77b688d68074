//! What `acl-filter-listings` hides from a user. ACL rules cover only the keys and channels that a request names.

use std::sync::Arc;

use larder_acl::User;
use larder_commands::{Flags, KeyFilter};

use crate::client::session::Session;
use crate::request::Request;
use crate::server::Server;
use crate::server::users::{may_read_key, may_see_all_keys};

/// The session's user, if its listings are filtered.
pub fn confined_user(server: &Server, session: &Session) -> Option<Arc<User>> {
    let is_confined = session.login.is_limited && server.node.config().acl_filter_listings;
    session.login.user.as_ref().filter(|_| is_confined).cloned()
}

/// The keys of the selected database that a listing may show; `None` stands for all.
pub fn key_filter(server: &Server, session: &Session) -> Option<KeyFilter> {
    let db = Some(session.db);
    let user = confined_user(server, session).filter(|user| !may_see_all_keys(user, db))?;
    Some(Box::new(move |key| may_read_key(&user, db, key)))
}

/// That filter, if the request can list keys.
#[inline]
pub fn filter_for(server: &Server, session: &Session, request: &Request<'_>) -> Option<KeyFilter> {
    let lists = request.entry.command.flags.has(Flags::WHOLE_KEYSPACE);
    if lists { key_filter(server, session) } else { None }
}

/// Whether the passwords among the options are hidden. They would let a user log in with more rights.
pub fn hides_passwords(server: &Server, session: &Session) -> bool {
    confined_user(server, session).is_some_and(|user| !server.users.may_handle_secret(&user))
}
