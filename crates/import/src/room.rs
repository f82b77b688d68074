//! Makes room on a target whose old keys do not fit together with the new ones, by deleting some early that the sweep would delete
//! anyway. It must never delete a key that the source has, or one of another worker, which may be writing it.
//!
//! A worker deletes between two of its batches, right after it has asked the source. If the source creates the key later, that
//! change is still to come. A replayed write that needed the key finds it absent, and is settled by a copy.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_admin::{Address, Connection, Info};
use larder_protocol::encode_command;

use crate::clearance::Clearance;
use crate::piece::is_staging_name;
use crate::selection::Selection;
use crate::side::Shard;
use crate::stop::Result;
use crate::surplus::Lookup;
use crate::walk::{Page, Walk};
use crate::wire::Wire;
use crate::worker::{Job, Status};
use crate::{databases, plan};

/// A node keeps so much free, and one part in so many of its capacity, for buffers and growing tables.
const RESERVE_BYTES: u64 = 512 << 10;
const RESERVE_SHARE: u64 = 64;
/// A storage tier reuses the space of deleted values only after a while.
const TIER_RESERVE_SHARE: u64 = 8;
const PAUSE: Duration = Duration::from_millis(10);

/// One worker's part.
pub struct Room<'a> {
    job: &'a Job,
    status: &'a Status,
    clearance: &'a Clearance,
    source: Shard,
    selection: Selection,
    /// `None` once all keys of the node have been looked at.
    searches: HashMap<Address, Option<Search>>,
    is_active: bool,
}

/// The search for old keys on one node.
struct Search {
    walk: Walk,
    /// Keys that were listed, and not needed yet.
    spare: Option<Page>,
    lookup: Lookup,
    deleter: Wire,
}

/// The memory and storage tier of a node.
struct Space {
    free: u64,
    reserve: u64,
}

impl<'a> Room<'a> {
    /// `None` if the target has no old keys to give up.
    pub fn new(job: &'a Job, status: &'a Status, source: &Shard) -> Option<Room<'a>> {
        let clearance = job.clearance.as_ref()?;
        clearance.active.fetch_add(1, Ordering::Relaxed);
        Some(Room {
            job,
            status,
            clearance,
            source: source.clone(),
            selection: source.part_of(&job.selection),
            searches: HashMap::new(),
            is_active: true,
        })
    }

    /// Deletes old keys until so many bytes fit on the node. Returns the free bytes, or `None` if there are too few all the same.
    pub fn make(&mut self, node: &mut Connection, bytes: u64) -> Result<Option<u64>> {
        let address = node.address().clone();
        let (mut reserves, mut has_waited) = (1, false);
        loop {
            self.status.check()?;
            let info = Info::parse(&node.text(&["INFO"])?);
            let Space { free, reserve } = Space::of(&info);
            let missing = (bytes + reserves * reserve).saturating_sub(free);
            if missing > 0 && self.is_active && !self.job.fence.is_closed() {
                let key_bytes = (plan::data_bytes(&info) / info.keys().max(1)).max(1);
                if self.delete(&address, missing.div_ceil(key_bytes))? {
                    // Freeing a little more lets the next batches pass without this detour.
                    reserves = 2;
                    self.await_freeing(node)?;
                    continue;
                } else if free < bytes + RESERVE_BYTES && !std::mem::replace(&mut has_waited, true)
                {
                    self.await_others(node, bytes + RESERVE_BYTES)?;
                    continue;
                }
            }
            self.clearance.note_write(address, &info);
            return Ok((free >= bytes + RESERVE_BYTES).then_some(free));
        }
    }

    /// The worker has no old keys left.
    pub fn finish(&mut self) {
        self.searches.clear();
        if std::mem::take(&mut self.is_active) {
            self.clearance.active.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Large values are freed in the background. The wait is bounded, because other clients may keep that busy.
    fn await_freeing(&self, node: &mut Connection) -> Result<()> {
        const PAUSES_MAX: u32 = 100;
        for _ in 0..PAUSES_MAX {
            if Info::parse(&node.text(&["INFO"])?).number("lazyfree_pending_objects") <= Some(0) {
                break;
            }
            self.status.sleep(PAUSE)?;
        }
        Ok(())
    }

    /// The remaining old keys may be in the slots of other workers, which delete them in their sweeps at the latest.
    fn await_others(&self, node: &mut Connection, bytes: u64) -> Result<()> {
        let active = &self.clearance.active;
        let mut wait = || {
            while active.load(Ordering::Relaxed) > 0
                && Space::of(&Info::parse(&node.text(&["INFO"])?)).free < bytes
            {
                self.status.sleep(PAUSE)?;
            }
            Ok(())
        };
        active.fetch_sub(1, Ordering::Relaxed);
        let result = wait();
        active.fetch_add(1, Ordering::Relaxed);
        result
    }

    /// Deletes up to `count` keys of the next page. Returns false if no page is left.
    fn delete(&mut self, address: &Address, count: u64) -> Result<bool> {
        if !self.searches.contains_key(address) {
            self.searches.insert(address.clone(), Some(self.search(address)?));
        }
        let Some(Some(search)) = self.searches.get_mut(address) else { return Ok(false) };
        let page =
            if search.spare.is_some() { search.spare.take() } else { search.walk.next_page()? };
        let Some(Page { db, mut keys }) = page else {
            self.searches.insert(address.clone(), None);
            return Ok(false);
        };
        let Some(source_db) = self.selection.source_db(db) else {
            unreachable!("only selected databases are walked")
        };
        keys.retain(|key| !is_staging_name(key));
        self.status.count_piece();
        let asked = keys.len();
        let mut keys = search.lookup.absent(source_db, keys)?;
        let spare = keys.split_off(keys.len().min(usize::try_from(count).unwrap_or(usize::MAX)));
        let delay = self.job.rate.as_ref().map(|rate| rate.delay(asked - spare.len()));
        search.spare = (!spare.is_empty()).then_some(Page { db, keys: spare });

        let mut batch = Vec::new();
        keys.iter().for_each(|key| encode_command(&mut batch, &[b"UNLINK".as_slice(), key]));
        search.deleter.select(db)?;
        if let Some(_permit) = self.job.fence.permit([batch.as_slice()].into_iter()) {
            search.deleter.connection.write(&batch)?;
            // A refused key is left to the sweep, which follows redirections and reports errors.
            keys.iter().try_for_each(|_| search.deleter.connection.receive().map(drop))?;
        }
        self.status.sleep(delay.unwrap_or_default()).map(|()| true)
    }

    fn search(&self, address: &Address) -> Result<Search> {
        let Room { job, selection, .. } = self;
        let mut deleter = job.target.open(address)?;
        job.fence.join(&mut deleter)?;
        let held = databases::of(&mut deleter)?.into_iter().map(|(db, _)| db);
        let selected = held.filter(|db| selection.source_db(*db).is_some()).collect();
        let lister = Wire::new(job.target.open(address)?);
        Ok(Search {
            walk: Walk::new(lister, selected, &selection.renumbered(), job.page_keys()).unchecked(),
            spare: None,
            lookup: Lookup::open(&job.source, &self.source, selection)?,
            deleter: Wire::new(deleter),
        })
    }
}

impl Drop for Room<'_> {
    fn drop(&mut self) {
        self.finish();
    }
}

impl Space {
    fn of(info: &Info) -> Space {
        let Some(limit) = info.memory_limit() else { return Space { free: u64::MAX, reserve: 0 } };
        let (disk, cold) = info.storage().map_or((0, 0), |it| (it.capacity(), it.cold_value_bytes));
        Space {
            free: limit
                .saturating_add(disk)
                .saturating_sub(info.counted_memory().saturating_add(cold)),
            reserve: RESERVE_BYTES + limit / RESERVE_SHARE + disk / TIER_RESERVE_SHARE,
        }
    }
}
