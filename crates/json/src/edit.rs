//! Edits: what a write does to the values that its path has matched, and how that is applied to text.
//!
//! All locations refer to the document before the write. The edits within a value are applied before its own, and are void if
//! the value is replaced or removed. Several edits of one value are applied one after the other.

use std::borrow::Cow;
use std::ops::Range;

use smallvec::SmallVec;

use crate::scan::{self, Entries};
use crate::{DEPTH_MAX, Error, Location, Match, Node};

/// What happens to one value. All texts are canonical.
#[derive(Clone, Debug)]
pub enum Change<'a> {
    /// Another value takes its place.
    Replace(Cow<'a, [u8]>),
    /// It is removed from its array or object. The root cannot be removed.
    Remove,
    /// The children at these positions make way for the entries: elements or members, separated by commas. A position beyond
    /// the last child means the end. New members must have new names.
    Splice(Range<usize>, Cow<'a, [u8]>),
    /// Only the children at these positions stay.
    Keep(Range<usize>),
}

impl<'a> Change<'a> {
    /// The position behind all children.
    pub const END: usize = usize::MAX;

    /// Adds entries at the end.
    pub fn append(entries: Cow<'a, [u8]>) -> Change<'a> {
        Change::Splice(Change::END..Change::END, entries)
    }

    /// The text of a value after this change.
    pub fn applied_to(self, value: Node<'_>) -> Vec<u8> {
        let mut out = Vec::new();
        rewrite(&value.text(), &[Edit { location: Location::new(), change: self }], 0, &mut out);
        out
    }

    pub(crate) fn splices(&self) -> impl Iterator<Item = (Range<usize>, &[u8])> {
        let splices: [Option<(Range<usize>, &[u8])>; 2] = match self {
            Change::Splice(range, entries) => [Some((range.clone(), entries)), None],
            Change::Keep(kept) => [Some((kept.end..Change::END, b"")), Some((0..kept.start, b""))],
            Change::Replace(_) | Change::Remove => [None, None],
        };
        splices.into_iter().flatten()
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Edit<'a> {
    location: Location,
    pub change: Change<'a>,
}

impl Edit<'_> {
    /// Which child of the value at `level` the edit concerns.
    pub fn position(&self, level: usize) -> usize {
        let position = self.location.get(level);
        *position.unwrap_or_else(|| unreachable!("the edit lies within the value")) as usize
    }
}

/// The edits of one write.
#[derive(Clone, Debug)]
pub struct Edits<'a> {
    list: SmallVec<[Edit<'a>; 1]>,
    /// The bytes that may still be added.
    room: usize,
    /// The text of the value that the last [`Edits::push_at`] concerned.
    span: Option<Range<usize>>,
}

impl<'a> Edits<'a> {
    /// No edits yet. They may add up to `room` bytes.
    pub fn new(room: usize) -> Edits<'a> {
        Edits { list: SmallVec::new(), room, span: None }
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Adds an edit. `depth` is that of the values which it brings.
    ///
    /// # Errors
    /// The document would be too deep or too large.
    pub fn push(
        &mut self,
        location: &[u32],
        change: Change<'a>,
        depth: usize,
    ) -> Result<(), Error> {
        let (bytes, level) = match &change {
            Change::Replace(text) => (text.len(), location.len()),
            Change::Splice(_, entries) => (entries.len(), location.len() + 1),
            Change::Remove | Change::Keep(_) => (0, 0),
        };
        if depth > 0 && level + depth > DEPTH_MAX {
            return Err(Error::TooDeep);
        }
        self.room = self.room.checked_sub(bytes).ok_or(Error::TooLarge)?;
        self.list.push(Edit { location: Location::from_slice(location), change });
        Ok(())
    }

    /// Adds an edit of a match. If it stays the only one, applying it takes no second scan for that value.
    ///
    /// # Errors
    /// As [`Edits::push`].
    pub fn push_at(
        &mut self,
        at: &Match<'_>,
        change: Change<'a>,
        depth: usize,
    ) -> Result<(), Error> {
        self.push(&at.location, change, depth)?;
        self.span = at.start.map(|start| start..start + at.value.size());
        Ok(())
    }

    /// The text of the document for which the edits were collected, after them.
    pub fn applied_to(self, text: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(text.len() + 64);
        match (self.list.as_slice(), &self.span) {
            // A removal also takes a name and a comma.
            (edits @ [only], Some(span)) if !matches!(only.change, Change::Remove) => {
                out.extend_from_slice(scan::part(text, 0, span.start));
                rewrite(
                    scan::part(text, span.start, span.end),
                    edits,
                    only.location.len(),
                    &mut out,
                );
                out.extend_from_slice(scan::part(text, span.end, text.len()));
            }
            _ => rewrite(text, &self.sorted(), 0, &mut out),
        }
        out
    }

    pub(crate) fn room(&self) -> usize {
        self.room
    }

    /// The edits in the order of the text, where a value precedes those within it.
    pub(crate) fn sorted(mut self) -> SmallVec<[Edit<'a>; 1]> {
        self.list.sort_by(|left, right| left.location.cmp(&right.location));
        self.list
    }
}

/// Splits the edits of a value into its own, and those of values within it.
pub(crate) fn own_and_within<'e, 'a>(
    edits: &'e [Edit<'a>],
    level: usize,
) -> (&'e [Edit<'a>], &'e [Edit<'a>]) {
    edits.split_at(edits.partition_point(|edit| edit.location.len() == level))
}

pub(crate) fn replacement<'e>(own: &'e [Edit<'_>]) -> Option<&'e [u8]> {
    own.iter().rev().find_map(|edit| match &edit.change {
        Change::Replace(text) => Some(&**text),
        _ => None,
    })
}

pub(crate) fn removes(edits: &[Edit<'_>], level: usize) -> bool {
    own_and_within(edits, level).0.iter().any(|edit| matches!(edit.change, Change::Remove))
}

/// Appends the edited text of a value that lies `level` steps below the root.
pub(crate) fn rewrite(text: &[u8], edits: &[Edit<'_>], level: usize, out: &mut Vec<u8>) {
    let (own, within) = own_and_within(edits, level);
    if let Some(text) = replacement(own) {
        return out.extend_from_slice(text);
    }
    if edits.is_empty() {
        return out.extend_from_slice(text);
    }
    assert!(Node::of(text).is_container(), "a scalar can only be replaced");
    let entries = Entries::of(text);
    out.extend(text.first());
    let start = out.len();
    rewrite_entries(entries, 0, within, level, out);
    for (range, new) in own.iter().flat_map(|edit| edit.change.splices()) {
        if range.start == Change::END {
            scan::join(out, start, new);
            continue;
        }
        let old = out.split_off(start);
        let mut old = Entries { rest: &old, ..entries };
        out.extend_from_slice(old.take_text(range.start));
        scan::join(out, start, new);
        old.take_text(range.len());
        scan::join(out, start, old.rest);
    }
    out.extend(text.last());
}

/// Appends edited entries of the value at `level`. The first of them is its child number `position`.
pub(crate) fn rewrite_entries(
    mut entries: Entries<'_>,
    mut position: usize,
    edits: &[Edit<'_>],
    level: usize,
    out: &mut Vec<u8>,
) {
    let start = out.len();
    for edits in edits.chunk_by(|left, right| left.position(level) == right.position(level)) {
        let edited = edits.first().map_or(position, |edit| edit.position(level));
        scan::join(out, start, entries.take_text(edited - position));
        position = edited + 1;
        let Some(entry) = entries.next() else { unreachable!("an edit has a value") };
        if !removes(edits, level + 1) {
            if out.len() > start {
                out.push(b',');
            }
            scan::label(out, entry.name);
            rewrite(entry.value, edits, level + 1, out);
        }
    }
    scan::join(out, start, entries.rest);
}
