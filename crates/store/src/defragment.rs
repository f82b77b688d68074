//! A walk through all data that moves whatever lies in the chunks that a [`larder_heap::Compaction`] is emptying.
//!
//! Moving changes no key, so it needs no view, and neither snapshots nor the journal hear of it. A record that the walk misses
//! because its table changed only keeps its chunk until the next walk.

use crate::cursor::Cursor;
use crate::keyspace::{Keyspace, Located};
use crate::table::Table;
use crate::value::Progress;

/// Where a walk stands.
#[derive(Default)]
pub struct Defragmenter {
    cursor: Cursor,
    /// Large collections in the bucket before, which are moved part by part, the last one first.
    large: Vec<(Located, Box<[u8]>, Progress)>,
    /// Keys whose record was moved, and the others.
    pub keys: [u64; 2],
}

impl Defragmenter {
    /// Works on one slot for as long as `may_go_on` says, which is asked after every few allocations. False at the end of the
    /// walk.
    pub fn step(&mut self, keyspace: &Keyspace, may_go_on: impl FnMut() -> bool) -> bool {
        let mut cursor = std::mem::take(&mut self.cursor);
        let goes_on = cursor
            .step(keyspace, may_go_on, |table, bucket| self.move_next(keyspace, table, bucket));
        self.cursor = cursor;
        goes_on
    }

    /// Moves a bucket of keys, or a part of a large collection. False when the slot is done.
    fn move_next(&mut self, keyspace: &Keyspace, table: &mut Table, bucket: &mut usize) -> bool {
        if let Some((at, key, progress)) = self.large.last_mut() {
            let value = table.find(at.hash, key).and_then(|place| table.at_mut(place).into_value());
            if !value.is_some_and(|mut value| value.relocate_part(progress)) {
                self.large.pop();
            }
            return true;
        }
        let (mut moved, mut all) = (0, 0);
        if !table.relocate(*bucket, |_| moved += 1) {
            return false;
        }
        table.walk(*bucket, 0, |mut record| {
            all += 1;
            if record.value_mut().is_some_and(|mut value| value.relocate()) {
                let key = Box::<[u8]>::from(record.as_ref().key());
                self.large.push((keyspace.locate(&key), key, Progress::default()));
            }
            1
        });
        self.keys = [self.keys[0] + moved, self.keys[1] + all - moved];
        *bucket += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use larder_base::hash::KeyHasher;
    use larder_base::time::Millis;
    use larder_heap::Compaction;

    use super::*;
    use crate::value::module::test_type::Pages;
    use crate::value::stream::{Stream, StreamId};
    use crate::{DbIndex, Deadline, End, Hash, List, Set, Settings, SortedSet, Text, View};

    const NOW: Millis = Millis(1000);
    const ROUNDS: usize = 5000;

    fn name(number: usize) -> Vec<u8> {
        format!("member:{number:020}").into_bytes()
    }

    /// Adds one member to a collection of each form.
    fn add(view: &mut View<'_>, number: usize) {
        let (limits, name) = (&view.settings().thresholds, name(number));
        view.set_string(&name, &name.repeat(1 + number % 40), Deadline::None);
        view.write_or_create::<List>(b"list").unwrap().push(&name, End::Back, limits);
        view.write_or_create::<Pages>(b"pages").unwrap().push(&name);
        let id = StreamId { ms: 1 + number as u64, seq: 0 };
        view.write_or_create::<Stream>(b"stream").unwrap().add(id, &[b"name", &name], limits);
        let mut sorted = view.write_or_create::<SortedSet>(b"sorted").unwrap();
        sorted.insert(&name, (number % 7) as f64, limits);
        let mut dated = view.write_or_create::<Hash>(b"dated").unwrap();
        dated.set(&name, &name, NOW, limits);
        dated.set_deadline(
            &name,
            Some(Millis(2000 + i64::try_from(number % 9).unwrap())),
            NOW,
            limits,
        );
        for key in
            ["table".to_owned(), format!("shards{}", number % 5), format!("small{}", number % 99)]
        {
            view.write_or_create::<Set>(key.as_bytes()).unwrap().insert(&name, limits);
        }
    }

    fn check(view: &mut View<'_>) {
        let names = || (0..ROUNDS).map(name);
        for (number, name) in names().enumerate() {
            assert!(view.read_string(&name).unwrap().unwrap().is(&name.repeat(1 + number % 40)));
            for key in [
                "table".to_owned(),
                format!("shards{}", number % 5),
                format!("small{}", number % 99),
            ] {
                assert!(view.read::<Set>(key.as_bytes()).unwrap().unwrap().contains(&name));
            }
        }
        assert!(view.read::<List>(b"list").unwrap().unwrap().iter().map(Text::to_vec).eq(names()));
        assert!(view.read::<Pages>(b"pages").unwrap().unwrap().iter().eq(names()));
        let entries =
            view.read::<Stream>(b"stream").unwrap().unwrap().range(StreamId::MIN, StreamId::MAX);
        assert!(
            entries.flat_map(|entry| entry.fields()).map(|(_, value)| value.to_vec()).eq(names())
        );
        let mut sorted = view.write::<SortedSet>(b"sorted").unwrap().unwrap();
        for number in (0..7).flat_map(|score| (score..ROUNDS).step_by(7)) {
            assert_eq!(sorted.rank(&name(number)), Some((0, (number % 7) as f64)));
            assert_eq!(sorted.pop_min().unwrap().0, name(number));
        }
        let mut dated = view.write::<Hash>(b"dated").unwrap().unwrap();
        assert_eq!(dated.remove_expired(Millis(3000), usize::MAX, |_| {}), ROUNDS);
    }

    #[test]
    fn every_form_is_whole_after_its_old_memory_was_reused() {
        let (keyspace, settings) = (Keyspace::new(KeyHasher::new(1, 2), 2), Settings::default());
        let view = || keyspace.view_all(&settings, DbIndex(1), NOW);
        let filler = |_| [vec![0xff; 50], vec![0xff; 500], vec![0xff; 900]];
        let record = |text: Vec<u8>| crate::Record::text(b"", &text, None, false);
        let fill = |count: usize| (0..count).flat_map(filler).map(record).collect::<Vec<_>>();
        // What lies between the members goes, which leaves every chunk sparse.
        let between: Vec<_> =
            (0..ROUNDS).map(|number| (add(&mut view(), number), fill(8))).collect();
        drop(between);

        let mut compaction = Compaction::begin();
        compaction.close_sparse(|| {});
        let mut walk = Defragmenter::default();
        while walk.step(&keyspace, || false) {}
        assert!(walk.keys[0] > 1000 && Compaction::answers()[0] > 10_000, "{:?}", walk.keys);
        assert_eq!(walk.keys.iter().sum::<u64>(), keyspace.len(DbIndex(1)) as u64);
        drop(compaction);
        let _reused = fill(8 * ROUNDS);
        check(&mut view());
    }
}
