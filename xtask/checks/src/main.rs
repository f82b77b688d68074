//! The command line of the checks. `cargo xtask check NAME` builds and runs this program.

mod check;
mod stage;
mod volume;

use anyhow::Result;
use clap::Parser;
use xtask::foreign;

/// Checks of the real program.
#[derive(Parser)]
#[command(bin_name = "cargo xtask check")]
enum Task {
    /// Larder and Redis load each other's append-only files.
    AofMatrix(check::aof_matrix::Args),
    /// Real applications meet faults on the recommended set-up, and on Valkey with Sentinels.
    Applications(check::applications::Args),
    /// The seconds without writes after partial failures, beside Valkey with Sentinels.
    Outages(check::applications::outages::Args),
    /// The longest wait of a write with slow disks, lagging replicas and short pauses, beside Valkey.
    Sweeps(check::applications::outages::Args),
    /// Broken and hostile clients do no harm.
    BadInput(check::bad_input::Args),
    /// The Python and Node libraries, and 200 callers in three languages.
    Caching(check::caching::Args),
    /// The example of a cache beside a database.
    Cities(check::cities::Args),
    /// Real client libraries and frameworks drive Larder.
    Clients(check::clients::Args),
    /// The scripts of tests/conformance get the same replies as from Redis.
    Conformance(check::conformance::Args),
    /// A server is killed under load, again and again.
    Crash(check::crash::Args),
    /// The append-only file on a simulated disk that fails at every moment.
    CrashPoints(check::crash_points::Args),
    /// Job queues behind the proxy lose no more than on Valkey in network cuts and outages; needs root.
    Cuts(check::cuts::Args),
    /// Random commands get the same replies as from Redis.
    Differential(check::differential::Args),
    /// Larder with stored users recovers from disasters as Valkey does.
    Disasters(check::disasters::Args),
    /// Plain clients work through HAProxy and the Sentinel port during restarts, resizing and crashes.
    Endpoint(check::endpoint::Args),
    /// Thousands of connections, endless pipelines and huge values.
    Endure(check::endure::Args),
    /// The disk of a real server fails under load; needs cc.
    Faults(check::faults::Args),
    /// TTLs of hash fields pass between Larder, Redis 8 and Valkey 9.
    FieldTtl(check::field_ttl::Args),
    /// Every byte of a data file is flipped in turn.
    Flips(check::flips::Args),
    /// `larder follow` keeps its bound through faults, on each PostgreSQL of $LARDER_POSTGRES.
    Follow(check::follow::Args),
    /// The conformance scripts through the forwarding port of three shards.
    Forwarding(check::forwarding::Args),
    /// Programs that need one shard run in an unsharded database while the cluster grows, fails and shrinks.
    Growth(larder_checks::Subject),
    /// Both tags of the image in target/package, under podman; needs root.
    Image(check::packages::ImageArgs),
    /// `larder import` between real servers under load.
    Import(check::import::Args),
    /// `larder import` from imitated services, with a switch of clients.
    ImportServices(check::import_services::Args),
    /// An application moves in and back out by the commands of the migration guide.
    Migrating(check::migrating::Args),
    /// The README's install command gives a program that counts its memory correctly.
    Installed,
    /// Random JSON commands get the same replies as from $LARDER_REFERENCE.
    JsonDifferential(check::json_differential::Args),
    /// The time and the error of `larder keys` on five million keys.
    KeyPrefixes(check::key_prefixes::Args),
    /// PHP, Laravel and Ruby through failovers, and the commands of the clients of .NET, Java and Go.
    Languages(check::languages::Args),
    /// The compose file in network namespaces; needs root.
    Manifests(check::manifests::Args),
    /// The blocks of the README and docs/ work as printed.
    Manual(check::manual::Args),
    /// The Helm chart on a real control plane, with pods in network namespaces; needs root.
    Helm(larder_checks::Subject),
    /// The Helm chart on two real kubelets, one of which is lost; needs root.
    Kubelets(larder_checks::Subject),
    /// The clients of memcached, or its own tests, drive Larder.
    MemcachedClients(check::memcached::clients::Args),
    /// Heavy workloads neither empty a full cache nor pass a memory limit; beside Valkey.
    Memory(check::memory::Args),
    /// Random requests get the same replies as from memcached.
    MemcachedDifferential(check::memcached::differential::Args),
    /// JSON and Bloom filters beside $LARDER_REFERENCE.
    #[command(subcommand)]
    Modules(check::modules::Case),
    /// Prometheus scrapes a cluster, and Chromium shows its status page.
    Monitoring(check::monitoring::Args),
    /// Backups in SeaweedFS, with killed uploads and broken connections.
    ObjectStore(check::object_store::Args),
    /// A cluster is created, resized, restarted, backed up and restored under load.
    Operate(check::operate::Args),
    /// No-loss mode in three network namespaces that fail; needs root.
    Partitions(check::partitions::Args),
    /// The conformance scripts send a replica the same commands as Redis does.
    Propagation(check::propagation::Args),
    /// The files of a release in target/publish, outside the checkout; needs root.
    Published,
    /// Larder and Redis read each other's RDB files and payloads.
    RdbMatrix(check::rdb_matrix::Args),
    /// Larder and Redis replicate each other through link cuts, promotions and restarts.
    Replication(check::replication::Args),
    /// Larder and Valkey go through the same saves, syncs and restarts, and a start after a kill finds as much.
    Lives(check::lives::Args),
    /// A cluster primary is killed, and restarts with full, older or no data.
    Restarts(check::restarts::Args),
    /// Random queries get the replies of $LARDER_REFERENCE or its recorded ones, also from three shards.
    Search(check::search::Args),
    /// The example with RedisVL and a real model in front of a slow function.
    SemanticCache(check::semantic_cache::Args),
    /// Real Sentinels fail a Larder primary over.
    Sentinel(check::sentinel::Args),
    /// The stage forms a cluster for a test in another language, and takes its orders on standard input.
    Serve(check::serve::Args),
    /// A full cache of any size goes through a crash, restarts, syncs, a resize, a backup and a restore.
    Size(check::size::Args),
    /// Whole slots move between Larder and Valkey 9 under load.
    SlotMoves(check::slot_moves::Args),
    /// The Debian packages in target/package, on machines with systemd; needs root.
    Systemd(check::packages::SystemdArgs),
    /// All features in combination.
    Together(check::together::Args),
    /// An earlier release is upgraded node by node under load.
    Upgrade(check::upgrade::Args),
}

fn main() -> Result<()> {
    match Task::parse() {
        Task::AofMatrix(args) => check::aof_matrix::run(&args),
        Task::Applications(args) => check::applications::run(&args),
        Task::Growth(subject) => check::applications::growth::run(&subject),
        Task::Outages(args) => check::applications::outages::run(&args),
        Task::Sweeps(args) => check::applications::sweeps::run(&args),
        Task::BadInput(args) => check::bad_input::run(&args),
        Task::Caching(args) => check::caching::run(&args),
        Task::Cities(args) => check::cities::run(&args),
        Task::Clients(args) => check::clients::run(&args),
        Task::Conformance(args) => check::conformance::run(&args),
        Task::Crash(args) => check::crash::run(&args),
        Task::CrashPoints(args) => check::crash_points::run(&args),
        Task::Cuts(args) => check::cuts::run(&args),
        Task::Differential(args) => check::differential::run(&args),
        Task::Disasters(args) => check::disasters::run(&args),
        Task::Endpoint(args) => check::endpoint::run(&args),
        Task::Endure(args) => check::endure::run(&args),
        Task::Faults(args) => check::faults::run(&args),
        Task::FieldTtl(args) => check::field_ttl::run(&args),
        Task::Flips(args) => check::flips::run(&args),
        Task::Follow(args) => check::follow::run(&args),
        Task::Forwarding(args) => check::forwarding::run(&args),
        Task::Image(args) => check::packages::run_image(&args),
        Task::Import(args) => check::import::run(&args),
        Task::ImportServices(args) => check::import_services::run(&args),
        Task::Migrating(args) => check::migrating::run(&args),
        Task::Installed => check::installed::run(),
        Task::JsonDifferential(args) => check::json_differential::run(&args),
        Task::Languages(args) => check::languages::run(&args),
        Task::KeyPrefixes(args) => check::key_prefixes::run(&args),
        Task::Helm(subject) => check::manifests::run_chart(&subject),
        Task::Kubelets(subject) => check::manifests::run_kubelets(&subject),
        Task::Manifests(args) => check::manifests::run(&args),
        Task::Manual(args) => check::manual::run(&args),
        Task::MemcachedClients(args) => check::memcached::clients::run(&args),
        Task::Memory(args) => check::memory::run(&args),
        Task::MemcachedDifferential(args) => check::memcached::differential::run(&args),
        Task::Modules(args) => check::modules::run(&args),
        Task::Monitoring(args) => check::monitoring::run(&args),
        Task::ObjectStore(args) => check::object_store::run(&args),
        Task::Operate(args) => check::operate::run(&args),
        Task::Partitions(args) => check::partitions::run(&args),
        Task::Propagation(args) => check::propagation::run(&args),
        Task::Published => check::packages::run_published(),
        Task::RdbMatrix(args) => check::rdb_matrix::run(&args),
        Task::Replication(args) => check::replication::run(&args),
        Task::Lives(args) => check::lives::run(&args),
        Task::Restarts(args) => check::restarts::run(&args),
        Task::Search(args) => check::search::run(&args),
        Task::SemanticCache(args) => check::semantic_cache::run(&args),
        Task::Sentinel(args) => check::sentinel::run(&args),
        Task::Serve(args) => check::serve::run(&args),
        Task::Size(args) => check::size::run(&args),
        Task::SlotMoves(args) => check::slot_moves::run(&args),
        Task::Systemd(args) => check::packages::run_systemd(&args),
        Task::Together(args) => check::together::run(&args),
        Task::Upgrade(args) => check::upgrade::run(&args),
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
