//! A walk through all data that moves whatever lies in the chunks that a [`larder_heap::Compaction`] is emptying.
//!
//! Moving changes no key, so it needs no view, and neither snapshots nor the journal hear of it. A record that the walk misses
//! because its table changed only keeps its chunk until the next walk.

use larder_base::slot::Slot;

use crate::keyspace::{DbIndex, Keyspace, Located, SlotData};
use crate::lock::BriefGuard;
use crate::value::Progress;

/// Where a walk stands.
#[derive(Default)]
pub struct Defragmenter {
    /// A physical database.
    db: usize,
    slot: u16,
    bucket: usize,
    /// Large collections in the bucket before, which are moved part by part, the last one first.
    large: Vec<(Located, Box<[u8]>, Progress)>,
    /// Keys whose record was moved, and the others.
    pub keys: [u64; 2],
}

impl Defragmenter {
    /// Works on one slot for as long as `may_go_on` says, which is asked after every few allocations. False at the end of the
    /// walk.
    pub fn step(&mut self, keyspace: &Keyspace, mut may_go_on: impl FnMut() -> bool) -> bool {
        let Some(db) =
            u8::try_from(self.db).ok().filter(|_| self.db < keyspace.stored_databases().count())
        else {
            return false;
        };
        let db = DbIndex(db);
        let Some(slot) = keyspace.physical_occupied_from(db, self.slot) else {
            self.go_to(Slot::COUNT);
            return true;
        };
        if slot != self.slot {
            self.go_to(slot.into());
        }
        // A script may hold the slot for long. It is passed over then.
        if let Some(mut data) = keyspace.lock_physical_soon(db, slot) {
            while self.move_next(keyspace, &mut data) {
                if !may_go_on() {
                    BriefGuard::unlock_fair(data);
                    return true;
                }
            }
        }
        self.go_to(usize::from(slot) + 1);
        true
    }

    fn go_to(&mut self, slot: usize) {
        match u16::try_from(slot).ok().filter(|_| slot < Slot::COUNT) {
            Some(slot) => self.slot = slot,
            None => (self.db, self.slot) = (self.db + 1, 0),
        }
        self.bucket = 0;
        self.large.clear();
    }

    /// Moves a bucket of keys, or a part of a large collection. False when the slot is done.
    fn move_next(&mut self, keyspace: &Keyspace, data: &mut SlotData) -> bool {
        let table = &mut data.table;
        if let Some((at, key, progress)) = self.large.last_mut() {
            let value = table.find(at.hash, key).and_then(|place| table.at_mut(place).into_value());
            if !value.is_some_and(|mut value| value.relocate_part(progress)) {
                self.large.pop();
            }
            return true;
        }
        let [moved, left] = &mut self.keys;
        let mut moved_records = 0;
        if !table.relocate(self.bucket, |_| moved_records += 1) {
            return false;
        }
        let mut all = 0;
        table.walk(self.bucket, 0, |mut record| {
            all += 1;
            if record.value_mut().is_some_and(|mut value| value.relocate()) {
                let key = Box::<[u8]>::from(record.as_ref().key());
                self.large.push((keyspace.locate(&key), key, Progress::default()));
            }
            1
        });
        (*moved, *left) = (*moved + moved_records, *left + all - moved_records);
        self.bucket += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use larder_base::hash::KeyHasher;
    use larder_base::time::Millis;
    use larder_heap::Compaction;

    use super::*;
    use crate::{Deadline, End, Hash, List, Set, Settings, SortedSet, Text, View};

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
        let sorted = view.write_or_create::<SortedSet>(b"sorted").unwrap();
        sorted.insert(&name, (number % 7) as f64, limits);
        let dated = view.write_or_create::<Hash>(b"dated").unwrap();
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
        let sorted = view.write::<SortedSet>(b"sorted").unwrap().unwrap();
        for number in (0..7).flat_map(|score| (score..ROUNDS).step_by(7)) {
            assert_eq!(sorted.rank(&name(number)), Some((0, (number % 7) as f64)));
            assert_eq!(sorted.pop_min().unwrap().0, name(number));
        }
        let dated = view.write::<Hash>(b"dated").unwrap().unwrap();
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
