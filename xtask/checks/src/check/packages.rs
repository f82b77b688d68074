//! `cargo xtask check image` and `check systemd`: what `cargo xtask package` has built runs under podman, and on Debian machines
//! with systemd. `check published` uses the files of `cargo xtask release`. The scenarios are in tests/containers.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::check::upgrade;
use crate::foreign;

#[derive(clap::Args)]
pub struct ImageArgs {
    /// Build the images from the Dockerfile of a fresh clone, compare them with those in target/package, and test them instead.
    #[arg(long)]
    dockerfile: bool,
    /// The image with the compiler, in place of the Dockerfile's own.
    #[arg(long, value_name = "IMAGE", env = "LARDER_RUST_IMAGE")]
    rust_image: Option<String>,
    /// The cases to run; all by default.
    cases: Vec<String>,
}

#[derive(clap::Args)]
pub struct SystemdArgs {
    /// A program of the previous release that is already built.
    #[arg(long, value_name = "PROGRAM", value_parser = foreign::absolute, env = "LARDER_UPGRADE_FROM")]
    from: Option<String>,
    /// The scenarios to run; all by default.
    #[arg(value_parser = ["single", "neighbour", "proxy", "cluster"])]
    scenarios: Vec<String>,
}

/// Builds both tags, and runs them as Compose files do.
pub fn run_image(args: &ImageArgs) -> Result<()> {
    let mut script = script("image.py", "package")?;
    if args.dockerfile {
        script.arg("--saved").arg(build_from_clone(args.rust_image.as_deref())?);
    }
    foreign::run(script.args(&args.cases))
}

/// Returns the folder in which both images are saved. The build needs a network, which the script lacks.
fn build_from_clone(rust_image: Option<&str>) -> Result<PathBuf> {
    let folder = foreign::root().join("target/dockerfile");
    if folder.exists() {
        fs::remove_dir_all(&folder)?;
    }
    let clone = folder.join("clone");
    foreign::run(Command::new("git").args(["clone", "--quiet"]).arg(foreign::root()).arg(&clone))?;
    for (name, target) in [("image", None), ("image-compat", Some("--target=compat"))] {
        let tag = format!("localhost/larder-from-clone:{name}");
        let mut build = Command::new("podman");
        build.args(["build", "--tag", &tag]).args(target);
        build.args(rust_image.map(|image| format!("--build-arg=RUST_IMAGE={image}")));
        foreign::run(build.arg(&clone))?;
        let file = folder.join(format!("{name}.tar"));
        foreign::run(Command::new("podman").args(["save", "--quiet", &tag, "--output"]).arg(file))?;
    }
    Ok(folder)
}

/// Uses each file of a release.
pub fn run_published() -> Result<()> {
    foreign::run(&mut script("published.py", "release")?)
}

/// Installs, upgrades and purges the packages.
pub fn run_systemd(args: &SystemdArgs) -> Result<()> {
    let commit = upgrade::PREVIOUS_COMMIT;
    let old = args.from.clone().map_or_else(|| upgrade::build_release(commit), Ok)?;
    // This may fetch the machines' system, for which the script's own network has no route.
    let machines = foreign::root().join("tests/containers/machines.py");
    foreign::run(Command::new(foreign::python(foreign::MANIFESTS)?).arg("-B").arg(machines))?;
    foreign::run(script("systemd.py", "package")?.args([&old, commit]).args(&args.scenarios))
}

/// A script of tests/containers, with the results of a task as its first argument.
fn script(name: &str, task: &str) -> Result<Command> {
    let folder = if task == "release" { "target/publish" } else { "target/package" };
    let packages = foreign::root().join(folder);
    ensure!(packages.join("SHA256SUMS").exists(), "run `cargo xtask {task}` first");
    let mut command = Command::new("unshare");
    // The script's network, mounts and processes disappear with it.
    command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    // The first process must collect the orphans, or a stopped container would seem to run on.
    command.args(["sh", "-c", r#""$@"; exit"#, "sh"]);
    command.arg(foreign::python(foreign::MANIFESTS)?).args(["-B", "-u"]);
    command.arg(foreign::root().join("tests/containers").join(name)).arg(packages);
    Ok(command)
}
