//! Keeps the AOF of a former primary before a full sync replaces it, because it may hold writes that a failover has lost. The first
//! and the newest copy stay until the operator deletes them. A node without an AOF keeps the snapshot that it has started from.

use std::path::Path;
use std::{fs, io};

use super::folder;
use crate::config::Config;
use crate::durability::host::DurabilityHost;
use crate::system::log::warning;

/// The folder of the oldest copy, by `look_for_copy`'s last findings.
pub fn oldest_folder(config: &Config, exist: [bool; 2]) -> Option<String> {
    let names = folder(config).diverged_names().into_iter();
    names.zip(exist).find_map(|(name, exists)| exists.then_some(name))
}

/// Makes the copy if there is room, and logs the outcome.
pub fn set_aside(server: &dyn DurabilityHost) {
    let (config, status) = (server.node().config(), server.durability().aof.status());
    if !status.on {
        return super::keep_loaded_snapshot(server);
    }
    if status.begins {
        return;
    }
    let [first, newest] = folder(&config).diverged_names();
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
pub(in crate::durability) fn look_for_copy(server: &dyn DurabilityHost) {
    let exist =
        folder(&server.node().config()).diverged_names().map(|name| Path::new(&name).exists());
    server.durability().aof.note(|status| status.diverged_copies = exist);
}

fn copy(config: &Config, bytes: u64, target: &str) -> io::Result<()> {
    // The next AOF must be able to grow as large, and to be rewritten then.
    let disk = rustix::fs::statvfs(".")?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) / 3 < bytes {
        return Err(io::ErrorKind::StorageFull.into());
    }
    folder(config).copy_aof(target, config.aof_checksum_enabled)
}
