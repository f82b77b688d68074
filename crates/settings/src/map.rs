//! The versioned map from names to values, with its merge, its digest and its encoding.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;

use larder_base::limits::MIB;
use sha2::{Digest as _, Sha256};

use crate::bytes::{Reader, put_string, read_string};

/// The largest encoded map that a change may produce. A frame of the bus holds the merge of several such maps.
pub const MAP_BYTES_MAX: usize = 2 * MIB;

/// The ID of a cluster node, or the run ID of a server outside a cluster.
pub type NodeName = [u8; 40];

/// The ID that the first change gives to a cluster's map.
pub type ClusterId = NonZeroU32;

/// What an entry defines. A node stores and passes on kinds that it does not know, so a later release can add some.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Kind(Cow<'static, str>);

impl Kind {
    /// All rules of a user.
    pub const USER: Kind = Kind(Cow::Borrowed("user"));
    /// The value of an option.
    pub const OPTION: Kind = Kind(Cow::Borrowed("option"));
    /// The limits of a user.
    pub const LIMITS: Kind = Kind(Cow::Borrowed("limits"));
    /// The definition of a search index, with its aliases.
    pub const INDEX: Kind = Kind(Cow::Borrowed("index"));
    /// The state of a database that is unsharded, or closed to writes. The name is its number.
    pub const DATABASE: Kind = Kind(Cow::Borrowed("database"));

    /// A mark that leaves a user and its limits to each node's files again. It is a kind of its own, because a deletion also
    /// removes the user of the files.
    pub const UNSET_USER: Kind = Kind(Cow::Borrowed("unset-user"));

    /// Its name in files and replies.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The key of the entry of this kind with that name.
    #[must_use]
    pub fn key(self, name: &[u8]) -> Key {
        Key { kind: self, name: name.to_vec() }
    }
}

/// The name of an entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// What the entry defines.
    pub kind: Kind,
    /// The name of the user, option or other definition.
    pub name: Vec<u8>,
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} '{}'", self.kind.as_str().escape_debug(), self.name.escape_ascii())
    }
}

/// A value with its version. `Debug` does not show the value.
#[derive(Clone, PartialEq, Eq)]
pub struct Entry {
    /// One more than the highest counter that the writer knew.
    pub counter: u64,
    /// The writer's wall clock in milliseconds. It only decides between equal counters.
    pub written_ms: i64,
    /// The node that made the change.
    pub writer: NodeName,
    /// `None` for a deletion.
    pub value: Option<Vec<u8>>,
}

impl Entry {
    /// Whether this entry wins a merge. A change that failed can have the same counter as a later one that succeeded, so at
    /// equal counters a deletion wins, and then the later change.
    #[must_use]
    pub fn supersedes(&self, other: &Entry) -> bool {
        let version = |it: &Entry| (it.counter, it.value.is_none(), it.written_ms, it.writer);
        (version(self), &self.value) > (version(other), &other.value)
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.value.is_some() { "set" } else { "deleted" };
        write!(f, "{what} at {} by {}", self.counter, self.writer.escape_ascii())
    }
}

/// One part of a change.
#[derive(Clone)]
pub struct Edit {
    /// The entry to write.
    pub key: Key,
    /// Its new value, or `None` to delete it.
    pub value: Option<Vec<u8>>,
}

/// A hash of a map's versions, and all zeros for an empty map. Values are left out, so it is no help in guessing a password.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest(pub [u8; 16]);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// All settings. A map has an ID exactly if it has entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Map {
    id: Option<ClusterId>,
    entries: BTreeMap<Key, Entry>,
    digest: Digest,
}

impl Map {
    fn new(id: Option<ClusterId>, entries: BTreeMap<Key, Entry>) -> Map {
        let Some(id) = id.filter(|_| !entries.is_empty()) else { return Map::default() };
        let mut hash = Sha256::new_with_prefix(id.get().to_be_bytes());
        for entry in entries.values() {
            hash.update(entry.counter.to_be_bytes());
            hash.update(entry.written_ms.to_be_bytes());
            hash.update(entry.writer);
        }
        let hash = hash.finalize();
        let digest = Digest(std::array::from_fn(|at| hash.get(at).copied().unwrap_or(0)));
        Map { id: Some(id), entries, digest }
    }

    /// The ID of its cluster.
    #[must_use]
    pub const fn id(&self) -> Option<ClusterId> {
        self.id
    }

    /// Whether nothing was ever set or deleted.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.id.is_none()
    }

    /// Whether it holds nothing but search indexes, which need no secret.
    #[must_use]
    pub fn is_public(&self) -> bool {
        self.entries.keys().all(|key| key.kind == Kind::INDEX)
    }

    /// Equal digests mean equal maps.
    #[must_use]
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    /// The highest counter.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.entries.values().map(|entry| entry.counter).max().unwrap_or(0)
    }

    /// An entry, which may be a deletion.
    #[must_use]
    pub fn get(&self, key: &Key) -> Option<&Entry> {
        self.entries.get(key)
    }

    /// The value of an entry that is not deleted.
    #[must_use]
    pub fn value(&self, key: &Key) -> Option<&[u8]> {
        self.get(key)?.value.as_deref()
    }

    /// All entries, sorted by kind and name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Key, &Entry)> {
        self.entries.iter()
    }

    /// The keys whose entries differ in the two maps.
    pub fn differences<'m>(&'m self, other: &'m Map) -> impl Iterator<Item = &'m Key> {
        let changed = self.iter().filter(|(key, entry)| other.get(key) != Some(entry));
        let added = other.iter().filter(|(key, _)| self.get(key).is_none());
        changed.chain(added).map(|(key, _)| key)
    }

    /// The newest entries of both maps, or `None` if they belong to different clusters.
    #[must_use]
    pub fn merged(&self, other: &Map) -> Option<Map> {
        if self.id.zip(other.id).is_some_and(|(own, theirs)| own != theirs) {
            return None;
        }
        let mut entries = self.entries.clone();
        for (key, entry) in other.iter() {
            if self.get(key).is_none_or(|own| entry.supersedes(own)) {
                entries.insert(key.clone(), entry.clone());
            }
        }
        Some(Map::new(self.id.or(other.id), entries))
    }

    /// Whether this map has every entry of `other`, or a newer one.
    #[must_use]
    pub fn includes(&self, other: &Map) -> bool {
        let has =
            |(key, entry): (&Key, &Entry)| self.get(key).is_some_and(|own| !entry.supersedes(own));
        other.is_empty() || (self.id == other.id && other.iter().all(has))
    }

    /// The map without the users and limits that were unset later. It keeps its digest, so it is for applying only.
    #[must_use]
    pub fn in_force(&self) -> Map {
        let mut map = self.clone();
        map.entries.retain(|key, entry| {
            let mark = self.get(&Kind::UNSET_USER.key(&key.name));
            let is_of_user = key.kind == Kind::USER || key.kind == Kind::LIMITS;
            !is_of_user || mark.is_none_or(|mark| mark.counter <= entry.counter)
        });
        map
    }

    /// The same entries as the map of another cluster.
    #[must_use]
    pub fn with_id(&self, id: ClusterId) -> Map {
        Map::new(Some(id), self.entries.clone())
    }

    /// The map after a change. An empty map takes `new_id`.
    #[must_use]
    pub fn edited(
        &self,
        edits: Vec<Edit>,
        writer: NodeName,
        written_ms: i64,
        new_id: ClusterId,
    ) -> Map {
        let counter = self.version().saturating_add(1);
        let mut entries = self.entries.clone();
        for Edit { key, value } in edits {
            entries.insert(key, Entry { counter, written_ms, writer, value });
        }
        Map::new(self.id.or(Some(new_id)), entries)
    }

    /// The bytes of the map in files and messages.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.id.map_or(0, ClusterId::get).to_be_bytes().to_vec();
        for (key, entry) in &self.entries {
            put_string(&mut out, key.kind.as_str().as_bytes());
            put_string(&mut out, &key.name);
            out.extend(entry.counter.to_be_bytes());
            out.extend(entry.written_ms.to_be_bytes());
            out.extend(entry.writer);
            out.push(entry.value.is_some().into());
            if let Some(value) = &entry.value {
                put_string(&mut out, value);
            }
        }
        out
    }

    /// Reads exactly the bytes that [`Map::encode`] can write.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Map> {
        let mut reader = Reader(bytes);
        let id = ClusterId::new(reader.u32_be().ok()?);
        let mut entries = BTreeMap::new();
        while !reader.0.is_empty() {
            let kind = Kind(str::from_utf8(read_string(&mut reader)?).ok()?.to_owned().into());
            let key = kind.key(read_string(&mut reader)?);
            if entries.last_key_value().is_some_and(|(last, _)| *last >= key) {
                return None;
            }
            let entry = Entry {
                counter: reader.u64_be().ok()?,
                written_ms: i64::from_be_bytes(reader.array().ok()?),
                writer: reader.array().ok()?,
                value: if reader.flag().ok()? {
                    Some(read_string(&mut reader)?.to_vec())
                } else {
                    None
                },
            };
            entries.insert(key, entry);
        }
        (id.is_none() == entries.is_empty()).then(|| Map::new(id, entries))
    }
}
