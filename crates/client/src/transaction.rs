//! Transactions: commands that run together, and those that run only if nobody changed what they rest on.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use larder_base::Slot;
use tokio::time::{Instant, sleep};

use crate::client::{Client, Work};
use crate::command::{Command, ToArg, cmd};
use crate::config::ReadFrom;
use crate::error::{Error, Result};
use crate::node::Exclusive;
use crate::value::{FromValue, Value};

/// The pause after a commit that was redirected: its keys may be split between two nodes, and callers retry at once.
const SPLIT_PAUSE: Duration = Duration::from_millis(10);

impl Client {
    /// Runs commands with nobody else's in between (`MULTI`, `EXEC`). Their keys must share a slot. A command
    /// that fails leaves a [`Value::Error`] in its place; the others count.
    ///
    /// ```no_run
    /// # async fn example(client: larder_client::Client) -> larder_client::Result<()> {
    /// use larder_client::cmd;
    /// let replies = client
    ///     .transaction(&[cmd("INCR").key("{cart}:items"), cmd("EXPIRE").key("{cart}:items").arg(60)])
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn transaction(&self, commands: &[Command]) -> Result<Vec<Value>> {
        let Some(first) = commands.first() else { return Ok(Vec::new()) };
        check_slots(self, commands)?;
        let (multi, exec) = (cmd("MULTI"), cmd("EXEC"));
        let batch: Vec<&Command> =
            std::iter::once(&multi).chain(commands).chain(std::iter::once(&exec)).collect();
        // The whole must not be taken for a read because it begins with one.
        let head = Command::transaction_with(first);
        let timeout = self.inner.config.timeout;
        let work = Work { command: &head, batch: &batch };
        self.inner.counters.commands.add(1);
        match Box::pin(self.persist(work, None, Instant::now() + timeout, timeout)).await? {
            Value::Array(replies) => Ok(replies),
            other => Err(Error::Type {
                expected: "a transaction's replies",
                got: format!("{other:?}").into(),
            }),
        }
    }

    /// Begins an optimistic transaction: reads through the guard, then [`Watched::commit`], which does nothing if
    /// any of `keys` was changed meanwhile. The keys must share a slot.
    ///
    /// ```no_run
    /// # async fn example(client: larder_client::Client) -> larder_client::Result<()> {
    /// use larder_client::cmd;
    /// loop {
    ///     let watched = client.watch(&["stock"]).await?;
    ///     let stock: Option<i64> = watched.query(cmd("GET").arg("stock")).await?;
    ///     let rest = cmd("SET").arg("stock").arg(stock.unwrap_or(0) - 1);
    ///     if watched.commit(&[rest]).await?.is_some() {
    ///         break;
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn watch<K: ToArg>(&self, keys: &[K]) -> Result<Watched> {
        let watch = keys.iter().fold(cmd("WATCH"), |command, key| command.key(key));
        let timeout = self.inner.config.timeout;
        let accepted = self.call_exclusive(&watch, Instant::now() + timeout, timeout).await?;
        let (line, asking) = (accepted.line, accepted.asking);
        Ok(Watched {
            client: self.clone(),
            line,
            slot: watch.slot(),
            asking,
            moved: AtomicBool::new(false),
        })
    }
}

/// Keys under watch, on a connection of their own. Dropped without a commit it changes nothing.
///
/// A key that moves to another node during the watch counts as changed.
pub struct Watched {
    client: Client,
    line: Exclusive,
    slot: Option<Slot>,
    /// The node is importing the slot, so every command needs `ASKING`.
    asking: bool,
    /// A query was answered by a node that does not watch the keys.
    moved: AtomicBool,
}

impl Watched {
    /// Reads, or anything else that is not part of the transaction.
    pub async fn query<T: FromValue>(&self, command: Command) -> Result<T> {
        let reply = self.call(&command, &[&command], self.client.inner.config.timeout).await?;
        // The redirect for a key of another slot is the caller's error: following it would abort every commit.
        if !is_redirect(&reply) || command.slot() != self.slot {
            return reply.into();
        }
        self.moved.store(true, Ordering::Relaxed);
        self.client.query(command.read_from(ReadFrom::Primary)).await
    }

    /// Sends one command or one transaction, for which `head` stands.
    async fn call(
        &self,
        head: &Command,
        commands: &[&Command],
        timeout: Duration,
    ) -> Result<Value> {
        let deadline = Instant::now() + timeout;
        self.line.connection().note_use(head);
        Ok(outcome(self.line.connection().call(self.asking, commands, deadline).await?))
    }

    /// Ends the watch without a change, and keeps the connection for others.
    pub async fn release(self) -> Result<()> {
        let deadline = Instant::now() + self.client.inner.config.timeout;
        self.line.connection().send(&cmd("UNWATCH"), deadline)?.await?.into::<()>()?;
        self.line.finish();
        Ok(())
    }

    /// Runs the commands, unless a watched key was changed since [`Client::watch`]: then nothing is done and
    /// nothing returned.
    pub async fn commit(self, commands: &[Command]) -> Result<Option<Vec<Value>>> {
        let timeout = self.client.inner.config.timeout;
        self.commit_within(commands, timeout).await
    }

    /// As [`Watched::commit`], with a timeout of its own.
    pub(crate) async fn commit_within(
        self,
        commands: &[Command],
        timeout: Duration,
    ) -> Result<Option<Vec<Value>>> {
        if self.moved.load(Ordering::Relaxed) {
            return self.release().await.map(|()| None);
        }
        let (multi, exec) = (cmd("MULTI"), cmd("EXEC"));
        let batch: Vec<&Command> =
            std::iter::once(&multi).chain(commands).chain(std::iter::once(&exec)).collect();
        let reply = self.call(&multi, &batch, timeout).await?;
        self.line.finish();
        // Keys of another slot are redirected every time: that is the caller's error, and no conflict.
        let same_slot = commands.iter().filter_map(Command::slot).all(|it| Some(it) == self.slot);
        match reply {
            Value::Null => Ok(None),
            reply if is_redirect(&reply) && same_slot => {
                sleep(SPLIT_PAUSE).await;
                Ok(None)
            }
            Value::Array(replies) => Ok(Some(replies)),
            other => {
                Err(other.into::<()>().err().unwrap_or_else(|| Error::usage("EXEC gave no array")))
            }
        }
    }
}

/// Whether a node refused a command because its keys have moved or are moving.
fn is_redirect(reply: &Value) -> bool {
    matches!(reply, Value::Error(it) if ["MOVED", "ASK", "TRYAGAIN"].contains(&it.code()))
}

/// What a transaction came to: the array of its replies, null if a watched key had changed, or the refusal that
/// kept it from running.
pub(crate) fn outcome(mut replies: Vec<Value>) -> Value {
    let last = replies.pop().unwrap_or(Value::Null);
    if let Value::Error(_) = &last
        && let Some(refusal) = replies.into_iter().find(|reply| matches!(reply, Value::Error(_)))
    {
        // EXEC says only that something was wrong before.
        return refusal;
    }
    last
}

fn check_slots(client: &Client, commands: &[Command]) -> Result<()> {
    if !client.inner.topology.load().cluster {
        return Ok(());
    }
    let mut slots = commands.iter().filter_map(Command::slot);
    let first = slots.next();
    if slots.all(|slot| Some(slot) == first) {
        return Ok(());
    }
    Err(Error::usage("the keys of a transaction must share a slot: give them a common {tag}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ServerError;

    #[test]
    fn the_refusal_behind_an_abort_is_told() {
        let error = |text: &str| Value::Error(ServerError::new(text.as_bytes()));
        let ok = Value::Bytes("OK".into());
        let aborted = vec![ok.clone(), error("MOVED 1 a:1"), error("EXECABORT")];
        assert_eq!(outcome(aborted), error("MOVED 1 a:1"));
        let done = Value::Array(vec![error("WRONGTYPE")]);
        assert_eq!(outcome(vec![ok, done.clone()]), done);
    }
}
