//! Placements of machines that differ in size.

use larder_cluster::layout::Memory;

use super::*;

const SMALL: u64 = 1000;
const LARGE: u64 = 4000;

/// Adds an empty node for each zone and limit.
fn with_machines(layout: Layout, machines: &[(usize, u64)]) -> (Layout, Vec<NodeId>) {
    let zones: Vec<usize> = machines.iter().map(|(zone, _)| *zone).collect();
    let (mut layout, ids) = with_nodes(layout, &zones);
    for (number, (id, (_, limit))) in (0..).zip(ids.iter().zip(machines)) {
        // Machines of one type differ a little.
        let memory = Memory { limit: Some(limit + number % 3), ..Memory::default() };
        layout.node_mut(*id).unwrap().memory = memory;
    }
    (layout, ids)
}

fn applying(shards: usize, replicas: usize, leaving: &[NodeId]) -> impl Fn(&mut Draft) {
    move |draft| {
        let mut leaving = leaving.to_vec();
        leaving.retain(|id| draft.layout.node(*id).is_some());
        draft.regroups = true;
        reshape(draft, Shape { shards, replicas }, &leaving).unwrap();
    }
}

fn applied(machines: &[(usize, u64)], shards: usize) -> Layout {
    let (start, _) = with_machines(Layout::default(), machines);
    planned(&start, applying(shards, machines.len() / shards - 1, &[])).layout
}

/// The sizes in each shard, in thousands and with its primary first. The members of a shard must be in different zones.
fn shards(layout: &Layout) -> Vec<Vec<u64>> {
    let sizes = |owner: &Node| {
        let members = || [owner].into_iter().chain(layout.replicas_of(owner.id));
        assert!(members().all(|a| members().all(|b| a.id == b.id || a.zone != b.zone)));
        let mut sizes: Vec<u64> = members().map(|it| it.memory.limit.unwrap() / 1000).collect();
        sizes[1..].sort_unstable();
        sizes
    };
    let mut all: Vec<Vec<u64>> = layout.owners().map(sizes).collect();
    all.sort();
    all
}

/// For each shard, `copies` machines of one size in different zones, in any order.
fn equal_groups(copies: usize) -> impl Strategy<Value = Vec<(usize, u64)>> {
    let sizes = prop::collection::vec(prop::sample::select(vec![SMALL, 2000, LARGE]), 1..=6);
    sizes.prop_flat_map(move |sizes| {
        let machine =
            |number: usize| ((number / copies + number % copies) % 3, sizes[number / copies]);
        Just((0..sizes.len() * copies).map(machine).collect::<Vec<_>>()).prop_shuffle()
    })
}

fn is_uniform(layout: &Layout) -> bool {
    shards(layout).iter().all(|sizes| sizes.iter().all(|size| *size == sizes[0]))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn equal_machines_share_a_shard(
        (copies, machines) in (2..=3_usize).prop_flat_map(|it| (Just(it), equal_groups(it))),
    ) {
        let (start, _) = with_machines(Layout::default(), &machines);
        let count = machines.len() / copies;
        let layout = planned(&start, applying(count, copies - 1, &[])).layout;
        prop_assert!(is_uniform(&layout), "{:?}", shards(&layout));
        prop_assert_eq!(planned(&layout, applying(count, copies - 1, &[])).steps, []);
        let layout = planned(&start, |draft| create(draft, Some(copies - 1)).unwrap()).layout;
        prop_assert!(is_uniform(&layout), "{:?}", shards(&layout));
    }

    #[test]
    fn new_shards_are_made_of_equal_machines(machines in equal_groups(3)) {
        let old = applied(&[(0, SMALL), (1, SMALL), (2, SMALL)], 1);
        let (start, new) = with_machines(old, &machines);
        let layout = planned(&start, applying(1 + new.len() / 3, 2, &[])).layout;
        prop_assert!(is_uniform(&layout), "{:?}", shards(&layout));
        let layout = planned(&start, |draft| add(draft, &new, None)).layout;
        prop_assert!(is_uniform(&layout), "{:?}", shards(&layout));
    }
}

#[test]
fn zones_count_before_sizes_and_the_smallest_machine_leads() {
    assert_eq!(shards(&applied(&[(0, LARGE), (1, SMALL), (2, 2000)], 1)), [[1, 2, 4]]);
    let machines = [(0, LARGE), (0, LARGE), (1, SMALL), (1, SMALL), (2, SMALL), (2, SMALL)];
    assert_eq!(shards(&applied(&machines, 2)), [[1, 1, 4], [1, 1, 4]]);
}

#[test]
fn the_heir_is_the_smallest_replica_that_holds_the_data() {
    let mut layout = applied(&[(0, LARGE), (1, SMALL), (2, 2000), (3, 3000)], 1);
    assert_eq!(best_heir(&layout, id(1), &[id(1)]), Some(id(2)));
    layout.fail_over(id(0));
    assert_eq!(best_heir(&layout, id(0), &[]), Some(id(1)));
    layout.node_mut(id(0)).unwrap().memory.used = 2900;
    assert_eq!(best_heir(&layout, id(0), &[]), Some(id(3)));
}

#[test]
fn replicas_that_are_too_small_are_swapped_with_those_that_fit() {
    let mut layout = applied(&[0, 1, 2, 0, 1, 2].map(|zone| (zone, SMALL)), 2);
    let owners: Vec<NodeId> = layout.owners().map(|node| node.id).collect();
    let zone = layout.node(owners[0]).unwrap().zone.clone();
    let others = layout.replicas_of(owners[1]).chain(layout.replicas_of(owners[0]));
    let mut large: Vec<&Node> = others.filter(|node| node.zone != zone).collect();
    large.sort_by_key(|node| node.zone.clone());
    large.dedup_by_key(|node| node.zone.clone());
    for id in large.iter().map(|node| node.id).chain([owners[0]]).collect::<Vec<_>>() {
        layout.node_mut(id).unwrap().memory.limit = Some(LARGE);
    }
    assert!(!is_uniform(&layout));
    for cut in 0..3 {
        assert!(is_uniform(&interrupted(&layout, cut, applying(2, 2, &[]))));
    }
    assert!(is_uniform(&planned(&layout, |draft| _ = rebalance(draft)).layout));
    let shape = Shape { shards: 2, replicas: 2 };
    assert_eq!(planned(&layout, |draft| reshape(draft, shape, &[]).unwrap()).steps, []);
}

#[test]
fn a_new_cluster_shares_its_slots_by_size() {
    let machines = [(0, LARGE), (1, LARGE), (2, LARGE), (0, SMALL), (1, SMALL), (2, SMALL)];
    let (start, _) = with_machines(Layout::default(), &machines);
    assert!(!planned(&start, applying(2, 2, &[])).has_moves());
    for cut in 0..4 {
        let applied = interrupted(&start, cut, applying(2, 2, &[]));
        let created = interrupted(&start, cut, |draft| create(draft, Some(2)).unwrap());
        for owner in applied.owners().chain(created.owners()) {
            let percent = (owner.slots.len() * 100 + Slot::COUNT / 2) / Slot::COUNT;
            assert_eq!(percent, if owner.memory.limit >= Some(LARGE) { 80 } else { 20 });
        }
    }
}
