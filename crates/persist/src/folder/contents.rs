//! Reads what a data folder holds, without loading any data. It must never change a file.

use std::io::{BufReader, Read, Seek, SeekFrom};

use larder_store::Thresholds;

use super::{Folder, unloaded_name};
use crate::aof::set::{read_manifest, size_of_file, unfinished_name};
use crate::aof::{Manifest, Shortened};
use crate::crc64::Crc64;
use crate::disk::{Entry, Tree};
use crate::rdb::{Item, Reader};

/// The AUX field that marks the snapshot of a planned restart. Its text is the ID of the node that wrote it.
const RESTART_MARK: &str = "larder-for-restart";
/// The text of that field in the files of 0.7.
const NO_OWNER: &str = "1";
/// The AUX field with the fingerprint of an AOF that lacks writes of this snapshot. It lapses when that AOF changes.
const OUTDATED_AOF: &str = "larder-outdated-aof";
/// Follows the fingerprint for [`Lineage::Continues`].
const CONTINUES: &str = " continued";
/// The beginning of a file has its creation time or a random number, which tells two files of one name and length apart.
const HEAD_BYTES: u64 = 4096;

/// All that the decisions depend on in a folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The file `dbfilename`.
    pub snapshot: Option<Snapshot>,
    /// The user's snapshot has made room for that of a planned restart.
    pub has_displaced: bool,
    /// The AOF.
    pub aof: AofFiles,
    /// What the AOF evidently lacks.
    pub gap: Option<Gap>,
    /// A replica has noted that it could not run a write.
    pub needs_sync: bool,
}

/// What a snapshot says about itself. One that cannot be read says nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// Set if it was written only for a planned restart.
    pub owner: Option<Owner>,
    /// Set if it has writes that the AOF beside it lacks.
    pub lineage: Option<Lineage>,
}

/// The node that wrote the snapshot of a planned restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The node that looks at it.
    This,
    /// Another node.
    Other,
    /// The mark has no ID.
    Unnamed,
}

/// How data with writes that an AOF lacks relates to that AOF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lineage {
    /// The server had the AOF's data when it turned the AOF off.
    Continues,
    /// The server started without loading the AOF, so each may have data that the other lacks.
    Diverges,
}

/// A loss of data that no crash explains, as in an incomplete copy of the folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gap {
    /// There are files of an AOF, but no manifest.
    NoManifest,
    /// A file is shorter than an orderly stop has left it.
    Shortened,
    /// The load has found a file damaged or missing.
    Damaged,
}

/// The files of an AOF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AofFiles {
    /// There are none.
    None,
    /// One file in the data folder, as Redis wrote it before 7.0.
    Single,
    /// A folder.
    Folder,
}

/// The name and text of the AUX field that marks a snapshot as that of this node's planned restart.
pub fn restart_mark(node: &str) -> (&'static str, String) {
    (RESTART_MARK, node.to_owned())
}

impl<D: Tree> Folder<'_, D> {
    /// Reads the folder. `member` is the ID of the cluster node that asks.
    pub fn look(&self, member: Option<&str>) -> Contents {
        let has = |name: String| matches!(self.disk.entry(&name), Ok(Some(_)));
        // Also a folder of that name, which the load then refuses.
        let has_snapshot = !matches!(self.disk.entry(self.snapshot), Ok(None));
        Contents {
            snapshot: has_snapshot.then(|| self.read_snapshot(member)),
            has_displaced: has(self.displaced_name()),
            aof: self.aof_files(),
            gap: self.gap(),
            needs_sync: has(self.needs_sync_name()),
        }
    }

    /// The name and text of the AUX field for a snapshot with writes that the AOF lacks. `None` without an AOF that can be read.
    pub fn outdated_aof_note(&self, lineage: Lineage) -> Option<(&'static str, String)> {
        let ending = if lineage == Lineage::Continues { CONTINUES } else { "" };
        Some((OUTDATED_AOF, self.fingerprint()? + ending))
    }

    /// The name of the AOF's folder, or of its single file.
    pub fn aof_name(&self) -> Option<&str> {
        match self.aof_files() {
            AofFiles::None => None,
            AofFiles::Single => Some(self.aof_file),
            AofFiles::Folder => Some(self.aof_folder),
        }
    }

    /// The files and folders that were set aside unread.
    pub fn unloaded(&self) -> Vec<String> {
        /// The operator may have deleted some of the earlier copies.
        const GAP_MAX: usize = 8;
        let mut found = Vec::new();
        for name in [self.aof_folder, self.aof_file, self.snapshot] {
            let (mut number, mut last) = (0, 0);
            while number < last + GAP_MAX {
                number += 1;
                let copy = unloaded_name(name, number);
                if matches!(self.disk.entry(&copy), Ok(Some(_))) {
                    found.push(copy);
                    last = number;
                }
            }
        }
        found
    }

    /// The first file of the AOF that is shorter than an orderly stop has left it.
    pub fn shortened(&self) -> Option<Shortened> {
        let folder = self.disk.subfolder(self.aof_folder);
        read_manifest(&folder, self.aof_file)
            .ok()??
            .shortened(|name| size_of_file(&folder, name).ok())
    }

    fn gap(&self) -> Option<Gap> {
        if self.aof_files() != AofFiles::None {
            return self.shortened().map(|_| Gap::Shortened);
        }
        let names = self.disk.subfolder(self.aof_folder).list().ok()?;
        let has_parts = Manifest::of_parts(self.aof_file, &names).is_some();
        (has_parts && !names.contains(&unfinished_name(self.aof_file))).then_some(Gap::NoManifest)
    }

    fn aof_files(&self) -> AofFiles {
        let folder = self.disk.subfolder(self.aof_folder);
        // A single file may have been moved there just before a crash.
        if may_have(&folder, &self.manifest_name()) || may_have(&folder, self.aof_file) {
            AofFiles::Folder
        } else if may_have(&self.disk, self.aof_file) {
            AofFiles::Single
        } else {
            AofFiles::None
        }
    }

    fn read_snapshot(&self, member: Option<&str>) -> Snapshot {
        let mut snapshot = Snapshot::default();
        let source = self.disk.read(self.snapshot).ok().map(BufReader::new);
        let Some(mut reader) = source.and_then(|it| Reader::new(it, &Thresholds::default()).ok())
        else {
            return snapshot;
        };
        while let Ok(Some(Item::Aux(name, text))) = reader.next_item() {
            if name == RESTART_MARK.as_bytes() {
                snapshot.owner = Some(match member {
                    _ if text == NO_OWNER.as_bytes() => Owner::Unnamed,
                    Some(id) if text == id.as_bytes() => Owner::This,
                    _ => Owner::Other,
                });
            } else if name == OUTDATED_AOF.as_bytes()
                && let Some(rest) =
                    self.fingerprint().and_then(|it| text.strip_prefix(it.as_bytes()))
            {
                let continues = rest == CONTINUES.as_bytes();
                snapshot.lineage =
                    Some(if continues { Lineage::Continues } else { Lineage::Diverges });
            }
        }
        snapshot
    }

    /// A checksum of the length and the beginning of each file of the AOF.
    fn fingerprint(&self) -> Option<String> {
        let folder = self.disk.subfolder(self.aof_folder);
        let (disk, names) = match self.aof_files() {
            AofFiles::None => return None,
            AofFiles::Single => (&self.disk, vec![self.aof_file.as_bytes().to_vec()]),
            AofFiles::Folder => {
                let manifest = read_manifest(&folder, self.aof_file).ok()??;
                let files = manifest.base.into_iter().chain(manifest.increments);
                (&folder, files.map(|file| file.name).collect())
            }
        };
        let mut sum = Crc64::new();
        for name in names {
            let mut file = disk.read(str::from_utf8(&name).ok()?).ok()?;
            let mut bytes = file.seek(SeekFrom::End(0)).ok()?.to_le_bytes().to_vec();
            file.rewind().ok()?;
            file.take(HEAD_BYTES).read_to_end(&mut bytes).ok()?;
            sum.update(&bytes);
        }
        Some(format!("{:016x}", sum.value()))
    }
}

/// A disk that fails is no reason to start empty. The attempt to load the file then reports the error.
fn may_have(disk: &impl Tree, name: &str) -> bool {
    matches!(disk.entry(name), Ok(Some(Entry::File)) | Err(_))
}
