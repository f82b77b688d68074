//! The tier on the simulated disk, against a map of what each key should hold.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;

use crate::disk::simulated::SimulatedDisk;
use crate::{
    Address, Batch, Claim, Location, ReadError, Reads, Storage, Waiter, WriteError, entry,
};

struct Model {
    disk: SimulatedDisk,
    storage: Storage,
    keys: BTreeMap<Vec<u8>, (Address, Vec<u8>)>,
    moved_bytes: usize,
}

impl Model {
    fn new(limit: u64) -> Model {
        let disk = SimulatedDisk::default();
        let storage = Storage::new(Box::new(disk.clone()), limit);
        Model { disk, storage, keys: BTreeMap::new(), moved_bytes: 0 }
    }

    fn put(&mut self, values: impl IntoIterator<Item = (u16, Vec<u8>)>) -> Result<(), WriteError> {
        let mut batch = Batch::default();
        values.into_iter().for_each(|(key, value)| batch.push(&key.to_be_bytes(), &[&value]));
        let placed = self.storage.append(&mut batch)?;
        // The batch alone must keep its segment.
        self.storage.delete_unused().unwrap();
        self.adopt(&batch, &placed.addresses);
        Ok(())
    }

    fn adopt(&mut self, batch: &Batch, addresses: &[Address]) {
        for (entry, address) in batch.entries().zip(addresses) {
            self.storage.retain(*address);
            self.remove(entry.key);
            self.keys.insert(entry.key.to_vec(), (*address, entry.value.to_vec()));
        }
    }

    fn remove(&mut self, key: &[u8]) {
        self.keys.remove(key).into_iter().for_each(|(address, _)| self.storage.release(address));
    }

    /// Compacts one segment. False if none is due, or that failed.
    fn compact(&mut self) -> bool {
        self.storage.delete_unused().unwrap();
        let Some(mut compaction) = self.storage.plan(0) else { return false };
        let mut batch = Batch::default();
        let mut keep = |address, entry: entry::Entry<'_>| {
            if self.keys.get(entry.key).is_some_and(|(live, _)| *live == address) {
                batch.push(entry.key, &[entry.value]);
            }
        };
        while compaction.step(&mut keep) == Ok(true) {}
        let Ok(placed) = self.storage.append_moved(&compaction, &mut batch) else { return false };
        self.moved_bytes += batch.len();
        self.adopt(&batch, &placed.addresses);
        self.storage.delete_unused().unwrap();
        true
    }

    fn location(&self, key: u16) -> Location {
        self.storage.locate(self.keys[&key.to_be_bytes()[..]].0)
    }

    fn check(&self) {
        for (key, (address, value)) in &self.keys {
            assert_eq!(self.storage.locate(*address).read(key).as_ref(), Ok(value));
        }
        let usage = self.storage.usage();
        assert_eq!(usage.live, self.keys.values().map(|(at, _)| u64::from(at.len)).sum::<u64>());
        assert!(self.disk.bytes() <= usage.files && usage.files <= usage.limit, "{usage:?}");
    }
}

#[derive(Clone, Debug)]
enum Step {
    Put(Vec<(u16, usize, u8)>, bool),
    Remove(u16),
    Compact(bool),
}

fn step() -> impl Strategy<Value = Step> {
    let values = prop::collection::vec((0..24u16, 0..9000usize, any::<u8>()), 1..6);
    prop_oneof![
        3 => (values, prop::bool::weighted(0.1)).prop_map(|(all, fails)| Step::Put(all, fails)),
        1 => (0..24u16).prop_map(Step::Remove),
        1 => prop::bool::weighted(0.2).prop_map(Step::Compact),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn every_live_entry_stays_readable(steps in prop::collection::vec(step(), 1..80)) {
        let mut model = Model::new(640 << 10);
        for step in steps {
            match step {
                Step::Put(values, fails) => {
                    model.disk.fail_writes(fails);
                    let values = values.into_iter().map(|(key, len, byte)| (key, vec![byte; len]));
                    let result = model.put(values);
                    prop_assert!(!fails || result.is_err());
                }
                Step::Remove(key) => model.remove(&key.to_be_bytes()),
                Step::Compact(fails) => {
                    model.disk.fail_writes(fails);
                    model.compact();
                }
            }
        }
        model.check();
        model.keys.clone().keys().for_each(|key| model.remove(key));
        model.storage.delete_unused().unwrap();
        prop_assert_eq!((model.disk.bytes(), model.storage.usage().files), (0, 0));
    }

    #[test]
    fn damage_never_gives_other_bytes(at in 0..12_288usize, flip in 1..=255u8, cuts: bool) {
        let mut model = Model::new(1 << 20);
        let value = |key: u16| vec![key.to_le_bytes()[0]; 1000];
        model.put((0..10).map(|key| (key, value(key)))).unwrap();
        model.disk.edit(|file| if cuts { file.truncate(at) } else { file[at] ^= flip });
        let keys: Vec<[u8; 2]> = (0..10u16).map(u16::to_be_bytes).collect();
        let run: Vec<_> = (0..).zip(&keys).map(|(at, key)| (model.location(at), &key[..])).collect();
        for (key, result) in (0..).zip(Location::read_run(&run)) {
            let Address { offset, len, .. } = model.location(key).address;
            let is_hit = at < (offset + len) as usize && (cuts || at >= offset as usize);
            prop_assert_eq!(result, if is_hit { Err(ReadError::Damaged) } else { Ok(value(key)) });
        }
        model.storage.delete_unused().unwrap();
        // A scan that does not report the damage would leave the segment in place for ever.
        if let Some(mut compaction) = model.storage.plan(0) {
            let mut check = |_, it: entry::Entry<'_>| assert_eq!(it.value, [it.key[1]; 1000]);
            let mut steps = std::iter::repeat_with(|| compaction.step(&mut check));
            prop_assert_eq!(steps.find(|it| *it != Ok(true)), Some(Err(ReadError::Damaged)));
        } else {
            prop_assert!(at >= 10 * 1019);
        }
    }

    #[test]
    fn any_bytes_are_refused(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
        prop_assert!(entry::decode(&bytes, 1, 0).is_none());
    }
}

#[test]
fn an_entry_in_the_wrong_place_is_damaged() {
    let mut model = Model::new(1 << 20);
    model.put([(1, b"old".to_vec())]).unwrap();
    model.put([(1, b"new".to_vec())]).unwrap();
    model.disk.edit(|file| file.copy_within(..entry::BLOCK, entry::BLOCK));
    assert_eq!(model.location(1).read(&[0, 1]), Err(ReadError::Damaged));
}

#[test]
fn overwriting_writes_each_byte_at_most_twice() {
    const KEYS: u16 = 1600;
    let mut model = Model::new(u64::from(KEYS) * 2500);
    let (mut state, mut written) = (1u64, 0);
    let mut random_key = move || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        u16::try_from(state >> 48).unwrap() % KEYS
    };
    for _ in 0..400 {
        model.put((0..32).map(|_| (random_key(), vec![7; 1000]))).unwrap();
        written += 32 * 1000;
        while model.compact() {}
        assert!(!model.storage.is_full());
    }
    model.check();
    assert!((1..written).contains(&model.moved_bytes), "{} of {written}", model.moved_bytes);
}

#[test]
fn waiters_share_a_read_and_a_silent_disk_fails_it() {
    let mut model = Model::new(1 << 20);
    model.put([(1, b"one".to_vec()), (2, b"two".to_vec())]).unwrap();
    let (reads, signal) = (Arc::new(Reads::default()), Arc::new(()));
    let (mut first, mut second) = (Claim::new(&reads), Claim::new(&reads));
    assert_eq!((first.pin(9), second.pin(9), second.pin(9)), (false, true, false));
    let read = first.read(model.location(1), &[0, 1], 0);
    assert!(Arc::ptr_eq(&read, &second.read(model.location(1), &[0, 1], 0)));
    for read in [read, second.read(model.location(2), &[0, 2], 0)] {
        read.add_waiter(&(Arc::clone(&signal) as Waiter));
    }
    let read = reads.next(|| 1);
    read.finish(read.location.read(&read.key), 50);
    assert_eq!(
        (read.result(), Arc::strong_count(&signal)),
        (Some(&Ok(Arc::new(b"one".to_vec()))), 2)
    );
    assert_eq!((reads.fail_overdue(120, 100), reads.fail_overdue(160, 100)), (0, 1));
    assert_eq!(Arc::strong_count(&signal), 1);
    assert!(first.failure().is_none() && second.failure().is_some());
    drop((read, first, second));
    assert_eq!((reads.held_bytes(), reads.unfinished_bytes(), reads.pins.has(9)), (0, 0, false));
}

#[test]
fn one_request_at_a_time_exceeds_the_bound_on_reads() {
    const BOUND: usize = 5000;
    const LATER: u64 = 2_000_000;
    let mut model = Model::new(1 << 20);
    model.put((0..30).map(|key| (key, vec![7; 1000]))).unwrap();
    let reads = Arc::new(Reads::default());
    let [mut first, mut second, mut third] = [(); 3].map(|()| Claim::new(&reads));
    let read = |claim: &mut Claim, keys: std::ops::Range<u16>, now| {
        let start = |key: &u16| {
            let may_read = claim.may_read(&model.location(*key), BOUND, now);
            may_read.then(|| claim.read(model.location(*key), &key.to_be_bytes(), now)).is_some()
        };
        keys.take_while(start).count()
    };
    assert_eq!(read(&mut first, 0..10, 0), 10);
    assert_eq!(read(&mut second, 10..20, 0), 2);
    assert_eq!(read(&mut third, 20..30, 0), 1, "a first value has a reserve");
    assert_eq!(read(&mut second, 12..20, LATER), 0, "the first request still waits for the disk");
    while reads.unfinished_bytes() > 0 {
        reads.next(|| 0).finish(Ok(Vec::new()), 0);
    }
    first.end_request();
    assert_eq!(read(&mut second, 12..20, 0), 0, "its reply has not left");
    assert_eq!(read(&mut second, 12..20, LATER), 8, "its client has stalled");
    drop(second);
    assert_eq!(read(&mut third, 21..30, LATER), 9);
}

#[test]
fn a_shared_value_of_any_size_that_fits_is_read_back_and_never_compacted() {
    let mut model = Model::new(16 << 20);
    let value: Arc<Vec<u8>> = Arc::new((0..=250).cycle().take((5 << 20) + 7).collect());
    for key in 0..2u16 {
        assert!(model.storage.entry_bytes_max() > value.len());
        model.put([(10 + key, vec![1; 100])]).unwrap();
        let mut batch = Batch::of_shared(&key.to_be_bytes(), Arc::clone(&value));
        let placed = model.storage.append(&mut batch).unwrap();
        model.adopt(&batch, &placed.addresses);
    }
    assert!(model.storage.entry_bytes_max() < value.len());
    model.check();
    model.remove(&0u16.to_be_bytes());
    assert!(!model.compact());
    assert_eq!(model.storage.usage().segments, 2);
}
