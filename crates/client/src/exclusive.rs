//! Commands that need a connection of their own: blocking commands and `WATCH`. They follow redirects like all others.

use std::borrow::Cow;
use std::time::Duration;

use tokio::time::Instant;

use crate::bounds::FOREVER;
use crate::client::{Aim, Attempts, Client, within};
use crate::command::Command;
use crate::error::{Error, Result};
use crate::node::Exclusive;
use crate::routing::Manners;
use crate::value::Value;

/// A connection to the node that accepted a command, and its reply.
pub(crate) struct Accepted {
    pub(crate) line: Exclusive,
    /// The node is importing the slot, so further commands need `ASKING`, too.
    pub(crate) asking: bool,
    pub(crate) reply: Value,
}

impl Client {
    /// Runs a command that may block.
    pub(crate) async fn run_blocking(
        &self,
        command: &Command,
        deadline: Instant,
        timeout: Duration,
    ) -> Result<Value> {
        self.inner.counters.commands.add(1);
        let accepted = self.call_exclusive(command, deadline, timeout).await?;
        accepted.line.connection().note_use(command);
        accepted.line.finish();
        Ok(accepted.reply)
    }

    /// Sends a command on a connection of its own until a node accepts it. The time for which the command blocks does
    /// not count towards `deadline`.
    pub(crate) async fn call_exclusive(
        &self,
        command: &Command,
        mut deadline: Instant,
        timeout: Duration,
    ) -> Result<Accepted> {
        let blocks = command.route().manners == Manners::Blocks;
        let limit = if blocks { command.blocks_for() } else { Some(Duration::ZERO) };
        let mut left = limit.unwrap_or(FOREVER);
        let (mut attempts, mut command) = (Attempts::default(), Cow::Borrowed(command));
        loop {
            let node = match &attempts.aim {
                Aim::Node(node) | Aim::Ask(node) => node.clone(),
                Aim::Map | Aim::Primary => self.primary(command.slot(), deadline).await?,
            };
            let line = node.exclusive(deadline).await?;
            let (asking, sent) = (matches!(attempts.aim, Aim::Ask(_)), Instant::now());
            let end = if blocks { sent + left + timeout } else { deadline };
            let replies = line.connection().call(asking, &[&command], end).await;
            let reply = replies.map_err(|error| within(error, left + timeout, None))?.pop();
            let refusal = match reply.unwrap_or(Value::Null) {
                Value::Error(refusal) => refusal,
                reply => return Ok(Accepted { line, asking, reply }),
            };
            line.finish();
            // A slot can leave while a command blocks. The next node gets only the rest of the time to wait.
            let blocked = sent.elapsed().min(left);
            (left, deadline) = (left - blocked, deadline + blocked);
            attempts
                .after(&self.inner, &command, Error::Server(refusal), (deadline, timeout))
                .await?;
            if blocks && limit.is_some() {
                command = Cow::Owned(command.blocking_for(left));
            }
        }
    }
}
