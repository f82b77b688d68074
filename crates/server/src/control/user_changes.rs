//! Changed users take effect: on every connection of every worker, before anything else runs.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_acl::{User, Users};
use larder_commands::Args;
use larder_engine::Engine;
use larder_forward::trunk::lanes::Signal;
use larder_protocol::reply::Reply;
use larder_store::DbIndex;

use crate::client::connection::Client;
use crate::client::session::Session;
use crate::config::Config;
use crate::dispatch::listings;
use crate::dispatch::runner::Call;
use crate::node::Node;
use crate::node::client_slots::Others;
use crate::node::handed_over::HandedOver;
use crate::node::worker_messages::WorkerMessage;
use crate::pubsub::{Address, Space};
use crate::request::Request;
use crate::server::{Server, leaving};
use crate::tracking::Mode;

/// Lets these users hold from now on. Connections of a user who is no more are closed, and those that listen to what
/// their user may not hear any more; a command that waits for keys which its user may not use any more ends with an error. Only in the exclusive section.
pub fn enact(call: &mut Call<'_, '_, '_>, users: impl Into<Arc<Users>>) {
    let (server, users) = (call.runner.server, users.into());
    enact_for(server, call.others.as_deref_mut(), &users, |_| false);
    if !refresh(server, &users, call.session) {
        // It reads the reply first.
        call.session.close();
    }
    call.session.login.authenticated |= crate::server::users::is_open(users.default_user());
}

/// The same for the connections in `others`. Those whose login `is_outdated` are closed as well.
pub fn enact_for(
    server: &Server,
    others: Option<&mut Others<'_>>,
    users: &Arc<Users>,
    is_outdated: impl Fn(&Session) -> bool,
) {
    server.users.set(Arc::clone(users));
    let open = crate::server::users::is_open(users.default_user());
    server.protected.store(!open, Ordering::Release);
    if let Some(others) = others {
        for (worker, state) in others.iter_mut().enumerate() {
            for (at, client_slot) in state.clients.iter_mut().enumerate() {
                let token = u64::from(client_slot.generation()) << 32 | at as u64;
                let Some(client) =
                    client_slot.client.as_mut().filter(|client| !client.session.is_gone())
                else {
                    continue;
                };
                if !is_outdated(&client.session) && refresh(server, users, &mut client.session) {
                    client.session.login.authenticated |= open;
                    review_lanes(&server.node, worker, client);
                } else {
                    leaving::dismiss(server, Address { worker, token }, client);
                }
            }
        }
    }
    for replica in server.replication.replicas.all() {
        let user = replica.client.session.login.user.as_ref();
        if user.is_some_and(|user| users.find(user.name()).is_none()) {
            replica.close();
        }
    }
    for connection in server.node.connected.handed_over.all() {
        if !may_stay(&server.node.engine, users, &connection) {
            connection.close();
        }
    }
}

/// A proxy must not go on splitting the writes of a user who has lost some keys, or a refused write would run in part.
fn review_lanes(node: &Node, worker: usize, Client { connection, session }: &mut Client) {
    if !session.may_split_writes() && std::mem::take(&mut connection.forwarding.may_split_writes) {
        connection.proxied().into_iter().for_each(|home| home.signal(Signal::Revoke, &[]));
        node.workers.get(worker).into_iter().for_each(|it| it.mailbox.wake());
    }
}

/// Whether the user of a region link or a slot import could still open it. Such a connection writes without further checks.
fn may_stay(engine: &Engine, users: &Users, connection: &HandedOver) -> bool {
    let (session, args) = (&connection.client.session, Args::new(connection.request));
    let found = users.find(session.username()).zip(engine.registry.find(args.at(0)));
    found.is_some_and(|(user, entry)| {
        let request = Request::resolve(&engine.keyspace, entry, args, None);
        crate::dispatch::rights::judge(user, &request, session.db).is_ok()
    })
}

/// Gives the default user the password of the configuration, since CONFIG SET changed that.
pub fn set_default_password(call: &mut Call<'_, '_, '_>, config: &Config) {
    let users = Users::clone(&call.runner.server.users.all());
    enact(
        call,
        crate::server::users::with_default_password(
            users,
            call.runner.server.users.catalog,
            config,
        ),
    );
}

/// Gives a connection its user as it is now; false if it has to go.
fn refresh(server: &Server, users: &Users, session: &mut Session) -> bool {
    let Some(old) = &session.login.user else { return true };
    let Some(user) = users.find(old.name()) else { return false };
    if Arc::ptr_eq(old, user) {
        return true;
    }
    session.log_in(Arc::clone(user));
    if user.is_unlimited() {
        return true;
    }
    end_wait(&server.node, session, user);
    may_go_on_listening(server, session)
}

/// Whether the session's user could begin all that the session receives unasked: messages, invalidations and MONITOR.
pub fn may_go_on_listening(server: &Server, session: &Session) -> bool {
    let Some(user) = session.login.user.as_ref().filter(|_| session.login.is_limited) else {
        return true;
    };
    let may_run = |command| server.users.may_run_any(user, &[command]);
    let spaces = [
        (Space::Channel, "subscribe"),
        (Space::Pattern, "psubscribe"),
        (Space::Shard, "ssubscribe"),
    ];
    let may_subscribe =
        spaces.into_iter().zip(&session.subscriptions).all(|((space, command), names)| {
            names.is_empty()
                || may_run(command)
                    && names.iter().all(|name| user.allows_channel(name, space == Space::Pattern))
        });
    let may_track = session.tracker.as_ref().is_none_or(|tracker| {
        may_run("client|tracking")
            && (tracker.mode != Mode::Broadcast
                || listings::may_broadcast(server, session, tracker.prefixes.all()))
    });
    // The channels of the Sentinel port may be open to everybody.
    (may_subscribe || session.login.is_optional)
        && may_track
        && (!session.modes.monitor || may_run("monitor"))
}

/// Ends the wait of a command that the user may not run any more.
fn end_wait(node: &Node, session: &Session, user: &User) {
    let Some(waiter) = &session.waiting else { return };
    let slices: Vec<&[u8]> = waiter.args.iter().map(Vec::as_slice).collect();
    let request = Request::resolve(&node.engine.keyspace, waiter.entry, Args::new(&slices), None);
    let db: DbIndex = waiter.db;
    let Err(refusal) = crate::dispatch::rights::judge(user, &request, db) else { return };
    if !waiter.end() {
        return;
    }
    let fault = refusal.fault(user);
    node.engine.blocked.remove(waiter);
    let mut out = Vec::new();
    Reply::new(&mut out, session.version).error_bytes(fault.as_bytes());
    let Address { worker, token } = waiter.address;
    node.post(worker, WorkerMessage::Served(token, out.into(), None));
}
