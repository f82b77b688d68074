//! `cargo xtask check manifests`: the command lines and probes of the compose file, run in network
//! namespaces. `cargo xtask check helm` does the same for the chart, with a real control plane. The scenarios
//! are in tests/containers.

use std::process::Command;

use anyhow::Result;
use larder_checks::Subject;

use crate::foreign;

const SCENARIOS: [&str; 3] = ["loopback", "compose", "hostnames"];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The scenarios to run; all by default.
    #[arg(value_parser = SCENARIOS)]
    scenarios: Vec<String>,
}

/// Runs the scenarios that `args` names, or all.
pub fn run(args: &Args) -> Result<()> {
    foreign::run(script("manifests.py", &args.subject)?.args(&args.scenarios))
}

/// Installs and operates the Helm chart.
pub fn run_chart(subject: &Subject) -> Result<()> {
    foreign::run(script("chart.py", subject)?.args(foreign::kubernetes()?))
}

/// Runs the chart on two real kubelets, and loses one of them.
pub fn run_kubelets(subject: &Subject) -> Result<()> {
    let [tools, _] = foreign::kubernetes()?;
    foreign::run(script("lost_machine.py", subject)?.arg(tools))
}

fn script(name: &str, subject: &Subject) -> Result<Command> {
    let python = foreign::python(foreign::MANIFESTS)?;
    let mut command = Command::new("unshare");
    // The script's network and mounts disappear with it.
    command.args(["--net", "--mount"]).arg(python).args(["-B", "-u"]);
    command.arg(foreign::root().join("tests/containers").join(name)).arg(subject.tested());
    Ok(command)
}
