//! The gate for the limits of a user, and for the connections in the reserve beyond `maxclients`.
//!
//! A session that has its place and no rate to keep is *cleared* (`Login::cleared`), and does not come here again until its
//! user or the limits change. So users without limits pay nothing for them.
//!
//! Applications, operators and other nodes often share the user `default`. The limits are meant for the applications, so they
//! go by what a connection does as well as by its user.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_acl::{DEFAULT, User};
use larder_commands::rules::Replay;
use larder_commands::{CommandError, Flags, Group};

use super::gates::flags_of;
use super::outcome::Stop;
use crate::client::flow::Wait;
use crate::client::reserve::Proof;
use crate::client::session::{Session, Standing, Via};
use crate::client::usage::Meter;
use crate::config::user_limits::escape;
use crate::node::Node;
use crate::request::Request;
use crate::server::Server;
use crate::system::clock::uptime_nanos;

/// So many requests at the start of a connection are free of charge, unless they use data. The handshake of
/// another node fits into them.
const HANDSHAKE_REQUESTS: u64 = 4;

/// What a request is for, as far as limits care.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// AUTH, HELLO, RESET or QUIT.
    Login,
    /// A privileged user administers the server, or opens a link.
    Administration,
    /// An application uses values, channels or scripts.
    Work,
    /// Keys of any type are listed, inspected, copied or deleted. Tools do that as well as applications.
    Keyspace,
    /// Anything else, such as PING, INFO or an unknown command.
    Other,
}

fn purpose_of(server: &Server, session: &Session, request: Option<&Request<'_>>) -> Purpose {
    let Some(request) = request else { return Purpose::Other };
    let (command, flags) = (request.entry.command, flags_of(request.entry, request.args));
    let uses_keys =
        !request.keys.is_empty() || flags.has(Flags::READONLY) || flags.has(Flags::WRITE);
    let is_general = matches!(command.group, Group::Generic | Group::Server | Group::Cluster);
    if flags.has(Flags::NO_AUTH) {
        Purpose::Login
    } else if (flags.has(Flags::ADMIN) || command.rules.replay == Replay::Functions)
        && is_privileged(server, session)
    {
        Purpose::Administration
    } else if !is_general
        && (!request.keys.is_empty() || flags.has(Flags::PUBSUB) || request.entry.runs_scripts)
    {
        Purpose::Work
    } else if uses_keys {
        Purpose::Keyspace
    } else {
        Purpose::Other
    }
}

fn is_privileged(server: &Server, session: &Session) -> bool {
    session.login.authenticated
        && session.login.user.as_ref().is_some_and(|user| server.users.is_privileged(user))
}

/// Admits a request of a session that is not cleared, and charges its user. `request` is `None` if it names no command.
///
/// # Errors
/// The request has to wait for its user's rate, or there is no place for the connection, which is then closed.
#[inline(never)]
pub(super) fn claim(
    server: &Server,
    session: &mut Session,
    request: Option<&Request<'_>>,
) -> Result<(), Stop> {
    // The entry node has charged the client whose requests a link carries.
    if session.via == Via::Link {
        session.login.guest = None;
        session.set_standing(Standing::Exempt);
    }
    let moves_keys = request.is_some_and(|it| it.entry.command.flags.has(Flags::ASKING));
    if session.modes.operator.is_some() || (moves_keys && is_privileged(server, session)) {
        session.set_standing(Standing::Exempt);
    }
    let purpose = purpose_of(server, session, request);
    check_reserve(server, session, purpose)?;
    if !session.login.authenticated {
        return Ok(());
    }
    if let (Standing::Unknown, Some(user)) = (&session.login.standing, &session.login.user) {
        // A new connection is the default user only until it logs in as another.
        if purpose == Purpose::Login {
            return Ok(());
        }
        let meter = Meter::new(server.users.usage_of(user.name()), session.totals.commands);
        session.set_standing(Standing::Metered(meter));
    }
    let is_settled = charge(server, session, purpose)?;
    session.login.cleared = (is_settled && session.login.guest.is_none()).then_some(session.port);
    Ok(())
}

/// Applies the user's limits. Returns whether they leave all further requests of the session alone.
fn charge(server: &Server, session: &mut Session, purpose: Purpose) -> Result<bool, Stop> {
    let (Standing::Metered(meter), Some(user)) = (&mut session.login.standing, &session.login.user)
    else {
        return Ok(true);
    };
    let has_place = session.is_lane || meter.take_place();
    if !has_place
        && purpose != Purpose::Login
        && (purpose == Purpose::Work || !server.users.may_be_node(user, &server.node.config()))
    {
        let error = no_place(meter, user);
        session.close();
        return Err(error.into());
    }
    let is_free = match purpose {
        Purpose::Administration => true,
        Purpose::Login | Purpose::Other => session.totals.commands < HANDSHAKE_REQUESTS,
        Purpose::Work | Purpose::Keyspace => false,
    };
    if is_free || !meter.has_rate() {
        meter.waive();
    } else if !meter.charge(uptime_nanos()) {
        return Err(Stop::Wait(Wait::Rate));
    }
    Ok(has_place && !meter.has_rate())
}

/// Counts a connection that `max-connections` refuses. The error begins like that of `maxclients`, which client libraries know.
fn no_place(meter: &Meter, user: &User) -> CommandError {
    meter.usage().rejected_connections.fetch_add(1, Ordering::Relaxed);
    CommandError::new(format!(
        "ERR max number of clients reached for user '{}' (max-connections={}). Close a connection, or raise the limit",
        escape(user.name()),
        meter.usage().limits().max_connections
    ))
}

/// Decides whether a connection in the reserve may stay.
fn check_reserve(
    server: &Server,
    session: &mut Session,
    purpose: Purpose,
) -> Result<(), CommandError> {
    let login = &mut session.login;
    let Some(guest) = &mut login.guest else { return Ok(()) };
    if purpose == Purpose::Login {
        return Ok(());
    }
    let user = login.user.as_deref().filter(|_| login.authenticated);
    if user.is_some() && server.has_room_for_client() {
        login.guest = None;
        return Ok(());
    }
    if let Some(user) = user.filter(|user| server.users.proves_privilege(user)) {
        let administers =
            purpose == Purpose::Administration || matches!(login.standing, Standing::Exempt);
        guest.prove(if administers { Proof::Command } else { Proof::Login });
        // With `requirepass` alone, every application has the administrator's password.
        if purpose != Purpose::Work || user.name() != DEFAULT || guest.proof() == Proof::Command {
            return Ok(());
        }
    }
    let refusal = guest.refusal;
    Err(turn_away(&server.node, session, refusal))
}

fn turn_away(node: &Node, session: &mut Session, refusal: &'static str) -> CommandError {
    node.connected.rejected.fetch_add(1, Ordering::Relaxed);
    session.close();
    CommandError::text(refusal)
}

/// Logs a session in as a user whose password it has given.
///
/// # Errors
/// There is no place for the connection. It is closed, so that the requests behind the login do not run as its former user.
pub fn log_in(server: &Server, session: &mut Session, user: Arc<User>) -> Result<(), CommandError> {
    if let Some(guest) = &mut session.login.guest {
        if server.has_room_for_client() {
            session.login.guest = None;
        } else if server.users.proves_privilege(&user) {
            guest.prove(Proof::Login);
        } else {
            let refusal = guest.refusal;
            return Err(turn_away(&server.node, session, refusal));
        }
    }
    let is_known =
        session.username() == user.name() && !matches!(session.login.standing, Standing::Unknown);
    let mut meter = None;
    if !is_known && session.via != Via::Link {
        let usage = server.users.usage_of(user.name());
        let meter = meter.insert(Meter::new(usage, session.totals.commands));
        if !meter.take_place() && !server.users.may_be_node(&user, &server.node.config()) {
            session.close();
            return Err(no_place(meter, &user));
        }
    }
    session.login.authenticated = true;
    session.log_in(user);
    if let Some(meter) = meter {
        session.set_standing(Standing::Metered(meter));
    }
    Ok(())
}
