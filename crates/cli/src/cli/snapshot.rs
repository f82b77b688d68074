//! `larder cli --rdb`: fetches the snapshot of one server as a replica would. It must never leave a partial snapshot in the place of
//! an earlier one.

use std::fs::{self, OpenOptions};
use std::io::{self, Read, Write};
use std::path::Path;

use larder_admin::backup::fetch_snapshot;
use larder_admin::{Error, Info};
use larder_server::config::folder::Draft;

use super::Console;
use super::session::Stop;
use crate::complain;

/// As with redis-cli, so that the next step of a backup job can read the file as another user. The umask still applies.
const MODE: u32 = 0o644;

/// Saves the snapshot in a file, or with `-` prints it. Returns the exit status.
pub fn save(console: &mut Console, target: &Path) -> Result<u8, Stop> {
    let connection = console.session.own_connection()?;
    // A user that may replicate need not be allowed INFO.
    let info = Info::parse(&connection.text(&["INFO", "server"]).unwrap_or_default());
    let address = connection.address().clone();
    if let Some(shards) = super::cluster::shards(connection).filter(|shards| *shards > 1) {
        complain(&format!(
            "Warning: {address} holds only one of {shards} shards. `larder cluster backup` saves all."
        ));
    }
    let mut incoming = fetch_snapshot(console.session.take_own_connection()?, &info)?;
    match (write(&mut incoming, target), incoming.failure) {
        (_, Some(cause)) => Err(Error { address, cause }.into()),
        (Err(error), None) => {
            Err(Stop::Input(format!("Can't write {}: {error}", target.display())))
        }
        (Ok(bytes), None) => {
            complain(&format!("Saved the snapshot of {address}: {bytes} bytes"));
            Ok(0)
        }
    }
}

fn write(source: &mut impl Read, target: &Path) -> io::Result<u64> {
    if target == Path::new("-") {
        let mut output = io::stdout().lock();
        let bytes = io::copy(source, &mut output)?;
        return output.flush().map(|()| bytes);
    }
    // A device, a pipe or a link such as /dev/stdout must not be replaced.
    let earlier = fs::symlink_metadata(target).ok();
    if earlier.as_ref().is_some_and(|it| !it.is_file()) {
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).open(target)?;
        return io::copy(source, &mut file);
    }
    let temporary = target.with_added_extension(format!("{}.tmp", std::process::id()));
    let draft = Draft::write(&temporary, MODE, b"")?;
    if let Some(earlier) = earlier {
        draft.file().set_permissions(earlier.permissions())?;
    }
    let bytes = io::copy(source, &mut draft.file())?;
    draft.commit(target).map(|()| bytes)
}
