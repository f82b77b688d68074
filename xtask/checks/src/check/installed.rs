//! Larder as the README installs it, and from a Git address, where cargo does not read the settings in
//! `.cargo/config.toml`. It must serve, and count its memory as the program built in the workspace does. It measures from outside,
//! by INFO.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use larder_checks::servers;
use larder_testing::{Client, Reply};

use crate::foreign::{root, run as run_program};

/// Where it is built and installed.
const FOLDER: &str = "target/installed";
/// Values of each length are written so many times.
const KEYS: u32 = 20_000;
/// How far `used_memory` may be from that of the program built in the workspace, in percent.
const PERCENT: f64 = 1.0;
/// How far the count may be from the allocator's own, in percent: some of its memory is for itself.
const ALLOCATOR_PERCENT: f64 = 3.0;

/// Installs it and looks.
pub fn run() -> Result<()> {
    let root = root().canonicalize()?;
    let readme = std::fs::read_to_string(root.join("README.md"))?;
    let line = readme.lines().find(|line| line.contains("cargo install --locked --path"));
    let line = line.context("the README does not say how it is installed")?;
    let (_, command) = line.split_once("cargo install").context("no command")?;
    let command = format!("cargo install{}", command.split('`').next().unwrap_or(command));
    let words: Vec<&str> = command.split_whitespace().collect();

    // The gate has built exactly this. Another set of packages would choose other features, and compile again.
    run_program(Command::new("cargo").current_dir(&root).args([
        "build",
        "--workspace",
        "--bin",
        "larder",
        "--examples",
    ]))?;
    let own = measure("in the workspace", &root.join("target/debug/larder"))?;
    let installed = measure("as the README says", &install(&root, &root, &words)?)?;
    let off = (installed / own - 1.0) * 100.0;
    println!("used_memory differs by {off:+.2} %");
    ensure!(off.abs() <= PERCENT, "installed it needs other memory than built in the workspace");
    // Cargo would reuse the libraries that an earlier run has built from another commit at the same Git address.
    let clean = ["clean", "--workspace", "--target-dir", FOLDER];
    run_program(Command::new("cargo").current_dir(&root).args(clean))?;
    // This build has other size classes, which must be counted as they are. It holds only what is committed.
    let url = format!("file://{}", root.display());
    let words = ["cargo", "install", "--locked", "--git", &url, "larder-cli"];
    measure("from a Git address", &install(&root, &std::env::temp_dir(), &words)?)?;
    Ok(())
}

/// Runs the command, but without optimisation, which changes no memory, and gives the program.
fn install(root: &Path, from: &Path, words: &[&str]) -> Result<PathBuf> {
    let folder = root.join(FOLDER);
    // The settings of the folder that cargo is started in count, and those that this program was started with.
    let mut command = Command::new("env");
    command.current_dir(from).env_remove("JEMALLOC_SYS_WITH_LG_QUANTUM");
    command.env("CARGO_PROFILE_DEV_OPT_LEVEL", "0");
    command.args(words).args(["--debug", "--force", "--root"]).arg(&folder);
    run_program(command.arg("--target-dir").arg(&folder))?;
    Ok(folder.join("bin/larder"))
}

/// `used_memory` after the same writes, once it agrees with the allocator.
fn measure(title: &str, program: &Path) -> Result<f64> {
    let server = servers::start(program.to_str().context("a path that is no text")?, &[])?;
    let mut client = server.try_connect()?;
    let figures = |client: &mut Client| -> Result<(f64, f64)> {
        let of = |client: &mut Client, field| client.try_info("memory")?.parse::<f64>(field);
        Ok((of(client, "used_memory")?, of(client, "allocator_allocated")?))
    };
    let before = figures(&mut client)?;
    // Sizes on both sides of every class of 8 and 16 bytes.
    for length in (1..=48).step_by(5) {
        fill(&mut client, length)?;
    }
    let after = figures(&mut client)?;
    let (counted, allocated) = (after.0 - before.0, after.1 - before.1);
    let off = (counted / allocated - 1.0) * 100.0;
    println!(
        "{title}: used_memory {:.2} MB; of the writes {:.2} MB counted, {:.2} MB allocated: {off:+.1} %",
        after.0 / 1e6,
        counted / 1e6,
        allocated / 1e6
    );
    ensure!(off.abs() <= ALLOCATOR_PERCENT, "used_memory is wrong {title}");
    Ok(after.0)
}

fn fill(client: &mut Client, length: usize) -> Result<()> {
    let value = vec![b'x'; length];
    for first in (0..KEYS).step_by(500) {
        let set = |number| {
            let key = format!("{length}:{number}").into_bytes();
            vec![b"SET".to_vec(), key, value.clone()]
        };
        client.try_send_all((first..first + 500).map(set).collect::<Vec<_>>())?;
        for _ in 0..500 {
            client.try_read()?;
        }
    }
    let last = client.try_ask(["GET", &format!("{length}:{}", KEYS - 1)])?;
    ensure!(last == Reply::Bulk(value), "a value was not kept: {last:?}");
    Ok(())
}
