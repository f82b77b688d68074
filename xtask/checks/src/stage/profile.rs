//! The files of `larder init`, and those of packaging/recommended. All nodes share one address, so each gets ports and a name of its own, and nothing else changes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::features::PLAIN_CLIENTS;
use super::recipe::Recipe;
use super::shared::PASSWORD;
use crate::foreign;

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
    Ok(lines_without(&fs::read_to_string(folder.join("larder.conf"))?, &OF_THE_MACHINE))
}

/// The same for the recommended files. Paths, addresses and passwords are left to their reader.
pub fn install_recommended(folder: &Path, app_password: &str) -> Result<Vec<String>> {
    let users = recommended("users.acl")?
        .replace("APP_PASSWORD", &format!(">{app_password}"))
        .replace("LARDER_PASSWORD", &format!(">{PASSWORD}"))
        .replace("MONITOR_PASSWORD", ">for-monitoring");
    fs::write(folder.join("users.acl"), users)?;
    let own = format!(
        "bind 127.0.0.1\naclfile users.acl\nmasterauth {PASSWORD}\ncluster-secret {PASSWORD}"
    );
    Ok([lines_without(&recommended("larder.conf")?, &["dir", "bind", "aclfile"]), vec![own]]
        .concat())
}

/// The text of a file in packaging/recommended.
pub fn recommended(file: &str) -> Result<String> {
    let path = foreign::root().join("packaging/recommended").join(file);
    fs::read_to_string(&path).with_context(|| path.display().to_string())
}

/// The lines of a configuration that set neither a port nor one of these options.
fn lines_without(text: &str, options: &[&str]) -> Vec<String> {
    let is_kept = |line: &&str| {
        let name = line.split(' ').next().unwrap_or_default();
        !name.ends_with("port") && !options.contains(&name)
    };
    text.lines().filter(is_kept).map(str::to_owned).collect()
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
