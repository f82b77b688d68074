//! Refuses sources that are only the older part of a server's data, because an AOF holds later writes. It must never know servers.

use std::fs::File;
use std::io::{self, BufReader};

use larder_persist::aof::halves::{self, CURE};

use crate::backup::Place;
use crate::backup::place::Names;
use crate::operation::Failure;

/// Refuses the base of an AOF whose increments lie beside it.
pub fn check_file(file: &Place) -> Result<(), Failure> {
    let unreadable = |error| file.failure("read", &error);
    let (folder, name) = file.split().map_err(unreadable)?;
    // A file may be readable in a folder that cannot be listed.
    let names = folder.names().unwrap_or_default().files;
    let open = |name: &str| match &folder {
        Place::Local(path) => File::open(path.join(name)).map(BufReader::new),
        Place::Stored { .. } => {
            Err(io::Error::other(format!("{name} may hold later writes. {CURE}")))
        }
    };
    match halves::later_writes(&name, &names, open).map_err(unreadable)? {
        Some(later) => Err(Failure::new(format!(
            "{file} is only the base of an append-only file (AOF), and {later} holds later writes. {CURE}."
        ))),
        None => Ok(()),
    }
}

/// Refuses the data folder of a server that keeps an AOF, because its RDB file may be much older.
pub fn check_folder(folder: &Place, names: &Names) -> Result<(), Failure> {
    let is_aof = |name: &&String| {
        let has_manifest = |inner: Names| inner.files.iter().any(|it| it.ends_with(".manifest"));
        (name.ends_with(".aof") && !name.ends_with(".incr.aof"))
            || folder.join(name).names().is_ok_and(has_manifest)
    };
    // The files include links to folders.
    match names.folders.iter().chain(&names.files).find(is_aof) {
        Some(name) => Err(Failure::new(format!(
            "{folder} holds the append-only file (AOF) {name}, which may be newer than its RDB files. {CURE}. To restore an RDB \
             file as it is, name that file."
        ))),
        None => Ok(()),
    }
}
