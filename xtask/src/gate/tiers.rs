//! The steps of `cargo xtask check` and `ci`. Within each turn, the longest steps come first.

use std::process::Command;

use anyhow::Result;
use larder_testing::Peer;

use super::Action::{Built, Call, Cargo, Check};
use super::Turn::{Busy, First, Linting, Patient};
use super::{Action, BUILD, Step, Tier, Turn, paths};
use crate::foreign;
use crate::setup::Need::{self, CargoDeny, Node, PythonPackages};
use crate::{lint_scripts, site, targets, tidy};

pub(super) const REDIS_70: Need = Need::Peer(Peer::Redis70);
pub(super) const REDIS_74: Need = Need::Peer(Peer::Redis74);
pub(super) const REDIS_88: Need = Need::Peer(Peer::Redis88);
pub(super) const VALKEY_91: Need = Need::Peer(Peer::Valkey91);

const FORMAT: Step = step(
    "format",
    "rustfmt has nothing to change",
    &[],
    &[Cargo("fmt --all --check"), Cargo("fmt --manifest-path fuzz/Cargo.toml --check")],
)
.at(First);
const TIDY: Step = step(
    "tidy",
    "heads and lengths of files, unsafe code, layers and import cycles",
    &[],
    &[Call(tidy::run)],
)
.at(First);
/// It also covers what the gate does not build: the measurements, and the optional features of the client.
const CLIPPY: Step =
    step("clippy", "all targets and features are free of warnings", &[], &[Built(clippy)])
        .covering(&[paths::WORKSPACE, &["clippy.toml"]])
        .at(Linting);
// No cargo command of the gate names a package. With fewer packages, cargo would choose other features of the
// dependencies and compile them again.
const UNIT_TESTS: Step = step(
    "unit-tests",
    "the unit tests and the simulators",
    &[],
    &[Cargo("test --lib --bins --no-fail-fast")],
)
.at(First);
/// The empty variables hide the peers, which a fresh clone does not have.
const TESTS: Step = step(
    "tests",
    "`cargo test`, with the peers hidden",
    &[],
    &[Cargo(
        "LARDER_REDIS_70= LARDER_REDIS_74= LARDER_REDIS_88= LARDER_VALKEY_91= \
                 test --no-fail-fast",
    )],
)
.covering(&[paths::WORKSPACE, &["README.md"]])
.at(Busy);
/// The tests that `cargo test` ignores because they need several servers, a peer or a tool. Those of the libraries are named,
/// because their other ignored tests take minutes or run only as a child of another test.
pub(super) const MORE_TESTS: Step = step(
    "more-tests",
    "the tests that need several servers, a peer or a tool",
    &[REDIS_70, REDIS_74, REDIS_88, VALKEY_91, Need::Libfaketime, Need::Strace],
    &[
        Cargo(
            "test --test program --test config_vs_redis --no-fail-fast -- --ignored \
                 --skip as_root --skip ::timed_",
        ),
        Cargo("test --test servers -- --ignored --skip endure:: --skip the_client_follows"),
        Cargo(
            "test --lib --no-fail-fast -- --ignored ipv6_peers openssl_tests:: \
                 records_are_what_redis_replies",
        ),
    ],
)
.covering(&[paths::WORKSPACE, &["README.md"]])
.at(Busy);
// With the examples, cargo chooses the features that the tests have.
pub(super) const BUILD_PROGRAMS: Action =
    Cargo("build --workspace --exclude larder-measure --bins --examples");
pub(super) const BUILD_TESTS: Action = Cargo("test --no-run");

/// Before each commit.
pub const CHECK: Tier = Tier {
    steps: &[FORMAT, TIDY, CLIPPY, UNIT_TESTS],
    subject: None,
    logs: "steps",
    table: file!(),
    resumes: false,
};

/// The gate. No step asserts a speed, and each random test plays a fixed number of cases.
pub const CI: Tier = Tier {
    subject: Some("debug/larder"),
    logs: "steps",
    table: file!(),
    resumes: false,
    steps: &[
        FORMAT,
        TIDY,
        step(
            "dependencies",
            "licences, sources and duplicate versions",
            &[CargoDeny],
            &[Cargo("deny check licenses bans sources")],
        )
        .covering(&[&["*Cargo.toml", "Cargo.lock", "deny.toml"]])
        .at(First),
        step(
            "script-lints",
            "ruff, mypy, eslint and tsc",
            &[PythonPackages, Node],
            &[Call(lint_scripts::run)],
        )
        .covering(&[
            paths::LIBRARIES,
            &[
                "*.py",
                "*.js",
                "*.mjs",
                "*.cjs",
                "*.ts",
                "*ruff.toml",
                "*tsconfig.json",
                "tests/lints/",
                "xtask/src/lint_scripts.rs",
            ],
        ])
        .at(First),
        step(
            "site",
            "the manual builds as a site, with all pages and no broken link",
            &[Need::MdBook],
            &[Call(site::run)],
        )
        .at(First),
        CLIPPY,
        step("fuzz-targets", "the fuzz targets compile", &[], &[Built(check_fuzz_targets)])
            .covering(&[&["fuzz/"]])
            .at(Linting),
        step("rustdoc", "`cargo doc` has no warnings", &[], &[Built(rustdoc)])
            .covering(&[&["crates/", "xtask/"]])
            .at(Linting),
        step(
            BUILD,
            "the programs and the tests compile",
            &[],
            &[BUILD_PROGRAMS, BUILD_TESTS, Call(build_redis_rs)],
        )
        .at(First),
        TESTS,
        step(
            "verdicts",
            "the unit tests of the checks",
            &[],
            &[Cargo("test --workspace --bin larder-checks")],
        )
        .covering(&[&["xtask/checks/"]])
        .at(Patient),
        step(
            "together",
            "features keep their promises in combination",
            &[Need::Libfaketime],
            &[
                Check("together sweep"),
                Check("together memory"),
                Check("together swarm --seed 1 --rounds 6 --keep-going"),
            ],
        )
        .covering(&[paths::TOGETHER, paths::SWEEP]),
        MORE_TESTS,
        step(
            "simulator",
            "the cluster simulator's seeds and large clusters that `cargo test` leaves out",
            &[],
            &[
                Cargo(
                    "LARDER_SIM_FIRST=20 LARDER_SIM_SEEDS=40 test --lib -- \
                 clusters_survive_random_faults failover_keeps_its_promises no_loss_survives_storms",
                ),
                Cargo("LARDER_SIM_FIRST=8 LARDER_SIM_SEEDS=10 test --lib -- loading_voters_break unequal_timeouts_give"),
                Cargo("test --lib -- --ignored sim::large::a_large_cluster catch_every_broken_variant"),
            ],
        )
        .covering(&[paths::CLUSTER_CRATE])
        .at(Patient),
        step(
            "root-tests",
            "the tests that need a mount namespace",
            &[Need::MountNamespace],
            &[Cargo("test --test program -- --ignored as_root")],
        )
        .covering(&[paths::PROGRAM_CODE_TESTS])
        .at(Patient),
        step(
            "without-io-uring",
            "tests of the program where io_uring is forbidden",
            &[Need::Strace],
            &[Cargo(
                "LARDER_REFUSE_IO_URING=1 test --test program -- --include-ignored --skip \
                 ::timed_ io_uring:: order:: outputs:: pipelines::",
            )],
        )
        .covering(&[paths::PROGRAM_CODE_TESTS]),
        step(
            "bad-input",
            "broken and stalled clients do no harm",
            &[REDIS_74],
            &[Check("bad-input")],
        ),
        step(
            "clients",
            "real clients and job queues work unmodified",
            &[REDIS_70, PythonPackages, Node],
            &[Check("clients")],
        )
        .covering(&[paths::CLIENTS]),
        step(
            "differential",
            "random commands get the replies of Redis",
            &[REDIS_74, REDIS_88],
            &[
                Check("differential --seed 1"),
                Check("differential --seed 1 --commands 100000 --fields"),
                Check("differential --seed 1 --commands 50000 --redis-8"),
                Check("differential --seed 1 --commands 8000 --storage"),
                Check("differential --seed 1 --commands 20000 --all-long"),
            ],
        )
        .covering(&[paths::DIFFERENTIAL])
        .at(Patient),
        step(
            "client-crate",
            "the Rust library's tests with another server",
            &[REDIS_70],
            &[Cargo(
                "SERVER=redis-7.0 test --test servers -- --include-ignored --skip \
                 endure:: --skip the_client_follows --skip regions:: --skip larder_only:: --skip mock:: --skip api:: \
                 --skip indexed_tags",
            )],
        )
        .covering(&[paths::CLIENT_CRATE]),
        step(
            "applications",
            "real applications meet faults on the recommended set-up",
            &[PythonPackages, Node, Need::Haproxy],
            &[Check("applications --without-valkey --only django,bullmq rolling-restart")],
        )
        .covering(&[paths::APPLICATIONS]),
        step(
            "operate",
            "`larder cluster` under load, and killed halfway",
            &[],
            &[Check("operate --kills --keys 2000")],
        ),
        step(
            "crashes",
            "crashes and failing disks lose no promised write",
            &[],
            &[Check("crash-points 20000 1"), Check("crash --rounds 5"), Check("faults --count 25")],
        ),
        step(
            "manual",
            "the manual's blocks work as printed, and its links resolve",
            &[REDIS_70, PythonPackages, Node, Need::Haproxy, Need::OwnNetwork],
            &[Check("manual")],
        )
        .covering(&[&["tests/manual/", "*.md", "docs/", "packaging/", "clients/python/"]]),
        step(
            "caching",
            "the Python and Node libraries",
            &[VALKEY_91, PythonPackages, Node],
            &[Check("caching --expiries 10")],
        )
        .covering(&[paths::LIBRARIES, paths::LIBRARY_TESTS, paths::CLIENTS]),
        step(
            "conformance",
            "tests/conformance gets the replies of Redis",
            &[REDIS_74, REDIS_88, VALKEY_91],
            &[Check("conformance")],
        )
        .covering(&[paths::CONFORMANCE])
        .at(Patient),
        step(
            "forwarding",
            "the conformance scripts through the forwarding port",
            &[REDIS_74],
            &[
                Check("forwarding"),
                Check("forwarding --one-shard"),
                Check("forwarding --proxy"),
                Check("forwarding --unsharded"),
                Check("differential --across-nodes --commands 20000"),
                Check("differential --across-nodes --unsharded --commands 10000"),
            ],
        )
        .covering(&[
            paths::CONFORMANCE,
            paths::DIFFERENTIAL,
            &["tests/forwarding-exceptions.txt"],
        ]),
        step(
            "propagation",
            "replicas get the commands that Redis sends",
            &[REDIS_74],
            &[Check("propagation")],
        )
        .covering(&[paths::CONFORMANCE, &["tests/propagation-waivers.txt"]])
        .at(Patient),
        step(
            "memcached",
            "random requests get the replies of memcached",
            &[Need::Memcached],
            &[Check("memcached-differential --replies 200000")],
        )
        .at(Patient),
        step("search", "random queries get the reference's replies", &[], &[Check("search")])
            .covering(&[&["tests/search/"]]),
        step(
            "field-ttl",
            "field TTLs pass between Larder, Redis and Valkey",
            &[REDIS_88, VALKEY_91],
            &[Check("field-ttl")],
        )
        .at(Patient),
        step(
            "slot-moves",
            "slots move between Larder and Valkey",
            &[VALKEY_91],
            &[Check("slot-moves")],
        ),
        step(
            "import-services",
            "an application moves in from imitated services",
            &[VALKEY_91],
            &[Check("import-services elasticache serverless dragonfly")],
        ),
        step(
            "rdb-matrix",
            "Larder and Redis read each other's RDB files",
            &[REDIS_70],
            &[Check("rdb-matrix --sets 20")],
        )
        .at(Patient),
        step(
            "aof-matrix",
            "Larder and Redis read each other's AOFs",
            &[REDIS_70],
            &[Check("aof-matrix --sets 4")],
        )
        .at(Patient),
        step(
            "lives",
            "after any step, a start finds at least the data that Valkey's finds",
            &[VALKEY_91],
            &[Check("lives --lives 6")],
        )
        .at(Patient),
        step(
            "replication",
            "Larder and Redis replicate each other",
            &[REDIS_70],
            &[Check("replication --chains 3 --rounds 3"), Check("replication --restarts 6")],
        ),
        step(
            "sentinel",
            "real Sentinels fail a primary over",
            &[REDIS_70, PythonPackages],
            &[Check("sentinel --rounds 1")],
        )
        .covering(&[paths::CLIENTS]),
        step(
            "restarts",
            "a primary returns with full, older or no data",
            &[],
            &[Check("restarts --rounds 3")],
        ),
        step(
            "cities",
            "examples/cities serves no stale page",
            &[PythonPackages],
            &[Check("cities --seconds 3")],
        )
        .covering(&[&["examples/cities/", "clients/python/"]]),
    ],
};

pub(super) const fn step(
    name: &'static str,
    about: &'static str,
    needs: &'static [Need],
    actions: &'static [Action],
) -> Step {
    Step { name, about, needs, builds: &[], actions, paths: &[], turn: Turn::Usual }
}

impl Step {
    pub(super) const fn at(self, turn: Turn) -> Step {
        Step { turn, ..self }
    }

    pub(super) const fn building(self, builds: &'static [Action]) -> Step {
        Step { builds, ..self }
    }

    pub(super) const fn covering(self, paths: &'static [paths::Paths]) -> Step {
        Step { paths, ..self }
    }
}

fn rustdoc() -> Result<Command> {
    let mut cargo = type_check("doc --workspace --all-features --no-deps --keep-going")?;
    cargo.env("RUSTDOCFLAGS", "-D warnings");
    Ok(cargo)
}

fn clippy() -> Result<Command> {
    let mut cargo = type_check("clippy --workspace --all-targets --all-features --keep-going")?;
    cargo.args(["--", "-D", "warnings"]);
    Ok(cargo)
}

pub(super) fn build_redis_rs() -> Result<()> {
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
    let mut cargo = Command::new("cargo");
    cargo.args(line.split(' ')).args(["--target-dir", "target/check"]);
    targets::without_c_libraries(&mut cargo, &foreign::host()?)?;
    Ok(cargo)
}
