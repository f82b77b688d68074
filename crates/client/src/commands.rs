//! A method for each common command. Everything else goes through [`cmd`].

use std::time::Duration;

use crate::client::Client;
use crate::command::{Command, ToArg, cmd};
use crate::error::Result;
use crate::routing::Join;
use crate::value::{Element, FromValue, Value};

/// Declares methods that send one command with a key and arguments: the caller chooses the result's type.
macro_rules! methods {
    ($($(#[$doc:meta])+ $name:ident = $access:ident $command:literal ($($arg:ident)*);)+) => {
        impl Client {
            $(
                $(#[$doc])+
                pub async fn $name<T: FromValue>(
                    &self,
                    key: impl ToArg,
                    $($arg: impl ToArg,)*
                ) -> Result<T> {
                    self.run(&Command::$access($command, key)$(.arg($arg))*).await?.into()
                }
            )+
        }
    };
}

methods! {
    /// The value of a key: `let name: Option<String> = client.get("name").await?`.
    get = read "GET" ();
    /// The value, and deletes the key.
    getdel = write "GETDEL" ();
    /// Bytes `start` to `end` of the value.
    getrange = read "GETRANGE" (start end);
    /// The length of the value.
    strlen = read "STRLEN" ();
    /// Appends, and returns the new length.
    append = write "APPEND" (text);
    /// Adds one, and returns the sum.
    incr = write "INCR" ();
    /// Adds a number, and returns the sum.
    incr_by = write "INCRBY" (by);
    /// Subtracts one, and returns the difference.
    decr = write "DECR" ();
    /// The name of the value's type.
    type_of = read "TYPE" ();
    /// A field of a hash.
    hget = read "HGET" (field);
    /// Sets a field of a hash; returns 1 if it is new.
    hset = write "HSET" (field value);
    /// Deletes a field of a hash; returns how many there were.
    hdel = write "HDEL" (field);
    /// All fields of a hash, for instance as a `HashMap`.
    hgetall = read "HGETALL" ();
    /// How many fields a hash has.
    hlen = read "HLEN" ();
    /// Adds to a field of a hash, and returns the sum.
    hincr_by = write "HINCRBY" (field by);
    /// Puts an element before a list, and returns its length.
    lpush = write "LPUSH" (element);
    /// Puts an element behind a list, and returns its length.
    rpush = write "RPUSH" (element);
    /// Takes the first element of a list.
    lpop = write "LPOP" ();
    /// Takes the last element of a list.
    rpop = write "RPOP" ();
    /// Elements `start` to `end` of a list; -1 is the last.
    lrange = read "LRANGE" (start end);
    /// The length of a list.
    llen = read "LLEN" ();
    /// Adds a member to a set; returns 1 if it is new.
    sadd = write "SADD" (member);
    /// Removes a member from a set; returns 1 if it was there.
    srem = write "SREM" (member);
    /// All members of a set.
    smembers = read "SMEMBERS" ();
    /// Whether a set has a member.
    sismember = read "SISMEMBER" (member);
    /// How many members a set has.
    scard = read "SCARD" ();
    /// Gives a member of a sorted set its score; returns 1 if it is new.
    zadd = write "ZADD" (score member);
    /// Removes a member from a sorted set; returns 1 if it was there.
    zrem = write "ZREM" (member);
    /// The score of a member.
    zscore = read "ZSCORE" (member);
    /// Members `start` to `end` by rising score.
    zrange = read "ZRANGE" (start end);
    /// Members with scores from `min` to `max`.
    zrange_by_score = read "ZRANGEBYSCORE" (min max);
    /// How many members a sorted set has.
    zcard = read "ZCARD" ();
    /// Adds to the score of a member, and returns the sum.
    zincr_by = write "ZINCRBY" (by member);
}

impl Client {
    /// Deletes the keys that match a pattern on all shards, and returns their number. It needs Larder, and its time grows with
    /// the number of all keys, so it waits for up to `timeout`. Repeat it after an error.
    pub async fn invalidate_matching(&self, pattern: impl ToArg, timeout: Duration) -> Result<u64> {
        let command = cmd("CACHE.INVALIDATE").arg("MATCH").arg(pattern);
        self.query(command.repeatable().timeout(timeout)).await
    }

    /// Deletes the entries that CACHE.SET has stored with any of these tags, on all shards, and returns their number. It needs
    /// Larder. Repeat it after an error.
    pub async fn invalidate_tags<T: ToArg>(
        &self,
        tags: impl IntoIterator<Item = T>,
    ) -> Result<u64> {
        self.query(cmd("CACHE.INVALIDATE").arg("TAGS").args(tags).repeatable()).await
    }

    /// Sets a value without TTL.
    pub async fn set(&self, key: impl ToArg, value: impl ToArg) -> Result<()> {
        self.run(&Command::write("SET", key).arg(value)).await?.into()
    }

    /// Sets a value that expires.
    pub async fn set_for(&self, key: impl ToArg, value: impl ToArg, ttl: Duration) -> Result<()> {
        self.run(&Command::write("SET", key).arg(value).arg("PX").arg(ttl_millis(ttl)))
            .await?
            .into()
    }

    /// Sets a value that expires, unless the key is there. Tells whether it was set.
    pub async fn set_new(&self, key: impl ToArg, value: impl ToArg, ttl: Duration) -> Result<bool> {
        let command =
            Command::write("SET", key).arg(value).arg("NX").arg("PX").arg(ttl_millis(ttl));
        self.run(&command).await?.into()
    }

    /// The values of several keys in their order. In a cluster the keys may lie anywhere.
    pub async fn mget<T: Element>(&self, keys: &[impl ToArg]) -> Result<Vec<T>> {
        self.run(&Command::split("MGET", Join::Elements).args(keys)).await?.into()
    }

    /// Sets several values. Over several slots that is not atomic.
    pub async fn mset(&self, pairs: &[(impl ToArg, impl ToArg)]) -> Result<()> {
        let command = Command::split("MSET", Join::Pairs);
        let command =
            pairs.iter().fold(command, |command, (key, value)| command.arg(key).arg(value));
        self.run(&command).await?.into()
    }

    /// Deletes keys, and returns how many were there.
    pub async fn del(&self, keys: &[impl ToArg]) -> Result<u64> {
        self.run(&Command::split("DEL", Join::Sum).args(keys)).await?.into()
    }

    /// Deletes keys and frees their memory in the background; returns how many were there.
    pub async fn unlink(&self, keys: &[impl ToArg]) -> Result<u64> {
        self.run(&Command::split("UNLINK", Join::Sum).args(keys)).await?.into()
    }

    /// How many of the keys are there.
    pub async fn exists(&self, keys: &[impl ToArg]) -> Result<u64> {
        self.run(&Command::split("EXISTS", Join::Sum).args(keys)).await?.into()
    }

    /// Marks keys as used just now; returns how many are there.
    pub async fn touch(&self, keys: &[impl ToArg]) -> Result<u64> {
        self.run(&Command::split("TOUCH", Join::Sum).args(keys)).await?.into()
    }

    /// Sets a TTL; tells whether the key is there.
    pub async fn expire(&self, key: impl ToArg, ttl: Duration) -> Result<bool> {
        self.run(&Command::write("PEXPIRE", key).arg(ttl_millis(ttl))).await?.into()
    }

    /// The time left to a key: nothing if it is absent or has no TTL.
    pub async fn ttl(&self, key: impl ToArg) -> Result<Option<Duration>> {
        let left: i64 = self.run(&Command::read("PTTL", key)).await?.into()?;
        Ok(u64::try_from(left).ok().map(Duration::from_millis))
    }

    /// Asks one server whether it is there.
    pub async fn ping(&self) -> Result<()> {
        self.query(cmd("PING")).await
    }

    /// Sends a command to every primary, such as `FLUSHALL`, `DBSIZE` or `SCRIPT LOAD`.
    pub async fn on_each_primary(&self, command: Command) -> Result<Vec<Value>> {
        let command = command.resolved();
        let deadline = tokio::time::Instant::now() + command.limit(self.inner.config.timeout);
        self.known(deadline).await?;
        let topology = self.inner.topology.load_full();
        let mut replies = Vec::new();
        for shard in &topology.shards {
            let connection =
                shard.primary.connection(crate::node::Purpose::Shared, deadline).await?;
            connection.note_use(&command);
            replies.push(connection.send(&command, deadline)?);
        }
        let mut values = Vec::new();
        for reply in replies {
            values.push(reply.await?.into::<Value>()?);
        }
        Ok(values)
    }

    /// Deletes everything on every primary.
    pub async fn flush_all(&self) -> Result<()> {
        self.on_each_primary(cmd("FLUSHALL")).await.map(|_| ())
    }

    /// All keys that match a pattern, a page at a time, from every primary. `visit` gets each page; keys may
    /// come twice.
    pub async fn scan(
        &self,
        pattern: &str,
        mut visit: impl FnMut(Vec<bytes::Bytes>),
    ) -> Result<()> {
        let timeout = self.inner.config.timeout;
        self.known(tokio::time::Instant::now() + timeout).await?;
        let topology = self.inner.topology.load_full();
        for shard in &topology.shards {
            let mut cursor = String::from("0");
            loop {
                let deadline = tokio::time::Instant::now() + timeout;
                let scan =
                    cmd("SCAN").arg(&cursor).arg("MATCH").arg(pattern).arg("COUNT").arg(500_u64);
                let node = &shard.primary;
                let connection = node.connection(crate::node::Purpose::Shared, deadline).await?;
                let page: Value = connection.send(&scan, deadline)?.await?.into()?;
                let (next, keys): (String, Vec<bytes::Bytes>) = page.into()?;
                visit(keys);
                if next == "0" {
                    break;
                }
                cursor = next;
            }
        }
        Ok(())
    }
}

/// A TTL as the server takes it: at least a millisecond.
pub(crate) fn ttl_millis(ttl: Duration) -> u64 {
    crate::replicas::millis(ttl).clamp(1, 1 << 52)
}
