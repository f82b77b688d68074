//! The steps of `cargo xtask check`, `ci` and `long`. Cheap steps come first. A compiler beside a test would take away its
//! cores, so all programs are built before the first server starts, and the type checks have the lowest priority.

use std::process::Command;

use anyhow::{Context, Result};
use larder_testing::Peer;

use super::Action::{Built, Call, Cargo, Check, Measure};
use super::{Action, BUILD, Step, Tier, Turn};
use crate::foreign::{self, root};
use crate::setup::Need::{self, CargoDeny, Node, PythonPackages};
use crate::{fuzz, lint_scripts, targets, tidy};

const REDIS_70: Need = Need::Peer(Peer::Redis70);
const REDIS_74: Need = Need::Peer(Peer::Redis74);
const REDIS_88: Need = Need::Peer(Peer::Redis88);
const VALKEY_91: Need = Need::Peer(Peer::Valkey91);

const FORMAT: Step = step(
    "format",
    &[],
    &[Cargo("fmt --all --check"), Cargo("fmt --manifest-path fuzz/Cargo.toml --check")],
);
const TIDY: Step = step("tidy", &[], &[Call(tidy::run)]);
/// It also covers what the gate does not build: the measurements, and the optional features of the client.
const CLIPPY: Step = background(step("clippy", &[], &[Built(clippy)]));
// No cargo command of the gate names a package. With fewer packages, cargo would choose other features of the
// dependencies and compile them again.
const UNIT_TESTS: Step = step("unit-tests", &[], &[Cargo("test --lib --bins --no-fail-fast")]);
/// The empty variables hide the peers, which a fresh clone does not have.
const TESTS: Step = step(
    "tests",
    &[],
    &[Cargo(
        "LARDER_REDIS_70= LARDER_REDIS_74= LARDER_REDIS_88= LARDER_VALKEY_91= test --no-fail-fast",
    )],
);
/// The tests that `cargo test` ignores because they need a peer or a tool. Those of the libraries are named, because
/// their other ignored tests take minutes or run only as a child of another test.
const PEER_TESTS: Step = step(
    "peer-tests",
    &[REDIS_70, REDIS_74, REDIS_88, VALKEY_91, Need::Libfaketime, Need::Strace],
    &[
        Cargo(
            "test --test program --test config_vs_redis --no-fail-fast -- --ignored --skip as_root",
        ),
        Cargo("test --lib -- --ignored ipv6_peers openssl_tests:: records_are_what_redis_replies"),
    ],
);
// With the examples, cargo chooses the features that the tests have.
const BUILD_PROGRAMS: Action =
    Cargo("build --workspace --exclude larder-measure --bins --examples");
const BUILD_TESTS: Action = Cargo("test --no-run");

/// Before each commit.
pub const CHECK: Tier = Tier {
    steps: &[FORMAT, TIDY, CLIPPY, UNIT_TESTS],
    subject: None,
    lanes: 1,
    keeps_going: false,
};

/// The gate. No step depends on the machine's speed, and each random test plays a fixed number of cases. After the
/// build, the longest steps begin first.
pub const CI: Tier = Tier {
    subject: Some("debug/larder"),
    lanes: 3,
    keeps_going: false,
    steps: &[
        FORMAT,
        TIDY,
        step("dependencies", &[CargoDeny], &[Cargo("deny check licenses bans sources")]),
        step("script-lints", &[PythonPackages, Node], &[Call(lint_scripts::run)]),
        CLIPPY,
        background(step("fuzz-targets", &[], &[Built(check_fuzz_targets)])),
        step(BUILD, &[], &[BUILD_PROGRAMS, BUILD_TESTS, Call(build_redis_rs)]),
        TESTS,
        step(
            "together",
            &[Need::Libfaketime],
            &[
                Check("together sweep"),
                Check("together memory"),
                Check("together swarm --seed 1 --rounds 6"),
            ],
        ),
        PEER_TESTS,
        step(
            "root-tests",
            &[Need::MountNamespace],
            &[Cargo("test --test program -- --ignored as_root")],
        ),
        step(
            "without-io-uring",
            &[],
            &[Cargo(
                "LARDER_REFUSE_IO_URING=1 test --test program -- io_uring:: order:: outputs:: pipelines::",
            )],
        ),
        step("bad-input", &[REDIS_74], &[Check("bad-input")]),
        step("clients", &[REDIS_70, PythonPackages, Node], &[Check("clients")]),
        step(
            "differential",
            &[REDIS_74, REDIS_88],
            &[
                Check("differential --seed 1 --commands 1000000"),
                Check("differential --seed 1 --commands 100000 --fields"),
                Check("differential --seed 1 --commands 50000 --redis-8"),
                Check("differential --seed 1 --commands 8000 --storage"),
                Check("differential --seed 1 --commands 20000 --all-long"),
            ],
        ),
        step(
            "client-crate",
            &[REDIS_70],
            &[Cargo(
                "SERVER=redis-7.0 test --test servers -- --skip regions:: --skip mock:: --skip api:: --skip indexed_tags",
            )],
        ),
        step(
            "applications",
            &[PythonPackages, Node, Need::Haproxy],
            &[Check("applications --without-valkey --only django,bullmq rolling-restart")],
        ),
        step("operate", &[], &[Check("operate --kills --keys 2000")]),
        step(
            "crashes",
            &[],
            &[Check("crash-points 20000 1"), Check("crash --rounds 5"), Check("faults --count 25")],
        ),
        step(
            "manual",
            &[REDIS_70, PythonPackages, Need::Haproxy, Need::OwnNetwork],
            &[Check("manual")],
        ),
        step("caching", &[VALKEY_91, PythonPackages, Node], &[Check("caching --expiries 10")]),
        step("conformance", &[REDIS_74, REDIS_88, VALKEY_91], &[Check("conformance")]),
        step(
            "forwarding",
            &[REDIS_74],
            &[
                Check("forwarding"),
                Check("forwarding --one-shard"),
                Check("differential --across-nodes --commands 30000"),
            ],
        ),
        step("propagation", &[REDIS_74], &[Check("propagation")]),
        step("memcached", &[Need::Memcached], &[Check("memcached-differential --replies 200000")]),
        step("search", &[], &[Check("search")]),
        step("field-ttl", &[REDIS_88, VALKEY_91], &[Check("field-ttl")]),
        step("slot-moves", &[VALKEY_91], &[Check("slot-moves")]),
        step(
            "import-services",
            &[VALKEY_91],
            &[Check("import-services elasticache serverless dragonfly")],
        ),
        step("rdb-matrix", &[REDIS_70], &[Check("rdb-matrix --sets 20")]),
        step("aof-matrix", &[REDIS_70], &[Check("aof-matrix --sets 4")]),
        step(
            "replication",
            &[REDIS_70],
            &[Check("replication --chains 3 --rounds 3"), Check("replication --restarts 6")],
        ),
        step("sentinel", &[REDIS_70, PythonPackages], &[Check("sentinel --rounds 1")]),
        step("restarts", &[], &[Check("restarts --rounds 3")]),
        step("cities", &[PythonPackages], &[Check("cities --seconds 3")]),
    ],
};

/// The heavy suites against the release build, and the bounds on time that the gate leaves out. The longest steps begin first.
pub const LONG: Tier = Tier {
    subject: Some("release/larder"),
    lanes: 3,
    keeps_going: true,
    steps: &[
        step(
            BUILD,
            &[],
            &[
                BUILD_PROGRAMS,
                BUILD_TESTS,
                Cargo("build --release --bin larder"),
                Call(build_redis_rs),
            ],
        ),
        step(
            "together",
            &[Need::Libfaketime],
            &[Check("together sweep"), Check("together swarm --seed 2 --minutes 20 --keep-going")],
        ),
        // It compiles twice from nothing, so it must not be the last to begin.
        step("installed", &[], &[Check("installed")]),
        step("fuzz", &[], &[Call(|| fuzz::run(&[]))]),
        step(
            "measure-tests",
            &[],
            &[
                Cargo("test --workspace --bin larder-measure"),
                Cargo("test --package larder-checks"),
            ],
        ),
        step("without-io-uring", &[], &[Cargo("LARDER_REFUSE_IO_URING=1 test --test program")]),
        step("upgrade", &[], &[Check("upgrade")]),
        step(
            "operate",
            &[VALKEY_91],
            &[
                Check("operate"),
                Check("operate --kills --seed 2 --rounds 2|8"),
                Check("operate --kills --mixed"),
            ],
        ),
        step("conformance", &[REDIS_74, REDIS_88, VALKEY_91], &[Check("conformance")]),
        step(
            "differential",
            &[REDIS_74, REDIS_88],
            &[
                Check("differential --seed 2 --commands 1000000|2000000"),
                Check("differential --seed 3 --commands 500000 --workers 2 --tiny"),
                Check("differential --seed 4 --commands 200000|500000 --scripts"),
                Check("differential --seed 5 --commands 200000|500000 --fields"),
                Check("differential --seed 6 --commands 200000|500000 --redis-8 --tiny"),
                Check("differential --seed 7 --commands 300000|1000000 --storage --workers 2"),
                Check("differential --seed 8 --commands 50000|200000 --storage --redis-8"),
                Check("differential --seed 9 --commands 300000|1000000 --all-long --workers 2"),
            ],
        ),
        step("rdb-matrix", &[REDIS_70], &[Check("rdb-matrix --sets 50|200")]),
        step("aof-matrix", &[REDIS_70], &[Check("aof-matrix --sets 8|20")]),
        step(
            "replication",
            &[REDIS_70],
            &[Check("replication --chains 6|20"), Check("replication --restarts 15|50")],
        ),
        step("sentinel", &[REDIS_70, PythonPackages], &[Check("sentinel --rounds 2|4")]),
        step(
            "crashes",
            &[],
            &[Check("crash-points 50000|200000 2"), Check("crash --rounds 10|20")],
        ),
        step("restarts", &[], &[Check("restarts --rounds 10|40")]),
        step(
            "primary-crash",
            &[],
            &[Cargo("LARDER_CRASH_ROUNDS=100 test --test program -- primary_crash")],
        ),
        step("memcached", &[Need::Memcached], &[Check("memcached-differential --seed 2")]),
        step("search", &[], &[Check("search --queries 50000|200000")]),
        step("memcached-clients", &[Need::MemcachedClients, Node], &[Check("memcached-clients")]),
        step("import-services", &[VALKEY_91], &[Check("import-services --rounds 8")]),
        step("migrating", &[REDIS_88, VALKEY_91], &[Check("migrating")]),
        step("import", &[REDIS_88, VALKEY_91, Need::Memcached], &[Check("import")]),
        step("manifests", &[Need::Namespaces], &[Check("manifests")]),
        step("helm", &[Need::Namespaces, Need::Kubernetes], &[Check("helm")]),
        step("object-store", &[Need::SeaweedFs], &[Check("object-store --megabytes 40|200")]),
        step("counting", &[], &[Check("counting --kills 10|20")]),
        step(
            "endpoint",
            &[PythonPackages, Node, Need::Haproxy, Need::Ruby],
            &[Check("endpoint --crashes 6|20")],
        ),
        step(
            "histories",
            &[],
            &[Cargo("LARDER_HISTORY_ROUNDS=50|500 test --test program -- histories::")],
        ),
        step("flips", &[], &[Check("flips --kilobytes 16|64")]),
        step("prometheus", &[Node, Need::Prometheus], &[Check("monitoring prometheus")]),
        step("status-page", &[Node, Need::Chromium], &[Check("monitoring page")]),
        step("clients", &[REDIS_70, PythonPackages, Node], &[Check("clients")]),
        step(
            "caching",
            &[VALKEY_91, PythonPackages, Node],
            &[
                Check("caching --long"),
                Cargo("LARDER_RACES=50000|200000 test --test program -- cache_races"),
            ],
        ),
        step(
            "forwarded-clients",
            &[REDIS_70, PythonPackages, Node],
            &[Check("clients forwarding")],
        ),
        // Only shards with thousands of vectors use their graphs.
        step(
            "search-together",
            &[],
            &[Check(
                "together swarm --seed 3 --rounds 2 --vectors 18000 --without all-values-on-disk \
                 --with searches,three-shards,allkeys-lru,kill-primary,cluster-failover,cluster-add,cluster-rebalance",
            )],
        ),
        step("search-frameworks", &[REDIS_70, PythonPackages], &[Check("clients search")]),
        step("bus-interop", &[REDIS_70], &[Cargo("test --test interop -- --ignored")]),
        step(
            "simulator",
            &[],
            &[Cargo(
                "LARDER_SIM_SEEDS=500|5000 test --release --package larder-cluster --lib -- random_faults \
                 a_restarted_primary_loses a_replaced_primary no_write_is_lost_when_the_last_step",
            )],
        ),
        step(
            "simulator-upkeep",
            &[],
            &[Cargo(
                "LARDER_SIM_SEEDS=50|300 test --release --package larder-cluster --lib sim::upkeep",
            )],
        ),
        step(
            "regions",
            &[],
            &[
                Cargo(
                    "LARDER_SIM_SEEDS=2000|10000 test --release --package larder-regions --lib -- random_faults",
                ),
                Cargo("LARDER_REGION_SECONDS=60 test --test program -- regions::faults"),
            ],
        ),
        step(
            "simulator-settings",
            &[],
            &[Cargo(
                "LARDER_SIM_SEEDS=3000|30000 test --release --package larder-settings --lib -- random_faults",
            )],
        ),
        step(
            "simulator-waits",
            &[],
            &[Cargo("LARDER_SIM_SEEDS=400|4000 test --lib -- worker::simulation")],
        ),
        step(
            "client-features",
            &[],
            &[
                Cargo("SERVER=SUBJECT test --package larder-client --all-features"),
                Cargo(
                    "SERVER=SUBJECT test --package larder-client --all-features --test servers -- --ignored tls::",
                ),
            ],
        ),
        // The table keeps addresses as integers, about which Miri would warn.
        step(
            "miri",
            &[Need::Miri],
            &[Cargo(
                "MIRIFLAGS=-Zmiri-permissive-provenance +nightly miri test --package larder-store --lib \
                 -- record::tests:: one_word::tests:: indexed::tests:: a_stale_place",
            )],
        ),
        timed(TESTS),
        timed(PEER_TESTS),
        timed(step("bad-input", &[REDIS_74], &[Check("bad-input")])),
        timed(step("disk-faults", &[], &[Check("faults --count 25|50")])),
        timed(step("partitions", &[Need::Namespaces], &[Check("partitions --faults 20|100")])),
        timed(step(
            "storage",
            &[],
            &[Call(foreign::build_measurements), Measure("storage memory copies")],
        )),
        timed(step(
            "applications",
            &[VALKEY_91, PythonPackages, Node, Need::Haproxy, Need::Applications],
            &[
                Check("applications --rounds 1|3"),
                // Alone, Celery always makes the write that first meets the fault.
                Check("applications --without-valkey --only celery --rounds 2 hung-disk full-disk"),
                Check("outages"),
            ],
        )),
        timed(step("disasters", &[VALKEY_91], &[Check("disasters")])),
        timed(step("memory-pressure", &[VALKEY_91], &[Check("memory")])),
        timed(step("key-prefixes", &[], &[Check("key-prefixes")])),
        timed(step("import-speed", &[REDIS_88], &[Check("import speed")])),
        timed(step("endure", &[], &[Check("endure")])),
        timed(step(
            "client-rabbitmq",
            &[Need::RabbitMq],
            &[Cargo(
                "SERVER=SUBJECT ENDURE=0.02|0.2 test --package larder-client --all-features --test servers \
                 -- --ignored endure::rabbit:: --test-threads 1",
            )],
        )),
        timed(step(
            "client-crate",
            &[REDIS_70],
            &[Cargo(
                "SERVER=SUBJECT ENDURE=0.1 test --test servers -- --include-ignored --skip worker --test-threads 1",
            )],
        )),
    ],
};

const fn step(name: &'static str, needs: &'static [Need], actions: &'static [Action]) -> Step {
    Step { name, needs, actions, turn: Turn::Listed }
}

const fn timed(step: Step) -> Step {
    Step { turn: Turn::Timed, ..step }
}

const fn background(step: Step) -> Step {
    Step { turn: Turn::Background, ..step }
}

fn clippy() -> Result<Command> {
    let mut cargo = type_check("clippy --workspace --all-targets --all-features")?;
    cargo.args(["--", "-D", "warnings"]);
    Ok(cargo)
}

fn build_redis_rs() -> Result<()> {
    foreign::redis_rs().map(drop)
}

fn check_fuzz_targets() -> Result<Command> {
    let mut cargo = type_check("check --quiet --manifest-path fuzz/Cargo.toml")?;
    cargo.env("CUSTOM_LIBFUZZER_PATH", "/unused/libfuzzer.a");
    Ok(cargo)
}

/// A cargo command that links nothing, and so builds none of the large C libraries. It has a folder of its own, because
/// leaving them out would invalidate the real build.
fn type_check(line: &str) -> Result<Command> {
    let host = Command::new("rustc").args(["--print", "host-tuple"]).current_dir(root()).output();
    let host = String::from_utf8(host.context("rustc does not start")?.stdout)?;
    let mut cargo = Command::new("nice");
    cargo.args(["-n", "19", "cargo"]).args(line.split(' ')).args(["--target-dir", "target/check"]);
    targets::without_c_libraries(&mut cargo, host.trim())?;
    Ok(cargo)
}
