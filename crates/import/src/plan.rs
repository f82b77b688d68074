//! Turns what was found out about both sides into a plan, or into a refusal with its cure. It must never do I/O.

use std::collections::{BTreeMap, BTreeSet};

use larder_admin::Info;
use larder_admin::operation::Failure;
use larder_admin::storage::{COLD_KEY_BYTES, KEYS_PERCENT};
use larder_base::Slot;

use crate::abilities::Abilities;
use crate::side::{self, Shape};

/// Larder needs at least about this many hundredths of the memory that another server needs for the same data.
const DENSEST_PERCENT: u64 = 50;
/// A larger difference between the clocks of the two sides gets a warning.
const CLOCK_SKEW_MS: i64 = 2000;
/// The length of a key's name, for estimates.
const USUAL_NAME_BYTES: u64 = 24;
/// A key's entry in the target's table, which the source's `used_memory_dataset` leaves out.
const TABLE_BYTES_PER_KEY: u64 = 12;
const NAMES_SHOWN: usize = 20;

/// How the data is read, and how changes are learnt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// A snapshot, and then every write.
    Replica,
    /// SCAN, and client tracking.
    Tracking,
    /// SCAN, and keyspace events.
    Events,
    /// SCAN alone. As a wish, it stands for SCAN with the best way to learn of changes.
    Scan,
    /// The listing of memcached's crawler.
    Memcached,
}

/// What to do with the selected keys that the target holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    /// Refuse the target, unless they are equal on the source or come from an interrupted run.
    Refuse,
    /// Overwrite keys of the same name, and keep the others.
    Merge,
    /// Overwrite them, and delete those that the source lacks.
    Replace,
}

/// The operator's choices that the plan depends on.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wishes {
    pub method: Option<Method>,
    pub follows: bool,
    pub is_rate_limited: bool,
    pub allows_eviction: bool,
}

/// What all shards of the source allow. Each `Err` says why not.
#[derive(Clone, Debug)]
pub struct Offers {
    pub replica: Result<(), String>,
    pub tracking: Result<(), String>,
    /// `None`: the setting cannot be read.
    pub events: Option<Result<(), String>>,
    pub abilities: Abilities,
}

/// What the source has and the target lacks.
#[derive(Debug, Default)]
pub struct Lacks {
    /// Each type among the sampled keys, with one of its keys.
    pub types: BTreeMap<String, String>,
    pub commands: BTreeSet<String>,
    pub options: BTreeSet<String>,
    /// A warning for each option or right on the target whose difference an application can notice.
    pub differences: BTreeSet<String>,
    pub users: BTreeSet<String>,
    /// What could not be looked at.
    unchecked: BTreeSet<String>,
}

/// An estimate of the selected data.
#[derive(Clone, Copy, Debug, Default)]
pub struct Amount {
    pub keys: u64,
    pub bytes: u64,
    /// The thousandths of the bytes that belong in unsharded databases of the target.
    pub unsharded_per_mille: u64,
}

/// The method, and the one to use if the replication stream turns out to be of no use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    pub method: Method,
    pub fallback: Option<Method>,
    /// Why the method is not a better one.
    pub reason: Option<String>,
}

impl Method {
    pub(crate) fn description(self) -> &'static str {
        match self {
            Method::Replica => "as a replica, with a snapshot and then every write in order",
            Method::Tracking => "SCAN, with client tracking for the changes",
            Method::Events => "SCAN, with keyspace events for the changes",
            Method::Scan => "SCAN, without the changes that happen meanwhile",
            Method::Memcached => {
                "lru_crawler metadump, with flags and TTLs; memcached reports no changes, so the import cannot follow"
            }
        }
    }
}

pub fn choose(wishes: Wishes, offers: &Offers) -> Result<Choice, Failure> {
    let has_events = matches!(offers.events, Some(Ok(())));
    let by_scan = match offers.tracking {
        Ok(()) => Some(Method::Tracking),
        Err(_) if has_events => Some(Method::Events),
        Err(_) => (!wishes.follows).then_some(Method::Scan),
    };
    let only = |method| Ok(Choice { method, fallback: None, reason: None });
    let refused = |reason: &str| {
        Err(Failure::new(format!("The source does not allow this method: {reason}."))
            .advise("Leave out --method, or remove that cause."))
    };
    let reason = match (wishes.method, &offers.replica) {
        (Some(Method::Replica), _) if wishes.allows_eviction => {
            return Err(Failure::new("Writes cannot be replayed onto a target that evicts.")
                .advise("Leave out --method or --allow-eviction."));
        }
        (Some(Method::Replica), Ok(())) => return only(Method::Replica),
        (Some(Method::Replica), Err(reason)) => return refused(reason),
        (Some(Method::Events), _) => {
            return match &offers.events {
                Some(Err(reason)) => refused(reason),
                _ => only(Method::Events),
            };
        }
        (Some(_), _) => None,
        (None, Err(reason)) => Some(reason.clone()),
        (None, Ok(())) if wishes.allows_eviction => {
            Some("writes cannot be replayed onto a target that evicts".to_owned())
        }
        (None, Ok(())) if wishes.is_rate_limited && by_scan.is_some() => {
            Some("a slow snapshot would burden the source, and --rate is to spare it".to_owned())
        }
        (None, Ok(())) => {
            return Ok(Choice { method: Method::Replica, fallback: by_scan, reason: None });
        }
    };
    let method = by_scan.ok_or_else(|| {
        let tracking = offers.tracking.clone().err().unwrap_or_default();
        let events = offers.events.clone().and_then(Result::err).unwrap_or("their setting cannot be read".to_owned());
        Failure::new(format!("The source reports no changes, so the import cannot follow. Tracking: {tracking}. Keyspace events: {events}."))
            .advise("Allow PSYNC or CLIENT TRACKING, or set notify-keyspace-events to KEA and add --method events. Or stop the writes, and import without --follow.")
    })?;
    Ok(Choice { method, fallback: None, reason })
}

pub fn require_two_sides(source: &Shape, target: &Shape) -> Result<(), Failure> {
    let shares_node = source.run_ids.iter().any(|id| target.run_ids.contains(id))
        || source.shards.iter().any(|a| {
            target.shards.iter().any(|b| a.address == b.address || is_one_process(&a.info, &b.info))
        });
    match shares_node {
        true => Err(Failure::new("Both addresses lead to the same server, or to the same cluster or group of replicas.")
            .advise("Name two different servers. A replica becomes a server of its own with REPLICAOF NO ONE.")),
        false => Ok(()),
    }
}

/// Whether one of them is the memcached port of the other.
fn is_one_process(a: &Info, b: &Info) -> bool {
    let uptime = |info: &Info| info.number("uptime_in_seconds").unwrap_or(0);
    side::is_memcached(a) != side::is_memcached(b)
        // Processes in different containers often have the same low ID.
        && a.number("process_id").is_some_and(|id| id > 100 && Some(id) == b.number("process_id"))
        && uptime(a).abs_diff(uptime(b)) <= 2
}

/// The memory that a node's keys would take with all their values in memory.
pub fn data_bytes(info: &Info) -> u64 {
    bytes_in_memory(info) + info.cold_bytes()
}

fn bytes_in_memory(info: &Info) -> u64 {
    let beyond_start =
        || info.counted_memory().saturating_sub(info.number("used_memory_startup").unwrap_or(0));
    if info.keys() == 0 {
        0
    } else {
        info.number("used_memory_dataset").unwrap_or_else(beyond_start)
    }
}

/// What a node's storage tier adds to its free memory, for keys like those of `amount`. The keys themselves stay in memory.
fn room_on_disk(info: &Info, free_memory: u64, amount: Amount, reuses_memory: bool) -> u64 {
    let Some(tier) = info.storage() else { return 0 };
    let kept = if reuses_memory { 0 } else { tier.cold_value_bytes };
    let keys_max = free_memory / 100 * KEYS_PERCENT / (COLD_KEY_BYTES + USUAL_NAME_BYTES);
    let by_keys = keys_max.saturating_mul(amount.bytes / amount.keys.max(1));
    tier.capacity().saturating_sub(kept).min(by_keys.saturating_sub(free_memory))
}

/// Says whether the data fits, or refuses a target that is certainly too small. `reuses_memory`: the keys that the target holds
/// are overwritten.
pub fn fit(
    amount: Amount,
    target: &Shape,
    reuses_memory: bool,
    wishes: Wishes,
) -> Result<String, Failure> {
    let mut verdict = match target.shards.iter().any(|shard| shard.info.memory_limit().is_some()) {
        true if target.shards.iter().any(|shard| shard.info.storage().is_some()) => {
            "It fits into the target's memory and storage tier, unless much of it is in large collections or streams.".to_owned()
        }
        true => "It fits below the target's maxmemory.".to_owned(),
        false => {
            "The target has no maxmemory, so it fits if the machines have that much memory free."
                .to_owned()
        }
    };
    let (mut excess, mut needed) = (0, 0);
    for shard in &target.shards {
        let Some(limit) = shard.info.memory_limit() else { continue };
        let (info, address) = (&shard.info, &shard.address);
        let released = match info.number("storage_cold_key_bytes") {
            _ if reuses_memory => bytes_in_memory(info),
            // The values that are in memory now can move to disk, and take room there.
            Some(keys) => bytes_in_memory(info).saturating_sub(keys),
            None => 0,
        };
        let kept = info.counted_memory().saturating_sub(released);
        let free = limit.saturating_sub(kept);
        let room = free.saturating_add(room_on_disk(info, free, amount, reuses_memory));
        let room = room.saturating_sub(if reuses_memory { 0 } else { released });
        let part = |bytes: u64| {
            let unsharded = bytes / 1000 * amount.unsharded_per_mille;
            let spread = (bytes - unsharded) / Slot::COUNT as u64 * shard.slots.len() as u64;
            spread + if shard.slots.contains(Slot::HOME) { unsharded } else { 0 }
        };
        let incoming = part(amount.bytes);
        // INFO counts buffers and the tables of slots as data, but no deletion frees them. The backlog has yet to fill.
        let overhead = info.fixed_bytes(limit) + part(amount.keys * TABLE_BYTES_PER_KEY);
        let likely_room = room.saturating_sub(overhead.saturating_sub(kept));
        let figures = format!(
            "{address} has room for {}, and its keys take {} on the source",
            size(likely_room),
            size(incoming)
        );
        if incoming <= likely_room {
            continue;
        }
        excess += incoming - likely_room;
        needed = needed.max(kept.max(overhead) + incoming);
        let limits = match info.storage() {
            Some(_) => format!("maxmemory or maxstorage by about {}", size(incoming - likely_room)),
            None => format!("maxmemory to about {}mb", needed.div_ceil(1 << 20)),
        };
        if wishes.allows_eviction {
            verdict = format!(
                "It may not fit: {figures}. The target must evict about {}, unless you raise its {limits}.",
                size(excess)
            );
        } else if incoming / 100 * DENSEST_PERCENT > room {
            return Err(Failure::new(format!("The target is too small: {figures}.")).advise(format!(
                "Raise its {limits}, add shards, or select fewer keys with --match. With --allow-eviction the import goes on, and {address} evicts about {}.",
                size(incoming - likely_room)
            )));
        } else {
            verdict = format!(
                "It may not fit: {figures}. To be safe, raise its {limits}. The import stops if the target fills up, and restores no key that it has deleted."
            );
        }
    }
    Ok(verdict)
}

impl Lacks {
    /// Records a check that could not be made.
    pub fn skip(&mut self, subject: &str) {
        self.unchecked.insert(subject.to_owned());
    }

    /// Refuses data that the target cannot hold.
    pub fn require_types(&self) -> Result<(), Failure> {
        let named: Vec<_> = self
            .types
            .iter()
            .map(|(name, key)| format!("{name} (such as the key '{key}')"))
            .collect();
        match named.is_empty() {
            true => Ok(()),
            false => Err(Failure::new(format!(
                "The source has values of types that the target lacks: {}.",
                named.join(", ")
            ))
            .advise("Leave such keys out with --exclude PATTERN, or convert them on the source.")),
        }
    }

    pub fn warnings(&self) -> Vec<String> {
        let lists = [
            (
                &self.commands,
                "The source has served commands that the target lacks",
                "Check that no client needs them.",
            ),
            (
                &self.options,
                "The source uses options that the target lacks",
                "See docs/reference/options.md.",
            ),
            (&self.users, "The target lacks users of the source", "Add --users to copy them."),
        ];
        let lists = lists.into_iter().filter(|(names, ..)| !names.is_empty());
        let mut warnings: Vec<_> = lists
            .map(|(names, head, cure)| {
                format!("{head}: {}. {cure}", listed(&Vec::from_iter(names.clone())))
            })
            .collect();
        warnings.extend(self.differences.iter().cloned());
        if !self.unchecked.is_empty() {
            warnings.push(format!(
                "These could not be checked, for lack of a command or a right: {}.",
                listed(&Vec::from_iter(self.unchecked.clone()))
            ));
        }
        warnings
    }
}

/// `skew_ms` is how far the target's clock is ahead.
pub fn clock_warning(skew_ms: i64) -> Option<String> {
    (skew_ms.abs() > CLOCK_SKEW_MS).then(|| {
        let direction = if skew_ms > 0 { "earlier" } else { "later" };
        format!("The clocks differ, so keys expire {} s {direction} on the target. Synchronise the clocks.", skew_ms.abs() / 1000)
    })
}

pub fn listed(names: &[String]) -> String {
    let shown = names.get(..NAMES_SHOWN).unwrap_or(names).join(", ");
    match names.len().saturating_sub(NAMES_SHOWN) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

pub fn size(bytes: u64) -> String {
    match bytes {
        ..0x4000_0000 => format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
        _ => format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30)),
    }
}

pub fn keys(count: u64) -> String {
    if count == 1 { "1 key".to_owned() } else { format!("{count} keys") }
}

#[cfg(test)]
mod tests {
    use larder_admin::Address;
    use larder_cluster::SlotSet;

    use super::*;
    use crate::side::Shard;

    #[test]
    fn every_choice_is_allowed_by_the_source_and_can_follow_if_it_must() {
        let offer = |is_offered| if is_offered { Ok(()) } else { Err("no".to_owned()) };
        for bits in 0..64_u8 {
            let bit = |at: u8| bits >> at & 1 == 1;
            let offers = Offers {
                replica: offer(bit(0)),
                tracking: offer(bit(1)),
                events: Some(offer(bit(2))),
                abilities: Abilities::default(),
            };
            let wishes = Wishes {
                method: None,
                follows: bit(3),
                is_rate_limited: bit(4),
                allows_eviction: bit(5),
            };
            let is_usable = |method: &Method| match method {
                Method::Replica => bit(0) && !wishes.allows_eviction,
                Method::Tracking => bit(1),
                Method::Events => bit(2),
                Method::Scan | Method::Memcached => !wishes.follows,
            };
            let mut usable = [Method::Replica, Method::Tracking, Method::Events, Method::Scan]
                .into_iter()
                .filter(is_usable);
            let (best, second) = (usable.next(), usable.next());
            let expected = if wishes.is_rate_limited && best == Some(Method::Replica) {
                second.or(best)
            } else {
                best
            };
            let choice = choose(wishes, &offers).ok();
            assert_eq!(choice.as_ref().map(|it| it.method), expected, "{wishes:?} {offers:?}");
            assert!(choice.and_then(|it| it.fallback).iter().all(is_usable));
        }
    }

    #[test]
    fn the_memory_that_a_target_needs_for_itself_is_no_room() {
        let full = "maxmemory:16777216\nused_memory:16769424\nused_memory_startup:971232\nused_memory_dataset:15648896\nworkers:2\ndb0:keys=12266";
        let backlog = "repl_backlog_active:1\nrepl_backlog_size:4194304";
        for (more, mib, start) in
            [("", 10, "It fits"), ("", 14, "It may not"), (backlog, 10, "It may not")]
        {
            let info = Info::parse(&format!("{full}\n{more}"));
            let shards = vec![Shard::standalone(Address::new("t", 1), info)];
            let target = Shape { is_cluster: false, shards, trouble: None, run_ids: Vec::new() };
            let amount = Amount { keys: mib << 10, bytes: mib << 20, ..Amount::default() };
            let verdict = fit(amount, &target, true, Wishes::default()).unwrap();
            assert!(verdict.starts_with(start), "{verdict}");
        }
    }

    #[test]
    fn only_a_target_that_is_certainly_too_small_is_refused() {
        let info = Info::parse(
            "maxmemory:104857600\nused_memory:52428800\nused_memory_dataset:52428800\ndb0:keys=5",
        );
        let shard = Shard::standalone(Address::new("t", 1), info);
        assert_eq!(shard.slots, SlotSet::all());
        let target =
            Shape { is_cluster: false, shards: vec![shard], trouble: None, run_ids: Vec::new() };
        let verdict = |mib: u64, reuses_memory| {
            let result = fit(
                Amount { keys: 1, bytes: mib << 20, ..Amount::default() },
                &target,
                reuses_memory,
                Wishes::default(),
            );
            result
                .unwrap_or_else(|failure| failure.problem)
                .split([':', '\''])
                .next()
                .unwrap()
                .to_owned()
        };
        assert_eq!(verdict(40, false), "It fits below the target");
        assert_eq!(verdict(70, false), "It may not fit");
        assert_eq!(verdict(70, true), "It fits below the target");
        assert_eq!(verdict(150, false), "The target is too small");

        let amount = Amount { keys: 1, bytes: 120 << 20, ..Amount::default() };
        let told = |wishes| fit(amount, &target, true, wishes).unwrap();
        assert!(told(Wishes::default()).contains("raise its maxmemory to about 120mb"));
        assert!(
            told(Wishes { allows_eviction: true, ..Wishes::default() })
                .contains("evict about 20.0 MiB")
        );
    }
}
