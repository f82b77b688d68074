//! What the event loops do, as figures of the sections Stats and Debug: one row each. How they are measured,
//! the worker knows.

use crate::observe::metric::Metric;
use crate::observe::metric::Unit::{Microseconds, Number, PerSecond};
use crate::observe::metric::Value::Count;

/// Rows of the section Stats.
pub const CYCLES: Metric =
    Metric::counter("eventloop_cycles", Number, "Turns of all event loops.", |s| {
        Count(s.stats.turns)
    });
/// See [`CYCLES`].
pub const DURATION: Metric = Metric::counter(
    "eventloop_duration_sum",
    Microseconds,
    "Microseconds of all turns, without the time asleep.",
    |s| Count(s.stats.turn_nanos / 1000),
);
/// See [`CYCLES`].
pub const COMMANDS_DURATION: Metric = Metric::counter(
    "eventloop_duration_cmd_sum",
    Microseconds,
    "Time of all turns that was spent on commands.",
    |s| Count(s.stats.command_nanos / 1000),
);
/// See [`CYCLES`].
pub const CYCLES_PER_SECOND: Metric = Metric::gauge(
    "instantaneous_eventloop_cycles_per_sec",
    PerSecond,
    "Turns of a worker per second, lately: the mean of all workers.",
    |s| Count(s.rates.turns / s.server.node.workers.len().max(1) as u64),
);
/// See [`CYCLES`].
pub const DURATION_OF_ONE: Metric = Metric::gauge(
    "instantaneous_eventloop_duration_usec",
    Microseconds,
    "The recent duration of a turn of the event loop.",
    |s| {
        let rates = s.rates;
        Count(rates.turn_nanos / rates.turns.max(1) / 1000)
    },
);

/// The section Debug, shown to those who ask for it alone.
pub const DEBUG: &[Metric] = &[
    Metric::counter(
        "eventloop_duration_aof_sum",
        Microseconds,
        "Microseconds of turns spent on writing changes down; other threads do that.",
        |_| Count(0),
    ),
    Metric::counter(
        "eventloop_duration_cron_sum",
        Microseconds,
        "The time that event loops spent on periodic work.",
        |s| Count(s.stats.tick_nanos / 1000),
    ),
    Metric::gauge(
        "eventloop_duration_max",
        Microseconds,
        "Microseconds of the longest turn.",
        |s| {
            let [nanos, _] = s.largest_turn;
            Count(nanos / 1000)
        },
    ),
    Metric::gauge("eventloop_cmd_per_cycle_max", Number, "The most commands of one turn.", |s| {
        let [_, commands] = s.largest_turn;
        Count(commands)
    }),
];
