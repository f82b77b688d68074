//! Examples of plans, and a comparison of random ones with all choices of primaries.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::SlotSet;
use crate::layout::{Address, Role};

fn id(number: usize) -> NodeId {
    NodeId::parse(format!("{number:040}").as_bytes()).unwrap()
}

/// Each shard lists its nodes, the primary first. A node is a letter for its zone and a digit for its machine in that zone.
fn cluster<S: AsRef<str>>(shards: &[S]) -> Layout {
    let mut nodes: Vec<Node> = Vec::new();
    for (shard, slot) in shards.iter().zip(0..) {
        let primary = id(nodes.len());
        for place in shard.as_ref().split(' ') {
            let zone = Some(place[..1].to_owned());
            let node = Node { zone, ..Node::new(id(nodes.len()), Address::new(place, 1)) };
            nodes.push(match node.id == primary {
                true => Node { slots: SlotSet::of_range(slot..=slot), ..node },
                false => Node { role: Role::Replica(primary), ..node },
            });
        }
    }
    Layout::new(nodes)
}

fn barriers(layout: &Layout) -> Barriers {
    layout.nodes.iter().map(|node| (node.id, 1)).collect()
}

fn apply(layout: &mut Layout, cure: &Cure) {
    match cure.moves_to {
        Some(primary) => layout.set_primary(cure.replica, primary),
        None => layout.fail_over(cure.replica),
    }
}

/// The machines of the replicas that act, until the plan is empty.
fn steps(layout: &mut Layout) -> Vec<String> {
    let mut steps = Vec::new();
    while let Some(cure) = next_cure(layout, &barriers(layout)) {
        steps.push(layout.node(cure.replica).unwrap().address.host.clone());
        apply(layout, &cure);
        assert!(steps.len() < 20, "{steps:?}");
    }
    steps
}

#[test]
fn a_full_zone_makes_room_before_it_takes_a_primary() {
    let mut layout = cluster(&["a1 b1", "a2 b2", "b3 c1"]);
    assert_eq!(steps(&mut layout), ["c1", "b1"]);
    assert_eq!(layout.losses(), []);
}

#[test]
fn failovers_that_cannot_cure_are_not_begun() {
    assert_eq!(steps(&mut cluster(&["a1 b1", "a2 b2", "a3 b3"])), [""; 0]);
}

#[test]
fn machines_are_balanced_within_a_zone() {
    assert_eq!(steps(&mut cluster(&["a1 a2", "a1 a3", "a2 a1"])), ["a3"]);
}

#[test]
fn a_replica_moves_only_if_its_shard_can_spare_it() {
    let mut layout = cluster(&["a1 a2", "b1 b2 c2", "c1 a3"]);
    assert_eq!(steps(&mut layout.clone()), ["b2"]);
    assert_eq!(next_cure(&layout, &layout.nodes.iter().map(|node| (node.id, 2)).collect()), None);
    layout = cluster(&["a1 a2", "a4 a5 c2", "c1 a3", "b1 a6", "b2 a7"]);
    assert_eq!(steps(&mut layout), [""; 0]);
}

#[test]
fn an_orphan_gets_a_replica_from_another_zone() {
    let layout = cluster(&["a1", "b1 a2 c2", "c1 c3 a3"]);
    let chosen = replica_for(&layout, &barriers(&layout), id(0));
    assert_eq!(layout.name(chosen.unwrap()), "c2:1");
}

fn crowded_zones(layout: &Layout) -> BTreeSet<Domain> {
    let losses = layout.losses().into_iter().filter(|loss| loss.majority.is_some());
    losses.map(|loss| loss.domain).filter(|domain| matches!(domain, Domain::Zone(_))).collect()
}

fn exposed_shards(layout: &Layout) -> usize {
    layout.losses().iter().map(|loss| loss.shards.len()).sum()
}

/// Whether any choice of primaries leaves no zone crowded.
fn is_curable(layout: &Layout, primaries: &[NodeId]) -> bool {
    let Some((primary, rest)) = primaries.split_first() else {
        return crowded_zones(layout).is_empty();
    };
    is_curable(layout, rest)
        || layout.replicas_of(*primary).any(|replica| {
            let mut other = layout.clone();
            other.fail_over(replica.id);
            is_curable(&other, rest)
        })
}

proptest! {
    #[test]
    fn balancing_settles_without_harm_and_cures_what_can_be_cured(
        shards in prop::collection::vec("[a-c][12]( [a-d][12]){0,2}", 1..7),
    ) {
        let mut layout = cluster(&shards);
        for step in 0.. {
            prop_assert!(step <= 3 * layout.nodes.len(), "it does not settle");
            let Some(cure) = next_cure(&layout, &barriers(&layout)) else { break };
            let before = layout.clone();
            layout.nodes.reverse();
            prop_assert_eq!(next_cure(&layout, &barriers(&layout)), Some(cure.clone()));
            apply(&mut layout, &cure);
            prop_assert!(crowded_zones(&layout).is_subset(&crowded_zones(&before)));
            let gain = usize::from(cure.moves_to.is_some());
            prop_assert!(exposed_shards(&layout) + gain <= exposed_shards(&before));
        }
        let primaries: Vec<NodeId> = layout.owners().map(|node| node.id).collect();
        prop_assert!(crowded_zones(&layout).is_empty() || !is_curable(&layout, &primaries));
    }
}

#[test]
fn with_keepers_the_primaries_spread_evenly_over_the_zones() {
    for (shards, most) in [(1, 1), (2, 1), (3, 1), (4, 2), (7, 3)] {
        let places: Vec<String> = (0..shards).map(|it| format!("a{it} b{it} c{it}")).collect();
        let mut layout = cluster(&places);
        layout.place_keepers();
        assert_eq!(layout.crowds().len(), usize::from(shards > 1));
        assert_eq!(steps(&mut layout).len(), shards - most);
        assert_eq!(layout.crowds(), []);
        assert_eq!(layout.losses(), []);
    }
}
