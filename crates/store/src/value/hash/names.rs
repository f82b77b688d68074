//! The lists of field names that hashes share. It knows no value.
//!
//! The lists form a tree: each is an earlier one with one further name. So a hash finds its list field by field, however it is
//! written. A list is added when enough hashes have wanted it, and stays for the life of the process. Hashes thus need no reference
//! counts, which workers would contend for, and a value in the storage tier stays valid. Once the table is full, hashes with
//! other names store those themselves.

use std::hash::BuildHasher;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU16, AtomicU32};

use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;

use crate::value::packed::{Encoded, Gathered, PackedView};

/// Bounds on the table. The number of a list takes at most two bytes in a hash.
const LISTS_MAX: usize = 8192;
const BYTES_MAX: usize = 1 << 20;
const NAMES_MAX: usize = 64;
/// A list is added when so many hashes have wanted it.
const SIGHTINGS_MIN: u32 = 32;
const SIGHTINGS: usize = 4096;
/// Clients choose the names, and so the collisions. Those cost them sharing, but no time.
const PROBES_MAX: usize = 8;

static LISTS: [OnceLock<Box<Names>>; LISTS_MAX] = [const { OnceLock::new() }; LISTS_MAX];
/// The numbers of the lists, by a hash of their parent and their last name; 0 is a free place.
static INDEX: [AtomicU16; 2 * LISTS_MAX] = [const { AtomicU16::new(0) }; 2 * LISTS_MAX];
/// The upper bits of such a hash, and in the lowest byte how often it was wanted.
static WANTED: [AtomicU32; SIGHTINGS] = [const { AtomicU32::new(0) }; SIGHTINGS];
static TOTALS: Mutex<SharedNames> = Mutex::new(SharedNames { lists: 0, bytes: 0 });

/// The size of the table of shared field names.
#[derive(Clone, Copy, Debug)]
pub struct SharedNames {
    /// Its lists, including those that only begin a longer one.
    pub lists: u16,
    /// Their memory.
    pub bytes: usize,
}

impl SharedNames {
    /// The size now.
    pub fn totals() -> SharedNames {
        *TOTALS.lock()
    }
}

/// One list.
pub(super) struct Names {
    pub number: u16,
    /// The list without its last name; 0 for the empty one.
    parent: u16,
    packed: Box<[u8]>,
    count: usize,
    /// Where its last name begins.
    last: usize,
    /// Its first child, which most hashes want next.
    next: AtomicU16,
}

impl Names {
    #[inline]
    pub fn numbered(number: usize) -> Option<&'static Names> {
        Some(LISTS.get(number)?.get()?)
    }

    #[inline]
    pub fn view(&self) -> PackedView<'_, false> {
        PackedView::of(&self.packed, self.count)
    }

    /// The index of a name.
    #[inline]
    pub fn position(&self, name: &Encoded<'_>) -> Option<usize> {
        let (view, mut at) = (self.view(), 0);
        (0..self.count).position(|_| {
            let (is_it, next) = view.compare(at, name).unwrap_or((false, at));
            at = next;
            is_it
        })
    }

    /// The list that is known to follow this one, if it adds this name.
    #[inline]
    pub fn followed_by(&self, name: &Encoded<'_>) -> Option<&'static Names> {
        Names::numbered(self.next.load(Relaxed).into()).filter(|next| next.ends_with(name))
    }

    #[inline]
    fn ends_with(&self, name: &Encoded<'_>) -> bool {
        self.view().compare(self.last, name).is_some_and(|(is_it, _)| is_it)
    }

    /// The list of `parent`, or of no names, with a further name that it lacks. `None` if hashes do not share that yet.
    pub fn extended(parent: Option<&'static Names>, name: &Encoded<'_>) -> Option<&'static Names> {
        let number = parent.map_or(0, |it| it.number);
        let hash = FxBuildHasher.hash_one((number, name.parts()));
        let known = || {
            let numbers = places(hash).map(|place| place.load(Relaxed));
            let mut lists = numbers.map_while(|it| Names::numbered(it.into()));
            lists.find(|it| it.parent == number && it.ends_with(name))
        };
        known().or_else(|| {
            // A number would take more room than the shortest names.
            let is_worthwhile = parent.map_or(name.size() >= 2, |it| it.count < NAMES_MAX);
            let mut totals = (is_worthwhile && is_popular(hash)).then(|| TOTALS.try_lock())??;
            known().or_else(|| add(&mut totals, parent, name, hash))
        })
    }
}

fn places(hash: u64) -> impl Iterator<Item = &'static AtomicU16> {
    let first = usize::from(hash.to_le_bytes()[0]) << 8 | usize::from(hash.to_le_bytes()[1]);
    (0..PROBES_MAX).filter_map(move |probe| INDEX.get((first + probe) % INDEX.len()))
}

/// Counts a wish for a list, and returns whether there were enough. Counts that race or collide are only lost.
fn is_popular(hash: u64) -> bool {
    let [_, _, low, high, _, a, b, c] = hash.to_le_bytes();
    let Some(place) = WANTED.get(usize::from(u16::from_le_bytes([low, high])) % SIGHTINGS) else {
        return false;
    };
    let (tag, before) = (u32::from_le_bytes([0, a, b, c]), place.load(Relaxed));
    let count = if before & !0xff == tag { (before & 0xff) + 1 } else { 1 };
    place.store(tag | (count % SIGHTINGS_MIN), Relaxed);
    count == SIGHTINGS_MIN
}

#[cold]
fn add(
    totals: &mut SharedNames,
    parent: Option<&'static Names>,
    name: &Encoded<'_>,
    hash: u64,
) -> Option<&'static Names> {
    let mut all: Gathered = Gathered::default();
    parent.into_iter().flat_map(|it| it.view().iter()).for_each(|it| all.push_text(it));
    let last = all.end();
    all.push(name);
    let (number, bytes) = (totals.lists + 1, totals.bytes + size_of::<Names>() + all.end());
    let cell = LISTS.get(usize::from(number)).filter(|_| bytes <= BYTES_MAX)?;
    let place = places(hash).find(|place| place.load(Relaxed) == 0)?;
    let names = cell.get_or_init(|| {
        let (packed, count) = (all.as_view().bytes().into(), all.count());
        Box::new(Names {
            number,
            parent: parent.map_or(0, |it| it.number),
            packed,
            count,
            last,
            next: AtomicU16::new(0),
        })
    });
    *totals = SharedNames { lists: number, bytes };
    place.store(number, Relaxed);
    if let Some(parent) = parent.filter(|it| it.next.load(Relaxed) == 0) {
        parent.next.store(number, Relaxed);
    }
    Some(names)
}

#[cfg(test)]
mod tests {
    use larder_base::rng::Rng;
    use larder_base::time::Millis;
    use proptest::prelude::*;

    use crate::value::{Hash, HashBuilder, Text, Thresholds};

    const NOW: Millis = Millis(1000);

    fn order(prefix: &str, limits: &Thresholds) -> Hash {
        let mut hash = Hash::new();
        for name in ["customer_id", "status", "total_cents", "7"] {
            let name = if name == "7" { name.to_owned() } else { format!("{prefix}{name}") };
            assert!(hash.set(name.as_bytes(), b"12345", NOW, limits));
        }
        hash
    }

    fn entries(hash: &Hash) -> Vec<(Vec<u8>, Vec<u8>, Option<Millis>)> {
        hash.entries().map(|(name, value, when)| (name.to_vec(), value.to_vec(), when)).collect()
    }

    /// An order that shares its names.
    fn shared_order(prefix: &str) -> Hash {
        let mut orders = (0..10_000).map(|_| order(prefix, &Thresholds::default()));
        orders.find(|it| it.memory_usage() <= 24).expect("the names are never shared")
    }

    #[test]
    fn written_and_loaded_hashes_share_common_names_and_keep_rare_ones() {
        let limits = Thresholds::default();
        let (shared, mut builder) = (shared_order("common_"), HashBuilder::default());
        for (name, value) in shared.iter(NOW) {
            assert!(builder.add(name, value, &limits));
        }
        let loaded = builder.finish().unwrap();
        assert_eq!(
            (entries(&loaded), loaded.memory_usage()),
            (entries(&shared), shared.memory_usage())
        );
        for _ in 0..100 {
            (0..2).for_each(|_| {
                _ = builder.add(Text::Bytes(b"common_customer_id"), Text::Int(1), &limits)
            });
            assert!(builder.finish().is_none(), "a name has come twice");
        }
        let sizes: Vec<usize> =
            (1000..1100).map(|it| order(&format!("{it}_"), &limits).memory_usage()).collect();
        assert_eq!(sizes, [72; 100]);
    }

    proptest! {
        #[test]
        fn a_hash_with_shared_names_behaves_as_one_with_its_own(
            steps in proptest::collection::vec((0..4_u8, 0..6_usize, "[a-z]{0,9}|[0-9]{1,5}|x{70}"), 0..12),
            hash_entries in 3..7_usize,
        ) {
            let limits = Thresholds { hash_entries, ..Thresholds::default() };
            let mut shared = shared_order("model_");
            let mut own = shared.clone();
            // Removing a field gives a hash names of its own.
            own.remove(b"7", NOW);
            own.set(b"7", b"12345", NOW, &Thresholds::default());
            prop_assert!(own.memory_usage() > shared.memory_usage());
            let names = ["model_customer_id", "model_status", "model_total_cents", "7", "note", ""];
            for (kind, name, value) in steps {
                let name = names[name].as_bytes();
                let [one, other] = [&mut shared, &mut own].map(|hash| {
                    let result = match kind {
                        0 => hash.remove(name, NOW),
                        1 => hash.set_deadline(name, Some(Millis(5000)), NOW, &limits),
                        _ => hash.set(name, value.as_bytes(), NOW, &limits),
                    };
                    let read = (hash.get(name, NOW).map(Text::to_vec), hash.deadline(name, NOW));
                    let drawn = hash.random(&mut Rng::new(1), NOW).map(|(name, it)| (name.to_vec(), it.to_vec()));
                    (result, read, drawn, entries(hash), hash.len(), hash.encoding_name())
                });
                prop_assert_eq!(one, other);
            }
        }
    }
}
