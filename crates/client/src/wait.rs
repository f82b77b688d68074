//! `WAIT` and `WAITAOF`. A server answers them for the writes of the connection that asks, so they are sent on every
//! connection on which this client has written, and the lowest answer counts.
//!
//! Other callers share those connections. The time to wait is therefore cut into short slices, between which their
//! commands run.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::bounds::FOREVER;
use crate::client::{Client, within};
use crate::command::Command;
use crate::connection::Connection;
use crate::error::{Error, Result};
use crate::join::join_all;
use crate::node::{Node, Purpose};
use crate::value::Value;

/// The longest time for which one `WAIT` blocks a connection.
const SLICE_MAX: Duration = Duration::from_millis(100);

/// One call of `WAIT` or `WAITAOF`.
struct Wait<'c> {
    command: &'c Command,
    /// The acknowledgements asked for: of replicas, or of the local disk and of replicas.
    wanted: Vec<i64>,
    end: Instant,
    slice: Duration,
    /// How long the server may take to answer, besides the slice.
    timeout: Duration,
}

impl Client {
    /// Waits for all writes that this client has completed before.
    pub(crate) async fn run_wait(&self, command: &Command, timeout: Duration) -> Result<Value> {
        self.inner.counters.commands.add(1);
        let deadline = Instant::now() + timeout;
        let wait = Wait {
            command,
            wanted: wanted(command)?,
            end: Instant::now() + command.blocks_for().unwrap_or(FOREVER),
            slice: SLICE_MAX.min(self.inner.config.timeout / 4),
            timeout,
        };
        self.known(deadline).await?;
        let mut writers = Vec::new();
        for shard in &self.inner.topology.load_full().shards {
            let connections = shard.primary.writers()?.into_iter();
            writers.extend(connections.map(|connection| (shard.primary.clone(), connection)));
        }
        if writers.is_empty() {
            let node = self.primary(None, deadline).await?;
            writers.push((node.clone(), node.connection(Purpose::Shared, deadline).await?));
        }
        let mut lowest = vec![i64::MAX; wait.wanted.len()];
        for counts in join_all(writers.iter().map(|(node, it)| wait.on(node, it))).await {
            lowest.iter_mut().zip(counts?).for_each(|(lowest, count)| *lowest = count.min(*lowest));
        }
        Ok(match lowest.as_slice() {
            [replicas] => Value::Integer(*replicas),
            _ => Value::Array(lowest.into_iter().map(Value::Integer).collect()),
        })
    }
}

impl Wait<'_> {
    /// The acknowledgements that the earlier writes of one connection are known to have.
    async fn on(&self, node: &Node, connection: &Arc<Connection>) -> Result<Vec<i64>> {
        let mut known = vec![0; self.wanted.len()];
        while let Ok(_turn) = timeout_at(self.end, connection.wait_turn.lock()).await {
            // An idle connection may have gone to a caller that blocks it. One that has ended reports its own error.
            if !node.may_use(connection) && connection.closed().is_none() {
                break;
            }
            let slice = self.slice.min(self.end.saturating_duration_since(Instant::now()));
            let deadline = Instant::now() + slice + self.timeout;
            let reply = connection.send(&self.command.blocking_for(slice), deadline)?.await;
            let counts: Vec<i64> = match reply.map_err(|it| within(it, self.timeout, None))? {
                Value::Integer(replicas) => vec![replicas],
                other => other.into()?,
            };
            // A later slice also counts the writes that others have sent meanwhile, so its answer may be lower.
            known.iter_mut().zip(counts).for_each(|(known, count)| *known = count.max(*known));
            let enough = known.iter().zip(&self.wanted).all(|(known, wanted)| known >= wanted);
            if enough || Instant::now() >= self.end {
                break;
            }
        }
        Ok(known)
    }
}

/// The arguments before the timeout.
fn wanted(command: &Command) -> Result<Vec<i64>> {
    let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<i64>().ok();
    let numbers: Option<Vec<i64>> = command.arguments().skip(1).map(number).collect();
    match numbers.as_deref() {
        Some([wanted @ .., timeout]) if !wanted.is_empty() && *timeout >= 0 => Ok(wanted.to_vec()),
        _ => Err(Error::usage(format!(
            "{} takes numbers of acknowledgements and a timeout in milliseconds",
            command.name()
        ))),
    }
}
