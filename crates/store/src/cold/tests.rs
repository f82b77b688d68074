//! Stubs on the simulated disk: what moves, who learns of it, and what keeps an entry alive.

use std::sync::{Arc, LazyLock};

use larder_base::hash::KeyHasher;
use larder_base::time::Millis;
use larder_tier::disk::simulated::SimulatedDisk;
use larder_tier::{Address, Batch, Storage};
use parking_lot::{Mutex, MutexGuard};

use super::{Admission, Footprint, Source, Sweep, Unreadable};
use crate::keyspace::subscribers::{BulkChange, KeyChange, Subscriber};
use crate::snapshot::Item;
use crate::{DbIndex, Deadline, Keyspace, Readable, RecordRef, Settings, Text, View};

const DB: DbIndex = DbIndex(0);

struct Tier {
    disk: SimulatedDisk,
    storage: Storage,
    /// The source belongs to the process, so one test uses it at a time.
    turn: Mutex<()>,
}

static TIER: LazyLock<Arc<Tier>> = LazyLock::new(|| {
    let disk = SimulatedDisk::default();
    let storage = Storage::new(Box::new(disk.clone()), 64 << 20);
    let tier = Arc::new(Tier { disk, storage, turn: Mutex::default() });
    assert!(super::install(Arc::clone(&tier) as _));
    tier
});

impl Source for Tier {
    fn count_as_copy(&self, _: Address, _: Footprint, _: bool) {}

    fn retain(&self, address: Address, _: Footprint) {
        self.storage.retain(address);
    }

    fn release(&self, address: Address, _: Footprint) {
        self.storage.release(address);
    }

    fn read(
        &self,
        key: &[u8],
        address: Address,
        take: &mut dyn FnMut(&Arc<Vec<u8>>),
    ) -> Result<(), Unreadable> {
        self.read_sorted(&[(key, address)]).remove(0).map(|value| take(&Arc::new(value)))
    }

    fn read_sorted(&self, entries: &[(&[u8], Address)]) -> Vec<Result<Vec<u8>, Unreadable>> {
        let reads = entries.iter().map(|(key, address)| self.storage.locate(*address).read(key));
        reads.map(|read| read.map_err(|_| Unreadable::Disk)).collect()
    }

    fn hasher(&self) -> KeyHasher {
        Settings::default().thresholds.hasher
    }

    fn has_room(&self) -> bool {
        true
    }

    fn count_use(&self, _: u64, _: u64) {}
}

struct Fixture {
    keyspace: Keyspace,
    settings: Settings,
    _turn: MutexGuard<'static, ()>,
}

impl Fixture {
    fn with(keys: &[&str]) -> Fixture {
        let _turn = TIER.turn.lock();
        TIER.disk.fail_reads(false);
        let fixture = Fixture {
            keyspace: Keyspace::new(KeyHasher::new(1, 2), 2),
            settings: Settings::default(),
            _turn,
        };
        keys.iter().for_each(|key| fixture.set(key, key));
        fixture
    }

    fn view(&self) -> View<'_> {
        self.keyspace.view_all(&self.settings, DB, Millis(0))
    }

    fn set(&self, key: &str, value: &str) {
        self.view().set_string(key.as_bytes(), value.as_bytes(), Deadline::None);
    }

    /// Spills all values, and runs `meanwhile` between the write and the exchange.
    fn spill(&self, is_pinned: &dyn Fn(u64) -> bool, meanwhile: impl FnOnce()) -> usize {
        let admission = Admission {
            value_bytes_min: 1,
            entry_bytes_max: usize::MAX,
            lives_until: Millis(0),
            takes_all: true,
            is_pinned: &|_| false,
        };
        let mut batch = Batch::default();
        Sweep::default().gather(
            &self.keyspace,
            &self.settings,
            Millis(0),
            admission,
            &mut batch,
            1 << 20,
        );
        let placed = TIER.storage.append(&mut batch).unwrap();
        meanwhile();
        let entries = batch.entries().zip(&placed.addresses);
        entries.filter(|(entry, at)| self.keyspace.make_cold(*entry, **at, is_pinned)).count()
    }
}

#[test]
fn a_value_that_changes_or_is_pinned_during_its_write_stays() {
    let data = Fixture::with(&["changed", "pinned", "still"]);
    let pinned = data.keyspace.locate(b"pinned").hash;
    // The same length, so the record is overwritten in place.
    assert_eq!(data.spill(&|hash| hash == pinned, || data.set("changed", "CHANGED")), 1);
    let mut view = data.view();
    assert_eq!(
        [&b"changed"[..], b"pinned", b"still"].map(|key| view.is_cold(key)),
        [false, false, true]
    );
    assert_eq!(view.read_string(b"still").unwrap().unwrap().to_vec(), b"still");
    TIER.disk.fail_reads(true);
    assert!(view.edit_string(b"still", |text| text.push(b'!')).is_err());
    assert_eq!((view.take_unreadable(), view.is_cold(b"still")), (Some(Unreadable::Disk), true));
}

#[test]
fn older_values_that_are_pinned_do_not_keep_a_newer_one_in_memory() {
    let data = Fixture::with(&["old", "older"]);
    let (later, now) = (Millis(100_000), Millis(200_000));
    data.keyspace.view_all(&data.settings, DB, later).set_string(b"new", b"new", Deadline::None);
    let new = data.keyspace.locate(b"new").hash;
    let admission = Admission {
        value_bytes_min: 1,
        entry_bytes_max: usize::MAX,
        lives_until: Millis(0),
        takes_all: false,
        is_pinned: &|hash| hash != new,
    };
    let (mut sweep, mut batch) = (Sweep::default(), Batch::default());
    for _ in 0..2 {
        sweep.gather(&data.keyspace, &data.settings, now, admission, &mut batch, 1 << 20);
    }
    assert_eq!(batch.entries().map(|entry| entry.key).collect::<Vec<_>>(), [b"new"]);
}

#[derive(Default)]
struct Listener(Mutex<Vec<String>>);

impl Subscriber for Listener {
    fn key_changed(&self, _: DbIndex, _: &[u8], change: KeyChange, record: Option<Readable<'_>>) {
        let text = record.map(|record| record.inline_text().escape_ascii().to_string());
        self.0.lock().push(format!("{change:?} {}", text.unwrap_or_default()));
    }

    fn cold_key_changed(&self, _: DbIndex, record: RecordRef<'_>) {
        self.0.lock().push(format!("until {}", record.deadline().unwrap().0));
    }

    fn bulk_changed(&self, _: BulkChange<'_>) {}
}

#[test]
fn subscribers_learn_of_changes_and_not_of_moves() {
    let (data, listener) = (Fixture::with(&["old"]), Arc::new(Listener::default()));
    data.keyspace.subscribe(Arc::clone(&listener) as _);
    data.spill(&|_| false, || {});
    let mut view = data.view();
    let lent = view.lend([&b"old"[..]].into_iter()).unwrap();
    view.give_back(lent);
    TIER.disk.fail_reads(true);
    view.set_deadline(b"old", Some(Millis(9)));
    view.release();
    TIER.disk.fail_reads(false);
    let record = view.take_record(b"old").unwrap();
    view.put_record(record.with_key(b"new"));
    drop(view);
    assert_eq!(*listener.0.lock(), ["until 9", "Removed ", "Added old"]);
    assert_eq!(TIER.storage.usage().live, 0);
}

#[test]
fn a_snapshot_keeps_the_entries_of_its_cut_until_it_has_shown_them() {
    let data = Fixture::with(&["flushed", "overwritten", "unwanted"]);
    data.spill(&|_| false, || {});
    let mut snapshot = data.keyspace.begin_snapshot().unwrap();
    data.set("overwritten", "new");
    drop(data.keyspace.flush(DB));
    TIER.storage.delete_unused().unwrap();
    let mut shown = Vec::new();
    let mut visit = |item: Item<'_>| {
        let Item::Record(_, record) = item else { panic!("only strings were stored") };
        shown.push(record.text_value().map(Text::to_vec).unwrap());
    };
    while snapshot.step_where(&data.keyspace, 64, &|_, key| key != b"unwanted", &mut visit) {}
    shown.sort();
    assert_eq!(shown, [&b"flushed"[..], b"overwritten"]);
    assert_eq!((snapshot.progress(), TIER.storage.usage().live), ((3, 3), 0));
}
