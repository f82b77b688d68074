//! Runs the commands with which the status page reads this node. No worker takes part, so the page also works while a
//! script, a pause or `maxclients` keeps clients out.
//!
//! A node has no credentials of its own for the page. It asks the other nodes over their client ports, as the viewer.

use std::net::SocketAddr;
use std::sync::Arc;

use larder_acl::User;
use larder_commands::Args;
use larder_net::PeerAddr;
use larder_protocol::response::{self, Value};

use crate::client::session::{Remote, Session};
use crate::control::table;
use crate::dispatch::routing;
use crate::dispatch::runner::Call;
use crate::dispatch::runner::Scratch;
use crate::request::Request;
use crate::server::Server;
use crate::server::held_settings::needs_settings;
use crate::system::clock::{Instant, now};

/// The reply of a control command that only reads; `None` if it fails. The caller has checked the user's permission.
pub fn run(server: &Server, user: &Arc<User>, peer: SocketAddr, args: Args<'_>) -> Option<Value> {
    let entry = server.node.engine.registry.find(args.at(0))?;
    let control = table::controls().of(entry)?;
    assert!(!(control.exclusive)(args), "the status page runs nothing in the exclusive section");
    if needs_settings(control.command.row(args)) && !server.held_settings().access().serves() {
        return None;
    }
    let request = Request::resolve(&server.node.engine.keyspace, entry, args, None);
    routing::check_listing(server, &request, now()).ok()?;
    if (control.reads_metrics)(args) {
        let asked = Instant::now();
        while !server.try_collect(asked) {}
    }
    let remote = Remote { address: PeerAddr::Tcp(peer), is_tls: false };
    let mut session = Session::new(0, remote, true, now());
    session.log_in(Arc::clone(user));
    let mut scratch = Scratch::new(1);
    let mut runner = scratch.runner(server, 0, table::controls(), None);
    (control.run)(&mut Call::new(&mut runner, &mut session, 0, None), args).ok()?;
    Some(response::parse(&session.out).ok()??.0)
}
