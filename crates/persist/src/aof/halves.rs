//! Tells an RDB file from the first part of an AOF, which looks the same but lacks the later writes. It opens no file itself.

use std::io::{self, BufRead, Seek};

use super::scan::scan;

/// How to get an RDB file from an AOF.
pub const CURE: &str = "Start a server on the AOF with `appendonly yes`, run SAVE there, and use the RDB file that it writes";

/// What is wrong with a file for which [`commands_follow`] holds.
pub const COMMANDS_FOLLOW: &str =
    "it is an append-only file (AOF), and later writes follow its RDB part";

/// Whether an AUX field says that its file was written as the base of an AOF.
pub fn marks_base(name: &[u8], value: &[u8]) -> bool {
    matches!((name, value), (b"aof-base" | b"aof-preamble", b"1"))
}

/// Whether commands follow the RDB data that was read from this source, as in the single AOF of Redis 4 to 6.
///
/// # Errors
/// Those of the source.
pub fn commands_follow(mut rest: impl BufRead) -> io::Result<bool> {
    Ok(matches!(rest.fill_buf()?.first(), Some(b'*' | b'#')))
}

/// The name of a file in the same folder that holds writes which are later than the file `name`, if that is the base of an AOF.
/// The names decide and not the manifest, which may have been left behind when the files were copied.
///
/// # Errors
/// Those of `open`.
pub fn later_writes<'n, R: BufRead + Seek>(
    name: &str,
    names_in_folder: &'n [String],
    mut open: impl FnMut(&str) -> io::Result<R>,
) -> io::Result<Option<&'n str>> {
    // An old single file keeps its name when it becomes a base.
    let log = log_of(name, ".base.rdb").unwrap_or(name);
    for other in names_in_folder.iter().filter(|other| log_of(other, ".incr.aof") == Some(log)) {
        // A damaged file may hold writes too.
        if !scan(&mut open(other)?, 0).is_ok_and(|found| found.commands == 0) {
            return Ok(Some(other));
        }
    }
    Ok(None)
}

/// `appendonly.aof` for `appendonly.aof.7` and this ending.
fn log_of<'n>(name: &'n str, ending: &str) -> Option<&'n str> {
    Some(name.strip_suffix(ending)?.rsplit_once('.')?.0)
}
