//! The manifest of a backup: which files it has, which slots each of them stands for, their checksums, and the users and options.
//! It must never know files or servers.

use std::collections::{BTreeMap, BTreeSet};

use larder_base::sort::CompactSort;
use larder_base::{DatabaseSet, Slot};
use larder_cluster::SlotSet;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::counted;
use crate::indexes::Definition;

/// The name of the manifest in a backup's folder. A backup is complete once this file exists.
pub const FILE_NAME: &str = "manifest.json";
const FORMAT: &str = "larder-backup";
const VERSION: u32 = 1;
/// A reader that knows no unsharded databases must refuse such a backup, because it would leave out most of their keys.
const VERSION_WITH_UNSHARDED: u32 = 2;

/// A complete backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    format: String,
    version: u32,
    /// When the backup began, in milliseconds since 1970.
    pub created_ms: i64,
    /// Together they have each slot once.
    pub shards: Vec<Shard>,
    /// The names of the cluster or server that it is of. Backups before 0.8 have none.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub origin: BTreeSet<String>,
    /// The cluster was in no-loss mode.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_loss: bool,
    /// A restore or an import had not ended, so the source's data was incomplete.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
    /// The keys of these databases count as those of slot 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    unsharded_databases: Vec<u8>,
    /// Backups of version 0.1 have none.
    #[serde(default, flatten)]
    pub settings: Settings,
    /// The checksum of the settings, because no other file vouches for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    settings_sha256: Option<String>,
}

/// The users, options and search indexes of the source. Each is `None` if the source did not show them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The rules of each user as ACL LIST shows them, so with hashes in place of passwords.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users: Option<BTreeMap<String, String>>,
    /// The values of the options that are neither secret nor a matter of one node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub options: Option<BTreeMap<String, String>>,
    /// The encoded search indexes, in hexadecimal because their names may be any bytes. The files of a cluster do not hold them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indexes: Option<String>,
}

impl Settings {
    /// Notes the search indexes.
    pub fn set_indexes(&mut self, definitions: &[Definition]) {
        self.indexes =
            (!definitions.is_empty()).then(|| hex::encode(Definition::encode_all(definitions)));
    }

    /// The bytes of the search indexes. The checksum has vouched for their digits.
    #[must_use]
    pub fn encoded_indexes(&self) -> Option<Vec<u8>> {
        hex::decode(self.indexes.as_ref()?).ok()
    }

    fn checksum(&self) -> Option<String> {
        let text = serde_json::to_vec(self).ok().filter(|_| *self != Settings::default())?;
        Some(hex::encode(Sha256::digest(text)))
    }
}

/// The snapshot of one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// The name of an RDB file beside the manifest.
    pub file: String,
    /// The size of that file.
    pub bytes: u64,
    /// Its SHA-256 checksum, in hexadecimal.
    pub sha256: String,
    /// The first and the last slot of each range. Keys of other slots in the file do not belong to the backup.
    pub slots: Vec<(u16, u16)>,
    /// The number of keys in these slots.
    pub keys: u64,
    /// The node that sent the snapshot, for people to read.
    pub source: String,
    /// The bytes that its keys and indexes took on that node, if that ran Larder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
}

impl Manifest {
    /// A manifest of the current version.
    #[must_use]
    pub fn new(created_ms: i64, shards: Vec<Shard>, settings: Settings) -> Manifest {
        let (format, settings_sha256) = (FORMAT.to_owned(), settings.checksum());
        Manifest {
            format,
            version: VERSION,
            created_ms,
            shards,
            origin: BTreeSet::new(),
            no_loss: false,
            is_partial: false,
            unsharded_databases: Vec::new(),
            settings,
            settings_sha256,
        }
    }

    /// The databases that were whole on the shard of slot 0.
    #[must_use]
    pub fn unsharded(&self) -> DatabaseSet {
        self.unsharded_databases.iter().copied().collect()
    }

    /// Records those databases.
    pub fn set_unsharded(&mut self, databases: DatabaseSet) {
        self.unsharded_databases = databases.iter().collect();
        self.version = if databases.is_empty() { VERSION } else { VERSION_WITH_UNSHARDED };
    }

    /// The number of keys in all shards.
    #[must_use]
    pub fn keys(&self) -> u64 {
        self.shards.iter().fold(0, |sum, shard| sum.saturating_add(shard.keys))
    }

    /// What the backup holds, in words.
    #[must_use]
    pub fn contents(&self) -> String {
        let bytes = self.shards.iter().fold(0, |sum: u64, shard| sum.saturating_add(shard.bytes));
        let count = |map: &Option<BTreeMap<_, _>>| map.as_ref().map_or(0, |map| map.len() as u64);
        let caveat = match self.is_partial {
            true => " (incomplete data, because a restore or an import had not ended)",
            false => "",
        };
        format!(
            "{} in {}, {} and {}{caveat}",
            counted(self.keys(), "key"),
            counted(bytes, "byte"),
            counted(count(&self.settings.users), "user"),
            counted(count(&self.settings.options), "option")
        )
    }

    /// Reads and validates a manifest.
    ///
    /// # Errors
    /// The reason why it cannot be used.
    pub fn parse(text: &[u8]) -> Result<Manifest, String> {
        /// What every version has.
        #[derive(Deserialize)]
        struct Head {
            format: String,
            version: u32,
        }
        let damaged = |error| format!("it is damaged: {error}");
        let Head { format, version } = serde_json::from_slice(text).map_err(damaged)?;
        if format != FORMAT {
            return Err("it is not the manifest of a backup".to_owned());
        }
        if ![VERSION, VERSION_WITH_UNSHARDED].contains(&version) {
            return Err(format!(
                "it has version {version}, and this program reads versions up to {VERSION_WITH_UNSHARDED}"
            ));
        }
        let manifest: Manifest = serde_json::from_slice(text).map_err(damaged)?;
        if manifest.unsharded_databases.is_empty() != (version == VERSION) {
            return Err(
                "it is damaged: its version does not fit its unsharded databases".to_owned()
            );
        }
        let mut ranges: Vec<_> = manifest.shards.iter().flat_map(|shard| &shard.slots).collect();
        ranges.compact_sort();
        let end = ranges.into_iter().try_fold(0, |next, (first, last)| {
            (usize::from(*first) == next && first <= last).then_some(usize::from(*last) + 1)
        });
        if end != Some(Slot::COUNT) {
            return Err("it is damaged: its shards do not have each slot once".to_owned());
        }
        if !manifest.shards.iter().all(|shard| is_shard_file(&shard.file)) {
            return Err("it is damaged: a shard has a wrong file name".to_owned());
        }
        if manifest.settings_sha256 != manifest.settings.checksum() {
            return Err("it is damaged: its users and options have a wrong checksum".to_owned());
        }
        Ok(manifest)
    }

    /// The text of the file.
    ///
    /// # Errors
    /// None that these types could cause.
    pub fn render(&self) -> Result<String, serde_json::Error> {
        serde_json::to_string_pretty(self).map(|text| text + "\n")
    }
}

impl Shard {
    /// Its slots as a set.
    #[must_use]
    pub fn slot_set(&self) -> SlotSet {
        let slots =
            self.slots.iter().flat_map(|(first, last)| *first..=*last).filter_map(Slot::new);
        slots.fold(SlotSet::new(), |mut set, slot| {
            set.insert(slot);
            set
        })
    }
}

/// The name of a shard's file. The time keeps a new backup from overwriting the files of the one that it replaces.
pub(crate) fn shard_file(created_ms: i64, number: usize) -> String {
    format!("shard-{created_ms}-{number}.rdb")
}

/// The time in a name that [`shard_file`] could have made.
pub(crate) fn shard_time(name: &str) -> Option<i64> {
    let (time, number) = name.strip_prefix("shard-")?.strip_suffix(".rdb")?.split_once('-')?;
    time.parse().ok().filter(|_| time.len() >= 13 && number.parse::<u64>().is_ok())
}

/// Whether [`shard_file`] could have made this name.
pub(crate) fn is_shard_file(name: &str) -> bool {
    shard_time(name).is_some()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sample() -> Manifest {
        let shard = |number, slots: &[(u16, u16)]| Shard {
            file: shard_file(1_700_000_000_000, number),
            bytes: 100,
            sha256: "ab".repeat(32),
            slots: slots.to_vec(),
            keys: 7,
            source: "node".to_owned(),
            memory_bytes: Some(4000),
        };
        Manifest::new(
            1_700_000_000_000,
            vec![shard(1, &[(0, 9), (20, 16_383)]), shard(2, &[(10, 19)])],
            Settings {
                users: Some([("app".to_owned(), "on ~app:* +get".to_owned())].into()),
                options: Some([("maxmemory".to_owned(), "100".to_owned())].into()),
                indexes: None,
            },
        )
    }

    #[test]
    fn what_is_wrong_is_named() {
        let text = serde_json::to_string(&sample()).unwrap();
        assert_eq!(Manifest::parse(text.as_bytes()), Ok(sample()));
        for (right, wrong, reason) in [
            ("\"version\":1", "\"version\":3", "version 3"),
            ("\"version\":1", "\"version\":2", "does not fit its unsharded databases"),
            ("larder-backup", "other", "not the manifest"),
            ("[10,19]", "[10,18]", "each slot once"),
            ("[10,19]", "[10,20]", "each slot once"),
            ("16383", "16384", "each slot once"),
            ("\"shard-", "\"../shard-", "file name"),
            ("+get", "+set", "wrong checksum"),
            ("\"users", "\"usurs", "wrong checksum"),
        ] {
            let error = Manifest::parse(text.replace(right, wrong).as_bytes()).unwrap_err();
            assert!(error.contains(reason), "{wrong}: {error}");
        }
    }

    proptest! {
        #[test]
        fn a_changed_byte_is_refused_or_leaves_slots_and_settings_as_they_were(at: prop::sample::Index, byte: u8) {
            let mut text = sample().render().unwrap().into_bytes();
            *at.get_mut(&mut text) = byte;
            if let Ok(manifest) = Manifest::parse(&text) {
                prop_assert_eq!(&manifest.settings, &sample().settings);
                let slots = |manifest: Manifest| manifest.shards.iter().map(Shard::slot_set).collect::<Vec<_>>();
                prop_assert!(slots(manifest) == slots(sample()));
            }
        }
    }
}
