//! The names under which the server knows tags. The libraries for Python and Node use the same.

/// The longest name of a tag.
pub(super) const NAME_BYTES_MAX: usize = 255;

/// The scope that a cache of this name shares with others: the name's first segment, or the whole database.
pub(super) fn shared_scope(name: &str) -> &str {
    name.split_once(':').map_or("", |(first, _)| first)
}

/// A tag that is invalidated with each key or tag that differs from this one only after its last colon. It stands for them in a
/// value that has too many.
pub(super) fn family(name: &[u8]) -> &[u8] {
    let start = name.get(..NAME_BYTES_MAX).unwrap_or(name);
    let colon = start.iter().rposition(|byte| *byte == b':');
    colon.and_then(|at| start.get(..=at)).unwrap_or(start)
}
