//! Recognises the connection of a running `larder cluster` command by its name.

use larder_cluster::layout::TOOL_NAME_PREFIX;
use larder_commands::Args;
use larder_engine::Engine;

use crate::client::session::Session;
use crate::dispatch::rights;
use crate::request::Request;
use crate::server::Server;

/// Call this when a session's name or user has changed. Any client may choose the name, so the user must also be one who
/// could undo a step of balancing by hand.
pub fn review(server: &Server, session: &mut Session) {
    let is_operator = session.name.starts_with(TOOL_NAME_PREFIX.as_bytes())
        && may_fail_over(&server.node.engine, session);
    session.modes.operator = is_operator.then(|| server.cluster.operators.token());
}

fn may_fail_over(engine: &Engine, session: &Session) -> bool {
    let words: [&[u8]; 2] = [b"CLUSTER", b"FAILOVER"];
    let Some(entry) = engine.registry.find_recorded(b"cluster") else { return false };
    let request = Request::resolve(&engine.keyspace, entry, Args::new(&words), None);
    let user = session.login.user.as_ref();
    user.is_none_or(|user| rights::judge(user, &request, session.db).is_ok())
}
