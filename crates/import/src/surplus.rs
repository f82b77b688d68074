//! Finds the selected keys that the target has and the source lacks, which `--replace` deletes. It must never write.

use larder_admin::operation::{Failure, Operator};

use crate::compare::Party;
use crate::databases;
use crate::memcached::Items;
use crate::plan::{self, Amount};
use crate::reader::Reader;
use crate::selection::Selection;
use crate::side::{self, Endpoint, Shard};
use crate::stop::{Result, Stop};
use crate::walk::Walk;
use crate::wire::Wire;

/// The keys of each database of each shard that the source is asked for. They stand for the others.
const SAMPLE_KEYS: usize = 10_000;
/// A target with more than so many times the source's keys suggests that the addresses were swapped.
const SUSPICIOUS_RATIO: u64 = 4;
pub const SWAP_ADVICE: &str = "Check whether the addresses are swapped: the first one is read, and the second one is written.";

/// Asks one shard of the source which keys it lacks.
pub enum Lookup {
    Redis(Box<Reader>),
    Memcached(Box<Items>),
}

/// The selected keys of both sides before the copy.
#[derive(Clone, Copy, Debug, Default)]
pub struct Census {
    /// It is 0 only if the source certainly has none.
    pub source_keys: u64,
    pub held: Amount,
    /// About how many of the target's keys the source lacks.
    pub surplus: u64,
}

impl Lookup {
    pub fn open(source: &Endpoint, shard: &Shard, selection: &Selection) -> Result<Lookup> {
        // No value is read.
        let piece_bytes = 0;
        Ok(match side::is_memcached(&shard.info) {
            true => Lookup::Memcached(Box::new(Items::open(source, piece_bytes)?)),
            false => Lookup::Redis(Box::new(Reader::open(source, shard, selection, piece_bytes)?)),
        })
    }

    pub fn absent(&mut self, db: u64, keys: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>> {
        match self {
            Lookup::Redis(reader) => reader.absent(db, keys),
            Lookup::Memcached(items) => items.absent(keys),
        }
    }
}

impl Census {
    /// `estimate` is the number of the source's keys according to a sample.
    pub fn take(
        source: Party<'_>,
        target: Party<'_>,
        selection: &Selection,
        estimate: u64,
        operator: &mut dyn Operator,
    ) -> Result<Census> {
        let mut census = Census { source_keys: estimate, ..Census::default() };
        for shard in &target.shape.shards {
            for (db, size) in databases::listed(&shard.info) {
                let Some(source_db) = selection.source_db(db) else { continue };
                let (count, sample) = list(target.endpoint, shard, db, size, selection, operator)?;
                census.held.keys += count;
                census.held.bytes +=
                    count * (plan::data_bytes(&shard.info) / shard.info.keys().max(1));
                let absent = count_absent(source, source_db, &sample, selection)?;
                census.surplus += (count * absent).checked_div(sample.len() as u64).unwrap_or(0);
            }
        }
        // A sample can miss the few keys that a pattern selects.
        if census.suspicion().is_some()
            && selection.has_patterns()
            && source.endpoint.protocol == side::Protocol::Redis
        {
            census.source_keys = 0;
            for shard in source.shape.shards.iter().map(Shard::read_from) {
                for (db, size) in databases::listed(&shard.info)
                    .into_iter()
                    .filter(|(db, _)| selection.has_db(*db))
                {
                    census.source_keys +=
                        list(source.endpoint, shard, db, size, selection, operator)?.0;
                }
            }
        }
        Ok(census)
    }

    pub fn empties_target(&self) -> bool {
        self.source_keys == 0 && self.held.keys > 0
    }

    /// Why the addresses may have been swapped.
    pub fn suspicion(&self) -> Option<String> {
        (self.source_keys.saturating_mul(SUSPICIOUS_RATIO) < self.held.keys).then(|| {
            format!(
                "The source has {} to copy, and the target holds {}.",
                plan::keys(self.source_keys),
                self.held.keys
            )
        })
    }

    /// The refusal of a target with other data. `advice` would overwrite that, so it is withheld on a suspicion.
    pub fn refusal(&self, problem: &str, advice: &str) -> Stop {
        match self.suspicion() {
            Some(counts) => Failure::new(format!("{problem} {counts}")).advise(format!(
                "{SWAP_ADVICE} If they are right, see the options in `larder help import`."
            )),
            None => Failure::new(problem).advise(advice),
        }
        .into()
    }
}

/// The number of selected keys in a database with `size` keys, and the first of them.
fn list(
    endpoint: &Endpoint,
    shard: &Shard,
    db: u64,
    size: u64,
    selection: &Selection,
    operator: &mut dyn Operator,
) -> Result<(u64, Vec<Vec<u8>>)> {
    let wire = Wire::new(endpoint.open(&shard.address)?);
    let mut walk = Walk::new(wire, vec![db], selection, u64::MAX).unchecked();
    let (mut count, mut sample) = (0, Vec::new());
    while let Some(page) = walk.next_page()? {
        count += page.keys.len() as u64;
        if sample.len() < SAMPLE_KEYS {
            sample.extend(page.keys);
        } else if !selection.has_patterns() {
            return Ok((size, sample));
        }
        operator.progress(&format!("Counted {} on {}.", plan::keys(count), shard.address));
    }
    Ok((count, sample))
}

fn count_absent(
    source: Party<'_>,
    db: u64,
    keys: &[Vec<u8>],
    selection: &Selection,
) -> Result<u64> {
    const BATCH_KEYS: usize = 1000;
    let mut count = 0;
    for shard in &source.shape.shards {
        let own = shard.part_of(selection);
        let keys: Vec<_> = keys.iter().filter(|key| own.has_key(db, key)).cloned().collect();
        let mut lookup = Lookup::open(source.endpoint, shard, selection)?;
        let absent =
            keys.chunks(BATCH_KEYS).map(|batch| Ok(lookup.absent(db, batch.to_vec())?.len()));
        count += match absent.sum::<Result<usize>>() {
            // The import waits for a slot move to end. Until then, the plan assumes the worst.
            Err(Stop::Gap(_)) if shard.is_moving => keys.len(),
            absent => absent?,
        };
    }
    Ok(count as u64)
}
