//! Estimates what happens to a node with `maxmemory` when it gets more data or a lower limit. It must never change a node.

use larder_remote::{Connection, Error};

use crate::info::{Evicts, Info};

/// The keys whose size and TTL stand for all keys of a node.
const SAMPLE: usize = 512;
/// Larder's tables of slots, and each worker's input buffer. INFO counts both as data.
const TABLE_BYTES: u64 = 2 << 20;
const WORKER_BYTES: u64 = 1 << 20;
/// Estimates are rough, so data that cannot be evicted must leave this part of `maxmemory` free.
const MARGIN_SHARE: u64 = 20;

/// The memory of some keys, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Amount {
    pub all: u64,
    /// The part that belongs to keys without a TTL.
    pub without_ttl: u64,
}

impl Amount {
    pub fn plus(self, other: Amount) -> Amount {
        Amount { all: self.all + other.all, without_ttl: self.without_ttl + other.without_ttl }
    }

    /// Divides `all` bytes of a node's keys by a random sample of its database 0.
    pub fn sampled(all: u64, info: &Info, connection: &mut Connection) -> Result<Amount, Error> {
        match info.keys_with_ttl() {
            0 => return Ok(Amount { all, without_ttl: all }),
            count if count == info.keys() => return Ok(Amount { all, without_ttl: 0 }),
            _ => {}
        }
        let keys = connection.pipeline(&vec![vec!["RANDOMKEY"]; SAMPLE])?;
        let keys = keys.iter().filter(|key| !key.is_error()).filter_map(|key| key.as_bytes());
        let asks: Vec<Vec<&[u8]>> = keys
            .flat_map(|key| [vec![b"MEMORY".as_slice(), b"USAGE", key], vec![b"PTTL", key]])
            .collect();
        let (mut seen, mut without_ttl) = (0_u128, 0_u128);
        for [size, ttl] in connection.pipeline(&asks)?.as_chunks().0 {
            // A key may have expired or moved since it was drawn.
            let size = u128::from(size.as_integer().unwrap_or(0).unsigned_abs());
            seen += size;
            without_ttl += if ttl.as_integer() == Some(-1) { size } else { 0 };
        }
        let part = u128::from(all).saturating_mul(without_ttl) / seen.max(1);
        Ok(Amount { all, without_ttl: u64::try_from(part).unwrap_or(all) })
    }
}

/// A node's limit, and what counts against it.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    pub limit: u64,
    pub evicts: Evicts,
    /// The memory that the node needs without any key.
    pub fixed: u64,
    pub held: Amount,
}

impl Room {
    /// A node as it would be under this limit and policy.
    pub fn measure(
        limit: u64,
        evicts: Evicts,
        info: &Info,
        connection: &mut Connection,
    ) -> Result<Room, Error> {
        let bytes = |name| info.number(name).unwrap_or(0);
        let buffers = info.number("workers").map_or(0, |count| TABLE_BYTES + count * WORKER_BYTES);
        let own = bytes("used_memory_startup") + bytes("mem_clients_normal") + buffers;
        let data = match info.keys() {
            0 => 0,
            _ => info.counted_memory().saturating_sub(own + bytes("mem_replication_backlog")),
        };
        let held = match evicts {
            Evicts::KeysWithTtl => Amount::sampled(data, info, connection)?,
            Evicts::Nothing | Evicts::AnyKey => Amount { all: data, without_ttl: data },
        };
        Ok(Room { limit, evicts, fixed: own + info.backlog_bytes(), held })
    }

    /// A node as it is configured; `None` if it has no limit.
    pub fn of(info: &Info, connection: &mut Connection) -> Result<Option<Room>, Error> {
        let measure = |limit| Room::measure(limit, info.evicts(), info, connection);
        info.memory_limit().map(measure).transpose()
    }

    /// The part of these keys that the policy cannot evict.
    pub fn unevictable(&self, amount: Amount) -> u64 {
        match self.evicts {
            Evicts::Nothing => amount.all,
            Evicts::KeysWithTtl => amount.without_ttl,
            Evicts::AnyKey => 0,
        }
    }

    /// The `maxmemory` that the node needs to take `incoming`, if its own is too low. `at_once` bytes of it cannot be evicted
    /// while they arrive.
    pub fn limit_needed(&self, incoming: Amount, at_once: u64) -> Option<u64> {
        let needed =
            self.fixed + self.unevictable(self.held) + self.unevictable(incoming).max(at_once);
        let limit = needed + needed / (MARGIN_SHARE - 1);
        (limit > self.limit).then_some(limit)
    }

    /// The bytes that the node evicts when it takes `incoming`.
    pub fn evicted(&self, incoming: Amount) -> u64 {
        let data = self.held.plus(incoming);
        (self.fixed + data.all).saturating_sub(self.limit).min(data.all - self.unevictable(data))
    }
}

pub fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

/// The advice for a node whose `maxmemory` is below `needed`.
pub fn raise_limit(needed: u64) -> String {
    format!(
        "Raise its maxmemory to at least {}mb, for example with `larder cluster config set`, and run the command again.",
        needed.div_ceil(1 << 20)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_makes_room_only_with_the_keys_that_it_may_evict() {
        let held = Amount { all: 900, without_ttl: 600 };
        let outcome = |evicts, without_ttl, at_once| {
            let (room, incoming) =
                (Room { limit: 1000, evicts, fixed: 100, held }, Amount { all: 400, without_ttl });
            room.limit_needed(incoming, at_once).map_or(Ok(room.evicted(incoming)), Err)
        };
        assert_eq!(outcome(Evicts::AnyKey, 400, 0), Ok(400));
        assert_eq!(outcome(Evicts::KeysWithTtl, 100, 0), Ok(400));
        assert_eq!(outcome(Evicts::KeysWithTtl, 400, 0), Err(1157));
        assert_eq!(outcome(Evicts::KeysWithTtl, 0, 400), Err(1157));
        assert_eq!(outcome(Evicts::Nothing, 0, 0), Err(1473));
    }
}
