//! Keeps two commands from changing a cluster at once. A command names its connection to every node, and then looks for other
//! such names. The mark needs nothing but CLIENT SETNAME, and it vanishes with the process. It must never wait for long.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use larder_cluster::layout::{Address, TOOL_NAME_PREFIX};

use super::failure::Failure;
use crate::pool::Pool;

/// Time for a rival that starts at the same moment to give way, and for the nodes to notice that one was killed.
const PATIENCE: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_millis(150);

/// A connection name that no other command has.
pub(super) fn new_name() -> String {
    format!("{TOOL_NAME_PREFIX}{:016x}", RandomState::new().hash_one(std::process::id()))
}

/// Marks the nodes, unless another command has. Of two that start together, the one with the smaller name wins.
pub(super) fn acquire(pool: &mut Pool, nodes: &[Address], name: &str) -> Result<(), Failure> {
    let begun = Instant::now();
    loop {
        pool.set_name(Some(name));
        let lists = pool.each(nodes, |node| node.text(&["CLIENT", "LIST", "TYPE", "normal"]));
        let mut rivals = Vec::new();
        for (node, list) in nodes.iter().zip(lists) {
            match list {
                Ok(list) => rivals.extend(list.lines().filter_map(|line| rival(line, name, node))),
                Err(error) if error.reply().is_some() => return Err(error.into()),
                // The survey reports a node that has just gone.
                Err(_) => {}
            }
        }
        let Some((first, origin)) = rivals.into_iter().min() else { return Ok(()) };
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

/// The name and the origin of another command, if this line of CLIENT LIST belongs to one.
fn rival(line: &str, own: &str, node: &Address) -> Option<(String, String)> {
    let field = |name| line.split(' ').find_map(|field| field.strip_prefix(name));
    let name = field("name=").filter(|name| name.starts_with(TOOL_NAME_PREFIX) && *name != own)?;
    let origin =
        format!("it connected to {node} from {} {} s ago", field("addr=")?, field("age=")?);
    Some((name.to_owned(), origin))
}
