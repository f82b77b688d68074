//! The manifest of a backup: which files it has, which slots each of them stands for, and their checksums. It must never know
//! files or servers.

use larder_base::Slot;
use larder_cluster::SlotSet;
use serde::{Deserialize, Serialize};

/// The name of the manifest in a backup's folder. A backup is complete once this file exists.
pub const FILE_NAME: &str = "manifest.json";
const FORMAT: &str = "larder-backup";
const VERSION: u32 = 1;

/// A complete backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    format: String,
    version: u32,
    /// When the backup began, in milliseconds since 1970.
    pub created_ms: i64,
    /// Together they have each slot once.
    pub shards: Vec<Shard>,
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
}

impl Manifest {
    /// A manifest of the current version.
    #[must_use]
    pub fn new(created_ms: i64, shards: Vec<Shard>) -> Manifest {
        Manifest { format: FORMAT.to_owned(), version: VERSION, created_ms, shards }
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
        if version != VERSION {
            return Err(format!(
                "it has version {version}, and this program reads version {VERSION}"
            ));
        }
        let manifest: Manifest = serde_json::from_slice(text).map_err(damaged)?;
        let mut ranges: Vec<_> = manifest.shards.iter().flat_map(|shard| &shard.slots).collect();
        ranges.sort();
        let end = ranges.into_iter().try_fold(0, |next, (first, last)| {
            (usize::from(*first) == next && first <= last).then_some(usize::from(*last) + 1)
        });
        if end != Some(Slot::COUNT) {
            return Err("it is damaged: its shards do not have each slot once".to_owned());
        }
        if !manifest.shards.iter().all(|shard| is_shard_file(&shard.file)) {
            return Err("it is damaged: a shard has a wrong file name".to_owned());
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

/// Whether [`shard_file`] could have made this name.
pub(crate) fn is_shard_file(name: &str) -> bool {
    let numbers =
        name.strip_prefix("shard-").and_then(|rest| rest.strip_suffix(".rdb")?.split_once('-'));
    numbers.is_some_and(|(time, number)| {
        time.len() >= 13 && [time, number].iter().all(|it| it.parse::<u64>().is_ok())
    })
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
        };
        Manifest::new(
            1_700_000_000_000,
            vec![shard(1, &[(0, 9), (20, 16_383)]), shard(2, &[(10, 19)])],
        )
    }

    #[test]
    fn what_is_wrong_is_named() {
        let text = serde_json::to_string(&sample()).unwrap();
        assert_eq!(Manifest::parse(text.as_bytes()), Ok(sample()));
        for (right, wrong, reason) in [
            ("\"version\":1", "\"version\":2", "version 2"),
            ("larder-backup", "other", "not the manifest"),
            ("[10,19]", "[10,18]", "each slot once"),
            ("[10,19]", "[10,20]", "each slot once"),
            ("16383", "16384", "each slot once"),
            ("\"shard-", "\"../shard-", "file name"),
        ] {
            let error = Manifest::parse(text.replace(right, wrong).as_bytes()).unwrap_err();
            assert!(error.contains(reason), "{wrong}: {error}");
        }
    }

    proptest! {
        #[test]
        fn a_changed_byte_is_refused_or_leaves_the_slots_as_they_were(at: prop::sample::Index, byte: u8) {
            let mut text = sample().render().unwrap().into_bytes();
            *at.get_mut(&mut text) = byte;
            if let Ok(manifest) = Manifest::parse(&text) {
                let slots = |manifest: Manifest| manifest.shards.iter().map(Shard::slot_set).collect::<Vec<_>>();
                prop_assert!(slots(manifest) == slots(sample()));
            }
        }
    }
}
