//! Developer tasks of the workspace: `cargo xtask <task>`. What CI runs is what a developer runs.

mod check;
mod ci;
mod foreign;
mod lint_scripts;
mod measure;
mod package;
mod process;
mod targets;
mod tidy;
mod volume;

use anyhow::{Result, bail};

use check::{
    aof_matrix, bad_input, cities, clients, conformance, crash, crash_points, differential, endure,
    faults, field_ttl, flips, installed, propagation, rdb_matrix, replication, sentinel,
    slot_moves,
};
use measure::{compare, failover, hit_ratio, memory, overcommit, resync, saving, stall};

const USAGE: &str = "\
cargo xtask ci                                        the everyday gate
cargo xtask tidy                                      heads, lengths, unsafe, crate edges, circles
cargo xtask lint-scripts                              ruff, mypy and eslint
cargo xtask conformance [--subject PATH] [FAMILY ...] scripts played against Larder and redis-server
cargo xtask propagation [--subject PATH] [FAMILY ...] the same scripts: what is repeated to replicas, line by line
cargo xtask differential [--subject PATH] [--commands N | --seconds T] [--seed S] [--workers W] [--tiny]
      [--scripts | --fields] [--peer PATH]  random commands and scripts compared; with --fields on deadlines of fields, beside a newer server
cargo xtask bad-input [--subject PATH] [ATTACK ...]   hostile and broken clients against the real program
cargo xtask clients [--subject PATH] [CLIENT ...]     real clients from their registries drive Larder
cargo xtask cities [--subject PATH] [--peer PROGRAM] [--seconds T] [--readers N]  a cache beside a database
cargo xtask rdb-matrix [--peer PATH] [--sets N] [--seed S] [--files FOLDER]  RDB files and payloads between us and a real server
cargo xtask crash [--subject PATH] [--rounds N] [--modes always,everysec,rdb] [--seed S] [--power]  killed under load, again and again, or
      their power cut (--power: as root, on an ext4 in a file)
cargo xtask faults [--subject PATH] [--count N] [--seed S]  a real server whose disk fails under load (needs cc)
cargo xtask field-ttl [--subject PATH]                TTLs of hash fields between us, Redis 8 and Valkey 9, by files and replication
cargo xtask flips [--subject PATH] [--all-bits] [rdb | aof | killed | plain | manifest ...]  every byte of files of ours flipped in turn
cargo xtask crash-points [N] [SEED]                   the append-only file on a simulated disk that fails at every moment
cargo xtask replication [--subject PATH] [--peer PROGRAM] [--minutes N | --restarts N] [--seed S]  chains with real servers, links cut, primaries moved; servers that come back
cargo xtask sentinel [--subject PATH] [--rounds N]    real sentinels let a replica of ours lead, and back
cargo xtask slot-moves [--subject PATH]               whole slots between us and Valkey 9, both ways, under load
cargo xtask aof-matrix [--subject PATH] [--peer PATH] [--sets N] [--seed S]  append-only files between us and a real server
cargo xtask endure [--subject PATH] [connections | never-reads | pipeline | values]  what careless clients do
cargo xtask compare [--subject PATH] [--peer PATH] [--quick] [--workloads A,B] [--pipelines 1,16]
      [--connections N] [--workers N] [--peer-workers N] [--with OPTIONS] [--peer-with OPTIONS] [--replica] [--peer-replica]
      [--runs N] [--seconds T] [--keys N]  speed beside a peer
cargo xtask installed                                 installed as the README says: does it serve, and count its memory rightly?
cargo xtask package [--target TRIPLE | --program PATH]  a Debian package, an archive and the files of a container image, in target/package
cargo xtask targets [TARGET ...]                       does it compile for 64-bit Arm Linux and macOS?
cargo xtask failover [--subject PATH] [--peer PROGRAM] [--trials N] [--events kill,stop,planned,pause]
      how long a cluster of six takes no writes
cargo xtask memory [--subject PATH] [--peer PATH ...] [--percent N]  bytes a key beside peers
cargo xtask stall [--subject PATH] [--shows insert,big,steady] [--percent N]  what clients feel meanwhile
cargo xtask resync [--subject PATH] [--peer PATH] [--keys N]  what copying to a replica costs
cargo xtask saving [--subject PATH] [--peer PATH] [--keys N] [--members N] [--rate N]  what BGSAVE and a start cost
cargo xtask overcommit [--subject PATH] [--policies A,B] [--seconds T]  each policy with twice what fits
cargo xtask hit-ratio [--subject PATH] [--traces FOLDER] [--requests N]  policies on real traces";

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.first().map(String::as_str) {
        Some("ci") => ci::run(),
        Some("conformance") => {
            let tally = conformance::run(args.get(1..).unwrap_or(&[]))?;
            println!("{} passed, {} failed", tally.passed, tally.failed);
            if tally.failed > 0 {
                bail!("Larder and redis-server differ");
            }
            Ok(())
        }
        Some("propagation") => propagation::run(args.get(1..).unwrap_or(&[])),
        Some("bad-input") => bad_input::run(args.get(1..).unwrap_or(&[])),
        Some("tidy") => tidy::run(),
        Some("lint-scripts") => lint_scripts::run(),
        Some("clients") => clients::run(args.get(1..).unwrap_or(&[])),
        Some("cities") => cities::run(args.get(1..).unwrap_or(&[])),
        Some("hit-ratio") => hit_ratio::run(args.get(1..).unwrap_or(&[])),
        Some("installed") => installed::run(),
        Some("package") => package::run(args.get(1..).unwrap_or(&[])),
        Some("targets") => targets::run(args.get(1..).unwrap_or(&[])),
        Some("memory") => memory::run(args.get(1..).unwrap_or(&[])),
        Some("overcommit") => overcommit::run(args.get(1..).unwrap_or(&[])),
        Some("resync") => resync::run(args.get(1..).unwrap_or(&[])),
        Some("failover") => failover::run(args.get(1..).unwrap_or(&[])),
        Some("saving") => saving::run(args.get(1..).unwrap_or(&[])),
        Some("stall") => stall::run(args.get(1..).unwrap_or(&[])),
        Some("compare") => compare::run(args.get(1..).unwrap_or(&[])),
        Some("rdb-matrix") => rdb_matrix::run(args.get(1..).unwrap_or(&[])),
        Some("aof-matrix") => aof_matrix::run(args.get(1..).unwrap_or(&[])),
        Some("crash") => crash::run(args.get(1..).unwrap_or(&[])),
        Some("faults") => faults::run(args.get(1..).unwrap_or(&[])),
        Some("field-ttl") => field_ttl::run(args.get(1..).unwrap_or(&[])),
        Some("flips") => flips::run(args.get(1..).unwrap_or(&[])),
        Some("crash-points") => crash_points::run(args.get(1..).unwrap_or(&[])),
        Some("replication") => replication::run(args.get(1..).unwrap_or(&[])),
        Some("slot-moves") => slot_moves::run(args.get(1..).unwrap_or(&[])),
        Some("sentinel") => sentinel::run(args.get(1..).unwrap_or(&[])),
        Some("endure") => endure::run(args.get(1..).unwrap_or(&[])),
        Some("differential") => {
            let outcome = differential::run(args.get(1..).unwrap_or(&[]))?;
            if outcome.failures > 0 {
                bail!("Larder and redis-server differ");
            }
            Ok(())
        }
        _ => bail!("unknown task\n{USAGE}"),
    }
}
