//! The names whose tags a follower keeps current, each with a version that changes with every migration of its table.

use std::collections::BTreeMap;

use larder_base::hash::murmur64a;

use crate::tags;

/// A set of names with their versions.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Known {
    versions: BTreeMap<Vec<u8>, Vec<u8>>,
    digest: u64,
}

impl Known {
    /// The set of these names and versions.
    pub fn new(pairs: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) -> Known {
        let versions: BTreeMap<_, _> = pairs.into_iter().collect();
        let add = |digest, (name, version): (&Vec<u8>, &Vec<u8>)| {
            murmur64a(version, murmur64a(name, digest))
        };
        Known { digest: versions.iter().fold(0, add), versions }
    }

    /// Stands for the whole set in requests and records.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The names and their versions, in the order of the names.
    pub fn pairs(&self) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> {
        self.versions.iter().map(|(name, version)| (name.as_slice(), version.as_slice()))
    }

    /// Whether the set has this name.
    pub fn has(&self, name: &[u8]) -> bool {
        self.versions.contains_key(name)
    }

    /// Whether the follower invalidates this tag at every change of its rows.
    pub fn covers(&self, tag: &[u8]) -> bool {
        tags::is_complete(tag) && self.has(tags::name_of(tag))
    }

    /// The names that both sets have in the same version.
    #[must_use]
    pub fn shared_with(&self, other: &Known) -> Known {
        let shared =
            self.versions.iter().filter(|(name, it)| other.versions.get(*name) == Some(it));
        Known::new(shared.map(|(name, version)| (name.clone(), version.clone())))
    }

    /// The names that only one of the sets has, or that have different versions.
    pub fn differences<'k>(&'k self, other: &'k Known) -> impl Iterator<Item = &'k [u8]> {
        let changed =
            self.versions.iter().filter(|(name, it)| other.versions.get(*name) != Some(it));
        let added = other.versions.keys().filter(|name| !self.has(name));
        changed.map(|(name, _)| name).chain(added).map(Vec::as_slice)
    }
}
