//! Clients mix short and long requests on a few keys, and a checker looks for one order of all requests that explains every
//! reply and agrees with the clock (linearizability). `LARDER_HISTORY_ROUNDS` sets the number of rounds.

mod model;
mod requests;

use std::thread;
use std::time::Duration;

use larder_testing::Setup;

use self::model::{Operation, Step, is_linearizable};
use self::requests::{CLIENTS, Caller, LONG, SHORT, populate};
use crate::harness::larder;

/// Bounds the length of a history when the long requests are slow, as on a busy machine.
const SHORT_REQUESTS_MAX: usize = 300;

#[test]
fn long_and_short_requests_are_linearizable() {
    check_histories(larder().option("workers", 3).option("spread-connections", "yes"));
}

#[test]
fn requests_are_linearizable_with_the_default_placement_of_connections() {
    check_histories(larder().option("workers", 2));
}

#[test]
fn requests_are_linearizable_when_all_count_as_long() {
    let workers = larder().option("workers", 2).option("spread-connections", "yes");
    check_histories(workers.option("offload-long-requests", "all"));
}

fn check_histories(setup: Setup) {
    let rounds = std::env::var("LARDER_HISTORY_ROUNDS").map_or(3, |text| text.parse().unwrap());
    // A busy machine must not turn a slow script into an error.
    let server =
        setup.option("busy-reply-threshold", 600_000).option("script-time-limit", 0).start();
    populate(&mut server.connect());
    let mut callers: Vec<_> = (0..CLIENTS).map(|id| Caller::new(id, server.connect())).collect();
    let mut state = callers[0].read_everything();
    for round in 0..rounds {
        // A round starts from the values that the previous round has left.
        for step in state.iter_mut().flat_map(|operation| &mut operation.steps) {
            if let Step::Read(key, value) = *step {
                *step = Step::Write(key, value);
            }
        }
        let mut history = [state, play(&mut callers)].concat();
        state = callers[0].read_everything();
        history.extend_from_slice(&state);
        assert!(is_linearizable(&history), "round {round}:\n{}", model::describe(&history));
    }
}

/// Half of the clients send each long request once, and the others send short requests meanwhile.
fn play(callers: &mut [Caller]) -> Vec<Operation> {
    let (heavy, light) = callers.split_at_mut(CLIENTS / 2);
    thread::scope(|scope| {
        let heavy: Vec<_> = heavy.iter_mut().map(|it| scope.spawn(|| send_long(it))).collect();
        let is_over = || heavy.iter().all(|thread| thread.is_finished());
        let short: Vec<_> = thread::scope(|scope| {
            let light: Vec<_> =
                light.iter_mut().map(|it| scope.spawn(|| send_short(it, is_over))).collect();
            light.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
        });
        heavy.into_iter().flat_map(|thread| thread.join().unwrap()).chain(short).collect()
    })
}

fn send_long(caller: &mut Caller) -> Vec<Operation> {
    let (mut left, mut history) = (LONG.to_vec(), Vec::new());
    while !left.is_empty() {
        let long = left.swap_remove(caller.rng.below_usize(left.len()));
        let short = SHORT[caller.rng.below_usize(SHORT.len())];
        history.extend([long(caller), short(caller)]);
    }
    history
}

fn send_short(caller: &mut Caller, is_over: impl Fn() -> bool) -> Vec<Operation> {
    let mut history = Vec::new();
    while history.len() < SHORT_REQUESTS_MAX && !is_over() {
        // A client that waits for a busy slot disturbs nothing, so the last one only renames.
        history.push(match caller.id == CLIENTS - 1 {
            true => caller.rename(),
            false => SHORT[caller.rng.below_usize(SHORT.len())](caller),
        });
        // The pauses spread the requests over the round.
        thread::sleep(Duration::from_micros(caller.rng.below(2000)));
    }
    history
}
