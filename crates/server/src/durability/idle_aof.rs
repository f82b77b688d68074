//! An AOF that lies in the data folder while `appendonly` is off. A snapshot with later writes records that AOF's fingerprint, so
//! that a start with `appendonly yes` does not load the older data in its place. The record lapses when the AOF changes. This
//! module must never judge by file times, which a copy does not keep. The file that is not loaded is renamed, and kept.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use larder_persist::aof::set::read_manifest;
use larder_persist::crc64::Crc64;

use super::aof_state::Aof;
use super::files::FolderDisk;
use super::host::DurabilityHost;
use super::snapshot_notes;
use crate::config::Config;
use crate::config::folder::sync_folder;
use crate::system::log::warning;

/// The AUX field with the fingerprint of the AOF that lacks writes of this snapshot.
const NOTE: &str = "larder-outdated-aof";
/// Follows the fingerprint if the snapshot's data has grown out of the AOF's.
const CONTINUES: &str = " continued";
/// The ending of a file that has been set aside.
const UNLOADED: &str = "unloaded";
/// The beginning of a file has its creation time or a random number, which tells two files of one name and length apart.
const HEAD_BYTES: u64 = 4096;

/// How a snapshot with writes that the AOF lacks relates to that AOF.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Later {
    /// The server had the AOF's data when it turned the AOF off.
    Continues,
    /// The server started without loading the AOF, so each file may have data that the other lacks.
    Diverges,
}

impl Aof {
    /// The AOF has the first `changes` of this process. Call it before anything that may turn the AOF off.
    pub fn note_last_change(&self, changes: u64) {
        self.outdated_from.store(changes + 1, Ordering::Relaxed);
        self.is_continued.store(true, Ordering::Relaxed);
    }
}

/// Whether the data after so many changes has writes that an AOF in the folder would lack.
pub(super) fn is_outdated(server: &dyn DurabilityHost, changes: u64) -> bool {
    !server.node().config().appendonly
        && changes >= server.durability().aof.outdated_from.load(Ordering::Relaxed)
}

/// The name and text of the note for a snapshot of such data, if there is an AOF.
pub(super) fn note(server: &dyn DurabilityHost, config: &Config) -> Option<(&'static str, String)> {
    let aof = &server.durability().aof;
    // An AOF that is being closed takes no more writes but still grows, which would void the note. One whose closing has not
    // begun will get all writes of this snapshot.
    let _closed = aof.closing.lock();
    let is_continued = aof.is_continued.load(Ordering::Relaxed);
    fingerprint(config).map(|text| (NOTE, text + if is_continued { CONTINUES } else { "" }))
}

/// For a start with `appendonly no`: warns of the AOF, and lets the next snapshot inherit the note.
pub(super) fn pass_over(server: &dyn DurabilityHost) {
    let config = server.node().config();
    let Some(place) = find(&config, Path::new(".")) else { return };
    let (dir, place) = (&config.dir, place.display());
    if let Some(later) = later_snapshot(server, &config) {
        let aof = &server.durability().aof;
        aof.outdated_from.store(0, Ordering::Relaxed);
        aof.is_continued.store(later == Later::Continues, Ordering::Relaxed);
    } else {
        warning(&format!(
            "WARNING: the AOF {dir}/{place} is not loaded, because appendonly is off. If it has your data, restart the server \
             with appendonly yes. CONFIG SET appendonly yes would overwrite it"
        ));
    }
}

/// For a start with `appendonly yes`: if the RDB file has writes that the AOF lacks, sets one of them aside.
///
/// # Errors
/// Only an operator can choose, or the file cannot be renamed.
pub(super) fn choose(server: &dyn DurabilityHost, config: &Config) -> Result<(), String> {
    // A replica gets those writes from its primary.
    let Some(aof) = find(config, Path::new(".")).filter(|_| config.replicaof.is_none()) else {
        return Ok(());
    };
    let Some(later) = later_snapshot(server, config) else { return Ok(()) };
    let dir = &config.dir;
    let place = aof.display();
    let snapshot = &config.dbfilename;
    let problem = format!(
        "{dir}/{snapshot} has writes that the AOF lacks, because they were made while appendonly was off"
    );
    let loser = match later {
        Later::Continues => aof.as_path(),
        // A member compares its copy with the others before it serves, and a refusal would stop a rolling restart.
        Later::Diverges if config.cluster_enabled => Path::new(snapshot),
        Later::Diverges => {
            return Err(format!(
                "{problem}. The server had not loaded the AOF then, so {snapshot} may also lack all of the AOF's data. `larder \
                 check` shows what each holds. To start from the AOF, move {snapshot} out of that folder. To start from \
                 {snapshot}, move {place} out instead; the server then writes a new AOF"
            ));
        }
    };
    let name = loser.display();
    set_aside(loser).map_err(|error| {
        format!("{problem}. {name} cannot be set aside: {error}. Move its data out of that folder")
    })?;
    warning(&format!(
        "{problem}. {name} is not loaded, and is kept as {name}.{UNLOADED} until you delete it"
    ));
    Ok(())
}

/// Replaces an earlier copy.
fn set_aside(path: &Path) -> io::Result<()> {
    // The next file would be created on another disk than the operator has chosen.
    if path.is_symlink() {
        return Err(io::Error::other("it is a symbolic link"));
    }
    let target = path.with_added_extension(UNLOADED);
    if target.is_dir() {
        fs::remove_dir_all(&target)?;
    }
    fs::rename(path, target)?;
    sync_folder(Path::new("."))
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

fn later_snapshot(server: &dyn DurabilityHost, config: &Config) -> Option<Later> {
    let noted = snapshot_notes::read(server, config, NOTE)?;
    let rest = noted.strip_prefix(&fingerprint(config)?)?;
    Some(if rest == CONTINUES { Later::Continues } else { Later::Diverges })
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
