//! Finding and opening the files of the AOF, for its thread, its rewrite and its loader.

use std::fmt::Display;
use std::path::Path;

use larder_persist::aof::set::{self, LogSet};
use larder_protocol::encode::encode_command;
use larder_store::DbIndex;

use super::files::FolderDisk;
use super::journal::Reader;
use crate::config::Config;

/// A log that is open.
pub struct Started {
    /// Its files.
    pub set: LogSet<FolderDisk>,
    /// Reads the journal for it, from where the files end.
    pub reader: Reader,
    /// Bytes of the files before the one that is written to.
    pub before: u64,
}

/// The folder of the AOF.
pub(super) fn folder(config: &Config) -> Result<FolderDisk, String> {
    for (option, name) in
        [("appendfilename", &config.appendfilename), ("appenddirname", &config.appenddirname)]
    {
        if name.is_empty() || name.contains('/') || name == "." || name == ".." {
            return Err(format!("{option} can't be a path, just a name"));
        }
    }
    let folder = Path::new(&config.appenddirname);
    FolderDisk::new(folder).map_err(|error| format!("{}: {error}", folder.display()))
}

/// Whether a log could be begun or gone on with, for those who do not own its files: they stay as they are.
///
/// # Errors
/// Why not.
pub fn check(config: &Config) -> Result<(), String> {
    let manifest = set::read_manifest(&folder(config)?, &config.appendfilename);
    manifest.map(drop).map_err(|error| error.to_string())
}

/// Whether the manifest can be read, but not understood.
pub(super) fn has_damaged_manifest(config: &Config) -> bool {
    let read = folder(config).map(|disk| set::read_manifest(&disk, &config.appendfilename));
    matches!(read, Ok(Err(set::SetError::Manifest(..))))
}

/// Opens the folder of the AOF, and its files if there are any. Only for who owns them: what was left unfinished goes.
///
/// # Errors
/// Why it cannot be used.
pub fn open(config: &Config) -> Result<(FolderDisk, Option<LogSet<FolderDisk>>), String> {
    let disk = folder(config)?;
    let set = LogSet::open(disk.clone(), &config.appendfilename, notes(config));
    Ok((disk, set.map_err(|error| error.to_string())?))
}

/// What the sums of the files' notes begin with.
pub fn notes(config: &Config) -> Option<u64> {
    use std::hash::{BuildHasher, Hasher};
    // Keyed by the system's randomness: nobody outside can know it.
    let random = std::collections::hash_map::RandomState::new().build_hasher().finish();
    config.aof_checksum_enabled.then_some(random)
}

/// What a file begins with whose journal is in this database, if it is in any.
pub(super) fn select(database: Option<DbIndex>) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(db) = database {
        encode_command(&mut bytes, &[b"SELECT".as_slice(), db.0.to_string().as_bytes()]);
    }
    bytes
}

/// An error in the system's words, without its number.
pub fn reason_of(error: &impl Display) -> String {
    let text = error.to_string();
    text.split_once(" (os error").map_or(text.clone(), |(words, _)| words.to_owned())
}
