//! What is to be restored: a backup or plain RDB files, verified from the first byte to the last. It must never know servers.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::File;
use std::hash::{BuildHasher, RandomState};

use larder_base::{DatabaseSet, Millis, Slot, SlotTable};
use larder_cluster::SlotSet;
use larder_persist::rdb::Entry;
use larder_store::expendable::Expendable;
use larder_store::kept::Kept;
use larder_store::keyspace::tags::names;
use larder_store::{Record, ValueRef, expiry, table};

use super::scope::Scope;
use super::{values, whole};
use crate::backup::files::{Checksum, Content, Snapshot};
use crate::backup::manifest::{self, Manifest, Shard};
use crate::backup::origin::{Origin, Shortfall};
use crate::backup::series::{self, State};
use crate::backup::{Place, counted};
use crate::indexes::Definition;
use crate::memory::{Amount, share};
use crate::operation::Failure;
use crate::storage::movable_bytes;

/// Progress is reported after this many keys.
const REPORT_KEYS: u64 = 4096;

/// Verified files, and what a target must offer to hold them.
pub struct Source {
    snapshots: Vec<Snapshot>,
    /// Keeps a new backup from replacing the files.
    locks: Vec<File>,
    /// The backups among the files.
    pub backups: Vec<Backup>,
    /// The number of keys, with those that have expired.
    pub keys: u64,
    pub expired: u64,
    /// The keys that count. All other figures leave the rest out.
    pub scope: Scope,
    /// The number of keys outside the scope.
    pub left_out: u64,
    /// The unsharded databases of the target, by the time that the keys are written.
    pub unsharded: DatabaseSet,
    /// For each routing slot, about the memory that its keys take.
    pub slot_bytes: SlotTable<Amount>,
    pub databases: BTreeSet<u64>,
    pub has_field_ttl: bool,
    /// The names of the types of the values.
    pub types: BTreeSet<&'static str>,
    /// Some keys are cache entries with tags.
    has_tags: bool,
    /// For each database, the slots in which some key has a TTL.
    pub slots_with_ttl: BTreeMap<u64, SlotSet>,
    /// The memory of all keys in the files, also of those that are left out.
    all_bytes: u64,
    /// The length of the longest argument that cannot be split, and its key.
    pub longest: (usize, Vec<u8>),
    /// The source code of each library of functions, by name.
    pub libraries: BTreeMap<String, Vec<u8>>,
    /// The search indexes.
    pub indexes: Vec<Definition>,
    pub warnings: BTreeSet<String>,
}

/// A complete backup.
pub struct Backup {
    /// Where it is. For a series, this is the subfolder that was chosen.
    pub folder: Place,
    /// What it holds.
    pub manifest: Manifest,
}

/// The places to read, and the target, whose own backups are preferred in a folder that several share.
pub type Places<'a> = (&'a [Place], Option<&'a Origin>);

/// A file to read, with the number of its keys if a manifest states it.
struct Listed {
    snapshot: Snapshot,
    keys: Option<u64>,
}

impl Listed {
    fn plain(file: Place) -> Listed {
        let (slots, unsharded) = (SlotSet::all(), DatabaseSet::EMPTY);
        Listed { snapshot: Snapshot { file, slots, unsharded, checksum: None }, keys: None }
    }

    fn of(shard: &Shard, unsharded: DatabaseSet, folder: &Place) -> Listed {
        let checksum = Some(Checksum { bytes: shard.bytes, sha256: shard.sha256.clone() });
        let snapshot = Snapshot {
            file: folder.join(&shard.file),
            slots: shard.slot_set(),
            unsharded,
            checksum,
        };
        Listed { snapshot, keys: Some(shard.keys) }
    }
}

impl Source {
    /// Reads backups, folders of RDB files and single RDB files. `unsharded` turns the backups' list into that of the target.
    pub fn verify(
        places: Places<'_>,
        scope: Scope,
        now: Millis,
        unsharded: &dyn Fn(DatabaseSet) -> DatabaseSet,
        progress: &mut dyn FnMut(&str),
    ) -> Result<Source, Failure> {
        let (mut source, listed) = Source::find(places)?;
        source.unsharded = unsharded(source.saved_unsharded());
        source.scope = scope;
        for backup in &source.backups {
            let options = backup.manifest.settings.options.as_ref();
            if let Some(groups) = options.and_then(|it| it.get(larder_config::key_groups::OPTION)) {
                source.scope.add_key_groups(groups);
            }
            let encoded = backup.manifest.settings.encoded_indexes();
            let place = &backup.folder;
            add_indexes(&mut source.indexes, encoded.as_deref(), place, &mut source.warnings)
                .map_err(|reason| Failure::new(format!("{reason}.")))?;
        }
        let slots: usize = listed.iter().map(|file| file.snapshot.slots.len()).sum();
        let mut seen = (slots > Slot::COUNT).then(SeenKeys::default);
        for Listed { snapshot, keys } in listed {
            let (file, before) = (&snapshot.file, source.keys + source.left_out);
            if keys.is_none() {
                whole::check_file(file)?;
            }
            snapshot.visit(|content| {
                if source.keys % REPORT_KEYS == 0 {
                    progress(&format!("Verified {}.", counted(source.keys, "key")));
                }
                let scanned = source.scan(content, file, seen.as_mut(), now);
                scanned.map_err(|reason| Failure::new(format!("{reason}.")))
            })?;
            if keys.is_some_and(|keys| keys != source.keys + source.left_out - before) {
                let problem =
                    format!("The manifest is damaged: {file} has another number of keys.");
                return Err(Failure::new(problem));
            }
            source.snapshots.push(snapshot);
        }
        Ok(source)
    }

    /// Reads only the manifests. The result has no keys and no functions.
    pub fn without_data(places: Places<'_>) -> Result<Source, Failure> {
        Ok(Source::find(places)?.0)
    }

    fn find((places, target): Places<'_>) -> Result<(Source, Vec<Listed>), Failure> {
        let mut source = Source {
            snapshots: Vec::new(),
            locks: Vec::new(),
            backups: Vec::new(),
            keys: 0,
            expired: 0,
            scope: Scope::default(),
            left_out: 0,
            slot_bytes: SlotTable::default(),
            unsharded: DatabaseSet::EMPTY,
            databases: BTreeSet::new(),
            has_field_ttl: false,
            types: BTreeSet::new(),
            has_tags: false,
            slots_with_ttl: BTreeMap::new(),
            all_bytes: 0,
            longest: (0, Vec::new()),
            libraries: BTreeMap::new(),
            indexes: Vec::new(),
            warnings: BTreeSet::new(),
        };
        let mut listed = Vec::new();
        for place in places {
            if place.to_string().ends_with(manifest::FILE_NAME) {
                listed.extend(source.list_named(place)?);
                continue;
            }
            match place.is_folder()? {
                true => listed.extend(source.list(place, target)?),
                false => listed.push(Listed::plain(place.clone())),
            }
        }
        Ok((source, listed))
    }

    /// The snapshots of the backup with this manifest, even if newer ones lie in subfolders beside it.
    fn list_named(&mut self, file: &Place) -> Result<Vec<Listed>, Failure> {
        let (folder, _) = file.split().map_err(|error| file.failure("read", &error))?;
        self.locks.extend(folder.lock(File::try_lock_shared)?);
        match series::state(&folder, &folder.names()?)? {
            State::Complete(manifest) => Ok(self.choose(folder, manifest)),
            State::Unknown(reason) => Err(series::unusable(&folder, &reason)),
            State::Incomplete | State::Empty => Err(series::unusable(&folder, "it is missing")),
        }
    }

    fn choose(&mut self, folder: Place, manifest: Manifest) -> Vec<Listed> {
        let listed = |shard| Listed::of(shard, manifest.unsharded(), &folder);
        let listed = manifest.shards.iter().map(listed).collect();
        if manifest.is_partial {
            self.warnings.insert(format!("The backup in {folder} holds {}.", manifest.contents()));
        }
        self.backups.push(Backup { folder, manifest });
        listed
    }

    /// The snapshots of the newest complete backup in a folder, or else its plain RDB files.
    fn list(&mut self, folder: &Place, target: Option<&Origin>) -> Result<Vec<Listed>, Failure> {
        self.locks.extend(folder.lock(File::try_lock_shared)?);
        let names = folder.names()?;
        let mut incomplete =
            names.files.iter().any(|name| manifest::is_shard_file(name)).then(|| folder.clone());
        let members = series::members(folder, &names)?.into_iter();
        let members =
            members.map(|it| Ok((it.state()?, it))).collect::<Result<Vec<_>, Failure>>()?;
        let complete = members.iter().filter_map(|(state, member)| match state {
            State::Complete(manifest) => Some((manifest.clone(), member.folder.clone())),
            State::Incomplete | State::Empty | State::Unknown(_) => None,
        });
        let (own, others): (Vec<_>, Vec<_>) =
            complete.partition(|(it, _)| target.is_some_and(|target| target.has_made(it)));
        for (state, member) in members {
            match state {
                State::Complete(manifest)
                    if !own.is_empty() && own.iter().all(|(it, _)| *it != manifest) =>
                {
                    self.warnings.insert(format!(
                        "The newer backup in {} is of another cluster or server.",
                        member.folder
                    ));
                }
                State::Complete(manifest) => {
                    self.compare_with_older(&manifest, if own.is_empty() { &others } else { &own });
                    return Ok(self.choose(member.folder, manifest));
                }
                State::Incomplete => {
                    let skipped = format!("The newer backup in {} is incomplete.", member.folder);
                    self.warnings.insert(skipped);
                    incomplete.get_or_insert(member.folder);
                }
                State::Empty => {}
                // Older data must not take its place unasked.
                State::Unknown(reason) => {
                    let advice = "To use an older backup, name its folder.";
                    return Err(series::unusable(&member.folder, &reason).advise(advice));
                }
            }
        }
        if let Some(folder) = incomplete {
            return Err(Failure::new(format!(
                "The backup in {folder} is incomplete: it has no {}. To restore what is there, name its RDB files.",
                manifest::FILE_NAME
            )));
        }
        whole::check_folder(folder, &names)?;
        let plain = names.files.iter().filter(|name| name.ends_with(".rdb"));
        let listed: Vec<_> = plain.map(|name| Listed::plain(folder.join(name))).collect();
        if listed.is_empty() {
            return Err(Failure::new(format!("{folder} holds neither a backup nor RDB files.")));
        }
        Ok(listed)
    }

    /// Warns if the operator may have meant another of these backups than the chosen one.
    fn compare_with_older(&mut self, chosen: &Manifest, all: &[(Manifest, Place)]) {
        let has_origin = |it: &Manifest| !it.origin.is_empty();
        let is_foreign = |it: &Manifest| {
            has_origin(it) && has_origin(chosen) && it.origin.is_disjoint(&chosen.origin)
        };
        if let Some((_, folder)) = all.iter().find(|(it, _)| is_foreign(it)) {
            self.warnings.insert(format!(
                "The folder has backups of several clusters or servers, and the newest is taken. To take another, name it, as in {folder}."
            ));
        }
        let newest = std::slice::from_ref(chosen);
        if let Some((lost, folder)) =
            all.iter().find_map(|(it, folder)| Some((Shortfall::of(newest, it)?, folder)))
        {
            self.warnings.insert(format!(
                "The newest backup has only {}, and an older one has {}. To take that, name {}.",
                lost.describe(lost.keys),
                lost.older_keys,
                folder.join(manifest::FILE_NAME)
            ));
        }
    }

    /// About the memory that the keys will take.
    pub fn memory_bytes(&self) -> u64 {
        let measured = SlotSet::all().iter().map(|slot| self.slot_bytes[slot].all).sum();
        self.recorded_share(false)
            .map_or(measured, |(part, whole)| share(measured, part, whole).max(measured))
    }

    /// The memory that the backups' sources really took, and the size of their records, if the first says more about a target that
    /// `compresses` or not. The records lack indexes and tags, and are not compressed.
    pub fn recorded_share(&self, compresses: bool) -> Option<(u64, u64)> {
        let manifests = || self.backups.iter().map(|backup| &backup.manifest);
        let shards: Vec<&Shard> = manifests().flat_map(|it| &it.shards).collect();
        let recorded: u64 = shards.iter().map(|shard| shard.memory_bytes).sum::<Option<u64>>()?;
        let has_compressed = |it: &Manifest| {
            it.settings
                .options
                .as_ref()
                .and_then(|all| all.get("value-compression"))
                .is_some_and(|method| method != "no")
        };
        let is_comparable =
            shards.len() == self.files() && manifests().all(|it| has_compressed(it) == compresses);
        let has_more = self.has_tags || !self.indexes.is_empty();
        let recorded = if has_more { recorded } else { recorded.min(self.all_bytes) };
        // The sources' figures include an estimate of what they need for themselves, so small ones say little.
        let least = if compresses { 0 } else { self.all_bytes - self.all_bytes / 10 };
        is_comparable.then_some((recorded.max(least), self.all_bytes))
    }

    /// The databases that were unsharded where a backup was taken.
    pub fn saved_unsharded(&self) -> DatabaseSet {
        self.backups.iter().flat_map(|backup| backup.manifest.unsharded().iter()).collect()
    }

    /// The number of files.
    pub fn files(&self) -> usize {
        self.snapshots.len()
    }

    /// For each slot, only the parts of [`Source::slot_bytes`] that these rules keep, or make evictable without a TTL. It reads all
    /// keys again.
    pub fn grouped_bytes(
        &self,
        kept: Option<&Kept>,
        expendable: Option<&Expendable>,
        now: Millis,
    ) -> Result<SlotTable<Amount>, Failure> {
        let mut slots = SlotTable::<Amount>::default();
        self.each_key(|entry| {
            let Ok(db) = u8::try_from(entry.db) else { return Ok(()) };
            let is_kept = kept.is_some_and(|rules| rules.has(db, &entry.key));
            let is_expendable = entry.deadline.is_none()
                && matches!(entry.value.as_ref(), ValueRef::Text(_))
                && expendable.is_some_and(|rules| rules.has_string(db, &entry.key));
            if (is_kept || is_expendable) && !values::has_expired(&entry, now) {
                let amount = &mut slots[self.unsharded.routing_slot(db, &entry.key)];
                let (deadline, bytes) = (entry.deadline, memory_of(entry));
                if is_kept {
                    amount.kept += bytes;
                    amount.kept_with_ttl += deadline.map_or(0, |_| bytes);
                } else {
                    amount.expendable += bytes;
                }
            }
            Ok(())
        })?;
        Ok(slots)
    }

    /// Reads all keys again.
    pub fn each_key(
        &self,
        mut visit: impl FnMut(Entry) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.snapshots.iter().try_for_each(|snapshot| {
            snapshot.visit(|content| match content {
                Content::Key(entry) if self.scope.has(entry.db, &entry.key) => visit(entry),
                _ => Ok(()),
            })
        })
    }

    fn scan(
        &mut self,
        content: Content,
        path: &Place,
        mut seen: Option<&mut SeenKeys>,
        now: Millis,
    ) -> Result<(), String> {
        match content {
            Content::Key(entry) if !self.scope.has(entry.db, &entry.key) => {
                self.left_out += 1;
                self.all_bytes += memory_of(entry);
            }
            Content::Library(_) if !self.scope.has_functions() => {}
            Content::Key(entry) if seen.as_mut().is_some_and(|seen| !seen.insert(&entry)) => {
                return Err(format!(
                    "The key '{}' of {path} is in an earlier file too. Name one file for each shard, or restore the \
                     files one after another with --merge",
                    crate::replies::shown(&entry.key)
                ));
            }
            Content::Key(entry) => self.count(entry, now)?,
            Content::Library(code) => {
                let name =
                    library_name(&code).ok_or(format!("{path} has a library without a name"))?;
                if *self.libraries.entry(name.clone()).or_insert_with(|| code.clone()) != code {
                    self.warnings.insert(format!(
                        "The files differ in the library {name}; the first version is used."
                    ));
                }
            }
            Content::Indexes(encoded) => {
                add_indexes(&mut self.indexes, Some(&encoded), path, &mut self.warnings)?;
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
        Ok(())
    }

    fn count(&mut self, entry: Entry, now: Millis) -> Result<(), String> {
        self.keys += 1;
        if values::has_expired(&entry, now) {
            self.expired += 1;
            self.all_bytes += memory_of(entry);
            return Ok(());
        }
        let size = values::Size::of(&entry)?;
        self.databases.insert(entry.db);
        self.types.insert(entry.value.as_ref().type_name());
        self.has_field_ttl |= values::has_field_ttl(&entry.value);
        if let ValueRef::Text(text) = entry.value.as_ref() {
            self.has_tags |= names::of_entry(text).next().is_some();
        }
        if size.longest > self.longest.0 {
            self.longest = (size.longest, entry.key.clone());
        }
        let bytes = &mut self.slot_bytes[self.unsharded.routing_slot(entry.db, &entry.key)];
        let movable = movable_bytes(entry.value.as_ref().type_name(), size.bytes as u64);
        let (has_ttl, slot) = (entry.deadline.is_some(), Slot::of_key(&entry.key));
        let mut all = 0;
        if let Some(slots) = has_ttl.then(|| self.slots_with_ttl.entry(entry.db).or_default())
            && !slots.contains(slot)
        {
            slots.insert(slot);
            all += expiry::BYTES_PER_SLOT as u64;
        }
        all += memory_of(entry);
        let without_ttl = if has_ttl { 0 } else { all };
        *bytes =
            bytes.plus(Amount { all, without_ttl, movable: movable.min(all), ..Amount::default() });
        self.all_bytes += all;
        Ok(())
    }
}

/// The memory that a key takes on a server, measured by building its record.
pub(super) fn memory_of(Entry { key, value, deadline, .. }: Entry) -> u64 {
    (Record::loaded(&key, value, deadline).as_ref().total_usage() + table::BYTES_PER_KEY) as u64
}

/// Adds the search indexes of a manifest or a file, if it has any.
fn add_indexes(
    all: &mut Vec<Definition>,
    encoded: Option<&[u8]>,
    place: &Place,
    warnings: &mut BTreeSet<String>,
) -> Result<(), String> {
    let decoded = encoded.map(Definition::decode_all).transpose();
    let unreadable = |_| format!("{place} has search indexes that this program cannot read");
    for new in decoded.map_err(unreadable)?.unwrap_or_default() {
        match all.iter().find(|old| old.name == new.name) {
            None => all.push(new),
            Some(old) if *old == new => {}
            Some(_) => drop(warnings.insert(format!(
                "The files differ in the search index {}; the first version is used.",
                new.name.escape_ascii()
            ))),
        }
    }
    Ok(())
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
