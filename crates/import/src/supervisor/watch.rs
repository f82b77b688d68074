//! Looks at one side again and again, and says what has happened there since the last look. It must never act on that.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Instant;

use larder_admin::operation::Remedy;
use larder_cluster::SlotSet;

use crate::activity::{Activity, Events, QUIET};
use crate::side::{Shape, Shard, Side};
use crate::stop::{Result, Stop};
use crate::worker::Job;

#[derive(Default)]
pub struct Watch {
    /// The primaries at the last look that reached all of them.
    seen: Vec<Seen>,
    /// The commands of the import that had been answered before that look.
    answered: u64,
    removed_at: Option<Instant>,
    /// The writes that the last look found.
    writers: BTreeSet<String>,
}

struct Seen {
    shard: Shard,
    activity: Activity,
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
    /// The side has run more writes than the import has sent.
    pub has_foreign_writes: bool,
}

pub struct Change {
    pub slots: SlotSet,
    pub events: Events,
}

impl Look {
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
        let answered = job.traffic.answered.load(Ordering::SeqCst);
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
            let events = earlier.map(|it| activity.since(&it.activity, &job.selection));
            changes.extend(events.map(|events| Change { slots: shard.slots.clone(), events }));
            let is_at_rest = earlier
                .map_or(self.seen.is_empty() && !shard.is_moving, |it| shard.continues(&it.shard));
            seen.push(Seen { shard: shard.clone(), activity, is_at_rest });
        }
        let calls: u64 = changes.iter().flat_map(|change| change.events.writes.values()).sum();
        let own = job
            .traffic
            .sent
            .load(Ordering::SeqCst)
            .saturating_sub(std::mem::replace(&mut self.answered, answered));
        let lacks_some = |all: &[Seen], of: &[Seen]| {
            of.iter().any(|a| !all.iter().any(|b| a.shard.term == b.shard.term))
        };
        let (has_lost_primary, is_first_of_some) =
            (lacks_some(&seen, &self.seen), lacks_some(&self.seen, &seen));
        if changes.iter().any(|change| change.events.has_removed) {
            self.removed_at = Some(Instant::now());
        }
        self.writers = changes
            .iter()
            .flat_map(|change| change.events.writes.keys())
            .map(|name| name.replace('|', " ").to_uppercase())
            .collect();
        self.seen = seen;
        Ok(Look {
            shape,
            changes,
            has_lost_primary,
            is_first_of_some,
            has_foreign_writes: calls > own,
        })
    }

    /// Whether two looks in a row have found this shard unchanged. A resharding pauses between two slots.
    pub fn is_at_rest(&self, shard: &Shard) -> bool {
        self.seen.iter().any(|it| it.is_at_rest && it.shard.term == shard.term)
    }

    /// Whether the side has lately expired or evicted something.
    pub fn removes_keys(&self) -> bool {
        self.removed_at.is_some_and(|time| time.elapsed() < QUIET)
    }

    pub fn writers(&self) -> Vec<String> {
        self.writers.iter().cloned().collect()
    }
}
