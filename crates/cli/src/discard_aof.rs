//! `larder discard-aof`: deletes an AOF that a node has set aside after a failover. The image for production has no shell for that.
//! It must never delete another folder, and least of all the AOF in use.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use larder_server::durability::diverged::ENDINGS;

use crate::cluster::console;
use crate::keys::bytes;
use crate::up::plural;

#[derive(clap::Args)]
#[command(
    after_help = "Run it on the node's machine or in its container. The node can keep running, and notices the change by itself.\n\
    Example: kubectl exec cache-0 -- larder discard-aof /data/appendonlydir.diverged --yes"
)]
pub struct Arguments {
    /// The folder that `larder cluster status` names, which lies in the node's data folder
    folder: PathBuf,
    /// Do not ask before deleting it
    #[arg(short, long)]
    yes: bool,
}

/// Says how much will be lost, asks, and deletes the folder.
pub fn run(arguments: &Arguments) -> Result<(), String> {
    // A slash at the end would make the system follow a link.
    let folder: PathBuf = arguments.folder.components().collect();
    let name = folder.display();
    if !folder.extension().is_some_and(|it| ENDINGS.iter().any(|ending| it == *ending)) {
        return Err(format!(
            "{name} is no AOF that was set aside. The name of such a folder ends with .{}.",
            ENDINGS.join(" or .")
        ));
    }
    let files = files(&folder).map_err(|error| match error.kind() {
        ErrorKind::NotFound => format!(
            "{name} does not exist. Run this on the node's machine, with the path in its data folder."
        ),
        _ => format!("Can't use {name}: {error}. Nothing was deleted."),
    })?;
    let size = bytes(files.iter().map(|(_, length)| length).sum());
    let mut operator = console::operator(arguments.yes);
    operator.note(&format!(
        "{name} has {size} in {}. It may be the only copy of writes that a failover has lost.",
        plural(files.len(), "file")
    ));
    if !operator.confirm("Delete it for good?") {
        return Err("Nothing was deleted. Answer yes, or pass --yes.".to_owned());
    }
    let deleted = files.iter().try_for_each(|(path, _)| fs::remove_file(path));
    deleted.and_then(|()| fs::remove_dir(&folder)).map_err(|error| {
        format!("Can't delete {name}: {error}. Run this as the user of the node.")
    })?;
    operator.note(&format!("Done. {name} is deleted."));
    Ok(())
}

/// The files with their lengths. A node puts nothing else into such a folder.
fn files(folder: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
    if !folder.symlink_metadata()?.is_dir() {
        return Err(io::Error::other("it is a file or a link, and no folder"));
    }
    let describe = |entry: io::Result<fs::DirEntry>| {
        let entry = entry?;
        match entry.metadata()? {
            about if about.is_file() => Ok((entry.path(), about.len())),
            _ => Err(io::Error::other(format!("{} is no part of an AOF", entry.path().display()))),
        }
    };
    fs::read_dir(folder)?.map(describe).collect()
}
