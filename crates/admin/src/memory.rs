//! Estimates what happens to a node with `maxmemory` when it gets more data or a lower limit. A node's storage tier counts
//! as room. It must never change a node.

use larder_remote::{Connection, Error};

use crate::info::{EXPENDABLE_KEYS, Evicts, Info};
use crate::replies;
use crate::storage::{COLD_KEY_BYTES, KEYS_PERCENT, movable_bytes};

/// The keys whose size and TTL stand for all keys of a node.
pub const SAMPLE: usize = 512;
/// Larder's tables of slots, and each worker's input buffer. INFO counts both as data.
const TABLE_BYTES: u64 = 2 << 20;
const WORKER_BYTES: u64 = 1 << 20;
/// The buffers of all workers but the first are working memory, which takes at most this part of `maxmemory`.
const WORKING_SHARE: u64 = 32;
/// Estimates are rough, so data that cannot be evicted must leave this part of `maxmemory` free.
const MARGIN_SHARE: u64 = 20;

/// The memory that some keys take if all their values are in memory, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Amount {
    pub all: u64,
    /// The part that belongs to keys without a TTL.
    pub without_ttl: u64,
    /// The part of that which a group with `evict` makes evictable. A sample leaves those keys out of `without_ttl` instead.
    pub expendable: u64,
    /// The part that a storage tier can take.
    pub movable: u64,
    /// The part that `key-groups` keeps, and the part of that with a TTL.
    pub kept: u64,
    pub kept_with_ttl: u64,
}

/// The share `part / whole` of some bytes.
pub fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    let share = u128::from(bytes) * u128::from(part) / u128::from(whole.max(1));
    u64::try_from(share).unwrap_or(u64::MAX)
}

impl Amount {
    pub fn plus(self, other: Amount) -> Amount {
        Amount {
            all: self.all + other.all,
            without_ttl: self.without_ttl + other.without_ttl,
            expendable: self.expendable + other.expendable,
            movable: self.movable + other.movable,
            kept: self.kept + other.kept,
            kept_with_ttl: self.kept_with_ttl + other.kept_with_ttl,
        }
    }

    /// The share `part / whole` of these keys.
    pub fn share(self, part: usize, whole: usize) -> Amount {
        let of = |bytes| share(bytes, part as u64, whole as u64);
        Amount {
            all: of(self.all),
            without_ttl: of(self.without_ttl),
            expendable: of(self.expendable),
            movable: of(self.movable),
            kept: of(self.kept),
            kept_with_ttl: of(self.kept_with_ttl),
        }
    }

    /// Divides `all` bytes of a node's keys by a random sample of its database 0, as far as that matters to a node with `room`.
    pub fn sampled(
        all: u64,
        room: &Room,
        info: &Info,
        connection: &mut Connection,
    ) -> Result<Amount, Error> {
        let data = data_bytes(info, info.memory_limit().unwrap_or(room.limit));
        let [kept, kept_with_ttl] = ["kept_data", "kept_data_with_ttl"]
            .map(|name| share(all, info.number(name).unwrap_or(0), data).min(all));
        let without_ttl = match info.keys_with_ttl() {
            // The node has counted which of the keys without a TTL must stay.
            _ if room.evicts == Evicts::KeysWithTtl && info.number(EXPENDABLE_KEYS).is_some() => {
                let staying = share(all, info.number("unevictable_data").unwrap_or(0), data);
                Some(staying.min(all).saturating_sub(kept_with_ttl))
            }
            count if count == 0 || room.evicts != Evicts::KeysWithTtl => Some(all),
            count if count == info.keys() => Some(0),
            _ => None,
        };
        if let Some(without_ttl) = without_ttl.filter(|_| room.disk == 0 || all == 0) {
            return Ok(Amount { all, without_ttl, kept, kept_with_ttl, ..Amount::default() });
        }
        let keys = connection.pipeline(&vec![vec!["RANDOMKEY"]; SAMPLE])?;
        let keys = keys.iter().filter(|key| !key.is_error()).filter_map(|key| key.as_bytes());
        let questions = |key| {
            [vec![b"MEMORY".as_slice(), b"USAGE", key], vec![b"PTTL", key], vec![b"TYPE", key]]
        };
        let answers = connection.pipeline(&keys.clone().flat_map(questions).collect::<Vec<_>>())?;
        let mut seen = Amount::default();
        for (key, [size, ttl, kind]) in keys.zip(answers.as_chunks().0) {
            // A key may have expired or moved since it was drawn.
            let size = size.as_integer().unwrap_or(0).unsigned_abs();
            let value_bytes = size.saturating_sub(COLD_KEY_BYTES + key.len() as u64);
            seen = seen.plus(Amount {
                all: size,
                without_ttl: if ttl.as_integer() == Some(-1) { size } else { 0 },
                movable: movable_bytes(replies::text(kind), value_bytes),
                ..Amount::default()
            });
        }
        Ok(Amount {
            all,
            kept,
            kept_with_ttl,
            expendable: 0,
            without_ttl: without_ttl.unwrap_or(share(all, seen.without_ttl, seen.all)),
            // The values that are on disk may be in other databases.
            movable: share(all, seen.movable, seen.all).max(share(
                all,
                info.cold_bytes(),
                info.cold_bytes() + info.counted_memory(),
            )),
        })
    }
}

/// The memory that a node with this limit needs without keys and backlog.
pub fn own_bytes(info: &Info, limit: u64) -> u64 {
    let bytes = |name| info.number(name).unwrap_or(0);
    let counted_max = WORKER_BYTES + WORKER_BYTES.max(limit / WORKING_SHARE);
    let of_workers = |count: u64| TABLE_BYTES + counted_max.min(count * WORKER_BYTES);
    let buffers = info.number("workers").map_or(0, of_workers);
    bytes("used_memory_startup") + bytes("mem_clients_normal") + buffers
}

impl Info {
    /// The memory that the node needs under this limit for itself and a full replication backlog.
    #[must_use]
    pub fn fixed_bytes(&self, limit: u64) -> u64 {
        own_bytes(self, limit) + self.backlog_bytes()
    }
}

/// The size of a node's keys in both tiers.
pub fn data_bytes(info: &Info, limit: u64) -> u64 {
    // What the backlog has grown beyond its configured size does not count against the limit.
    let backlog = info.number("mem_replication_backlog").min(info.number("repl_backlog_size"));
    let other = own_bytes(info, limit) + backlog.unwrap_or(0);
    let in_memory = if info.keys() == 0 { 0 } else { info.counted_memory().saturating_sub(other) };
    in_memory + info.cold_bytes()
}

/// A node's limit, and what counts against it.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    pub limit: u64,
    pub evicts: Evicts,
    /// The memory that the node needs without any key.
    pub fixed: u64,
    /// The values that its storage tier can hold; 0 without one.
    pub disk: u64,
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
        let (fixed, disk) = (info.fixed_bytes(limit), info.storage().map_or(0, |it| it.capacity()));
        let empty = Room { limit, evicts, fixed, disk, held: Amount::default() };
        let held = Amount::sampled(data_bytes(info, limit), &empty, info, connection)?;
        Ok(Room { held, ..empty })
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
            Evicts::KeysWithTtl => (amount.without_ttl.saturating_sub(amount.expendable)
                + amount.kept_with_ttl)
                .min(amount.all),
            Evicts::AnyKey => amount.kept.min(amount.all),
        }
    }

    /// The memory for so many bytes of keys that resemble those of `mix`, once the tier has taken what it can.
    fn memory_for(&self, bytes: u64, mix: Amount) -> u64 {
        let movable = share(bytes, mix.movable, mix.all).min(bytes);
        let for_keys = share(bytes - movable, 100, KEYS_PERCENT);
        (bytes - movable.min(self.disk)).max(for_keys).min(bytes)
    }

    /// The most bytes of such keys that the node holds in both tiers.
    pub fn capacity(&self, mix: Amount) -> u64 {
        let memory = self.limit.saturating_sub(self.fixed);
        let by_keys =
            share(share(memory, KEYS_PERCENT, 100), mix.all, mix.all.saturating_sub(mix.movable));
        by_keys.clamp(memory, memory.saturating_add(self.disk))
    }

    /// The `maxmemory` that the node needs to take `incoming`, if its own is too low. `at_once` bytes of it cannot be evicted
    /// while they arrive.
    pub fn limit_needed(&self, incoming: Amount, at_once: u64) -> Option<u64> {
        let needed = self.needed(incoming, at_once);
        let limit = needed + needed / (MARGIN_SHARE - 1);
        (limit > self.limit).then_some(limit)
    }

    /// The same without a margin, for keys that were measured.
    pub fn exact_limit_needed(&self, incoming: Amount) -> Option<u64> {
        Some(self.needed(incoming, 0)).filter(|needed| *needed > self.limit)
    }

    fn needed(&self, incoming: Amount, at_once: u64) -> u64 {
        let kept = self.unevictable(self.held) + self.unevictable(incoming).max(at_once);
        self.fixed + self.memory_for(kept, self.held.plus(incoming))
    }

    /// The bytes that the node evicts when it takes `incoming`.
    pub fn evicted(&self, incoming: Amount) -> u64 {
        let data = self.held.plus(incoming);
        data.all.saturating_sub(self.capacity(data)).min(data.all - self.unevictable(data))
    }

    /// The options that limit the node's data, for a message.
    pub fn limits(&self) -> &'static str {
        if self.disk == 0 { "maxmemory" } else { "maxmemory and maxstorage" }
    }

    /// The advice for a node that needs a `maxmemory` of `needed` to take `incoming`.
    pub fn advice(&self, needed: u64, incoming: Amount) -> String {
        let with_more_disk = Room { disk: u64::MAX, ..*self };
        let is_disk_short = self.disk > 0 && with_more_disk.limit_needed(incoming, 0).is_none();
        format!(
            "Raise its {}maxmemory to at least {}mb, for example with `larder cluster config set`, and run the command again.",
            if is_disk_short { "maxstorage, or its " } else { "" },
            needed.div_ceil(1 << 20)
        )
    }
}

pub fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_makes_room_only_with_the_keys_that_it_may_evict() {
        let held = Amount { all: 900, without_ttl: 600, movable: 800, ..Amount::default() };
        let outcome = |evicts, without_ttl, at_once| {
            let room = Room { limit: 1000, evicts, fixed: 100, disk: 0, held };
            let incoming = Amount { all: 400, without_ttl, movable: 300, ..Amount::default() };
            room.limit_needed(incoming, at_once).map_or(Ok(room.evicted(incoming)), Err)
        };
        assert_eq!(outcome(Evicts::AnyKey, 400, 0), Ok(400));
        assert_eq!(outcome(Evicts::KeysWithTtl, 100, 0), Ok(400));
        assert_eq!(outcome(Evicts::KeysWithTtl, 400, 0), Err(1157));
        assert_eq!(outcome(Evicts::KeysWithTtl, 0, 400), Err(1157));
        assert_eq!(outcome(Evicts::Nothing, 0, 0), Err(1473));
    }

    #[test]
    fn a_tier_takes_values_up_to_its_size_and_no_keys() {
        let outcome = |evicts, all, movable| {
            let room =
                Room { limit: 1100, evicts, fixed: 100, disk: 9000, held: Amount::default() };
            let incoming = Amount { all, without_ttl: all, movable, ..Amount::default() };
            let refusal = |needed| room.advice(needed, incoming).contains("maxstorage");
            room.limit_needed(incoming, 0).map_or(Ok(room.evicted(incoming)), |it| Err(refusal(it)))
        };
        assert_eq!(outcome(Evicts::Nothing, 9000, 8500), Ok(0));
        assert_eq!(outcome(Evicts::Nothing, 12_000, 11_500), Err(true));
        assert_eq!(outcome(Evicts::Nothing, 4000, 2000), Err(false));
        assert_eq!(outcome(Evicts::AnyKey, 12_000, 11_500), Ok(2000));
        assert_eq!(outcome(Evicts::AnyKey, 4000, 2000), Ok(2300));
    }
}
