//! Checks that neither use nor misuse of the safe interface leaves the tree pointing at a freed record. The tests are
//! small enough for Miri.

use std::panic::{AssertUnwindSafe, catch_unwind};

use larder_base::rng::Rng;

use super::*;
use crate::Thresholds;

/// More than fit one leaf.
const MEMBERS: u8 = 140;

fn sorted_set(score: impl Fn(u8) -> f64) -> Indexed<ByScore> {
    let mut set = Indexed::<ByScore>::new(Thresholds::default().hasher);
    for member in 0..MEMBERS {
        set.update(&[member], |_| Some(score(member)));
    }
    set
}

/// Compares addresses, so that it reads no freed record even when it fails.
fn assert_entries_are_owned<O: Order>(indexed: &mut Indexed<O>) {
    let owned: Vec<_> = indexed.members.table.iter().map(RecordRef::raw).collect();
    let Some(tree) = indexed.order.tree() else { return };
    for rank in 0..tree.len() {
        assert!(owned.contains(&tree.record_at(rank).unwrap().raw()), "rank {rank} dangles");
    }
}

#[test]
fn a_broken_order_panics_before_a_record_is_freed() {
    let mut set = sorted_set(|member| if member % 3 == 0 { f64::NAN } else { -f64::from(member) });
    let mut removals = 0..MEMBERS;
    assert!(removals.any(|member| catch_unwind(AssertUnwindSafe(|| set.take(&[member]))).is_err()));
    assert_entries_are_owned(&mut set);
}

#[test]
fn a_panic_during_a_range_removal_leaves_no_dangling_entry() {
    let mut set = sorted_set(f64::from);
    let remove = || set.remove_range(0..60, |record| assert_ne!(record.key(), [40]));
    assert!(catch_unwind(AssertUnwindSafe(remove)).is_err());
    assert_entries_are_owned(&mut set);
}

#[test]
fn a_copy_outlives_a_set_that_was_taken_apart() {
    let mut load = BulkLoad::new(sorted_set(f64::from));
    assert!(load.add(b"first", -1.0) && !load.add(b"first", 5.0) && !load.add(&[3], 5.0));
    let mut set = load.finish();
    let mut copy = set.clone();
    let (table, tree) = set.take_apart();
    drop(table);
    assert_eq!(set.range(0..usize::MAX).count(), 0);
    let mut tree = tree.unwrap();
    while tree.free_leaf() {}
    assert_entries_are_owned(&mut copy);
    assert_eq!(copy.range(0..2).collect::<Vec<_>>(), [(&b"first"[..], -1.0), (&[0][..], 0.0)]);
}

#[test]
fn entries_follow_fields_that_are_reallocated() {
    let mut fields = Indexed::<ByDeadline>::new(Thresholds::default().hasher);
    let mut rng = Rng::new(1);
    for _ in 0..300 {
        let field = rng.below(8).to_le_bytes();
        let deadline = [None, Some(Millis(1)), Some(Millis(2))][rng.below_usize(3)];
        match rng.below(6) {
            0 => drop(fields.take(&field)),
            1 => fields.set_deadline(&field, deadline),
            2 => fields = fields.clone(),
            _ => fields.put(&field, &b"value"[rng.below_usize(2)..], |_| deadline),
        }
        assert_entries_are_owned(&mut fields);
        let dated = fields.members.table.iter().filter_map(RecordRef::deadline).count();
        assert_eq!((fields.dated_len(), fields.order.0.is_some()), (dated, dated > 0));
    }
}
