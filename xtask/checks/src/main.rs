//! Checks and measurements of the real program. `cargo xtask TASK` builds and runs this; usage.txt lists the tasks.

mod check;
mod cluster;
mod measure;
mod process;
mod reference;
mod volume;

use anyhow::{Result, bail, ensure};
use xtask::foreign;

use measure::{compare, failover, hit_ratio, memory, overcommit, resync, saving, stall};

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let Some((task, args)) = args.split_first() else { bail!("`cargo xtask` lists the tasks") };
    match task.as_str() {
        "conformance" => {
            let tally = check::conformance::run(args)?;
            println!("{} passed, {} failed", tally.passed, tally.failed);
            ensure!(tally.failed == 0, "Larder and redis-server differ");
            Ok(())
        }
        "differential" => {
            let outcome = check::differential::run(args)?;
            ensure!(outcome.failures == 0, "Larder and redis-server differ");
            Ok(())
        }
        "aof-matrix" => check::aof_matrix::run(args),
        "bad-input" => check::bad_input::run(args),
        "caching" => check::caching::run(args),
        "cities" => check::cities::run(args),
        "clients" => check::clients::run(args),
        "counting" => check::counting::run(args),
        "crash" => check::crash::run(args),
        "crash-points" => check::crash_points::run(args),
        "endure" => check::endure::run(args),
        "faults" => check::faults::run(args),
        "memcached-clients" => check::memcached::clients::run(args),
        "memcached-costs" => measure::memcached::run(args),
        "memcached-differential" => check::memcached::differential::run(args),
        "field-ttl" => check::field_ttl::run(args),
        "flips" => check::flips::run(args),
        "json-costs" => measure::json::run(args),
        "json-differential" => check::json_differential::run(args),
        "key-prefixes" => check::key_prefixes::run(args),
        "import" => check::import::run(args),
        "manifests" => check::manifests::run(args),
        "modules" => check::modules::run(args),
        "bloom-cost" => measure::bloom::run(args),
        "monitoring" => check::monitoring::run(args),
        "object-store" => check::object_store::run(args),
        "operate" => check::operate::run(args),
        "forwarding" => check::forwarding::run(args),
        "partitions" => check::partitions::run(args),
        "propagation" => check::propagation::run(args),
        "rdb-matrix" => check::rdb_matrix::run(args),
        "replication" => check::replication::run(args),
        "restarts" => check::restarts::run(args),
        "sentinel" => check::sentinel::run(args),
        "slot-moves" => check::slot_moves::run(args),
        "together" => check::together::run(args),
        "upgrade" => check::upgrade::run(args),
        "installed" => check::installed::run(),
        "compare" => compare::run(args),
        "failover" => failover::run(args),
        "forward-cost" => measure::forward_cost::run(args),
        "hit-ratio" => hit_ratio::run(args),
        "instructions" => compare::instructions::run(args),
        "memory" => memory::run(args),
        "neighbours" => measure::neighbours::run(args),
        "no-loss-cost" => compare::no_loss::run(args),
        "overcommit" => overcommit::run(args),
        "regions" => measure::regions::run(args),
        "resync" => resync::run(args),
        "saving" => saving::run(args),
        "stall" => stall::run(args),
        "steady-rate" => compare::steady::run(args),
        "storage" => measure::storage::run(args),
        "user-limits" => measure::user_limits::run(args),
        "vectors" => measure::vectors::run(args),
        "semantic-cache" => measure::vectors::run_example(args),
        _ => bail!("unknown task {task}: `cargo xtask` lists the tasks"),
    }
}
