//! Measurements: speed, memory, pauses and hit ratios, beside other servers in the same run.

mod bloom;
mod commands;
mod compare;
mod crowds;
mod failover;
mod follow;
mod forward_cost;
mod hit_ratio;
mod json;
mod libraries;
mod memcached;
mod memory;
mod neighbours;
mod overcommit;
mod paced;
mod regions;
mod resync;
mod saving;
mod search;
mod stages;
mod stall;
mod storage;
mod tls;
mod unusual;
mod user_limits;
mod vectors;

use anyhow::Result;
use clap::Parser;
use xtask::foreign;

/// Measurements of the release build. They need a quiet machine.
#[derive(Parser)]
#[command(bin_name = "cargo xtask measure")]
enum Task {
    /// CPU time of BF.ADD and BF.EXISTS beside $LARDER_REFERENCE.
    BloomCost(bloom::Args),
    /// CPU time of every command beside Valkey and Redis, and how long it delays another client.
    Commands(commands::Args),
    /// Throughput, latency and CPU time beside a peer.
    Compare(compare::Args),
    /// What a second worker adds under each kind of load, and the rate by the number of workers.
    Cores(compare::cores::Args),
    /// What a crowd costs its members and a bystander, and one ten times as large.
    Crowds(crowds::Args),
    /// How long a cluster of six nodes takes no writes.
    Failover(failover::Args),
    /// The delay, the rate and the memory of `larder follow`, and the cost of a followed hit.
    Follow(follow::Args),
    /// A forwarded GET beside nutcracker, and a local key beside the usual port.
    ForwardCost(forward_cost::Args),
    /// The eviction policies on real traces.
    HitRatio(hit_ratio::Args),
    /// Instructions per command at pipeline 16; needs Valgrind.
    Instructions(compare::instructions::Args),
    /// CPU time of JSON commands, or the memory of documents.
    JsonCosts(json::Args),
    /// CPU time of the Python and Node libraries beside their plain clients.
    Libraries(libraries::Args),
    /// CPU time per request and memory per item beside memcached.
    MemcachedCosts(memcached::Args),
    /// Resident bytes per key beside the peers.
    Memory(memory::Args),
    /// The latency of a forwarded GET beside three careless clients.
    Neighbours(neighbours::Args),
    /// No-loss mode beside the default mode, and beside WAIT on Valkey.
    NoLossCost(compare::no_loss::Args),
    /// `larder proxy` beside HAProxy and twemproxy.
    Proxy(compare::proxy::Args),
    /// Each eviction policy with twice the data that fits.
    Overcommit(overcommit::Args),
    /// CPU time and latency of the recommended set-up under steady loads, beside Valkey.
    Paced(paced::Args),
    /// Lag, CPU time, catch-up and memory of shared keys.
    Regions(regions::Args),
    /// The time and the bytes of a replica's sync.
    Resync(resync::Args),
    /// The cost of BGSAVE and of a start.
    Saving(saving::Args),
    /// CPU time of 15 kinds of query beside $LARDER_REFERENCE.
    SearchCosts(search::Args),
    /// What stays serial with many workers: replication, the AOF, saves and loads.
    Stages(stages::Args),
    /// Latency while the server grows, deletes and expires much.
    Stall(stall::Args),
    /// The highest scheduled rate with p99 under 1 ms, beside a peer.
    SteadyRate(compare::Args),
    /// Ten times maxmemory on disk, beside extstore and a probe of the disk.
    Storage(storage::Args),
    /// CPU time of everyday work beside Valkey and Redis.
    Table(compare::table::Args),
    /// INFO, many listeners, large values and small caches, beside Valkey and Redis.
    Unusual(unusual::Args),
    /// The p99 of one user beside another that sends ten times its max-rate.
    UserLimits(user_limits::Args),
    /// Vector search on real embeddings.
    Vectors(vectors::Args),
}

fn main() -> Result<()> {
    match Task::parse() {
        Task::BloomCost(args) => bloom::run(&args),
        Task::Commands(args) => commands::run(&args),
        Task::Compare(args) => compare::run(&args),
        Task::Cores(args) => compare::cores::run(&args),
        Task::Crowds(args) => crowds::run(&args),
        Task::Failover(args) => failover::run(&args),
        Task::Follow(args) => follow::run(&args),
        Task::ForwardCost(args) => forward_cost::run(&args),
        Task::HitRatio(args) => hit_ratio::run(&args),
        Task::Instructions(args) => compare::instructions::run(&args),
        Task::JsonCosts(args) => json::run(&args),
        Task::Libraries(args) => libraries::run(&args),
        Task::MemcachedCosts(args) => memcached::run(&args),
        Task::Memory(args) => memory::run(&args),
        Task::Neighbours(args) => neighbours::run(&args),
        Task::Proxy(args) => compare::proxy::run(&args),
        Task::NoLossCost(args) => compare::no_loss::run(&args),
        Task::Overcommit(args) => overcommit::run(&args),
        Task::Paced(args) => paced::run(&args),
        Task::Regions(args) => regions::run(&args),
        Task::Resync(args) => resync::run(&args),
        Task::Saving(args) => saving::run(&args),
        Task::SearchCosts(args) => search::run(&args),
        Task::Stages(args) => stages::run(&args),
        Task::Stall(args) => stall::run(&args),
        Task::SteadyRate(args) => compare::steady::run(&args),
        Task::Storage(args) => storage::run(&args),
        Task::Table(args) => compare::table::run(&args),
        Task::Unusual(args) => unusual::run(&args),
        Task::UserLimits(args) => user_limits::run(&args),
        Task::Vectors(args) => vectors::run(&args),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn the_options_of_all_tasks_are_consistent() {
        super::Task::command().debug_assert();
    }
}
