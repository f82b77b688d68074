//! Several commands at once: a list of any commands, or one command over keys of several slots.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use larder_base::Slot;
use tokio::time::Instant;

use crate::client::Client;
use crate::command::Command;
use crate::error::{Error, Result};
use crate::join::join_all;
use crate::routing::{Join, Manners};
use crate::value::Value;

impl Client {
    /// Sends all commands before it waits for the first reply. In a cluster each goes to its own node; replies
    /// come back in the order of the commands, and each succeeds or fails by itself.
    pub async fn run_all(&self, commands: &[Command]) -> Vec<Result<Value>> {
        let timeout = self.inner.config.timeout;
        self.run_all_until(commands, Instant::now() + timeout, timeout).await
    }

    pub(crate) async fn run_all_until(
        &self,
        commands: &[Command],
        deadline: Instant,
        timeout: Duration,
    ) -> Vec<Result<Value>> {
        // Without a map all commands form one group, in which each reports its own error.
        let _ = self.known(deadline).await;
        let groups = self.group_by_node(commands);
        // Nodes are served side by side: one that hangs must not use up the time of the others.
        let runs = groups.iter().map(|places| {
            let commands = places.iter().filter_map(|at| commands.get(*at));
            self.run_in_order(commands.collect(), deadline, timeout)
        });
        let outcomes = join_all(runs).await.into_iter().flatten();
        let mut outcomes: Vec<_> = groups.into_iter().flatten().zip(outcomes).collect();
        outcomes.sort_by_key(|(at, _)| *at);
        outcomes.into_iter().map(|(_, outcome)| outcome).collect()
    }

    /// The positions of the commands, by their primary. A command that may concern several nodes, such as `MGET` or
    /// `WAIT`, has to follow all commands before it, so a list with one of those stays whole.
    fn group_by_node(&self, commands: &[Command]) -> Vec<Vec<usize>> {
        let topology = self.inner.topology.load();
        if !topology.cluster || commands.iter().any(|it| it.route().manners != Manners::Shared) {
            return vec![(0..commands.len()).collect()];
        }
        let mut groups: HashMap<_, Vec<usize>> = HashMap::new();
        for (at, command) in commands.iter().enumerate() {
            let node = topology.shard(command.slot(), 0).map(|it| Arc::as_ptr(&it.primary));
            groups.entry(node).or_default().push(at);
        }
        groups.into_values().collect()
    }

    async fn run_in_order(
        &self,
        commands: Vec<&Command>,
        deadline: Instant,
        timeout: Duration,
    ) -> Vec<Result<Value>> {
        let mut outcomes = Vec::with_capacity(commands.len());
        // A command that is split, such as `DEL`, is sent only in its turn: later ones must not overtake it.
        let is_split = |command: &&Command| matches!(command.route().manners, Manners::Splits(_));
        for part in commands.split_inclusive(is_split) {
            outcomes.extend(self.pipeline(part, deadline, timeout).await);
        }
        outcomes
    }

    /// Sends all commands that can share a connection, and then collects the replies in order.
    async fn pipeline(
        &self,
        commands: &[&Command],
        deadline: Instant,
        timeout: Duration,
    ) -> Vec<Result<Value>> {
        let mut sent = Vec::with_capacity(commands.len());
        for command in commands {
            if command.route().manners != Manners::Shared {
                sent.push(None);
                continue;
            }
            let mut reply = self.inner.send(command, deadline);
            if reply.is_none()
                && let Ok(node) = self.primary(command.slot(), deadline).await
                && node.connection(crate::node::Purpose::Shared, deadline).await.is_ok()
            {
                // The first one of a node opened the connection for all others.
                reply = self.inner.send(command, deadline);
            }
            sent.push(reply);
        }
        let mut outcomes = Vec::with_capacity(commands.len());
        for (command, sent) in commands.iter().zip(sent) {
            outcomes.push(if command.route().manners == Manners::Shared {
                self.finish(command, sent, deadline, timeout).await
            } else {
                Box::pin(self.run_until(command, deadline, timeout)).await
            });
        }
        outcomes
    }

    /// Runs a command in one part for each slot.
    pub(crate) async fn run_split(
        &self,
        command: &Command,
        join: Join,
        deadline: Instant,
        timeout: Duration,
    ) -> Result<Value> {
        let arguments: Vec<&[u8]> = command.arguments().skip(1).collect();
        let width = if join == Join::Pairs { 2 } else { 1 };
        if arguments.is_empty() || !arguments.len().is_multiple_of(width) {
            return Err(Error::usage(format!("{}: wrong number of arguments", command.name())));
        }
        let (mut parts, mut places, mut of_slot) =
            (Vec::<Command>::new(), Vec::new(), HashMap::new());
        for group in arguments.chunks(width) {
            let [key, value @ ..] = group else { continue };
            let at = *of_slot.entry(Slot::of_key(key)).or_insert(parts.len());
            if at == parts.len() {
                parts.push(command.part());
            }
            if let Some(part) = parts.get_mut(at) {
                part.add_key(key);
                value.iter().for_each(|value| part.push(value));
            }
            places.push(at);
        }
        let outcomes = self.run_all_until(&parts, deadline, timeout).await;
        let replies = outcomes.into_iter().collect::<Result<Vec<Value>>>()?;
        match join {
            Join::Pairs => Ok(Value::Bytes("OK".into())),
            Join::Sum => {
                let numbers =
                    replies.into_iter().map(Value::into::<i64>).collect::<Result<Vec<_>>>()?;
                Ok(Value::Integer(numbers.into_iter().sum()))
            }
            Join::Elements => interleave(replies, &places),
        }
    }
}

/// Puts elements back into the order of their keys.
fn interleave(replies: Vec<Value>, places: &[usize]) -> Result<Value> {
    let lists = replies.into_iter().map(Value::into::<Vec<Value>>).collect::<Result<Vec<_>>>()?;
    let mut lists: Vec<_> = lists.into_iter().map(Vec::into_iter).collect();
    let next = |at: &usize| lists.get_mut(*at).and_then(Iterator::next);
    let joined: Option<Vec<Value>> = places.iter().map(next).collect();
    joined.map(Value::Array).ok_or_else(|| Error::Type {
        expected: "an element for each key",
        got: "fewer elements".into(),
    })
}
