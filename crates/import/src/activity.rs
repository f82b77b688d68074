//! What the counters of a node say has happened there, and whether it is safe to switch. It must never do I/O.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use larder_admin::Info;
use larder_commands::rules::Replay;

use crate::replay::CommandTable;
use crate::selection::Selection;
use crate::signs::Allowance;
use crate::{databases, side};

/// The source must have had no write for this long before a switch is called safe.
pub const QUIET: Duration = Duration::from_secs(2);
/// A target that lags less is in sync. It stays so up to twice this lag, so that the verdict does not flicker.
const LAG_IN_SYNC: Duration = Duration::from_secs(2);
/// Without command statistics, only a database of this size shows by its loss that it was flushed.
const TELLING_KEYS: u64 = 100;
/// The fields in which Redis, Valkey and Larder count what they remove by themselves.
const REMOVALS: [&str; 2] = ["expired_keys", "evicted_keys"];
const FIELD_REMOVALS: [&str; 2] = ["expired_subkeys", "expired_fields"];
/// A switch is no longer called safe if nothing has confirmed that for so long.
const LAG_SAFE: Duration = Duration::from_secs(20);

/// The counters of one primary.
#[derive(Clone, Debug, Default)]
pub struct Activity {
    run_id: String,
    history: String,
    earlier_history: String,
    /// The calls of each command that may write. `None` if the node does not count calls.
    writes: Option<BTreeMap<String, u64>>,
    /// The calls of those that may remove a key.
    deletions: u64,
    flushes: u64,
    swaps: u64,
    removals: u64,
    field_removals: u64,
    /// Writes of other regions or active replicas are not counted as calls.
    has_peers: bool,
    evictions: u64,
    changes: Option<ChangeCount>,
    /// The keys in each selected database.
    keys: BTreeMap<u64, u64>,
}

/// A node's count of the changes that commands have made. Larder's includes the expiries and evictions that they cause.
#[derive(Clone, Copy, Debug)]
struct ChangeCount {
    count: u64,
    /// A save lowers the count, so two counts can be compared only if these are equal.
    saves: [Option<u64>; 3],
}

impl ChangeCount {
    fn of(info: &Info) -> Option<ChangeCount> {
        // A service that only imitates these fields has no time of a save.
        info.number("rdb_last_save_time").filter(|time| *time > 0 && !side::is_dragonfly(info))?;
        Some(ChangeCount {
            count: info.number("rdb_changes_since_last_save")?,
            saves: ["rdb_last_save_time", "rdb_saves", "rdb_bgsave_in_progress"]
                .map(|it| info.number(it)),
        })
    }
}

/// What has happened to a shard between two looks.
#[derive(Debug, Default)]
pub struct Events {
    /// Its selected data was flushed, or was lost in a restart.
    pub is_emptied: bool,
    /// It ran a command that changes keys without a report.
    pub is_rearranged: bool,
    pub allowance: Allowance,
    pub evictions: u64,
    /// Whether a command has changed any data. `None` if the counters do not tell.
    pub has_changed: Option<bool>,
    /// The calls of each command that may write.
    pub writes: BTreeMap<String, u64>,
}

fn calls(statistics: &Info) -> impl Iterator<Item = (&str, u64)> {
    statistics.figures("cmdstat_", "calls")
}

impl Activity {
    /// `statistics` is the node's INFO commandstats.
    pub fn of(
        info: &Info,
        statistics: &Info,
        commands: &CommandTable,
        is_selected: impl Fn(u64) -> bool,
    ) -> Activity {
        let replay = |name| commands.find(name).map(|command| command.rules.replay);
        let total = |kinds: &[Replay]| {
            calls(statistics)
                .filter(|(name, _)| replay(name).is_some_and(|it| kinds.contains(&it)))
                .map(|(_, count)| count)
                .sum()
        };
        let writes = calls(statistics).filter(|(name, _)| commands.may_write(name));
        Activity {
            run_id: info.text("run_id").to_owned(),
            history: info.text("master_replid").to_owned(),
            earlier_history: info.text("master_replid2").to_owned(),
            writes: calls(statistics)
                .next()
                .map(|_| writes.map(|(name, count)| (name.to_owned(), count)).collect()),
            deletions: calls(statistics)
                .filter(|(name, _)| commands.may_delete(name))
                .map(|(_, count)| count)
                .sum(),
            flushes: total(&[Replay::FlushAll, Replay::FlushDatabase]),
            swaps: total(&[Replay::Swap]),
            removals: REMOVALS.iter().filter_map(|name| info.number(name)).sum(),
            field_removals: FIELD_REMOVALS
                .iter()
                .filter_map(|name| info.number(name))
                .max()
                .unwrap_or(0),
            has_peers: info.is_region() || side::is_active_replica(info),
            evictions: info.number("evicted_keys").unwrap_or(0),
            changes: ChangeCount::of(info),
            keys: databases::listed(info).into_iter().filter(|(db, _)| is_selected(*db)).collect(),
        }
    }

    /// The calls of the commands that may change a consumer group, if the node counts calls.
    pub fn group_calls(statistics: &Info, commands: &CommandTable) -> Option<u64> {
        let counts = calls(statistics).filter(|(name, _)| commands.may_change_groups(name));
        calls(statistics).next().map(|_| counts.map(|(_, count)| count).sum())
    }

    pub fn counts_calls(&self) -> bool {
        self.writes.is_some()
    }

    /// `earlier` is of the same slots, but may be of another node.
    pub fn since(&self, earlier: &Activity, selection: &Selection) -> Events {
        let has_shrunk = |least: u64| {
            earlier.keys.iter().any(|(db, had)| {
                *had >= least && 2 * self.keys.get(db).copied().unwrap_or(0) < *had
            })
        };
        if self.run_id != earlier.run_id {
            let inherits = !self.history.is_empty()
                && [&self.history, &self.earlier_history].contains(&&earlier.history);
            return Events { is_emptied: !inherits && has_shrunk(1), ..Events::default() };
        }
        let before = |name: &String| {
            earlier.writes.as_ref().and_then(|it| it.get(name)).copied().unwrap_or(0)
        };
        let writes = self.writes.iter().flatten().filter(|(name, count)| **count != before(name));
        Events {
            is_emptied: match self.writes {
                Some(_) => {
                    self.flushes > earlier.flushes && (selection.only_db.is_none() || has_shrunk(1))
                }
                None => has_shrunk(TELLING_KEYS) && self.removals == earlier.removals,
            },
            // Counters fall when they are reset, which may hide either command.
            is_rearranged: self.swaps != earlier.swaps || self.flushes != earlier.flushes,
            allowance: Allowance {
                keys: self.removals.saturating_sub(earlier.removals),
                fields: self.field_removals.saturating_sub(earlier.field_removals),
                may_have_writes: self.has_peers
                    || self.writes.is_none()
                    || self.writes != earlier.writes,
                may_have_deletions: self.has_peers
                    || self.writes.is_none()
                    || self.deletions != earlier.deletions,
                has_writes: self.writes != earlier.writes,
            },
            has_changed: self
                .changes
                .zip(earlier.changes)
                .filter(|(now, before)| now.saves == before.saves && !self.has_peers)
                .map(|(now, before)| now.count != before.count),
            evictions: self.evictions.saturating_sub(earlier.evictions),
            writes: writes
                .map(|(name, count)| (name.clone(), count.saturating_sub(before(name))))
                .collect(),
        }
    }
}

/// How far an import is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Some shard has not been copied yet, or a side is not at rest.
    Copying,
    Behind,
    InSync,
    /// The source is quiet, and the target has all its writes.
    Safe,
}

impl Verdict {
    /// The target has every write up to `reached`, and the last write was before `written`.
    pub fn next(self, reached: Option<Instant>, written: Instant, now: Instant) -> Verdict {
        let Some(reached) = reached else { return Verdict::Copying };
        let lag_max = if matches!(self, Verdict::InSync | Verdict::Safe) {
            2 * LAG_IN_SYNC
        } else {
            LAG_IN_SYNC
        };
        // Only a checkpoint proves that the source was quiet. A link that has stalled is quiet too.
        if reached >= written + QUIET && now.saturating_duration_since(reached) <= LAG_SAFE {
            Verdict::Safe
        } else if now.saturating_duration_since(reached) <= lag_max {
            Verdict::InSync
        } else {
            Verdict::Behind
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn events(earlier: &str, later: &str) -> Events {
        let table = crate::replay::tests::table();
        let of = |text: &str| {
            let info = Info::parse(&text.replace(' ', "\n"));
            Activity::of(&info, &info, &table, |_| true)
        };
        of(later).since(&of(earlier), &Selection::default())
    }

    #[test]
    fn a_restart_without_data_is_told_from_a_failover() {
        let before = "run_id:a master_replid:x db0:keys=10";
        assert!(events(before, "run_id:b master_replid:y db0:keys=1").is_emptied);
        assert!(!events(before, "run_id:b master_replid:y master_replid2:x db0:keys=1").is_emptied);
        assert!(!events(before, "run_id:b master_replid:y db0:keys=9").is_emptied);
    }

    #[test]
    fn reads_are_no_writes_and_unknown_commands_are() {
        let found = events(
            "cmdstat_get:calls=1 cmdstat_set:calls=1 cmdstat_del:calls=1",
            "cmdstat_get:calls=9 cmdstat_set:calls=3 cmdstat_del:calls=1 cmdstat_json.set:calls=1",
        );
        assert_eq!(found.writes, [("json.set".to_owned(), 1), ("set".to_owned(), 2)].into());
    }

    #[test]
    fn a_switch_is_safe_only_after_a_quiet_time_that_the_target_has_reached() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let verdict =
            |reached, written| Verdict::Behind.next(Some(at(reached)), at(written), at(10));
        assert_eq!(
            [verdict(9, 5), verdict(9, 9), verdict(4, 5), verdict(6, 5)],
            [Verdict::Safe, Verdict::InSync, Verdict::Behind, Verdict::Behind]
        );
        assert_eq!(Verdict::Safe.next(None, at(0), at(10)), Verdict::Copying);
    }
}
