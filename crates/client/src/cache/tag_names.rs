//! The names under which the server knows tags. The libraries for Python and Node use the same.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::parts::Names;
use super::table::{is_followed, table_tag};

/// The most names of one entry.
pub(super) const NAMES_MAX: usize = 1024;
/// The longest name of a tag.
pub(super) const NAME_BYTES_MAX: usize = 255;

/// The scope that a cache of this name shares with others: the name's first segment, or the whole database.
pub(super) fn shared_scope(name: &str) -> &str {
    name.split_once(':').map_or("", |(first, _)| first)
}

/// A tag that is invalidated with each key or tag that differs from this one only after its last colon. It stands for them in a
/// value that has too many.
pub(super) fn family(name: &[u8]) -> &[u8] {
    let start = of_key(name);
    let colon = start.iter().rposition(|byte| *byte == b':');
    colon.and_then(|at| start.get(..=at)).unwrap_or(start)
}

/// The tag of the values that were built from a key.
pub(super) fn of_key(key: &[u8]) -> &[u8] {
    key.get(..NAME_BYTES_MAX).unwrap_or(key)
}

/// The name of the tag whose stamp has this key. `None` if it is too long.
pub(super) fn of_stamp(key: &[u8]) -> Option<Bytes> {
    let (scope, rest) = key.split_at_checked(key.iter().position(|byte| *byte == 0)?)?;
    let name = [scope, b":", rest.strip_prefix(b"\0tag:")?].concat();
    (name.len() <= NAME_BYTES_MAX).then(|| name.into())
}

/// Replaces the largest groups of names with their families, until an entry can hold them. `None` if that is not enough.
pub(super) fn fitted(mut names: Names, kept: &Names) -> Option<Names> {
    if names.len() <= NAMES_MAX {
        return Some(names);
    }
    let mut groups = BTreeMap::<Bytes, Vec<Bytes>>::new();
    for name in names.difference(kept) {
        let wider = if is_followed(name) { table_tag(name) } else { family(name).to_vec() };
        groups.entry(wider.into()).or_default().push(name.clone());
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, members)| members.len());
    while names.len() > NAMES_MAX {
        let (family, members) = groups.pop()?;
        for member in &members {
            names.remove(member);
        }
        names.insert(family);
    }
    Some(names)
}
