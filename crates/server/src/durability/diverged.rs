//! Keeps the AOF of a former primary before a full sync replaces it, because it may hold writes that a failover has lost. The copy
//! consists of hard links, so it takes no time. The first and the newest copy stay until the operator deletes them.

use std::path::Path;
use std::{fs, io};

use larder_persist::aof::set::read_manifest;

use super::files::FolderDisk;
use super::host::DurabilityHost;
use crate::config::Config;
use crate::system::log::warning;

/// The endings of the folders for the first and for the newest copy.
pub const ENDINGS: [&str; 2] = ["diverged", "diverged-newest"];

/// The names of the folders for the first and for the newest copy.
fn folders(config: &Config) -> [String; 2] {
    ENDINGS.map(|ending| format!("{}.{ending}", config.appenddirname))
}

/// The folder of the oldest copy, by `look_for_copy`'s last findings.
pub fn oldest_folder(config: &Config, exist: [bool; 2]) -> Option<String> {
    folders(config).into_iter().zip(exist).find_map(|(folder, exists)| exists.then_some(folder))
}

/// Makes the copy if there is room, and logs the outcome.
pub fn set_aside(server: &dyn DurabilityHost) {
    let (config, status) = (server.node().config(), server.durability().aof.status());
    if !status.on || status.begins {
        return;
    }
    let [first, newest] = folders(&config);
    let target = if Path::new(&first).exists() { newest } else { first };
    let replaced = fs::metadata(&target).and_then(|it| it.modified()).ok();
    let outcome = match copy(&config, status.size, &target) {
        Ok(()) => match replaced.map(|time| time.elapsed().unwrap_or_default().as_secs()) {
            Some(age) => format!(
                "is kept in {target}. The AOF that was set aside there {age} s ago is deleted"
            ),
            None => format!("is kept in {target}"),
        },
        Err(error) => {
            format!("cannot be kept, and its {} bytes are discarded: {error}", status.size)
        }
    };
    warning(&format!(
        "The new primary may lack writes of this node. The AOF that has them {outcome}"
    ));
    look_for_copy(server);
}

/// Notes for INFO which copies exist, so that no worker has to ask the disk.
pub(super) fn look_for_copy(server: &dyn DurabilityHost) {
    let exist = folders(&server.node().config()).map(|folder| Path::new(&folder).exists());
    server.durability().aof.note(|status| status.diverged_copies = exist);
}

fn copy(config: &Config, bytes: u64, target: &str) -> io::Result<()> {
    // The next AOF must be able to grow as large, and to be rewritten then.
    let disk = rustix::fs::statvfs(".")?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) / 3 < bytes {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let source = Path::new(&config.appenddirname);
    let manifest = read_manifest(&FolderDisk::new(source)?, &config.appendfilename);
    let mut manifest = manifest.map_err(io::Error::other)?.ok_or(io::ErrorKind::NotFound)?;
    manifest.history.clear();
    let draft = Path::new(target).with_added_extension("tmp");
    remove(&draft)?;
    fs::create_dir(&draft)?;
    for file in manifest.base.iter().chain(&manifest.increments) {
        let name = str::from_utf8(&file.name).map_err(io::Error::other)?;
        fs::hard_link(source.join(name), draft.join(name))?;
    }
    let name = format!("{}.manifest", config.appendfilename);
    fs::write(draft.join(name), manifest.render(config.aof_checksum_enabled))?;
    remove(Path::new(target))?;
    fs::rename(draft, target)
}

fn remove(folder: &Path) -> io::Result<()> {
    if folder.exists() { fs::remove_dir_all(folder) } else { Ok(()) }
}
