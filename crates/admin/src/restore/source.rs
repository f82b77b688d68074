//! What is to be restored: a backup or plain RDB files, verified from the first byte to the last. It must never know servers.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};

use larder_base::{Millis, Slot};
use larder_cluster::SlotSet;
use larder_persist::rdb::Entry;

use super::{values, whole};
use crate::backup::files::{self, Content, Snapshot};
use crate::backup::manifest::{self, Manifest, Shard};
use crate::memory::Amount;
use crate::operation::Failure;

/// The memory that a key takes besides its name and its value: the head of its record, and its place in a table.
const KEY_OVERHEAD: usize = 48;

/// Verified files, and what a target must offer to hold them.
pub struct Source {
    snapshots: Vec<Snapshot>,
    /// Keeps a new backup from replacing the files.
    _locks: Vec<File>,
    /// The number of keys, with those that have expired.
    pub keys: u64,
    pub expired: u64,
    /// For each slot, about the memory that its keys take.
    pub slot_bytes: Vec<Amount>,
    pub databases: BTreeSet<u64>,
    pub has_field_ttl: bool,
    /// The length of the longest argument that cannot be split, and its key.
    pub longest: (usize, Vec<u8>),
    /// The source code of each library of functions, by name.
    pub libraries: BTreeMap<String, Vec<u8>>,
    pub warnings: BTreeSet<String>,
}

impl Source {
    /// Reads backups, folders of RDB files and single RDB files.
    pub fn verify(paths: &[PathBuf], now: Millis) -> Result<Source, String> {
        let (mut listed, mut locks) = (Vec::new(), Vec::new());
        for path in paths {
            if path.is_dir() {
                locks.push(files::lock(path, File::try_lock_shared)?);
                listed.extend(list(path)?);
            } else {
                listed.push((Snapshot { path: path.clone(), slots: SlotSet::all() }, None));
            }
        }
        let mut source = Source {
            snapshots: Vec::new(),
            _locks: locks,
            keys: 0,
            expired: 0,
            slot_bytes: vec![Amount::default(); Slot::COUNT],
            databases: BTreeSet::new(),
            has_field_ttl: false,
            longest: (0, Vec::new()),
            libraries: BTreeMap::new(),
            warnings: BTreeSet::new(),
        };
        let slots: usize = listed.iter().map(|(snapshot, _)| snapshot.slots.len()).sum();
        let mut seen = (slots > Slot::COUNT).then(SeenKeys::default);
        for (snapshot, shard) in listed {
            let (path, before) = (snapshot.path.display(), source.keys);
            if let Some(Shard { bytes, sha256, .. }) = &shard
                && files::checksum(&snapshot.path)? != (*bytes, sha256.clone())
            {
                return Err(format!(
                    "{path} is damaged: its size or checksum is not that in the manifest"
                ));
            }
            whole::check_file(&snapshot.path)?;
            source.scan(&snapshot, seen.as_mut(), now)?;
            if shard.is_some_and(|shard| shard.keys != source.keys - before) {
                return Err(format!("The manifest is damaged: {path} has another number of keys"));
            }
            source.snapshots.push(snapshot);
        }
        Ok(source)
    }

    /// The number of files.
    pub fn files(&self) -> usize {
        self.snapshots.len()
    }

    /// Reads all keys again.
    pub fn each_key(
        &self,
        mut visit: impl FnMut(Entry) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        for snapshot in &self.snapshots {
            for content in snapshot.read().map_err(Failure::new)? {
                if let Content::Key(entry) = content.map_err(Failure::new)? {
                    visit(entry)?;
                }
            }
        }
        Ok(())
    }

    fn scan(
        &mut self,
        snapshot: &Snapshot,
        mut seen: Option<&mut SeenKeys>,
        now: Millis,
    ) -> Result<(), String> {
        let path = snapshot.path.display();
        for content in snapshot.read()? {
            match content? {
                Content::Key(entry) if seen.as_mut().is_some_and(|seen| !seen.insert(&entry)) => {
                    return Err(format!(
                        "The key '{}' of {path} is in an earlier file too. Name one file for each shard, or restore the \
                         files one after another with --merge",
                        values::shown(&entry.key)
                    ));
                }
                Content::Key(entry) => self.count(entry, now)?,
                Content::Library(code) => {
                    let name = library_name(&code)
                        .ok_or(format!("{path} has a library without a name"))?;
                    if *self.libraries.entry(name.clone()).or_insert_with(|| code.clone()) != code {
                        self.warnings.insert(format!(
                            "The files differ in the library {name}; the first version is used."
                        ));
                    }
                }
                Content::AofBase => {
                    self.warnings.insert(format!(
                        "{path} is the base of an append-only file. Writes that came after it are not in it."
                    ));
                }
                Content::Module(name) => {
                    self.warnings.insert(format!("The data of the module {name} is left out."));
                }
            }
        }
        Ok(())
    }

    fn count(&mut self, entry: Entry, now: Millis) -> Result<(), String> {
        self.keys += 1;
        if values::has_expired(&entry, now) {
            self.expired += 1;
            return Ok(());
        }
        let size = values::Size::of(&entry)?;
        if let Some(bytes) = self.slot_bytes.get_mut(Slot::of_key(&entry.key).index()) {
            let all = (entry.key.len() + size.bytes + KEY_OVERHEAD) as u64;
            let without_ttl = if entry.deadline.is_none() { all } else { 0 };
            *bytes = bytes.plus(Amount { all, without_ttl });
        }
        self.databases.insert(entry.db);
        self.has_field_ttl |= values::has_field_ttl(&entry.value);
        if size.longest > self.longest.0 {
            self.longest = (size.longest, entry.key);
        }
        Ok(())
    }
}

/// The snapshots in a folder, with what the manifest says of them if there is one.
fn list(folder: &Path) -> Result<Vec<(Snapshot, Option<Shard>)>, String> {
    let names = files::names_in(folder)?;
    if names.iter().any(|name| name == manifest::FILE_NAME) {
        let path = folder.join(manifest::FILE_NAME);
        let manifest = fs::read(&path)
            .map_err(|error| error.to_string())
            .and_then(|text| Manifest::parse(&text));
        let manifest =
            manifest.map_err(|reason| format!("Can't use {}: {reason}", path.display()))?;
        let listed = |shard: Shard| {
            (Snapshot { path: folder.join(&shard.file), slots: shard.slot_set() }, Some(shard))
        };
        return Ok(manifest.shards.into_iter().map(listed).collect());
    }
    if names.iter().any(|name| manifest::is_shard_file(name)) {
        return Err(format!(
            "The backup in {} is incomplete: it has no {}. To restore what is there, name its RDB files",
            folder.display(),
            manifest::FILE_NAME
        ));
    }
    whole::check_folder(folder, &names)?;
    let plain = |name: &String| (Snapshot { path: folder.join(name), slots: SlotSet::all() }, None);
    let listed: Vec<_> = names.iter().filter(|name| name.ends_with(".rdb")).map(plain).collect();
    if listed.is_empty() {
        return Err(format!("{} holds neither a backup nor RDB files", folder.display()));
    }
    Ok(listed)
}

/// The name in the first line of a library, such as `#!lua name=shop`.
fn library_name(code: &[u8]) -> Option<String> {
    let words = larder_protocol::split_words(code.split(|byte| *byte == b'\n').next()?)?;
    let name = words.iter().find_map(|word| {
        word.split_at_checked(5).filter(|(head, _)| head.eq_ignore_ascii_case(b"name="))
    });
    Some(String::from_utf8_lossy(name?.1).into_owned())
}

/// Finds keys that several files have, by hashes that are too long to collide.
#[derive(Default)]
struct SeenKeys {
    hashers: [RandomState; 2],
    hashes: HashSet<[u64; 2]>,
}

impl SeenKeys {
    /// Whether the key is new.
    fn insert(&mut self, entry: &Entry) -> bool {
        self.hashes
            .insert(self.hashers.each_ref().map(|hasher| hasher.hash_one((entry.db, &entry.key))))
    }
}
