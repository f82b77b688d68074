//! An AOF that lies in the data folder while `appendonly` is off. A snapshot with later writes records that AOF's fingerprint, so
//! that a start with `appendonly yes` does not load the older data in its place. The record lapses when the AOF changes. This
//! module must never judge by file times, which a copy does not keep, and never changes a file.

use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use larder_persist::aof::set::read_manifest;
use larder_persist::crc64::Crc64;
use larder_persist::rdb::{Item, Reader};

use super::aof_state::Aof;
use super::files::FolderDisk;
use super::host::DurabilityHost;
use crate::config::Config;
use crate::system::log::warning;

/// The AUX field with the fingerprint of the AOF that lacks writes of this snapshot.
const NOTE: &str = "larder-outdated-aof";
/// The beginning of a file has its creation time or a random number, which tells two files of one name and length apart.
const HEAD_BYTES: u64 = 4096;

impl Aof {
    /// The AOF has the first `changes` of this process. Call it before anything that may turn the AOF off.
    pub fn note_last_change(&self, changes: u64) {
        self.outdated_from.store(changes + 1, Ordering::Relaxed);
    }
}

/// Whether the data after so many changes has writes that an AOF in the folder would lack.
pub(super) fn is_outdated(server: &dyn DurabilityHost, changes: u64) -> bool {
    !server.node().config().appendonly
        && changes >= server.durability().aof.outdated_from.load(Ordering::Relaxed)
}

/// The name and text of the note for a snapshot of such data, if there is an AOF.
pub(super) fn note(config: &Config) -> Option<(&'static str, String)> {
    fingerprint(config).map(|text| (NOTE, text))
}

/// For a start with `appendonly no`: warns of the AOF, and lets the next snapshot inherit the note.
pub(super) fn pass_over(server: &dyn DurabilityHost) {
    let config = server.node().config();
    let Some(place) = find(&config, Path::new(".")) else { return };
    let (dir, place) = (&config.dir, place.display());
    if is_behind_snapshot(server, &config) {
        server.durability().aof.outdated_from.store(0, Ordering::Relaxed);
    } else {
        warning(&format!(
            "WARNING: the AOF {dir}/{place} is not loaded, because appendonly is off. If it has your data, restart the server \
             with appendonly yes. CONFIG SET appendonly yes would overwrite it"
        ));
    }
}

/// For a start with `appendonly yes`.
///
/// # Errors
/// The RDB file has writes that the AOF lacks, and the next save would overwrite them.
pub(super) fn require_current(server: &dyn DurabilityHost, config: &Config) -> Result<(), String> {
    // A replica gets those writes from its primary.
    let place = find(config, Path::new(".")).filter(|_| config.replicaof.is_none());
    let Some(place) = place.filter(|_| is_behind_snapshot(server, config)) else { return Ok(()) };
    let (dir, place, snapshot) = (&config.dir, place.display(), &config.dbfilename);
    Err(format!(
        "{dir}/{snapshot} has writes that the AOF lacks, because they were made while appendonly was off. To start from \
         {snapshot}, move {place} out of that folder; the server then writes a new AOF. To start from the AOF and give up those \
         writes, move {snapshot} out instead"
    ))
}

/// The name of the AOF's folder in the data folder, or of the single file that Redis wrote before 7.0.
pub fn find(config: &Config, data_folder: &Path) -> Option<PathBuf> {
    let manifest = format!("{}/{}.manifest", config.appenddirname, config.appendfilename);
    if data_folder.join(manifest).is_file() {
        return Some(PathBuf::from(&config.appenddirname));
    }
    data_folder
        .join(&config.appendfilename)
        .is_file()
        .then(|| PathBuf::from(&config.appendfilename))
}

fn is_behind_snapshot(server: &dyn DurabilityHost, config: &Config) -> bool {
    noted(server, config).is_some_and(|noted| Some(noted) == fingerprint(config))
}

/// The note of the RDB file. A file that cannot be read proves nothing.
fn noted(server: &dyn DurabilityHost, config: &Config) -> Option<String> {
    let source = BufReader::new(File::open(&config.dbfilename).ok()?);
    let mut reader = Reader::new(source, &server.engine().settings.thresholds).ok()?;
    while let Ok(Some(Item::Aux(name, text))) = reader.next_item() {
        if name == NOTE.as_bytes() {
            return String::from_utf8(text).ok();
        }
    }
    None
}

/// A checksum of the length and the beginning of each file. `None` without an AOF that can be read.
fn fingerprint(config: &Config) -> Option<String> {
    let place = find(config, Path::new("."))?;
    let mut paths = Vec::new();
    if place.is_dir() {
        let disk = FolderDisk::new(&place).ok()?;
        let manifest = read_manifest(&disk, &config.appendfilename).ok()??;
        for file in manifest.base.iter().chain(&manifest.increments) {
            paths.push(place.join(str::from_utf8(&file.name).ok()?));
        }
    } else {
        paths.push(place);
    }
    let mut sum = Crc64::new();
    for path in paths {
        let file = File::open(path).ok()?;
        let mut bytes = file.metadata().ok()?.len().to_le_bytes().to_vec();
        file.take(HEAD_BYTES).read_to_end(&mut bytes).ok()?;
        sum.update(&bytes);
    }
    Some(format!("{:016x}", sum.value()))
}
