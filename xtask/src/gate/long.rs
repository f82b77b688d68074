//! The steps of `cargo xtask long`. Within each turn, the longest steps come first.

use super::Action::{Built, Call, Cargo, Check, Measure};
use super::Turn::{Compiling, First, Patient, Timed};
use super::tiers::{
    BUILD_PROGRAMS, BUILD_TESTS, MORE_TESTS, REDIS_70, REDIS_74, REDIS_88, VALKEY_91,
    build_redis_rs, step,
};
use super::{Action, BUILD, Tier, paths};
use crate::setup::Need::{self, CargoDeny, Node, PythonPackages};
use crate::{foreign, fuzz, lint_scripts, package, sanitizer};

const BUILD_CLIENT_FEATURES: Action = Cargo("test --package larder-client --all-features --no-run");

/// The heavy suites against the release build, and the bounds on time that the gate leaves out.
pub const LONG: Tier = Tier {
    subject: Some("release/larder"),
    logs: "long",
    table: file!(),
    resumes: true,
    steps: &[
        step(
            BUILD,
            "the programs and the tests compile",
            &[],
            &[
                BUILD_PROGRAMS,
                BUILD_TESTS,
                Cargo("build --release --bin larder"),
                Call(build_redis_rs),
            ],
        )
        .at(First),
        step(
            "together",
            "features keep their promises in combination",
            &[Need::Libfaketime],
            &[Check("together swarm --seed 2 --minutes 20 --keep-going")],
        ).covering(&[paths::TOGETHER]),
        step("sweep", "every command on every port of every role", &[], &[Check("together sweep")]).covering(&[paths::TOGETHER, paths::SWEEP]),
        step(
            "sanitizer",
            "the crates with unsafe code under AddressSanitizer",
            &[],
            &[Built(sanitizer::unit_tests)],
        ).covering(&[&["crates/heap/", "crates/store/", "crates/net/", "crates/vector/", "xtask/src/sanitizer.rs"]])
        .at(Compiling),
        step(
            "sanitized-server",
            "the conformance scripts under AddressSanitizer",
            &[REDIS_74, REDIS_88, VALKEY_91],
            &[Built(sanitizer::conformance)],
        ).covering(&[paths::PROGRAM_CODE_TESTS, paths::CONFORMANCE, &["xtask/checks/", "xtask/src/sanitizer.rs"]])
        .building(&[Built(sanitizer::build_program)]),
        step(
            "advisories",
            "no dependency has a known vulnerability",
            &[CargoDeny, Need::Advisories],
            &[Cargo("deny check advisories")],
        )
        .at(Patient),
        step("installed", "the README's install command", &[], &[Check("installed")]).covering(&[&["README.md"]])
            .at(Compiling),
        step("fuzz", "each fuzz target, briefly", &[], &[Call(|| fuzz::run(&[]))]).covering(&[&["fuzz/", "xtask/src/fuzz.rs"]]).at(Compiling),
        step(
            "measure-tests",
            "the unit tests of the measurements",
            &[],
            &[
                Cargo("test --workspace --bin larder-measure"),
                Cargo("test --package larder-checks --lib"),
            ],
        ).covering(&[&["xtask/measure/", "xtask/checks/"]])
        .at(Compiling),
        step(
            "without-io-uring",
            "tests of the program where io_uring is forbidden",
            MORE_TESTS.needs,
            &[Cargo(
                "LARDER_REFUSE_IO_URING=1 test --test program -- --include-ignored --skip \
                 as_root --skip ::timed_",
            )],
        ).covering(&[paths::PROGRAM_TESTS]),
        step(
            "upgrade",
            "from the previous release and back, under load",
            &[],
            &[Check("upgrade")],
        )
        .building(&[Check("upgrade --build-only")]),
        step(
            "operate",
            "`larder cluster` under load, and killed halfway",
            &[VALKEY_91],
            &[
                Check("operate"),
                Check("operate --kills --seed 2 --rounds 2|8"),
                Check("operate --kills --mixed"),
            ],
        ),
        step(
            "conformance",
            "tests/conformance gets the replies of Redis",
            &[REDIS_74, REDIS_88, VALKEY_91],
            &[Check("conformance")],
        ).covering(&[paths::CONFORMANCE])
        .at(Patient),
        step(
            "packaged",
            "the packaged, static program gets the replies of Redis",
            &[REDIS_74, REDIS_88, VALKEY_91],
            &[Check("conformance --subject target/package/image/usr/bin/larder")],
        ).covering(&[paths::CONFORMANCE, paths::PACKAGES])
        .building(&[Call(package::for_checks)])
        .at(Patient),
        step(
            "differential",
            "random commands get the replies of Redis",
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
        ).covering(&[paths::DIFFERENTIAL])
        .at(Patient),
        step(
            "rdb-matrix",
            "Larder and Redis read each other's RDB files",
            &[REDIS_70],
            &[Check("rdb-matrix --sets 50|200")],
        )
        .at(Patient),
        step(
            "aof-matrix",
            "Larder and Redis read each other's AOFs",
            &[REDIS_70],
            &[Check("aof-matrix --sets 8|20")],
        )
        .at(Patient),
        step(
            "lives",
            "after any step, a start finds at least the data that Valkey's finds",
            &[VALKEY_91],
            &[Check("lives --lives 200|1000")],
        )
        .at(Patient),
        step(
            "replication",
            "Larder and Redis replicate each other",
            &[REDIS_70],
            &[Check("replication --chains 6|20"), Check("replication --restarts 15|50")],
        ),
        step(
            "sentinel",
            "real Sentinels fail a primary over",
            &[REDIS_70, PythonPackages],
            &[Check("sentinel --rounds 2|4")],
        ).covering(&[paths::CLIENTS]),
        step(
            "crashes",
            "crashes and failing disks lose no promised write",
            &[],
            &[Check("crash-points 50000|200000 2"), Check("crash --rounds 10|20")],
        ),
        step(
            "restarts",
            "a primary returns with full, older or no data",
            &[],
            &[Check("restarts --rounds 10|40")],
        ),
        step(
            "primary-crash",
            "a hundred crashes of a primary",
            &[],
            &[Cargo(
                "LARDER_CRASH_ROUNDS=100 test --test program -- --include-ignored \
                 primary_crash",
            )],
        ).covering(&[paths::PROGRAM_CODE_TESTS]),
        step(
            "memcached",
            "random requests get the replies of memcached",
            &[Need::Memcached],
            &[Check("memcached-differential --seed 2")],
        )
        .at(Patient),
        step(
            "search",
            "random queries get the reference's replies",
            &[],
            &[Check("search --queries 50000|200000")],
        ).covering(&[&["tests/search/"]]),
        step(
            "memcached-clients",
            "memcached's clients work unmodified",
            &[Need::MemcachedClients, Node],
            &[Check("memcached-clients")],
        ).covering(&[paths::CLIENTS]),
        step(
            "import-services",
            "an application moves in from imitated services",
            &[VALKEY_91],
            &[Check("import-services --rounds 8")],
        ),
        step(
            "manual",
            "the manual's examples in Ruby, PHP and Java",
            &[REDIS_70, PythonPackages, Node, Need::Haproxy, Need::OwnNetwork, Need::Applications],
            &[Check("manual --long")],
        ).covering(&[&["tests/manual/", "docs/apps/"]]),
        step(
            "migrating",
            "the migration guide, in and back out",
            &[REDIS_88, VALKEY_91],
            &[Check("migrating")],
        ).covering(&[&["docs/migrate/", "docs/reference/import.md"]]),
        step(
            "import",
            "data moves between real servers under load",
            &[REDIS_88, VALKEY_91, Need::Memcached],
            &[Check("import")],
        ),
        step(
            "manifests",
            "the compose file",
            &[Need::Namespaces, Need::Haproxy],
            &[Check("manifests")],
        ).covering(&[paths::CONTAINERS]),
        step(
            "image",
            "both tags of the image under podman",
            &[Need::Namespaces, Need::Podman],
            &[Check("image")],
        ).covering(&[paths::CONTAINERS, paths::PACKAGES])
        .building(&[Call(package::for_checks)]),
        step(
            "dockerfile",
            "a fresh clone builds the same images, and they pass",
            &[Need::Namespaces, Need::Podman],
            &[Check("image --dockerfile")],
        ).covering(&[paths::CONTAINERS, paths::PACKAGES])
        .building(&[Call(package::for_checks)])
        .at(Compiling),
        step(
            "published",
            "the files of a release work outside the checkout",
            &[Need::Namespaces, Need::Podman, Need::Helm],
            &[Check("published")],
        ).covering(&[paths::CONTAINERS, paths::PACKAGES])
        .building(&[Call(package::release::for_checks)]),
        step(
            "workflows",
            "actionlint accepts the workflows",
            &[Need::Actionlint],
            &[Call(lint_scripts::workflows)],
        ),
        step(
            "helm",
            "the chart on a real control plane",
            &[Need::Namespaces, Need::Kubernetes, Need::Haproxy],
            &[Check("helm")],
        ).covering(&[paths::CONTAINERS]),
        step(
            "kubelets",
            "clients leave a lost machine of a real Kubernetes",
            &[Need::Namespaces, Need::Kubernetes, Need::Containerd, Need::Haproxy],
            &[Check("kubelets")],
        ).covering(&[paths::CONTAINERS]),
        step(
            "object-store",
            "backups in S3, with broken uploads",
            &[Need::SeaweedFs],
            &[Check("object-store --megabytes 40|200")],
        ),
        step(
            "no-loss-crash",
            "forwarded clients lose nothing in no-loss mode",
            &[Need::Libfaketime],
            &[Check(
                "together swarm --seed 4 --rounds 5|20 --keep-going --with \
                 no-loss,one-shard,forwarding-port,kill-primary",
            )],
        ).covering(&[paths::TOGETHER]),
        step(
            "endpoint",
            "four plain clients while three shards restart, resize and crash",
            &[PythonPackages, Node, Need::Haproxy, Need::Ruby],
            &[Check("endpoint --crashes 6|20")],
        ).covering(&[paths::CLIENTS]),
        step(
            "histories",
            "long and short requests are linearizable",
            &[],
            &[Cargo(
                "LARDER_HISTORY_ROUNDS=50|500 test --test program -- --include-ignored \
                 histories::",
            )],
        ).covering(&[paths::PROGRAM_CODE_TESTS]),
        step(
            "flips",
            "each byte of a data file is damaged in turn",
            &[],
            &[Check("flips --kilobytes 16|64")],
        )
        .at(Patient),
        step(
            "prometheus",
            "a real Prometheus scrapes a cluster",
            &[Node, Need::Prometheus],
            &[Check("monitoring prometheus")],
        ).covering(&[paths::MONITORING]),
        step(
            "status-page",
            "Chromium shows the status page",
            &[Node, Need::Chromium],
            &[Check("monitoring page overview keys logins deployments incidents")],
        ).covering(&[paths::MONITORING]),
        step(
            "timeline",
            "each of 200 failovers is one event of the timeline",
            &[Node],
            &[Check("monitoring failovers")],
        ).covering(&[paths::MONITORING]),
        step(
            "clients",
            "real clients and job queues work unmodified",
            &[REDIS_70, PythonPackages, Node],
            &[Check("clients")],
        ).covering(&[paths::CLIENTS]),
        step(
            "caching",
            "the Python and Node libraries",
            &[VALKEY_91, PythonPackages, Node],
            &[
                Check("caching --long"),
                Cargo(
                    "LARDER_RACES=50000|200000 test --test program -- --include-ignored \
                 cache_races",
                ),
            ],
        ).covering(&[paths::LIBRARIES, paths::LIBRARY_TESTS, paths::CLIENTS, paths::PROGRAM_CODE_TESTS]),
        step(
            "follow",
            "no hit outlives the bound after a commit to PostgreSQL",
            &[],
            &[Check("follow"), Cargo("LARDER_SEEDS=3000 test --workspace --lib simulation::no_hit_is_outdated")],
        ).covering(&[&["crates/follow/", "crates/marks/", "crates/cli/src/follow", "xtask/checks/src/check/follow", "xtask/checks/src/postgres.rs"]]),
        step(
            "forwarded-clients",
            "real clients on the forwarding port",
            &[REDIS_70, PythonPackages, Node],
            &[Check("clients forwarding")],
        ).covering(&[paths::CLIENTS]),
        step(
            "deployed",
            "forwarding with the users, TLS and options of `larder init`",
            &[REDIS_74],
            &[
                Check("forwarding --deployed larder"),
                // The other scripts need commands that this user lacks.
                Check("forwarding --deployed default bitmap generic geo hash list pubsub scripting set sorted_set stream stream_waiting string transactions"),
                // The tests in `users` bring their own users, and the other one brings a node of Redis. `timed-tests` has the timed ones.
                Cargo("LARDER_DEPLOYED=larder test --test program -- --ignored forwarding:: --skip ::timed_ \
                     --skip forwarding::users:: --skip a_redis_member"),
            ],
        ).covering(&[paths::PROGRAM_CODE_TESTS, paths::CONFORMANCE, &["tests/forwarding-exceptions.txt", "packaging/recommended/"]]),
        step(
            "languages",
            "the clients of .NET, Java, Go, PHP and Ruby lose and double no write",
            &[Need::Languages],
            &[Check("languages --failovers 50")],
        ).covering(&[paths::CLIENTS, &["tests/libraries/clusters.py"]]),
        // Only shards with thousands of vectors use their graphs.
        step(
            "search-together",
            "vector search through failovers and slot moves",
            &[],
            &[Check(
                "together swarm --seed 3 --rounds 2 --vectors 18000 --without \
                 all-values-on-disk --with \
                 searches,three-shards,allkeys-lru,kill-primary,cluster-failover,cluster-add,cluster-rebalance",
            )],
        ).covering(&[paths::TOGETHER]),
        step(
            "search-frameworks",
            "RedisVL, LangGraph, LangChain and Redis OM",
            &[REDIS_70, PythonPackages],
            &[Check("clients search")],
        ).covering(&[paths::CLIENTS]),
        step(
            "valkey-search",
            "GLIDE, Haystack, mem0 and LangChain.js, with a model from Hugging Face",
            &[PythonPackages, Node],
            &[Check("clients valkey-search")],
        ).covering(&[paths::CLIENTS, &["tests/search/embed.py"]]),
        step(
            "bus-interop",
            "the membership protocol among Redis nodes",
            &[REDIS_70],
            &[Cargo("test --test interop -- --ignored")],
        ).covering(&[paths::CLUSTER_CRATE]),
        step(
            "simulator",
            "more simulated failovers",
            &[],
            &[Cargo(
                "LARDER_SIM_SEEDS=500|5000 test --release --package larder-cluster --lib \
                 -- random_faults a_restarted_primary_loses a_replaced_primary \
                 no_write_is_lost_when_the_last_step",
            )],
        ).covering(&[paths::CLUSTER_CRATE])
        .at(Compiling),
        step(
            "simulator-upkeep",
            "more simulated balancing and seeds",
            &[],
            &[Cargo(
                "LARDER_SIM_SEEDS=50|300 test --release --package larder-cluster --lib \
                 sim::upkeep",
            )],
        ).covering(&[paths::CLUSTER_CRATE])
        .at(Compiling),
        step(
            "regions",
            "faults between simulated and real regions",
            &[],
            &[
                Cargo(
                    "LARDER_SIM_SEEDS=2000|10000 test --release --package larder-regions \
                 --lib -- random_faults",
                ),
                Cargo(
                    "LARDER_REGION_SECONDS=60 test --test program -- --include-ignored \
                 regions::faults",
                ),
            ],
        ).covering(&[paths::PROGRAM_CODE_TESTS, &["crates/regions/"]])
        .building(&[Cargo("test --release --package larder-regions --lib --no-run")]),
        step(
            "simulator-settings",
            "more simulated changes of settings",
            &[],
            &[Cargo(
                "LARDER_SIM_SEEDS=3000|30000 test --release --package larder-settings \
                 --lib -- random_faults",
            )],
        ).covering(&[&["crates/settings/"]])
        .at(Compiling),
        step(
            "simulator-waits",
            "more simulated waiting requests",
            &[],
            &[Cargo("LARDER_SIM_SEEDS=1000|10000 test --lib -- worker::simulation")],
        ).covering(&[&["crates/server/"]])
        .at(Patient),
        step(
            "client-features",
            "the Rust library with TLS and compression",
            &[],
            &[
                Cargo("SERVER=SUBJECT test --package larder-client --all-features"),
                Cargo(
                    "SERVER=SUBJECT test --package larder-client --all-features --test \
                 servers -- --ignored --skip endure:: --skip the_client_follows",
                ),
            ],
        ).covering(&[paths::CLIENT_CRATE])
        .building(&[BUILD_CLIENT_FEATURES]),
        // The table keeps addresses as integers, about which Miri would warn.
        step(
            "miri",
            "the unsafe code of `store` under Miri",
            &[Need::Miri],
            &[Cargo(
                "MIRIFLAGS=-Zmiri-permissive-provenance +nightly miri test --package \
                 larder-store --lib -- record::tests:: one_word::tests:: indexed::tests:: \
                 a_stale_place",
            )],
        ).covering(&[&["crates/store/"]])
        .at(Compiling),
        step(
            "timed-tests",
            "the tests whose subject is a bound on time",
            &[REDIS_70],
            &[
                Cargo("test --lib --test program --no-fail-fast -- --ignored ::timed_ --test-threads 1"),
                Cargo("LARDER_DEPLOYED=larder test --test program -- --ignored --test-threads 1 \
                     forwarding::faults::timed_ forwarding::following::timed_"),
            ],
        ).covering(&[&["crates/", "packaging/recommended/"]])
        .at(Timed),
        step(
            "bad-input",
            "broken and stalled clients do no harm",
            &[REDIS_74],
            &[Check("bad-input")],
        )
        .at(Timed),
        step("disk-faults", "a real server's disk fails", &[], &[Check("faults --count 25|50")])
            .at(Timed),
        step(
            "partitions",
            "no-loss mode while zones fail",
            &[Need::Namespaces],
            &[Check("partitions --faults 20|100")],
        )
        .at(Timed),
        step(
            "systemd",
            "the Debian packages on machines with systemd",
            &[Need::Namespaces, Need::Nspawn, Need::Haproxy],
            &[Check("systemd")],
        ).covering(&[paths::CONTAINERS, paths::PACKAGES, &["docs/operate/deploy.md", "docs/operate/resize-and-replace.md"]])
        .building(&[Call(package::for_checks), Check("upgrade --build-only")])
        .at(Timed),
        step(
            "storage",
            "ten times maxmemory passes through the storage tier",
            &[],
            &[Measure("storage memory copies")],
        )
        .building(&[Call(foreign::build_measurements)])
        .at(Timed),
        step(
            "applications",
            "real applications meet faults on the recommended set-up",
            &[VALKEY_91, PythonPackages, Node, Need::Haproxy, Need::Applications],
            &[
                Check("applications --proxy --except secured"),
                Check("forwarding --proxy --one-shard"),
                Check("differential --across-nodes --proxy --commands 20000"),
                Check("differential --across-nodes --proxy --unsharded --commands 10000"),
                Check("applications --rounds 1|3 --capture --except crash silent-primary silent-demoted"),
                // Alone, Celery always makes the write that first meets the fault.
                Check(
                    "applications --without-valkey --only celery --rounds 2 hung-disk \
                 full-disk",
                ),
                Check("growth"),
                Check("outages"),
                Check("sweeps"),
            ],
        ).covering(&[paths::APPLICATIONS, paths::LIBRARIES])
        .at(Timed),
        step(
            "cuts",
            "behind the proxy, a cut loses no job and an outage ends no worker",
            &[VALKEY_91, PythonPackages, Node, Need::Haproxy, Need::Applications, Need::Namespaces],
            &[
                Check("cuts --rounds 27|100"),
                Check("cuts --queues celery,rq,sidekiq,bullmq"),
                Check("cuts --rounds 10|40 failover rolling-restart"),
                Check("cuts --rounds 20 --queues celery failover"),
                Check("cuts --rounds 1 --queues celery rolling-restart"),
            ],
        ).covering(&[paths::APPLICATIONS])
        .at(Timed),
        // Ten rounds find a fault that strikes in every fourth round with a probability of 94 %.
        step(
            "failovers",
            "applications lose no more in a failover than on Valkey",
            &[VALKEY_91, PythonPackages, Node, Need::Haproxy, Need::Applications],
            &[
                Check("applications --rounds 10 crash silent-primary silent-demoted"),
                Check(
                    "applications --rounds 3|10 --only celery --celery-retries crash \
                 silent-primary silent-demoted rolling-restart",
                ),
            ],
        ).covering(&[paths::APPLICATIONS, paths::LIBRARIES])
        .at(Timed),
        step(
            "size",
            "long work outlasts its timeouts in a full cache",
            &[],
            &[Check("size --crashes 20 crash"), Check("size --slow")],
        )
        .at(Timed),
        step(
            "disasters",
            "recovery from lost majorities, folders and addresses",
            &[VALKEY_91],
            &[Check("disasters")],
        )
        .at(Timed),
        step(
            "memory-pressure",
            "resident memory under demanding clients",
            &[VALKEY_91],
            &[Check("memory")],
        ).covering(&[&["tests/memory/"]])
        .at(Timed),
        step("key-prefixes", "`larder keys` on five million keys", &[], &[Check("key-prefixes")])
            .at(Timed),
        step(
            "import-speed",
            "an import against a full sync",
            &[REDIS_88],
            &[Check("import speed")],
        )
        .at(Timed),
        step("endure", "careless clients", &[], &[Check("endure")]).at(Timed),
        step(
            "client-rabbitmq",
            "the Rust library with a real broker",
            &[Need::RabbitMq],
            &[Cargo(
                "SERVER=SUBJECT ENDURE=0.02|0.2 test --package larder-client \
                 --all-features --test servers -- --ignored endure::rabbit:: \
                 --test-threads 1",
            )],
        ).covering(&[paths::CLIENT_CRATE])
        .building(&[BUILD_CLIENT_FEATURES])
        .at(Timed),
        step(
            "client-crate",
            "the Rust library's tests with another server",
            &[REDIS_70],
            &[Cargo(
                "SERVER=SUBJECT ENDURE=0.1 test --test servers -- --include-ignored \
                 --skip worker --test-threads 1",
            )],
        ).covering(&[paths::CLIENT_CRATE])
        .at(Timed),
    ],
};
