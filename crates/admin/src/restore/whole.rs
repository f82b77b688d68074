//! Refuses sources that are only the older part of a server's data, because an AOF holds later writes. It must never know servers.

use std::fs::{self, File};
use std::io::BufReader;
use std::path::Path;

use larder_persist::aof::halves::{self, CURE};

use crate::backup::files::names_in;

/// Refuses the base of an AOF whose increments lie beside it.
pub fn check_file(path: &Path) -> Result<(), String> {
    let named = |error| format!("{}: {error}", path.display());
    let real = fs::canonicalize(path).map_err(named)?;
    let (Some(folder), Some(name)) = (real.parent(), real.file_name()) else { return Ok(()) };
    // A file may be readable in a folder that cannot be listed.
    let names = names_in(folder).unwrap_or_default();
    let open = |name: &str| File::open(folder.join(name)).map(BufReader::new);
    match halves::later_writes(&name.to_string_lossy(), &names, open).map_err(named)? {
        Some(later) => Err(format!(
            "{} is only the base of an append-only file (AOF), and {later} holds later writes. {CURE}",
            path.display()
        )),
        None => Ok(()),
    }
}

/// Refuses the data folder of a server that keeps an AOF, because its RDB file may be much older.
pub fn check_folder(folder: &Path, names: &[String]) -> Result<(), String> {
    let is_aof = |name: &&String| {
        let has_manifest = |inner: Vec<String>| inner.iter().any(|it| it.ends_with(".manifest"));
        (name.ends_with(".aof") && !name.ends_with(".incr.aof"))
            || names_in(&folder.join(name)).is_ok_and(has_manifest)
    };
    match names.iter().find(is_aof) {
        Some(name) => Err(format!(
            "{} holds the append-only file (AOF) {name}, which may be newer than its RDB files. {CURE}. To restore an RDB \
             file as it is, name that file",
            folder.display()
        )),
        None => Ok(()),
    }
}
