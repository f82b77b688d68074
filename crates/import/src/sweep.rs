//! Removes what a gap or an earlier run has left on the target. It must never delete a key without asking the source for it.

use std::time::{Duration, Instant};

use larder_base::{DatabaseSet, Slot};
use larder_cluster::SlotSet;

use crate::copier::Copier;
use crate::databases;
use crate::piece::{KeyRef, Sink, Whole};
use crate::selection::Selection;
use crate::side::{Shape, Shard};
use crate::stop::Result;
use crate::walk::Walk;
use crate::wire::Wire;
use crate::worker::{Job, Status};

/// The pause while the sweep waits for the supervisor's next look at the target.
const LOOK_WAIT: Duration = Duration::from_millis(10);

/// Deletes the selected keys that the target has and the source lacks, a page at a time.
pub struct Sweep<'a> {
    job: &'a Job,
    status: &'a Status,
    selection: Selection,
    began_with: Shape,
    shards: Vec<Shard>,
    walk: Option<Walk>,
    ended_at: Option<Instant>,
}

impl<'a> Sweep<'a> {
    pub fn new(job: &'a Job, status: &'a Status, selection: &Selection) -> Sweep<'a> {
        let began_with = job.target_view.lock().shape.clone();
        // An unsharded database puts the keys of all slots on one shard.
        let has_all_slots = |slots: &SlotSet, unsharded: DatabaseSet| {
            slots.contains(Slot::HOME) && !unsharded.is_empty()
        };
        let is_concerned = |shard: &&Shard| {
            selection.slots.as_ref().is_none_or(|own| {
                own.intersects(&shard.slots)
                    || has_all_slots(own, selection.unsharded)
                    || has_all_slots(&shard.slots, began_with.unsharded())
            })
        };
        let shards = began_with.shards.iter().filter(is_concerned).cloned().collect();
        Sweep {
            job,
            status,
            selection: selection.clone(),
            began_with,
            shards,
            walk: None,
            ended_at: None,
        }
    }

    /// Returns whether the sweep is complete. `absent` picks the keys that a database of the source lacks.
    pub fn step(
        &mut self,
        absent: impl FnOnce(u64, Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>>,
        copier: &mut Copier<'_>,
    ) -> Result<bool> {
        self.status.check()?;
        if let Some(walk) = &mut self.walk {
            let Some(page) = walk.next_page()? else {
                self.walk = None;
                return Ok(false);
            };
            if let Some(db) = self.selection.source_db(page.db) {
                let delay = self.job.rate.as_ref().map(|rate| rate.delay(page.keys.len()));
                for name in absent(db, page.keys)? {
                    copier.whole(KeyRef { db, name: &name }, Whole::Absent, None)?;
                }
                self.status.count_piece();
                self.status.sleep(delay.unwrap_or_default())?;
            }
        } else if let Some(shard) = self.shards.pop() {
            let mut connection = self.job.target.open(&shard.address)?;
            let databases = databases::of(&mut connection)?.into_iter().map(|(db, _)| db);
            let databases =
                databases.filter(|db| self.selection.source_db(*db).is_some()).collect();
            self.walk = Some(Walk::new(
                Wire::new(connection),
                databases,
                &self.selection.renumbered(),
                self.job.page_keys(),
            ));
        } else {
            // SCAN misses a key that moves between two shards, so the sweep counts only if no slot has moved.
            let (ended_at, view) = (
                *self.ended_at.get_or_insert_with(Instant::now),
                self.job.target_view.lock().clone(),
            );
            if view.at < ended_at {
                self.status.sleep(LOOK_WAIT)?;
            } else if view.shape.continues(&self.began_with) {
                return copier.writer.settle_sweep().map(|()| true);
            } else {
                *self = Sweep::new(self.job, self.status, &self.selection);
            }
        }
        Ok(false)
    }
}
