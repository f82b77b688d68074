//! The files of `larder init`. All nodes share one address, so each gets ports and a name of its own, and nothing else changes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use super::features::PLAIN_CLIENTS;
use super::recipe::Recipe;
use super::shared::PASSWORD;

/// The profile's folder, below that of the stage.
pub const PROFILE: &str = "prod";
/// The options that tell one machine from another, besides its ports.
const OF_THE_MACHINE: [&str; 3] =
    ["availability-zone", "cluster-seeds", "cluster-announce-human-nodename"];

/// Writes the profile, or updates it as the operator would after a rotation.
pub fn write(recipe: &Recipe, app_password: &str) -> Result<()> {
    let init = || {
        let mut command = Command::new(&recipe.subject);
        command.args(["init", PROFILE, "--bind-own-address", "--backups", "no", "127.0.0.1=zone"]);
        command.args(recipe.features.has(PLAIN_CLIENTS).then_some("--plain-clients"));
        let output = command.current_dir(&recipe.folder).output()?;
        ensure!(output.status.success(), "init: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    };
    if !path(recipe, "").exists() {
        init()?;
    }
    fs::write(path(recipe, "passwords/larder"), PASSWORD)?;
    fs::write(path(recipe, "passwords/default"), app_password)?;
    init()
}

/// Copies a node's files into its folder, and returns the lines of its configuration that all machines share.
pub fn install(recipe: &Recipe, folder: &Path) -> Result<Vec<String>> {
    for entry in fs::read_dir(path(recipe, "nodes/127.0.0.1"))? {
        let entry = entry?;
        fs::copy(entry.path(), folder.join(entry.file_name()))?;
    }
    let is_shared = |line: &&str| {
        let name = line.split(' ').next().unwrap_or_default();
        !name.ends_with("port") && !OF_THE_MACHINE.contains(&name)
    };
    let text = fs::read_to_string(folder.join("larder.conf"))?;
    Ok(text.lines().filter(is_shared).map(str::to_owned).collect())
}

/// Copies the proxy's files into its folder, with the ports of these nodes.
pub fn install_proxy(recipe: &Recipe, folder: &Path, nodes: &[u16]) -> Result<()> {
    fs::copy(path(recipe, "proxy/ca.crt"), folder.join("ca.crt"))?;
    let url = fs::read_to_string(path(recipe, "proxy/nodes"))?;
    let urls = nodes.iter().map(|port| url.replace(":7000\n", &format!(":{port}\n")));
    Ok(fs::write(folder.join("nodes"), urls.collect::<String>())?)
}

fn path(recipe: &Recipe, name: &str) -> PathBuf {
    recipe.folder.join(PROFILE).join(name)
}
