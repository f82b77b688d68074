//! `cargo xtask lint-scripts`: ruff and mypy for the Python of clients, examples and tests, eslint for all JavaScript, and tsc
//! for the types of the status page and the Node library. ruff also checks the format of the Python library.

use std::process::Command;

use anyhow::Result;

use crate::foreign::{self, root};

const PAGE: &str = "crates/http/page";

/// Runs all four, in the versions that tests/lints names.
pub fn run() -> Result<()> {
    let tools = root().join("tests/lints");
    let python = foreign::python(foreign::LINTS)?;
    for line in [
        "ruff check --quiet --no-cache clients examples tests",
        "ruff format --diff --quiet --no-cache clients/python/larder_cache",
        // The examples' packages are installed elsewhere.
        "mypy --cache-dir target/lints/mypy --ignore-missing-imports examples/cities examples/semantic-cache tests/memory tests/search tests/containers/chart.py tests/containers/lost_machine.py tests/containers/image.py tests/containers/published.py tests/containers/systemd.py",
        "mypy --cache-dir target/lints/mypy --ignore-missing-imports tests/applications/growth.py tests/applications/growth_programs.py",
        "mypy --cache-dir target/lints/mypy --ignore-missing-imports tests/manual",
        "mypy --cache-dir target/lints/mypy --ignore-missing-imports tests/clients/languages tests/libraries/clusters.py",
        "mypy --cache-dir target/lints/mypy --ignore-missing-imports --strict --allow-subclassing-any clients/python",
    ] {
        foreign::run(Command::new(&python).current_dir(root()).arg("-m").args(line.split(' ')))?;
    }
    let node = foreign::node("lints/node", &tools)?;
    let mut eslint = Command::new(node.join("node_modules/.bin/eslint"));
    eslint.current_dir(root()).arg("--config").arg(node.join("eslint.config.js"));
    foreign::run(eslint.args(["clients", "tests", PAGE]))?;
    let tsc = || Command::new(node.join("node_modules/.bin/tsc"));
    foreign::run(tsc().current_dir(root()).args(["--project", PAGE]))?;
    foreign::run(tsc().current_dir(root()).args(["--project", "clients/node"]))
}

/// Checks GitHub's workflows. Only `cargo xtask long` does, because the linter must be fetched.
pub fn workflows() -> Result<()> {
    foreign::run(Command::new("actionlint").current_dir(root()))
}
