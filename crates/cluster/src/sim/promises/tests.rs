//! The random runs. `variants` has the broken variants that they must catch.

use super::no_loss_disks::{
    crash_a_sole_member, restart_without_a_member, return_with_an_older_aof, shorten_most_files,
};
use super::no_loss_races::{
    cut_a_primary_from_the_keepers, depose_a_primary, move_beside_a_lagging_replica,
    rescue_beside_a_firewall, split_while_the_keepers_change, stall_a_joining_replica,
    switch_off_beside_a_restarted_primary,
};
use super::no_loss_rounds::{run_one_loss, run_storm};
use super::restarts::{
    fail_beside_a_stale_replica, fail_over_beside_a_loading_replica,
    restart_empty_beside_loading_replicas, run_with_loading_voters, run_with_unequal_timeouts,
    serve_beside_two_loading_replicas,
};
use super::rounds::{run, run_dying_candidates};
use super::setup::{Mode, Setup};
use super::unresponsive::{
    keep_a_primary_without_a_successor, replace_an_unresponsive_primary,
    run_with_unresponsive_nodes, slow_down_repeated_stalls,
};
use super::votes::{
    lose_a_primary_without_keepers, restart_without_the_successor, return_with_fewer_slots,
};
use super::without_aof::{run_without_aof, serve_without_the_former_primary};
use super::world::{STEP_MS, World};
use crate::sim::scenarios::for_each_seed;

#[test]
fn failover_keeps_its_promises_under_random_faults() {
    for_each_seed(20, |seed, print| run(Mode::of(seed), seed, print));
}

#[test]
fn without_keepers_the_loser_of_an_election_follows_the_winner() {
    for_each_seed(4, lose_a_primary_without_keepers);
}

#[test]
fn without_keepers_a_former_primary_follows_a_successor_with_more_slots() {
    for_each_seed(2, return_with_fewer_slots);
}

#[test]
fn without_keepers_a_failover_outlasts_the_crash_of_all_nodes() {
    for_each_seed(2, restart_without_the_successor);
}

#[test]
fn no_loss_survives_storms_of_random_faults() {
    for_each_seed(20, run_storm);
}

#[test]
fn no_loss_survives_one_loss_with_a_short_pause() {
    for_each_seed(10, run_one_loss);
}

#[test]
fn no_loss_survives_races_with_failovers_moves_and_new_keepers() {
    for_each_seed(8, depose_a_primary);
    for_each_seed(3, move_beside_a_lagging_replica);
    for_each_seed(3, stall_a_joining_replica);
    for_each_seed(3, split_while_the_keepers_change);
    for_each_seed(2, rescue_beside_a_firewall);
    for_each_seed(2, switch_off_beside_a_restarted_primary);
}

#[test]
fn a_member_replaces_a_primary_that_only_hears_the_keepers() {
    for_each_seed(2, cut_a_primary_from_the_keepers);
}

#[test]
fn a_sole_member_with_an_aof_recovers_from_a_crash() {
    for_each_seed(12, crash_a_sole_member);
}

#[test]
fn a_sole_member_does_not_serve_an_older_file() {
    for_each_seed(4, return_with_an_older_aof);
}

#[test]
fn the_member_with_the_longest_file_takes_over() {
    for_each_seed(12, shorten_most_files);
}

#[test]
fn a_member_that_never_returns_delays_the_recovery_for_a_while_only() {
    for_each_seed(4, restart_without_a_member);
}

#[test]
fn loading_voters_break_no_promise_under_random_faults() {
    for_each_seed(8, run_with_loading_voters);
}

#[test]
fn unequal_timeouts_give_no_two_primaries_under_random_faults() {
    for_each_seed(5, run_with_unequal_timeouts);
}

#[test]
fn stuck_and_uncallable_nodes_break_no_promise_under_random_faults() {
    for_each_seed(6, run_with_unresponsive_nodes);
}

#[test]
fn an_unresponsive_primary_is_replaced_only_if_that_helps() {
    for_each_seed(8, replace_an_unresponsive_primary);
    for_each_seed(3, keep_a_primary_without_a_successor);
    for_each_seed(1, slow_down_repeated_stalls);
}

#[test]
fn a_cluster_without_an_aof_needs_no_operator_under_random_faults() {
    for_each_seed(8, run_without_aof);
    for_each_seed(4, serve_without_the_former_primary);
}

#[test]
fn an_empty_cache_does_not_wait_for_a_primary_whose_address_another_node_has() {
    run_without_aof(34, false).unwrap();
}

#[test]
fn a_former_primary_vouches_for_a_replica_that_it_has_not_heard_since() {
    run_with_unresponsive_nodes(790, false).unwrap();
}

#[test]
fn a_primary_whose_keepers_deny_its_lease_says_that_it_is_down() {
    run_with_unresponsive_nodes(2827, false).unwrap();
}

#[test]
fn a_slow_load_costs_no_majority_and_no_data() {
    for_each_seed(1, fail_over_beside_a_loading_replica);
    for_each_seed(2, fail_beside_a_stale_replica);
    for_each_seed(1, serve_beside_two_loading_replicas);
    for_each_seed(1, restart_empty_beside_loading_replicas);
}

#[test]
fn a_replica_that_dies_in_its_planned_failover_loses_nothing_under_random_faults() {
    for_each_seed(5, run_dying_candidates);
}

#[test]
fn a_paused_primary_serves_again_without_waiting_for_a_tick() {
    for_each_seed(3, |seed, print| {
        let plain = |drawn| Setup {
            shards: 1,
            copies: 3,
            has_witness: false,
            syncs: false,
            timeout: 3000,
            fsync_ms: 0,
            delay_ms_max: 1,
            ..drawn
        };
        let mut world = World::adjusted(seed, print, plain)?;
        for _ in 0..8 {
            world.machines[0].is_frozen = true;
            world.run(1900)?;
            // The process notices the pause before it reads that its links were closed.
            world.machines[0].is_frozen = false;
            world.tell(0, None);
            world.now += STEP_MS;
            // Two round trips, of which each direction takes a step.
            world.run(6 * STEP_MS)?;
            assert_eq!(world.primary_of(0), Some(0), "seed {seed}");
            world.run(3100)?;
        }
        Ok(())
    });
}
