//! Any shape reaches any other on any nodes, also if earlier plans for other shapes were interrupted.

use larder_cluster::layout::Role;

use super::*;

/// The number of nodes that the shapes draw from.
const NODES: usize = 18;

/// A shape, and the numbers of its nodes.
pub(super) type Wish = (Shape, Vec<usize>);

fn shapes() -> impl Strategy<Value = Shape> {
    (1..=4_usize, 0..=3_usize).prop_map(|(shards, replicas)| Shape { shards, replicas })
}

fn on_first_nodes(shape: Shape) -> Wish {
    (shape, (0..shape.nodes()).collect())
}

pub(super) fn wishes() -> impl Strategy<Value = Wish> {
    let on_any_nodes = |shape: Shape| {
        (Just(shape), prop::sample::subsequence((0..NODES).collect::<Vec<_>>(), shape.nodes()))
    };
    prop_oneof![shapes().prop_map(on_first_nodes), shapes().prop_flat_map(on_any_nodes)]
}

/// Lets the missing nodes join, and plans.
pub(super) fn steps_to(layout: &mut Layout, (shape, numbers): &Wish) -> Vec<Step> {
    let wanted: Vec<NodeId> = numbers.iter().copied().map(id).collect();
    let zones: Vec<usize> = (0..NODES).map(|number| number % 3).collect();
    let mut new = with_nodes(Layout::default(), &zones).0.nodes;
    new.retain(|node| wanted.contains(&node.id) && layout.node(node.id).is_none());
    layout.nodes.extend(new);
    let leaving: Vec<NodeId> =
        layout.nodes.iter().map(|node| node.id).filter(|id| !wanted.contains(id)).collect();
    planned(layout, |draft| reshape(draft, *shape, &leaving).unwrap()).steps
}

pub(super) fn take_all(layout: &mut Layout, steps: &[Step], shape: Shape) {
    for step in steps {
        if let Step::Detach(node) = step {
            let primary = layout.node(layout.node(*node).unwrap().primary().unwrap()).unwrap();
            assert!(
                !primary.owns_slots() || layout.replicas_of(primary.id).count() > shape.replicas
            );
        }
        if let Step::Move { to, .. } = step
            && !layout.node(*to).unwrap().owns_slots()
        {
            assert!(layout.replicas_of(*to).count() >= shape.replicas, "slots before replicas");
        }
        take(layout, step);
        // The replicas of a node that becomes a replica follow its primary.
        if let Step::Replicate { node, primary } = step {
            let followers = layout.nodes.iter_mut().filter(|it| it.primary() == Some(*node));
            followers.for_each(|it| it.role = Role::Replica(*primary));
        }
    }
}

/// Runs a plan up to a step. A move stops halfway, since its slots go in batches.
fn begin(layout: &mut Layout, wish: &Wish, cut: usize) {
    let mut steps = steps_to(layout, wish);
    let moves = |steps: &[Step]| steps.iter().any(|step| matches!(step, Step::Move { .. }));
    let is_resize = moves(&steps);
    steps.truncate(cut / 2 % (steps.len() + 1));
    if let Some(Step::Move { slots, .. }) = steps.last_mut().filter(|_| cut % 2 == 1) {
        *slots = slots.iter().take(slots.len().div_ceil(2)).collect();
    }
    if moves(&steps) || is_resize && steps.iter().any(|step| matches!(step, Step::Assign { .. })) {
        layout.nodes.iter_mut().for_each(|node| node.is_resizing = true);
    }
    take_all(layout, &steps, wish.0);
}

/// Runs a whole plan, checks the result, and returns the steps.
fn complete(layout: &mut Layout, wish: &Wish) -> Vec<Step> {
    let (steps, shape) = (steps_to(layout, wish), wish.0);
    take_all(layout, &steps, shape);
    assert_eq!((layout.nodes.len(), layout.owners().count()), (shape.nodes(), shape.shards));
    assert!(layout.owners().all(|owner| layout.replicas_of(owner.id).count() == shape.replicas));
    assert!(layout.unassigned().is_empty() && spread_of_slots(layout) < shape.shards);
    layout.nodes.iter_mut().for_each(|node| node.is_resizing = false);
    assert_eq!(steps_to(layout, wish), []);
    steps
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn any_shape_reaches_any_other_despite_interruptions(
        first in prop::option::weighted(0.8, wishes()),
        abandoned in prop::collection::vec((wishes(), any::<usize>()), 0..3),
        last in wishes(),
        cut: usize,
        promoted in 0..NODES,
    ) {
        let mut layout = Layout::default();
        if let Some(first) = &first {
            complete(&mut layout, first);
        }
        abandoned.iter().for_each(|(wish, cut)| begin(&mut layout, wish, *cut));
        begin(&mut layout, &last, cut);
        layout.fail_over(id(promoted));
        complete(&mut layout, &last);
    }

    #[test]
    fn shards_in_three_even_zones_survive_the_loss_of_one(from in shapes(), to in shapes(), cut: usize) {
        let mut layout = Layout::default();
        complete(&mut layout, &on_first_nodes(from));
        begin(&mut layout, &on_first_nodes(to), cut);
        complete(&mut layout, &on_first_nodes(to));
        prop_assert!(to.replicas == 0 || layout.losses().iter().all(|loss| loss.shards.is_empty()));
    }
}

#[test]
fn no_slot_moves_while_the_number_of_shards_stays() {
    let mut layout = Layout::default();
    for (replicas, numbers) in [(2, 0..9), (1, 0..6), (1, 6..12), (0, 9..12), (3, 0..12)] {
        let steps = complete(&mut layout, &(Shape { shards: 3, replicas }, numbers.collect()));
        assert!(!steps.iter().any(|step| matches!(step, Step::Move { .. })), "{steps:?}");
    }
}

#[test]
fn unequal_numbers_of_slots_stay_unless_a_change_of_shards_was_interrupted() {
    let (mut layout, wish) = (Layout::default(), on_first_nodes(Shape { shards: 2, replicas: 1 }));
    complete(&mut layout, &wish);
    let owners: Vec<NodeId> = layout.owners().map(|node| node.id).collect();
    let slots = layout.node(owners[0]).unwrap().slots.iter().take(3000).collect();
    Step::Move { from: owners[0], to: owners[1], slots }.apply(&mut layout);
    assert_eq!(steps_to(&mut layout, &wish), []);
    layout.nodes[0].is_resizing = true;
    assert_eq!(complete(&mut layout, &wish).len(), 1);
}
