//! Entries with the tags of `larder follow`. Only the server knows how long they stay fresh, so they go through its CACHE commands.

use std::error::Error as StdError;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::client::Client;
use crate::command::Command;
use crate::config::ReadFrom;
use crate::error::{Error, Result};
use crate::value::Value;

use super::CacheError;
use super::change::Changed;
use super::codec::{UNTYPED, untyped};
use super::entry::{Entry, Head, Kind, millis, now, unpack};
use super::lease::Held;
use super::loading::loader_error;
use super::parts::{Inherited, Names};
use super::policy::Policy;
use super::store::Store;
use super::table::{PREFIX, source_of};

impl Client {
    /// Waits until `larder follow` has invalidated what the commits so far have outdated. Returns false after `timeout`. If that is
    /// as long as the server's bound, no outdated value is served then either.
    ///
    /// `run` must execute and commit a statement on the database's primary. `database` is the follower's name.
    pub async fn wait_for_follower<F, T, E>(
        &self,
        database: &str,
        timeout: Duration,
        run: impl FnOnce(String) -> F,
    ) -> Result<bool, CacheError>
    where
        F: Future<Output = Result<T, E>>,
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        let id = format!("{:016x}{:016x}", self.inner.random(), self.inner.random());
        let statement =
            format!("SELECT pg_logical_emit_message(true, 'larder', 'wait {id}'::text)");
        run(statement).await.map_err(|error| loader_error(error.into()))?;
        let key = format!("{}/wait/{id}", source_of(database));
        let seconds = format!("{:.3}", crate::bounds::bounded(timeout).as_secs_f64().max(0.001));
        let reply = self.run(&Command::write("BLPOP", key).arg(seconds)).await?;
        // The notices for near caches may still be on their way.
        if let Some(tracker) = self.inner.tracker.get() {
            tracker.forget(PREFIX.as_bytes());
        }
        Ok(reply.as_array().is_some())
    }
}

impl Store {
    /// Stores a followed entry under its lease. `ticket` has the options that describe the load.
    pub(super) async fn fill_followed(
        &self,
        lease: Held<'_>,
        Entry { head, inherited, body, .. }: Entry,
        ticket: &[Vec<u8>],
    ) -> Result<Changed> {
        let body = unpack(head.packing & 0xf, body).map_err(|_| Error::usage("a damaged value"))?;
        let set = Command::write("CACHE.SET", lease.key)
            .arg(untyped(head.packing >> 4, &body))
            .arg("TOKEN")
            .arg(format!("{:016x}", lease.token))
            .args(ticket)
            .arg("TTL")
            .arg(head.fresh_until.saturating_sub(now()).max(1))
            .arg("STALE")
            .arg(head.until.saturating_sub(head.fresh_until))
            .args((head.kind == Kind::Absent).then_some("ABSENT"))
            .arg("TAGS")
            .arg(inherited.names().count())
            .args(inherited.names().map(|name| name.as_ref()));
        let replies = self.run_all(&[set], self.patience_for(body.len())).await;
        let is_stored = replies.into_iter().next().unwrap_or(Ok(Value::Null))?.into()?;
        Ok(if is_stored { Changed::Yes } else { Changed::No })
    }

    /// A followed entry as the server judges it now. `stored` is the head that the key has.
    pub(super) async fn peek_followed(
        &self,
        key: &[u8],
        stored: Head,
        policy: &Policy,
    ) -> Result<Entry> {
        let peek = Command::read("CACHE.PEEK", key).arg("WITHTAGS").read_from(ReadFrom::Primary);
        let (sent, now) = (Instant::now(), now());
        let reply = self.run(&peek).await?;
        let details = reply.as_array().and_then(|it| it.get(1)?.as_array());
        let Some([fresh_ms, _, value, names, rest @ ..]) = details else {
            let head = Head { until: 0, ..stored };
            return Ok(Entry {
                head,
                tags: Vec::new(),
                inherited: Inherited::Nothing,
                body: Bytes::new(),
            });
        };
        let (fresh_ms, value): (u64, Option<Bytes>) =
            (fresh_ms.clone().into()?, value.clone().into()?);
        let age =
            rest.first().map(|it| it.clone().into().map(Duration::from_millis)).transpose()?;
        let names: Vec<Vec<u8>> = names.clone().into()?;
        let names: Names = names.into_iter().map(Bytes::from).collect();
        // The reply does not say for how long a value has been stale, and the server keeps it for the longer of the two periods.
        let over = if policy.on_error > policy.revalidate { millis(policy.revalidate) } else { 0 };
        let head = Head {
            kind: if value.is_some() { Kind::Value } else { Kind::Absent },
            packing: UNTYPED << 4,
            fresh_until: if fresh_ms > 0 { now + fresh_ms } else { now.saturating_sub(over) },
            until: u64::MAX,
            ..stored
        };
        let inherited = match age.map(|age| sent.checked_sub(age)) {
            Some(None) => Inherited::Unknown,
            as_of => Inherited::Named(names.into(), as_of.flatten()),
        };
        Ok(Entry { head, tags: Vec::new(), inherited, body: value.unwrap_or_default() })
    }
}
