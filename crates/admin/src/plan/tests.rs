//! Properties of the plans: they reach their goal, keep the data safe on the way, and continue after any step.

mod bytes;
mod home;
mod misses;
mod shapes;
mod sizes;

use larder_base::Slot;
use larder_cluster::layout::{Address, Layout, Node, Verdict};
use larder_cluster::nodes_conf::NodesConf;
use larder_cluster::{NodeId, SlotSet};
use proptest::prelude::*;

use super::*;

fn id(number: usize) -> NodeId {
    NodeId::parse(format!("{number:040}").as_bytes()).unwrap()
}

/// Adds an empty node in each of the zones, on a machine of its own.
fn with_nodes(mut layout: Layout, zones: &[usize]) -> (Layout, Vec<NodeId>) {
    let first = layout.nodes.len();
    for (number, zone) in (first..).zip(zones) {
        let address = Address::new(format!("10.0.0.{number}"), 6379);
        let zone = Some(format!("zone-{zone}"));
        layout.nodes.push(Node { zone, ..Node::new(id(number), address) });
    }
    (layout, (first..first + zones.len()).map(id).collect())
}

fn planned(layout: &Layout, plan: impl Fn(&mut Draft)) -> Draft {
    let mut draft = Draft::new(layout.clone());
    plan(&mut draft);
    draft
}

fn created(zones: &[usize], replicas: usize) -> Layout {
    let (layout, _) = with_nodes(Layout::default(), zones);
    planned(&layout, |draft| create(draft, Some(replicas)).unwrap()).layout
}

/// The zones of `count` nodes that are spread evenly over three, in any order.
fn even_zones(count: usize) -> impl Strategy<Value = Vec<usize>> {
    Just((0..count).map(|number| number % 3).collect::<Vec<_>>()).prop_shuffle()
}

/// Takes a step as the nodes do, and checks that they would accept it.
fn take(layout: &mut Layout, step: &Step) {
    let node = |id: &NodeId| layout.node(*id).unwrap();
    match step {
        Step::Move { from, to, slots } => {
            assert!(node(to).is_primary() && slots.difference(&node(from).slots).is_empty());
        }
        Step::Replicate { node: replica, primary } => {
            assert!(node(replica).slots.is_empty() && node(primary).is_primary());
        }
        Step::FailOver(replica, _) | Step::Detach(replica) => assert!(!node(replica).is_primary()),
        Step::Forget(ids) => {
            let is_gone = |node: &Node| ids.contains(&node.id);
            assert!(layout.owners().all(|owner| !is_gone(owner)));
            let mut staying = layout.nodes.iter().filter(|node| !is_gone(node));
            assert!(staying.all(|node| node.primary().is_none_or(|it| !ids.contains(&it))));
        }
        _ => {}
    }
    step.apply(layout);
    // A primary that has given its last slot away follows the target, and so do its replicas.
    if let Step::Move { from, to, .. } = step
        && layout.node(*from).unwrap().slots.is_empty()
    {
        let shard: Vec<NodeId> = layout.replicas_of(*from).map(|node| node.id).collect();
        shard.into_iter().chain([*from]).for_each(|node| layout.set_primary(node, *to));
    }
}

/// Stops a plan after some steps, and runs a new one to its end. A third plan must then be empty.
fn interrupted(start: &Layout, cut: usize, plan: impl Fn(&mut Draft)) -> Layout {
    let mut layout = start.clone();
    let steps = planned(&layout, &plan).steps;
    steps.iter().take(cut % (steps.len() + 1)).for_each(|step| take(&mut layout, step));
    planned(&layout, &plan).steps.iter().for_each(|step| take(&mut layout, step));
    assert_eq!(planned(&layout, &plan).steps, []);
    assert!(layout.unassigned().is_empty());
    layout
}

fn spread_of_slots(layout: &Layout) -> usize {
    let counts = || layout.owners().map(|node| node.slots.len());
    counts().max().unwrap() - counts().min().unwrap()
}

fn removal(old: &[NodeId]) -> impl Fn(&mut Draft) {
    move |draft| {
        let members = old.iter().copied().filter(|id| draft.layout.node(*id).is_some());
        let members: Vec<NodeId> = members.collect();
        remove(draft, &members, None).unwrap();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_new_cluster_in_three_even_zones_is_healthy(
        (replicas, zones) in (prop::sample::select(vec![3, 5, 6, 7]), 1..3_usize)
            .prop_flat_map(|(shards, replicas)| (Just(replicas), even_zones(shards * (replicas + 1)))),
        cut: usize,
    ) {
        let (start, _) = with_nodes(Layout::default(), &zones);
        let layout = interrupted(&start, cut, |draft| create(draft, Some(replicas)).unwrap());
        prop_assert_eq!(layout.findings(), []);
        prop_assert!(spread_of_slots(&layout) <= 1);
        prop_assert!(layout.owners().all(|owner| layout.replicas_of(owner.id).count() == replicas));
    }

    #[test]
    fn added_nodes_become_shards_with_a_fair_share(
        old in even_zones(6),
        zones in prop::collection::vec(0..3_usize, 1..8),
        cut: usize,
    ) {
        let (start, new) = with_nodes(created(&old, 1), &zones);
        let layout = interrupted(&start, cut, |draft| add(draft, &new, None));
        prop_assert_eq!(layout.owners().count(), 3 + zones.len() / 2);
        prop_assert!(spread_of_slots(&layout) <= 2, "{:?}", layout);
        prop_assert!(layout.owners().all(|owner| layout.replicas_of(owner.id).count() > 0));
    }

    #[test]
    fn any_four_of_ten_nodes_can_leave(
        zones in even_zones(10),
        old in prop::sample::subsequence((0..10).map(id).collect::<Vec<_>>(), 4),
        cut: usize,
    ) {
        let layout = interrupted(&created(&zones, 1), cut, removal(&old));
        prop_assert_eq!((layout.nodes.len(), layout.owners().count()), (6, 3));
        prop_assert!(spread_of_slots(&layout) <= 1);
        prop_assert!(layout.owners().all(|owner| layout.replicas_of(owner.id).count() == 1));
        let in_zone = |node: &Node| layout.nodes.iter().filter(|it| it.zone == node.zone).count();
        if layout.nodes.iter().all(|node| in_zone(node) == 2) {
            prop_assert_eq!(layout.findings(), []);
        }
    }

    #[test]
    fn one_leaving_node_moves_no_slots(zones in even_zones(10), old in 0..10_usize) {
        let steps = planned(&created(&zones, 1), removal(&[id(old)])).steps;
        let moves = steps.iter().filter(|step| matches!(step, Step::Move { .. }));
        prop_assert_eq!(moves.count(), 0);
    }

    #[test]
    fn failovers_spread_the_primaries_again(zones in even_zones(6), failed in prop::collection::vec(0..6_usize, 0..4)) {
        let mut layout = created(&zones, 1);
        failed.into_iter().for_each(|number| layout.fail_over(id(number)));
        prop_assert_eq!(planned(&layout, spread_primaries).layout.verdict(), Verdict::Healthy);
    }
}

#[test]
fn a_node_of_another_shape_is_refused() {
    let (layout, _) = with_nodes(created(&[0], 0), &[1, 2]);
    let refusal = create(&mut Draft::new(layout), None);
    assert!(matches!(refusal, Err(Refusal::OwnsSlots { .. })), "{refusal:?}");
}

#[test]
fn a_move_is_completed_before_other_marks_on_its_slot_are_closed() {
    let mut draft = Draft::new(created(&[0, 1, 2], 0));
    let [a, b, c] = [0, 1, 2].map(id);
    let line = |id: NodeId, rest: String| {
        let text = format!("{id} :1@2 myself,master - 0 0 1 connected {rest}");
        NodesConf::parse(&text).unwrap().unwrap().nodes.remove(0)
    };
    let lines = [
        line(a, format!("0-5460 [7->-{c}]")),
        line(b, format!("5461-10921 [7-<-{a}] [8-<-{a}]")),
        line(c, "10922-16383".to_owned()),
    ];
    close_open_slots(&mut draft, &lines.each_ref());
    let complete = Step::Complete { from: a, to: c, slots: SlotSet::of_range(7..=7) };
    assert_eq!(draft.steps, [complete, Step::Close { node: b, slots: SlotSet::of_range(7..=8) }]);
}
