//! `larder discard-aof`: deletes an AOF that a node has set aside. The image for production has no shell for that.
//! It must never delete another folder, and least of all the AOF in use.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use larder_persist::aof::set::TEMPORARY;
use larder_persist::folder::{DIVERGED, UNLOADED};

use crate::cluster::console;
use crate::display::plural;
use crate::keys::bytes;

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
    let ending = folder.extension().and_then(|ending| ending.to_str()).unwrap_or_default();
    if !DIVERGED.contains(&ending) && ending.split('-').next() != Some(UNLOADED) {
        return Err(format!(
            "{name} is no AOF that was set aside. The name of such a folder ends with .{} or .{UNLOADED}.",
            DIVERGED.join(", .")
        ));
    }
    let files = files(&folder).map_err(|error| match error.kind() {
        ErrorKind::NotFound => format!(
            "{name} does not exist. Run this on the node's machine, with the path in its data folder."
        ),
        _ => format!("Can't use {name}: {error}. Nothing was deleted."),
    })?;
    let paths: Vec<PathBuf> = files.iter().map(|(path, _)| path.clone()).collect();
    refuse_in_use(&folder, &paths)?;
    let size = bytes(files.iter().map(|(_, length)| length).sum());
    let mut operator = console::operator(arguments.yes);
    operator.note(&format!(
        "{name} has {size} in {}. It may be the only copy of some writes.",
        plural(files.len(), "file")
    ));
    if !operator.confirm("Delete it for good?") {
        return Err("Nothing was deleted. Answer yes, or pass --yes.".to_owned());
    }
    // A server may have started while the question was open.
    refuse_in_use(&folder, &paths)?;
    let deleted = files.iter().try_for_each(|(path, _)| fs::remove_file(path));
    deleted.and_then(|()| fs::remove_dir(&folder)).map_err(|error| {
        format!("Can't delete {name}: {error}. Run this as the user of the node.")
    })?;
    operator.note(&format!("Done. {name} is deleted."));
    Ok(())
}

/// The files with their lengths. Fails if the folder holds anything but the files of one AOF.
fn files(folder: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
    if !folder.symlink_metadata()?.is_dir() {
        return Err(io::Error::other("it is a file or a link, and no folder"));
    }
    let describe = |entry: io::Result<fs::DirEntry>| {
        let entry = entry?;
        match entry.metadata()? {
            about if about.is_file() => Ok((entry.path(), about.len())),
            _ => Err(foreign(&entry.path())),
        }
    };
    let files: Vec<_> = fs::read_dir(folder)?.map(describe).collect::<io::Result<_>>()?;
    let names = || files.iter().map(|(path, _)| name_of(path));
    let prefix = names().find_map(numbered_prefix);
    let prefix = prefix.or_else(|| names().find_map(|name| name.strip_suffix(".manifest")));
    let is_part = |name: &str| {
        // An AOF from before Redis 7.0 has become the base under its bare name.
        let own = numbered_prefix(name).or_else(|| name.strip_suffix(".manifest")).unwrap_or(name);
        Some(own) == prefix || name.starts_with(TEMPORARY)
    };
    match files.iter().find(|(path, _)| !is_part(name_of(path))) {
        Some((path, _)) => Err(foreign(path)),
        None => Ok(files),
    }
}

fn foreign(path: &Path) -> io::Error {
    io::Error::other(format!("{} is no part of an AOF", path.display()))
}

fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// The `appendfilename` in the name of a base or an increment.
fn numbered_prefix(name: &str) -> Option<&str> {
    let rest =
        [".base.rdb", ".base.aof", ".incr.aof"].iter().find_map(|it| name.strip_suffix(it))?;
    let (prefix, number) = rest.rsplit_once('.')?;
    number.parse::<u64>().is_ok().then_some(prefix)
}

/// A server keeps its newest increment open. This finds only the processes that `/proc` lets this user inspect.
pub fn refuse_in_use(folder: &Path, files: &[PathBuf]) -> Result<(), String> {
    let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let identity = |path: &Path| path.metadata().ok().map(|about| (about.dev(), about.ino()));
    // The folder's name counts too, because a copy consists of hard links to the AOF that was in use. The whole path may differ
    // in a container.
    let is_inside = |descriptor: &Path| {
        let Ok(target) = fs::read_link(descriptor) else { return false };
        target.parent().and_then(Path::file_name) == folder.file_name()
            && files
                .iter()
                .filter_map(|file| identity(file))
                .any(|own| Some(own) == identity(descriptor))
    };
    let mut processes = entries(Path::new("/proc")).map(|entry| entry.path());
    match processes.find(|it| entries(&it.join("fd")).any(|open| is_inside(&open.path()))) {
        Some(process) => Err(format!(
            "{} is in use by the process {}, which may be a server. Stop it first. Nothing was changed.",
            folder.display(),
            name_of(&process)
        )),
        None => Ok(()),
    }
}
