//! Looks at one side again and again, and says what has happened there since the last look. It must never act on that.

use std::collections::{BTreeMap, BTreeSet};

use larder_admin::operation::Remedy;
use larder_cluster::SlotSet;

use crate::activity::{Activity, Events};
use crate::side::{Shape, Shard, Side};
use crate::signs::Allowance;
use crate::stop::{Result, Stop};
use crate::worker::Job;

#[derive(Default)]
pub struct Watch {
    /// The primaries at the last look that reached all of them.
    seen: Vec<Seen>,
}

struct Seen {
    shard: Shard,
    activity: Activity,
    /// The calls that this look took to have changed nothing. Changes are counted a moment before calls, so the next look may
    /// find otherwise.
    idle_calls: BTreeMap<String, u64>,
    /// The look before found the same.
    is_at_rest: bool,
}

pub struct Look {
    pub shape: Shape,
    pub changes: Vec<Change>,
    /// A process that was a primary is none any more.
    pub has_lost_primary: bool,
    /// Some primary has no earlier counters, so its writes are unknown.
    pub is_first_of_some: bool,
    /// All primaries have command statistics.
    pub counts_calls: bool,
}

pub struct Change {
    pub slots: SlotSet,
    pub events: Events,
}

impl Look {
    /// The write commands that have run since the last look, unless they are known to have changed nothing.
    pub fn writers(&self) -> Vec<String> {
        let names: BTreeSet<&String> =
            self.changes.iter().flat_map(|change| change.events.writes.keys()).collect();
        names.iter().map(|name| name.replace('|', " ").to_uppercase()).collect()
    }

    pub fn allowance(&self) -> Allowance {
        let all = || self.changes.iter().map(|change| change.events.allowance);
        Allowance {
            keys: all().map(|it| it.keys).sum(),
            fields: all().map(|it| it.fields).sum(),
            may_have_writes: self.is_first_of_some || all().any(|it| it.may_have_writes),
            may_have_deletions: self.is_first_of_some || all().any(|it| it.may_have_deletions),
            has_writes: self.has_writes(),
        }
    }

    /// Whether a node has counted a change by these commands. Some count each XREADGROUP that asks for pending entries.
    pub fn has_counted_change(&self) -> bool {
        self.changes.iter().any(|Change { events, .. }| {
            events.has_changed == Some(true) && events.writes.keys().any(|it| it != "xreadgroup")
        })
    }

    pub fn has_writes(&self) -> bool {
        self.changes.iter().any(|change| !change.events.writes.is_empty())
    }
}

impl Watch {
    /// A side that cannot be reached as a whole is a gap.
    pub fn look(
        &mut self,
        side: &mut Side,
        job: &Job,
        is_selected: impl Fn(u64) -> bool,
    ) -> Result<Look> {
        let shape = side.whole().map_err(|failure| match failure.remedy {
            Remedy::Advice(_) => Stop::Failed(failure),
            _ => Stop::Gap(failure.problem.trim_end_matches('.').to_owned()),
        })?;
        let (mut seen, mut changes) = (Vec::new(), Vec::new());
        for shard in &shape.shards {
            let activity =
                Activity::of(&shard.info, &side.statistics(shard)?, &job.commands, &is_selected);
            let same_process = self.seen.iter().find(|it| it.shard.term == shard.term);
            let earlier =
                same_process.or_else(|| self.seen.iter().find(|it| it.shard.slots == shard.slots));
            let mut idle_calls = BTreeMap::new();
            let events = earlier.map(|earlier| {
                let mut events = activity.since(&earlier.activity, &job.selection);
                if events.has_changed == Some(false) {
                    idle_calls = std::mem::take(&mut events.writes);
                } else if events.writes.is_empty() {
                    events.writes.clone_from(&earlier.idle_calls);
                }
                events
            });
            changes.extend(events.map(|events| Change { slots: shard.slots.clone(), events }));
            let is_at_rest = earlier
                .map_or(self.seen.is_empty() && !shard.is_moving, |it| shard.continues(&it.shard));
            seen.push(Seen { shard: shard.clone(), activity, idle_calls, is_at_rest });
        }
        let lacks_some = |all: &[Seen], of: &[Seen]| {
            of.iter().any(|a| !all.iter().any(|b| a.shard.term == b.shard.term))
        };
        let (has_lost_primary, is_first_of_some) =
            (lacks_some(&seen, &self.seen), lacks_some(&self.seen, &seen));
        let counts_calls = seen.iter().all(|it| it.activity.counts_calls());
        self.seen = seen;
        Ok(Look { shape, changes, has_lost_primary, is_first_of_some, counts_calls })
    }

    /// Whether two looks in a row have found this shard unchanged. A resharding pauses between two slots.
    pub fn is_at_rest(&self, shard: &Shard) -> bool {
        self.seen.iter().any(|it| it.is_at_rest && it.shard.term == shard.term)
    }
}
