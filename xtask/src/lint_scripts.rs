//! `cargo xtask lint-scripts`: ruff and mypy for the Python of examples and tests, eslint for their JavaScript.

use std::process::Command;

use anyhow::Result;

use crate::foreign::{self, root};

/// Runs all three, in the versions that tests/lints names.
pub fn run() -> Result<()> {
    let tools = root().join("tests/lints");
    let python = foreign::python(foreign::LINTS)?;
    for line in [
        "ruff check --quiet --no-cache examples tests",
        // The examples' packages are installed elsewhere.
        "mypy --cache-dir target/lints/mypy --ignore-missing-imports examples/cities",
    ] {
        foreign::run(Command::new(&python).current_dir(root()).arg("-m").args(line.split(' ')))?;
    }
    let node = foreign::node("lints/node", &tools)?;
    let mut eslint = Command::new(node.join("node_modules/.bin/eslint"));
    eslint.current_dir(root()).arg("--config").arg(node.join("eslint.config.js"));
    foreign::run(eslint.arg("tests"))
}
