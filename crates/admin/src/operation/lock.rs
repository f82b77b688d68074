//! Keeps two commands from changing a cluster at once. A command names its connection to every node, and then looks for other
//! such names. The mark needs nothing but CLIENT SETNAME, and it vanishes with the process. It must never wait for long.
//!
//! Any client can choose such a name, so a mark counts only if its user could run one of these commands.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use larder_cluster::layout::{Address, TOOL_NAME_PREFIX};
use larder_remote::{Connection, Error};

use super::failure::Failure;
use crate::pool::Pool;
use crate::replies;

/// Time for a rival that starts at the same moment to give way, and for the nodes to notice that one was killed.
const PATIENCE: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_millis(150);
/// Ends the name of `apply --watch`, which never waits for a person while it holds the lock.
pub(super) const WATCH_SUFFIX: &str = ":watch";

/// Every command that takes the lock needs the right to one of these requests at least.
const OF_OPERATORS: [&[&str]; 6] = [
    &["CONFIG", "SET", "option", "value"],
    &["ACL", "SETUSER", "user"],
    &["CLUSTER", "FAILOVER"],
    &["CLUSTER", "SETSLOT", "0", "STABLE"],
    &["SYNC"],
    &["PSYNC", "?", "-1"],
];

/// A connection name that no other command has.
pub(super) fn new_name() -> String {
    format!("{TOOL_NAME_PREFIX}{:016x}", RandomState::new().hash_one(std::process::id()))
}

/// Marks the nodes, unless another command has. Of two that start together, the one with the smaller name wins.
/// A watch takes over from another watch that has sent nothing to any node for `timeout`, because the connections from a dead
/// machine can last a quarter of an hour.
pub(super) fn acquire(
    pool: &mut Pool,
    nodes: &[Address],
    name: &str,
    timeout: Duration,
) -> Result<(), Failure> {
    let begun = Instant::now();
    loop {
        pool.set_name(Some(name));
        let mut rivals = Vec::new();
        for found in pool.each(nodes, |node| rivals_on(node, name)) {
            match found {
                Ok(found) => rivals.extend(found),
                Err(error) if error.reply().is_some() && !error.has_code("BUSY") => {
                    return Err(error.into());
                }
                // The survey reports a node that has just gone. One that a script holds up can only be replaced.
                Err(_) => {}
            }
        }
        let is_dead = |it: &Rival| it.name.ends_with(WATCH_SUFFIX) && it.idle > timeout;
        if name.ends_with(WATCH_SUFFIX) && rivals.iter().all(is_dead) {
            for rival in &rivals {
                pool.call(&rival.node, &["CLIENT", "KILL", "ID", &rival.id])?;
            }
        }
        let Some(Rival { name: first, origin, .. }) = rivals.into_iter().min() else {
            return Ok(());
        };
        let gives_up = begun.elapsed() > PATIENCE;
        if gives_up || first.as_str() < name {
            pool.set_name(None);
        }
        if gives_up {
            let problem = format!("Another `larder cluster` command is running: {origin}.");
            return Err(
                Failure::new(problem).advise("Wait until it ends, and run this command again.")
            );
        }
        std::thread::sleep(RETRY);
    }
}

/// The connection of another command.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rival {
    name: String,
    /// Where it comes from, for the operator.
    origin: String,
    node: Address,
    id: String,
    idle: Duration,
}

/// The connections of other commands to one node.
fn rivals_on(node: &mut Connection, own: &str) -> Result<Vec<Rival>, Error> {
    let list = node.text(&["CLIENT", "LIST", "TYPE", "normal"])?;
    let (mut rivals, mut is_operator) = (Vec::new(), BTreeMap::new());
    for line in list.lines() {
        let field = |name| line.split(' ').find_map(|it| it.strip_prefix(name)).unwrap_or_default();
        let (name, user) = (field("name="), field("user="));
        if name.starts_with(TOOL_NAME_PREFIX)
            && name != own
            && *is_operator.entry(user).or_insert_with(|| may_operate(node, user))
        {
            let origin = format!(
                "it connected to {} from {} {} s ago, as user {}",
                node.address(),
                field("addr="),
                field("age="),
                user.escape_debug()
            );
            let (node, id) = (node.address().clone(), field("id=").to_owned());
            let idle = Duration::from_secs(field("idle=").parse().unwrap_or(0));
            rivals.push(Rival { name: name.to_owned(), origin, node, id, idle });
        }
    }
    Ok(rivals)
}

/// Whether a user could be running a command. Only the node's own "no" excludes it: two commands at once do more harm than a
/// refusal.
fn may_operate(node: &mut Connection, user: &str) -> bool {
    let mut answers = OF_OPERATORS
        .iter()
        .filter_map(|request| node.call(&[&["ACL", "DRYRUN", user], *request].concat()).ok())
        .peekable();
    answers.peek().is_none() || answers.any(|answer| replies::text(&answer) == "OK")
}
