//! Groups of paths that several steps cover. A path is a file, a folder with its slash, or `*` and the end of a file's name.

pub type Paths = &'static [&'static str];

/// All crates, with the files that their tests and their documentation include.
pub const WORKSPACE: Paths =
    &["crates/", "xtask/", "packaging/", "Dockerfile", "tests/commands.tsv", "docs/"];
/// The program with its tests, which read some pages and some of the packaged files.
pub const PROGRAM_TESTS: Paths = &["crates/cli/", "packaging/", "Dockerfile", "docs/"];
/// The tests of the program that read no page.
pub const PROGRAM_CODE_TESTS: Paths = &["crates/cli/"];
/// The Rust library, whose tests start the program.
pub const CLIENT_CRATE: Paths = &["crates/client/", "crates/cli/"];
pub const CLUSTER_CRATE: Paths = &["crates/cluster/"];
pub const CONFORMANCE: Paths = &["tests/conformance/"];
pub const DIFFERENTIAL: Paths =
    &["tests/differential-waivers.txt", "tests/differential-redis-8-waivers.txt"];
/// The scripts that use other projects' clients.
pub const CLIENTS: Paths = &["tests/clients/"];
pub const LIBRARIES: Paths = &["clients/", "package.json"];
pub const LIBRARY_TESTS: Paths =
    &["tests/libraries/", "docs/apps/", "docs/reference/cache-commands.md"];
pub const APPLICATIONS: Paths = &["tests/applications/"];
pub const TOGETHER: Paths = &["tests/together-expected-failures.txt"];
/// The sweep compares the forwarding port with the table in this page.
pub const SWEEP: Paths = &["docs/reference/forwarding.md"];
pub const CONTAINERS: Paths = &["tests/containers/", "packaging/", "Dockerfile", ".dockerignore"];
pub const PACKAGES: Paths = &[
    "packaging/",
    "Dockerfile",
    "xtask/src/package.rs",
    "xtask/src/package/",
    "xtask/src/site.rs",
    "book.toml",
];
pub const MONITORING: Paths = &["tests/monitoring/", "packaging/monitoring/"];
