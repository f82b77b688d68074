//! What was taken out of the keyspace and waits to be freed, in steps as small as wished: a set of five million
//! members is five million allocations. It knows no key, and nothing of who frees, and when.

use std::sync::Arc;

use crate::flushed::Flushed;
use crate::record::{Record, RecordRef};
use crate::table::Table;
use crate::value::{Remains, ValueRef};

/// Values of fewer allocations than this are freed at one go.
const PIECE: usize = 64;
/// So many keys of all tables, and no more than a few of each, say what the others are like.
const SAMPLES: usize = 1024;
const SAMPLES_EACH: usize = 8;

/// Removed records that are freed in small steps. Dropping it frees the rest at one go.
#[derive(Default)]
pub struct Trash {
    records: Vec<Record>,
    tables: Vec<Table>,
    /// The rest of values that were taken apart: what is no table of records.
    remains: Vec<Remains>,
    /// What snapshots have yet to save, and how many keys it has.
    flushed: Option<(Arc<Flushed>, usize)>,
}

impl From<Vec<Record>> for Trash {
    fn from(records: Vec<Record>) -> Trash {
        Trash { records, ..Trash::default() }
    }
}

impl From<Vec<Table>> for Trash {
    fn from(tables: Vec<Table>) -> Trash {
        Trash { tables, ..Trash::default() }
    }
}

impl Trash {
    pub(crate) fn with_flushed(tables: Vec<Table>, flushed: Arc<Flushed>) -> Trash {
        let keys = flushed.tables().iter().map(|(_, table)| table.len()).sum();
        Trash { tables, flushed: Some((flushed, keys)), ..Trash::default() }
    }

    /// Whether snapshots have yet to save some of it: to be asked until they have not, since only then all of it can be
    /// freed.
    pub fn is_needed(&mut self) -> bool {
        let Some((flushed, keys)) = self.flushed.take() else { return false };
        match Arc::try_unwrap(flushed) {
            Ok(flushed) => self.tables.extend(flushed.into_tables()),
            Err(flushed) => self.flushed = Some((flushed, keys)),
        }
        self.flushed.is_some()
    }

    /// Number of keys in it, as long as nothing was freed.
    pub fn len(&self) -> usize {
        let needed = self.flushed.as_ref().map_or(0, |(_, keys)| *keys);
        self.records.len() + self.tables.iter().map(Table::len).sum::<usize>() + needed
    }

    /// Whether there is nothing to free.
    pub fn is_empty(&self) -> bool {
        let no_records = self.records.is_empty() && self.tables.is_empty();
        no_records && self.remains.is_empty() && self.flushed.is_none()
    }

    /// About how many allocations it is, big values with all that they hold. Tables of keys are judged by samples.
    pub fn cost(&self) -> usize {
        let records: usize = self.records.iter().map(|record| cost(record.as_ref())).sum();
        let samples = self.tables.iter().flat_map(|table| table.iter().take(SAMPLES_EACH));
        let (mut seen, mut sampled) = (0, 0);
        for record in samples.take(SAMPLES) {
            (seen, sampled) = (seen + 1, sampled + cost(record));
        }
        let keys = self.len() - self.records.len();
        records + self.len() + keys.saturating_mul(sampled) / seen.max(1)
    }

    /// Frees some dozens of allocations; returns about how many, 0 when nothing is left.
    pub fn free_some(&mut self) -> usize {
        if let Some(record) = self.records.pop() {
            return 1 + self.free(record);
        }
        while let Some(mut table) = self.tables.pop() {
            let mut freed = 0;
            let more = table.tear(|record| freed += 1 + self.free(record));
            if more {
                self.tables.push(table);
            }
            if freed > 0 {
                return freed;
            }
        }
        while let Some(remains) = self.remains.last_mut() {
            let freed = remains.free_some();
            if freed > 0 {
                return freed;
            }
            self.remains.pop();
        }
        0
    }

    /// Frees a record, or what is small of it, and keeps the pieces of what is big.
    fn free(&mut self, record: Record) -> usize {
        let cost = cost(record.as_ref());
        if cost < PIECE {
            return cost;
        }
        let Ok(mut value) = record.into_value() else { return 0 };
        let (table, remains) = value.as_mut().take_apart();
        self.tables.extend(table);
        self.remains.extend(remains);
        0
    }
}

/// About how many allocations a record has besides its own.
fn cost(record: RecordRef<'_>) -> usize {
    record.value().map_or(0, ValueRef::free_cost)
}

#[cfg(test)]
mod tests {
    use larder_base::Millis;

    use super::*;
    use crate::value::module::test_type::Pages;
    use crate::value::stream::{Group, Pending, StreamId};
    use crate::{End, Hash, List, Set, SortedSet, Stream, Thresholds, Typed, Value};

    /// A big value of each type whose members are `count`.
    fn big(count: u32) -> Vec<Record> {
        let limits = Thresholds { sharded_entries: 0, ..Thresholds::default() };
        let (mut list, mut set, mut hash, mut sorted) =
            (List::new(), Set::new(), Hash::new(), SortedSet::new());
        let (mut stream, mut group) = (Stream::new(), Group::new(b"group", StreamId::MIN, None));
        group.add_consumer(b"consumer", Millis(0));
        let consumer = group.hear(b"consumer", Millis(0)).unwrap();
        for number in 0..count {
            let id = StreamId { ms: 1, seq: u64::from(number) };
            stream.add(id, &[b"field", &[b'x'; 1000]], &limits);
            let delivered = Millis(0);
            group.assign(Pending { id, delivered, count: 1, consumer: consumer.clone() });
            let member = format!("member:{number:05}:{}", "x".repeat(64)).into_bytes();
            list.push(&member, End::Back, &limits);
            set.insert(&member, &limits);
            hash.set(&member, b"value", Millis(0), &limits);
            hash.set_deadline(&member, Some(Millis(9)), Millis(0), &limits);
            sorted.insert(&member, number.into(), &limits);
        }
        stream.add_group(group);
        let values = [
            Value::List(list),
            Value::Set(set),
            Value::Hash(hash),
            Value::SortedSet(sorted),
            Value::Stream(stream),
        ];
        values.into_iter().map(|value| Record::boxed(b"key", value, None)).collect()
    }

    #[test]
    fn big_values_go_in_small_steps() {
        let mut trash = Trash::from(big(10_000));
        let cost = trash.cost();
        let (mut freed, mut steps) = (0, 0);
        loop {
            let step = trash.free_some();
            if step == 0 {
                break;
            }
            assert!(step < 2 * PIECE, "{step} at one go");
            (freed, steps) = (freed + step, steps + 1);
        }
        assert!(trash.is_empty());
        assert!(steps > 3 * 10_000 / PIECE, "{steps} steps");
        // What was announced is what was done, but for the pieces of trees and lists.
        assert!(freed > cost * 9 / 10 && freed < cost * 11 / 10, "{freed} of {cost}");
    }

    #[test]
    fn a_module_value_goes_in_steps_unless_a_copy_still_reads_it() {
        let mut pages = Pages::default();
        (0..1000).for_each(|_| pages.push(b"page"));
        let record = Record::boxed(b"key", pages.wrap(), None);
        let copy = record.as_ref().copy_as(b"copy");
        let steps = |record: Record| {
            let mut trash = Trash::from(vec![record]);
            std::iter::repeat_with(|| trash.free_some()).take_while(|freed| *freed > 0).count()
        };
        assert_eq!(steps(record), 1);
        assert_eq!(copy.as_ref().get::<Pages>().unwrap().iter().count(), 1000);
        assert!(steps(copy) > 1000 / PIECE);
    }

    #[test]
    fn tables_of_keys_go_with_the_big_values_in_them() {
        let hasher = larder_base::hash::KeyHasher::new(1, 2);
        let mut table = Table::new();
        for (number, record) in (0u8..).zip(big(1000)) {
            let record = record.with_key(&[b'a', number]);
            table.insert(hasher.hash(record.key()), record, 0, &hasher);
        }
        let mut trash = Trash::from(vec![table]);
        assert_eq!(trash.len(), 5);
        let (cost, mut freed) = (trash.cost(), 0);
        while !trash.is_empty() {
            freed += trash.free_some();
        }
        assert!(freed > 3000, "{freed}");
        assert!(freed > cost * 9 / 10 && freed < cost * 11 / 10, "{freed} of {cost}");
    }
}
