//! Finds out what a report says about the selected keys. A report is only a name: the key may have been written or have expired,
//! and with client tracking it may be in another database. Changes of consumer groups are not reported at all. It must never write.

use std::collections::HashMap;

use larder_admin::replies;
use larder_base::sort::CompactSort;

use crate::changes::{KeyFilter, KeySet};
use crate::compare::{Pair, Party};
use crate::fingerprint::Fingerprint;
use crate::groups;
use crate::selection::Key;
use crate::side::{self, Shape, Shard};
use crate::signs::{Sign, Signs};
use crate::stop::Result;
use crate::wire::Wire;
use crate::worker::Job;

/// One write settles the question, so the first batch is short.
const FIRST_KEYS: usize = 8;
const BATCH_KEYS: usize = 500;
/// Allows for the source's clock being ahead of ours.
const EXPIRY_MARGIN_MS: i64 = 5000;

pub struct Attribution<'a> {
    job: &'a Job,
    /// The worker's shard alone.
    source: Shape,
    pair: Option<Pair<'a>>,
    /// A hash of the consumer groups of each stream.
    groups: HashMap<Key, u64>,
    pub signs: Signs,
}

impl<'a> Attribution<'a> {
    pub fn new(job: &'a Job, shard: &Shard) -> Attribution<'a> {
        let source = Shape {
            is_cluster: false,
            shards: vec![shard.clone()],
            trouble: None,
            run_ids: Vec::new(),
        };
        Attribution { job, source, pair: None, groups: HashMap::new(), signs: Signs::default() }
    }

    /// Notes reported names before they are copied.
    pub fn note_names(
        &mut self,
        databases: &[u64],
        names: &[Vec<u8>],
        volatile_hashes: &KeyFilter,
    ) {
        // Then every expiry that the source counts is of a selected key, and the counts alone tell the writes.
        if self.job.selection.is_everything()
            || (!self.job.follows && self.job.selection.only_db.is_none())
        {
            names
                .iter()
                .for_each(|name| self.signs.note_by_name(Sign::KeyRemoved, databases, name));
            return;
        }
        let (first, rest) = names.split_at(FIRST_KEYS.min(names.len()));
        for batch in std::iter::once(first).chain(rest.chunks(BATCH_KEYS)) {
            for db in databases {
                if !self.signs.has_write() && self.compare(*db, batch, volatile_hashes).is_err() {
                    // The copy that follows meets a lasting error too. Until then, a doubt counts as a write.
                    batch.iter().for_each(|name| self.signs.note(Sign::Written, name));
                }
            }
        }
    }

    fn compare(&mut self, db: u64, names: &[Vec<u8>], volatile_hashes: &KeyFilter) -> Result<()> {
        let job = self.job;
        let mut pair = match self.pair.take() {
            Some(pair) => pair,
            None => {
                let target = job.target_view.lock().shape.clone();
                let parties = [
                    Party { endpoint: &job.source, shape: &self.source },
                    Party { endpoint: &job.target, shape: &target },
                ];
                Pair::open(parties, &job.selection)?
            }
        };
        let found = pair.read(db, names)?;
        // After the reading, so that an open fence proves that the target's values were the import's own.
        job.fence.check();
        let is_in_use = job.fence.is_closed();
        let may_have_expired = |copy: &Fingerprint| {
            copy.deadline().is_some_and(|it| is_in_use || it.0 <= side::now().0 + EXPIRY_MARGIN_MS)
        };
        for (name, [original, copy]) in names.iter().zip(found) {
            let sign = match original.is_absent() {
                true if copy.is_absent() => continue,
                false
                    if !is_in_use
                        && original.difference(&copy, pair.tolerance).is_none()
                        && job.selection.only_db.is_some() =>
                {
                    continue;
                }
                true if may_have_expired(&copy) => Sign::KeyRemoved,
                _ if volatile_hashes.may_contain(name) => Sign::FieldsRemoved,
                _ => Sign::Written,
            };
            self.signs.note_by_name(sign, &[db], name);
        }
        self.pair = Some(pair);
        Ok(())
    }

    /// Notes the streams whose consumer groups have changed since the last call.
    pub fn note_groups(&mut self, wire: &mut Wire, streams: &KeySet) -> Result<()> {
        let Some(mut streams) = streams.all() else {
            self.signs.note(Sign::Written, b"(a stream)");
            return Ok(());
        };
        streams.compact_sort();
        let before = std::mem::take(&mut self.groups);
        for batch in streams.chunk_by(|a, b| a.db == b.db).flat_map(|run| run.chunks(BATCH_KEYS)) {
            batch.first().map_or(Ok(()), |key| wire.select(key.db))?;
            let questions: Vec<_> =
                batch.iter().map(|key| vec![b"XINFO".as_slice(), b"GROUPS", &key.name]).collect();
            for (key, reply) in batch.iter().zip(wire.connection.pipeline(&questions)?) {
                let mut digest = None::<u64>;
                for group in replies::items(&reply) {
                    let own = groups::digest(wire, &key.name, group)?;
                    digest = Some(digest.unwrap_or(0).wrapping_add(own));
                }
                // An error means that the stream is gone, which is reported like any other change.
                if !reply.is_error() && before.get(*key) != digest.as_ref() {
                    self.signs.note(Sign::Written, &key.name);
                }
                self.groups.extend(digest.map(|digest| ((*key).clone(), digest)));
            }
        }
        Ok(())
    }
}
