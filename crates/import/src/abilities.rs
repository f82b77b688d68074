//! Which of the commands that have a substitute a node allows, and how its TTLs are read. It must never read a value.

use larder_admin::{Connection, Info};
use larder_base::Millis;

use crate::selection::Selection;
use crate::side;
use crate::stop::{Result, Stop};
use crate::wire::{self, Wire};

/// The commands that a node allows this user, among those that have a substitute.
#[derive(Clone, Copy, Debug, Default)]
pub struct Abilities {
    pub dump: bool,
    pub mget: bool,
    pub memory_usage: bool,
    pub expire_time: bool,
    pub field_ttl: bool,
    /// Strings may have memcached flags, which only DUMP shows.
    pub has_notes: bool,
    pub is_cluster: bool,
    /// The server has an encoder of its own, so a payload may be unreadable although its type is known.
    pub has_own_format: bool,
}

impl Abilities {
    pub fn of(
        connection: &mut Connection,
        info: &Info,
        selection: &Selection,
    ) -> Result<Abilities> {
        let key = selection.trial_key();
        let trials: [Vec<&[u8]>; 5] = [
            vec![b"DUMP", &key],
            vec![b"MGET", &key],
            vec![b"MEMORY", b"USAGE", &key],
            vec![b"PEXPIRETIME", &key],
            vec![b"HPEXPIRETIME", &key, b"FIELDS", b"1", b"f"],
        ];
        let replies = connection.pipeline(&trials)?;
        // Nothing else shows the TTLs of fields page by page, so they would be lost in silence.
        if let Some(Err(error)) = replies.last().map(|reply| connection.checked(reply.clone()))
            && error.has_code("NOPERM")
        {
            return Err(error.into());
        }
        let mut replies = replies.into_iter();
        let mut next = || {
            let reply = replies.next().unwrap_or(larder_admin::Value::Null);
            // A node that cannot serve at the moment says nothing about the command.
            match connection.checked(reply.clone()).map_err(Stop::from) {
                _ if wire::is_served(connection, reply) => Ok(true),
                Err(gap @ Stop::Gap(_)) => Err(gap),
                _ => Ok(false),
            }
        };
        Ok(Abilities {
            dump: next()?,
            mget: next()?,
            memory_usage: next()?,
            expire_time: next()?,
            field_ttl: next()?,
            has_notes: side::is_larder(info),
            has_own_format: side::is_dragonfly(info) || !info.text("upstash_version").is_empty(),
            is_cluster: info.text("cluster_enabled") == "1",
        })
    }

    pub fn queue_expiry(self, wire: &mut Wire, key: &[u8]) {
        wire.queue(&[if self.expire_time { b"PEXPIRETIME" } else { b"PTTL" }, key]);
    }

    pub fn read_expiry(self, wire: &mut Wire) -> Result<Expiry> {
        Ok(match wire.integer()? {
            Some(-1) => Expiry::Present(None),
            Some(time @ 0..) if self.expire_time => Expiry::Present(Some(Millis(time))),
            Some(left @ 0..) => Expiry::Present(Some(Millis(side::now().0.saturating_add(left)))),
            _ => Expiry::Absent,
        })
    }
}

/// What a node says about the TTL of a key.
#[derive(Clone, Copy)]
pub enum Expiry {
    Absent,
    Present(Option<Millis>),
}
