//! Plans by the bytes, the capacities and the load of the shards.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::*;

pub(super) const MB: u64 = 1 << 20;

fn slot(number: u16) -> Slot {
    Slot::new(number).unwrap()
}

/// Node `n` has the room `capacities[n]`, and the shards have room.
pub(super) fn weights(layout: &Layout, capacities: &[u64], bytes: impl Fn(u16) -> u64) -> Weights {
    let source = |node: &Node| Source {
        slots: node.slots.clone(),
        kept_share: 0.0,
        fullness: Fullness::Room,
        estimate: Estimate::Missing,
    };
    let limits = capacities.iter().map(|it| Limits { capacity: Some(*it), busy_load: 0.6 });
    Weights {
        bytes: (0..16384).map(|it| (slot(it), bytes(it))).collect(),
        load: BTreeMap::new(),
        sources: layout.owners().map(source).collect(),
        limits: (0..).map(id).zip(limits).collect(),
    }
}

fn weighed(layout: &Layout, weights: &Weights, plan: impl Fn(&mut Draft)) -> Draft {
    planned(layout, |draft| {
        draft.weights = Rc::new(weights.clone());
        plan(draft);
    })
}

pub(super) fn rebalanced(layout: &Layout, weights: &Weights) -> Draft {
    weighed(layout, weights, |draft| _ = rebalance(draft))
}

pub(super) fn megabytes(layout: &Layout, weights: &Weights) -> Vec<u64> {
    let bytes = |node: &Node| node.slots.iter().map(|it| weights.bytes[&it]).sum::<u64>();
    layout.owners().map(|node| (bytes(node) + MB / 2) / MB).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    #[test]
    fn shards_end_within_one_slot_or_the_tolerance_of_each_other(
        bytes in prop::collection::btree_map(0..6000_u16, 1..50 * MB, 0..60),
        cut: usize,
    ) {
        let start = created(&[0, 1, 2, 0], 0);
        let weights = weights(&start, &[9000 * MB; 4], |it| bytes.get(&it).copied().unwrap_or(0));
        let layout = interrupted(&start, cut, |draft| {
            draft.weights = Rc::new(weights.clone());
            rebalance(draft);
        });
        let totals = megabytes(&layout, &weights);
        let gap = totals.iter().max().unwrap() - totals.iter().min().unwrap();
        let heaviest = bytes.values().max().unwrap_or(&0) / MB + 2;
        prop_assert_eq!(totals.len(), 4);
        prop_assert!(layout.owners().all(|node| node.slots.len() > 3600));
        prop_assert!(gap <= heaviest + totals.iter().sum::<u64>() / 4 / 24 || totals.iter().max().unwrap() * 40 <= totals.iter().sum::<u64>() * 11, "{:?}", totals);
    }
}

#[test]
fn machines_of_unequal_size_fill_alike_in_a_rebalance_and_when_shards_come_and_go() {
    let (three, _) = with_nodes(created(&[0, 1], 0), &[2]);
    let shape = |shards| Shape { shards, replicas: 0 };
    let measured = weights(&three, &[100 * MB, 100 * MB, 200 * MB], |_| 8192);
    let grown = weighed(&three, &measured, |it| reshape(it, shape(3), &[]).unwrap()).layout;
    assert_eq!(megabytes(&grown, &measured), [32, 32, 64]);
    assert_eq!(rebalanced(&grown, &measured).steps, []);
    assert_eq!(planned(&grown, |it| reshape(it, shape(3), &[]).unwrap()).steps, []);

    let equal = created(&[0, 1, 2], 0);
    let measured = weights(&equal, &[100 * MB, 100 * MB, 300 * MB], |_| 8192);
    assert_eq!(megabytes(&rebalanced(&equal, &measured).layout, &measured), [26, 26, 77]);
    let shrunk = weighed(&equal, &measured, |it| reshape(it, shape(2), &[id(0)]).unwrap()).layout;
    assert_eq!(megabytes(&shrunk, &measured), [32, 96]);
}

#[test]
fn a_closing_shard_without_keys_gives_all_its_slots_to_machines_of_unequal_size() {
    let start = created(&[0, 1, 2], 0);
    for bytes in [0, 30 * MB] {
        let measured =
            weights(&start, &[100 * MB, 300 * MB, 100 * MB], |it| if it == 1 { bytes } else { 0 });
        let removed = weighed(&start, &measured, removal(&[id(2)])).layout;
        let shape = Shape { shards: 2, replicas: 0 };
        let shrunk = weighed(&start, &measured, |it| reshape(it, shape, &[id(2)]).unwrap()).layout;
        for layout in [removed, shrunk] {
            assert_eq!((layout.unassigned().len(), layout.owners().count()), (0, 2));
        }
    }
}

#[test]
fn a_new_shard_gets_half_of_the_empty_slots_beside_a_few_large_tags() {
    let (two, _) = with_nodes(created(&[0], 0), &[1]);
    let measured = weights(&two, &[100 * MB; 2], |it| if it < 40 { 2 * MB } else { 0 });
    let shape = Shape { shards: 2, replicas: 0 };
    let grown = weighed(&two, &measured, |it| reshape(it, shape, &[]).unwrap()).layout;
    assert_eq!(megabytes(&grown, &measured), [40, 40]);
    assert_eq!(grown.owners().map(|it| it.slots.len()).collect::<Vec<_>>(), [8192, 8192]);
    assert_eq!(rebalanced(&grown, &measured).steps, []);
}

#[test]
fn every_shard_keeps_or_regains_its_share_of_the_empty_slots() {
    let counts = |layout: &Layout| layout.owners().map(|it| it.slots.len()).collect::<Vec<_>>();
    let is_near = |layout: &Layout, shares: [usize; 3]| {
        counts(layout).into_iter().zip(shares).all(|(count, share)| count.abs_diff(share) <= 3)
    };
    let tags = |it: u16| {
        if it.is_multiple_of(400) && it < 8000 { 8 * MB / u64::from(it / 400 + 1) } else { 0 }
    };
    let start = created(&[0, 1, 2], 0);
    for (capacities, shares) in [([40, 40, 40], [5461; 3]), ([40, 40, 80], [4096, 4096, 8192])] {
        let measured = weights(&start, &capacities.map(|it| it * MB), tags);
        let after = rebalanced(&start, &measured).layout;
        assert!(is_near(&after, shares), "{:?}", counts(&after));
        assert_eq!(rebalanced(&after, &measured).steps, []);
    }

    // An earlier release has left the first shard with one large tag, and no other slot.
    let mut starved = start.clone();
    Step::Move { from: id(0), to: id(1), slots: SlotSet::of_range(1..=5460) }.apply(&mut starved);
    let one_each = |it| if [0, 6000, 12_000].contains(&it) { 30 * MB } else { 0 };
    let mut measured = weights(&starved, &[40 * MB; 3], one_each);
    assert!(is_near(&rebalanced(&starved, &measured).layout, [5461; 3]));
    // New keys are better off elsewhere while that shard is full.
    (measured.sources[0].fullness, measured.sources[0].kept_share) = (Fullness::Refusing, 1.0);
    assert_eq!(counts(&rebalanced(&starved, &measured).layout)[0], 1);
}

#[test]
fn load_counts_only_on_a_busy_node_and_one_hot_slot_moves_nothing() {
    let layout = created(&[0, 1, 2], 0);
    let mut weights = weights(&layout, &[100 * MB; 3], |_| 8192);
    for (slots, cores, moves) in
        [(1, 0.01, false), (1, 0.9, false), (900, 0.3, false), (900, 0.9, true)]
    {
        weights.load = (0..slots).map(|it| (slot(it), cores / f64::from(slots))).collect();
        let draft = rebalanced(&layout, &weights);
        assert_eq!(!draft.steps.is_empty(), moves, "{slots} slots with {cores} cores");
        assert!(megabytes(&draft.layout, &weights)[0] > 35);
    }
}

#[test]
fn a_shard_that_refuses_writes_is_relieved_and_a_warming_one_is_left_alone() {
    let layout = created(&[0, 1], 0);
    let mut weights = weights(&layout, &[64 * MB; 2], |_| 8192);
    (weights.sources[0].fullness, weights.sources[0].kept_share) = (Fullness::Refusing, 1.0);
    weights.sources[1].fullness = Fullness::Evicting;
    assert_eq!(megabytes(&rebalanced(&layout, &weights).layout, &weights), [32, 96]);

    (weights.sources[0].fullness, weights.sources[0].kept_share) = (Fullness::Room, 0.0);
    weights.bytes.retain(|slot, _| slot.get() > 4000);
    assert_ne!(rebalanced(&layout, &weights).steps, []);
    weights.sources[0].estimate = Estimate::Warming;
    assert_eq!(rebalanced(&layout, &weights).steps, []);
}
