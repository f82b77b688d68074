//! `cargo xtask check image` and `check systemd`: what `cargo xtask package` has built runs under podman, and on Debian machines
//! with systemd. The scenarios are in tests/containers.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::check::upgrade;
use crate::foreign;

#[derive(clap::Args)]
pub struct ImageArgs {
    /// The cases to run; all by default.
    cases: Vec<String>,
}

#[derive(clap::Args)]
pub struct SystemdArgs {
    /// A program of release 0.5 that is already built.
    #[arg(long, value_name = "PROGRAM", value_parser = foreign::absolute, env = "LARDER_UPGRADE_FROM")]
    from: Option<String>,
    /// The scenarios to run; both by default.
    #[arg(value_parser = ["single", "cluster"])]
    scenarios: Vec<String>,
}

/// Builds both tags, and runs them as Compose files do.
pub fn run_image(args: &ImageArgs) -> Result<()> {
    foreign::run(script("image.py")?.args(&args.cases))
}

/// Installs, upgrades and purges the packages.
pub fn run_systemd(args: &SystemdArgs) -> Result<()> {
    let commit = upgrade::Release::V0_5.commit();
    let old = args.from.clone().map_or_else(|| upgrade::build_release(commit), Ok)?;
    // This may fetch the machines' system, for which the script's own network has no route.
    let machines = foreign::root().join("tests/containers/machines.py");
    foreign::run(Command::new(foreign::python(foreign::MANIFESTS)?).arg("-B").arg(machines))?;
    foreign::run(script("systemd.py")?.args([&old, commit]).args(&args.scenarios))
}

fn script(name: &str) -> Result<Command> {
    let packages = foreign::root().join("target/package");
    ensure!(packages.join("SHA256SUMS").exists(), "run `cargo xtask package` first");
    let mut command = Command::new("unshare");
    // The script's network, mounts and processes disappear with it.
    command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    // The first process must collect the orphans, or a stopped container would seem to run on.
    command.args(["sh", "-c", r#""$@"; exit"#, "sh"]);
    command.arg(foreign::python(foreign::MANIFESTS)?).args(["-B", "-u"]);
    command.arg(foreign::root().join("tests/containers").join(name)).arg(packages);
    Ok(command)
}
