//! Keeps the AOF of a former primary before a full sync replaces it, because it may hold writes that a failover has lost. The copy
//! consists of hard links, so it takes no time. There is at most one, and the operator deletes it.

use std::path::Path;
use std::{fs, io};

use larder_persist::aof::set::read_manifest;

use super::files::FolderDisk;
use super::host::DurabilityHost;
use crate::config::Config;
use crate::system::log::warning;

/// The name of the folder with the copy.
pub fn folder(config: &Config) -> String {
    format!("{}.diverged", config.appenddirname)
}

/// Makes the copy if there is room, and logs the outcome.
pub fn set_aside(server: &dyn DurabilityHost) {
    let (config, status) = (server.node().config(), server.durability().aof.status());
    if !status.on || status.begins {
        return;
    }
    let outcome = match copy(&config, status.size) {
        Ok(()) => format!("is kept in {}", folder(&config)),
        Err(error) => {
            format!("cannot be kept, and its {} bytes are discarded: {error}", status.size)
        }
    };
    warning(&format!(
        "The new primary may lack writes of this node. The AOF that has them {outcome}"
    ));
    look_for_copy(server);
}

/// Notes for INFO whether the copy exists, so that no worker has to ask the disk.
pub(super) fn look_for_copy(server: &dyn DurabilityHost) {
    let exists = Path::new(&folder(&server.node().config())).exists();
    server.durability().aof.note(|status| status.has_diverged_copy = exists);
}

fn copy(config: &Config, bytes: u64) -> io::Result<()> {
    // The next AOF must be able to grow as large, and to be rewritten then.
    let disk = rustix::fs::statvfs(".")?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) / 3 < bytes {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let (source, target) = (Path::new(&config.appenddirname), folder(config));
    let manifest = read_manifest(&FolderDisk::new(source)?, &config.appendfilename);
    let mut manifest = manifest.map_err(io::Error::other)?.ok_or(io::ErrorKind::NotFound)?;
    manifest.history.clear();
    let draft = Path::new(&target).with_added_extension("tmp");
    remove(&draft)?;
    fs::create_dir(&draft)?;
    for file in manifest.base.iter().chain(&manifest.increments) {
        let name = str::from_utf8(&file.name).map_err(io::Error::other)?;
        fs::hard_link(source.join(name), draft.join(name))?;
    }
    let name = format!("{}.manifest", config.appendfilename);
    fs::write(draft.join(name), manifest.render(config.aof_checksum_enabled))?;
    remove(Path::new(&target))?;
    fs::rename(draft, target)
}

fn remove(folder: &Path) -> io::Result<()> {
    if folder.exists() { fs::remove_dir_all(folder) } else { Ok(()) }
}
