//! `cargo xtask check growth`: runs tests/applications/growth.py in a network namespace of its own.

use std::process::Command;

use anyhow::Result;
use larder_checks::Subject;

use crate::foreign;

/// Plays the scene.
pub fn run(subject: &Subject) -> Result<()> {
    let mut command = Command::new("unshare");
    command.args([
        "--map-root-user",
        "--net",
        "sh",
        "-c",
        r#"ip link set lo up && exec "$@""#,
        "sh",
    ]);
    command.arg(foreign::python(foreign::GROWTH)?);
    command.arg(foreign::root().join("tests/applications/growth.py")).arg(subject.tested());
    foreign::run(command.arg(foreign::node_applications()?.join("bullmq_queue.mjs")))
}
