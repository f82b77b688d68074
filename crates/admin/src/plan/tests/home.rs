//! No plan moves slot 0 while a database is unsharded.

use larder_cluster::layout::Databases;

use super::bytes::{MB, megabytes, rebalanced, weights};
use super::shapes::{steps_to, take_all, wishes};
use super::*;

fn unshard(layout: &mut Layout) {
    let databases = Databases { unsharded: [0].into_iter().collect(), ..Databases::default() };
    layout.nodes.iter_mut().for_each(|node| node.databases = Some(databases));
}

fn moves_home(steps: &[Step]) -> bool {
    steps.iter().any(|step| matches!(step, Step::Move { slots, .. } if slots.contains(Slot::HOME)))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn any_shape_reaches_any_other_around_the_home_shard(first in wishes(), last in wishes(), cut: usize) {
        let mut layout = Layout::default();
        let steps = steps_to(&mut layout, &first);
        take_all(&mut layout, &steps, first.0);
        for is_interrupted in [true, false] {
            unshard(&mut layout);
            let mut steps = steps_to(&mut layout, &last);
            prop_assert!(!moves_home(&steps), "{steps:?}");
            if is_interrupted {
                steps.truncate(cut % (steps.len() + 1));
            }
            take_all(&mut layout, &steps, last.0);
        }
        prop_assert_eq!((layout.nodes.len(), layout.owners().count()), (last.0.nodes(), last.0.shards));
    }
}

#[test]
fn the_removal_of_all_nodes_of_the_home_shard_closes_another() {
    for (replicas, cut) in [0, 1].into_iter().flat_map(|it| (0..8).map(move |cut| (it, cut))) {
        let mut start = created(&[0, 1, 2].repeat(replicas + 1), replicas);
        unshard(&mut start);
        let home = start.home().unwrap().id;
        let old: Vec<NodeId> = start.replicas_of(home).map(|node| node.id).chain([home]).collect();
        assert!(!moves_home(&planned(&start, removal(&old)).steps));
        assert_eq!(interrupted(&start, cut, removal(&old)).owners().count(), 2);
    }
}

#[test]
fn unsharded_data_counts_as_memory_that_cannot_move() {
    let mut start = created(&[0, 1, 2], 0);
    unshard(&mut start);
    let bytes = |slot| if slot == 0 { 1024 * MB } else { MB / 8 };
    // With plenty of room, the sharded data stays evenly spread.
    assert_eq!(rebalanced(&start, &weights(&start, &[90_000 * MB; 3], bytes)).steps, []);

    let weights = weights(&start, &[2048 * MB; 3], bytes);
    let draft = rebalanced(&start, &weights);
    assert!(!moves_home(&draft.steps));
    let sizes = megabytes(&draft.layout, &weights);
    let mut pairs = sizes.iter().zip([1024 + 410, 819, 819]);
    assert!(pairs.all(|(size, wanted)| size.abs_diff(wanted) < 50), "{sizes:?}");
}

#[test]
fn a_home_shard_that_is_full_of_unsharded_data_gives_its_other_slots_away() {
    let mut start = created(&[0, 1, 2], 0);
    unshard(&mut start);
    let mut weights = weights(&start, &[1024 * MB; 3], |slot| if slot == 0 { 600 * MB } else { 0 });
    let home = weights.sources.iter_mut().find(|it| it.slots.contains(Slot::HOME)).unwrap();
    (home.fullness, home.kept_share) = (crate::plan::Fullness::Refusing, 1.0);
    let draft = rebalanced(&start, &weights);
    let mut counts: Vec<usize> = draft.layout.owners().map(|node| node.slots.len()).collect();
    counts.sort_unstable();
    assert!(!moves_home(&draft.steps) && counts[0] <= 2 && counts[1] > 8000, "{counts:?}");
}
