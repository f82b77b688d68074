//! `cargo xtask manifests`: the command lines and probes of the compose file and the Kubernetes manifests, run in network
//! namespaces. The scenarios are in tests/containers.

use std::process::Command;

use anyhow::Result;

use crate::foreign;

const SCENARIOS: [&str; 3] = ["loopback", "compose", "kubernetes"];

/// Runs the scenarios that `args` names, or all.
pub fn run(args: &[String]) -> Result<()> {
    let python = foreign::python(foreign::MANIFESTS)?;
    let mut command = Command::new("unshare");
    // The script's network and mounts disappear with it.
    command.args(["--net", "--mount"]).arg(python).args(["-B", "-u"]);
    command.arg(foreign::root().join("tests/containers/manifests.py"));
    command.arg(foreign::subject(args)?);
    foreign::run(command.args(args.iter().filter(|arg| SCENARIOS.contains(&arg.as_str()))))
}
