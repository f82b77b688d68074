//! What the comparisons of users and of options share: how they read the target, and their result. It must never change a node.

use larder_config::user_limits::{self, LimitsByUser};
use larder_remote::{Connection, Error};

use crate::backup::settings::Map;
use crate::operation::{Change, Failure, Session};

/// The changes that the target needs, and what the operator should know about those that it does not get.
#[derive(Default)]
pub struct Choice {
    pub changes: Vec<Change>,
    pub warnings: Vec<String>,
}

impl Choice {
    pub fn add(&mut self, more: Choice) {
        self.changes.extend(more.changes);
        self.warnings.extend(more.warnings);
    }
}

/// The answers of all nodes that answer.
pub fn on_each_node(
    session: &mut Session,
    ask: fn(&mut Connection) -> Result<Map, Error>,
) -> Result<Vec<Map>, Failure> {
    let nodes = session.survey().answering();
    let addresses: Vec<_> = nodes.iter().map(|node| node.address.clone()).collect();
    Ok(session.pool.each(&addresses, ask).into_iter().collect::<Result<_, _>>()?)
}

/// The limits of the users among a server's options.
pub fn limits_in(options: &Map) -> Result<LimitsByUser, Failure> {
    let text = options.get(user_limits::OPTION).map_or("", String::as_str);
    LimitsByUser::parse(text).map_err(Failure::new)
}
