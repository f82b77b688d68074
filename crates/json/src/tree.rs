//! Builds, edits and frees large documents. Copies share all pieces, so an edit copies only the runs that it touches and, once
//! after a copy, the lists above them.

use std::ops::Range;
use std::sync::Arc;

use larder_heap::Heap;

use crate::edit::{self, Change, Edit, Edits};
use crate::node::pieces::{Container, Piece, Shape, Text, Tree};
use crate::scan::{self, Entries};

/// A longer run is split, and a longer entry gets its own piece. Tests use tiny pieces, so that small documents have many.
const RUN_BYTES_MAX: usize = if cfg!(test) { 24 } else { 4096 };
/// What a shared allocation takes besides its contents.
const SHARED_BYTES: usize = 48;

fn shared(bytes: &[u8]) -> Text {
    let mut text = larder_heap::Vec::with_capacity_in(bytes.len(), Heap);
    text.extend_from_slice(bytes);
    Arc::new(text)
}

impl Tree {
    /// Splits a canonical text into pieces.
    pub fn split(text: &[u8]) -> Tree {
        let entries = Entries::of(text);
        if entries.rest.len() <= RUN_BYTES_MAX {
            return Tree::whole(text);
        }
        let mut container =
            Container { is_object: entries.is_object, pieces: Vec::new(), len: 0, bytes: 0 };
        container.replace(0..0, entries.rest);
        container.pieces.shrink_to_fit();
        Tree(Shape::Pieces(Arc::new(container)))
    }

    /// Keeps a canonical text in one piece until it is edited.
    pub fn whole(text: &[u8]) -> Tree {
        Tree(Shape::Text(shared(text)))
    }

    /// Applies edits that were collected for this document.
    pub fn apply(&mut self, edits: Edits<'_>) {
        self.edit(&edits.sorted(), 0);
    }

    /// `edits` concern this value, which lies `level` steps below the root, or values within it.
    fn edit(&mut self, edits: &[Edit<'_>], level: usize) {
        let (own, within) = edit::own_and_within(edits, level);
        if let Some(text) = edit::replacement(own) {
            *self = Tree::split(text);
            return;
        }
        match &mut self.0 {
            Shape::Text(text) => {
                let mut out = Vec::with_capacity(text.len());
                edit::rewrite(text, edits, level, &mut out);
                *self = Tree::split(&out);
            }
            Shape::Pieces(container) => {
                let container = Arc::make_mut(container);
                container.edit_children(within, level);
                for (range, entries) in own.iter().flat_map(|edit| edit.change.splices()) {
                    container.splice(range, entries);
                }
                if container.bytes < RUN_BYTES_MAX / 2 {
                    *self = Tree::whole(&self.root().text());
                }
            }
        }
    }

    /// The bytes that it holds, without the parts that more than `owners` copies share.
    pub fn memory_owned(&self, owners: usize) -> usize {
        let of_text = |text: &Text, owners| match Arc::strong_count(text) <= owners {
            true => SHARED_BYTES + text.capacity(),
            false => 0,
        };
        let container = match &self.0 {
            Shape::Text(text) => return of_text(text, owners),
            Shape::Pieces(container) => container,
        };
        // The pieces count all owners of one list as a single owner.
        let Some(further) = owners.checked_sub(Arc::strong_count(container)) else { return 0 };
        let pieces = container.pieces.iter().map(|piece| match piece {
            Piece::Run { text, .. } => of_text(text, further + 1),
            Piece::Large { name, value } => name.len() + value.memory_owned(further + 1),
        });
        SHARED_BYTES + container.pieces.capacity() * size_of::<Piece>() + pieces.sum::<usize>()
    }

    /// About how many allocations it has.
    pub fn allocations(&self) -> usize {
        match &self.0 {
            Shape::Text(text) => 1 + (text.len() >> 20),
            Shape::Pieces(container) => container.bytes / (RUN_BYTES_MAX / 2),
        }
    }

    /// Frees up to `count` pieces and returns their number. The document must not be read afterwards.
    pub fn free_some(&mut self, count: usize) -> usize {
        let Shape::Pieces(container) = &mut self.0 else { return 0 };
        let Some(Container { pieces, .. }) = Arc::get_mut(container) else { return 0 };
        let mut freed = 0;
        while freed < count
            && let Some(last) = pieces.last_mut()
        {
            if let Piece::Large { value, .. } = last {
                freed += value.free_some(count - freed);
            }
            if freed < count {
                pieces.pop();
                freed += 1;
            }
        }
        freed
    }

    /// Lets the heap move the unshared pieces that begin within these bytes of the text.
    pub fn relocate(&mut self, bytes: Range<usize>) {
        let of_text =
            |text: &mut Text| Arc::get_mut(text).into_iter().for_each(larder_heap::relocate);
        let container = match &mut self.0 {
            Shape::Text(text) if bytes.start == 0 => return of_text(text),
            Shape::Text(_) => None,
            Shape::Pieces(container) => Arc::get_mut(container),
        };
        let mut end = 0;
        for piece in container.into_iter().flat_map(|container| &mut container.pieces) {
            let start = end;
            end += piece.size();
            match piece {
                _ if start >= bytes.end => break,
                Piece::Run { text, .. } if start >= bytes.start => of_text(text),
                Piece::Large { value, .. } if end > bytes.start => {
                    value.relocate(bytes.start.saturating_sub(start)..bytes.end - start);
                }
                Piece::Run { .. } | Piece::Large { .. } => {}
            }
        }
    }
}

impl Container {
    /// Replaces some pieces with entries.
    fn replace(&mut self, old: Range<usize>, entries: &[u8]) {
        let pieces = pieces_of(Entries { rest: entries, is_object: self.is_object });
        for piece in &pieces {
            (self.len, self.bytes) = (self.len + piece.len(), self.bytes + piece.size());
        }
        for piece in self.pieces.splice(old, pieces) {
            (self.len, self.bytes) = (self.len - piece.len(), self.bytes - piece.size());
        }
    }

    /// Works backwards, so that the positions of the remaining edits stay valid.
    fn edit_children(&mut self, mut edits: &[Edit<'_>], level: usize) {
        let (mut at, mut first) = (self.pieces.len(), self.len);
        while let Some(last) = edits.last() {
            at -= 1;
            let Some(piece) = self.pieces.get_mut(at) else { unreachable!("it is in the list") };
            first -= piece.len();
            if last.position(level) < first {
                continue;
            }
            let here;
            (edits, here) = edits.split_at(edits.partition_point(|it| it.position(level) < first));
            match piece {
                Piece::Run { text, .. } => {
                    let mut out = Vec::with_capacity(text.len());
                    let entries = Entries { rest: text, is_object: self.is_object };
                    edit::rewrite_entries(entries, first, here, level, &mut out);
                    self.replace(at..at + 1, &out);
                }
                Piece::Large { .. } if edit::removes(here, level + 1) => {
                    self.replace(at..at + 1, b"")
                }
                Piece::Large { value, .. } => {
                    self.bytes -= value.root().size();
                    value.edit(here, level + 1);
                    self.bytes += value.root().size();
                }
            }
        }
    }

    /// The piece that holds an entry, and the entry's position in it. The search begins at the nearer end.
    fn locate(&self, position: usize) -> (usize, usize) {
        let mut pieces = self.pieces.iter().enumerate();
        let found = if position < self.len / 2 {
            let mut end = 0;
            pieces.find_map(|(at, piece)| {
                end += piece.len();
                (position < end).then(|| (at, position + piece.len() - end))
            })
        } else {
            let mut first = self.len;
            pieces.rev().find_map(|(at, piece)| {
                first -= piece.len();
                (position >= first).then(|| (at, position - first))
            })
        };
        found.unwrap_or((0, 0))
    }

    /// See [`Change::Splice`].
    fn splice(&mut self, range: Range<usize>, new: &[u8]) {
        let (first, kept) = self.locate(range.start.min(self.len));
        let (last, dropped) = self.locate(range.end.min(self.len));
        let mut old = first..self.pieces.len().min(last + 1);
        let run = |text| Entries { rest: text, is_object: self.is_object };
        let mut out = Vec::new();
        match self.pieces.get(first) {
            Some(Piece::Run { text, len }) => {
                out.reserve(text.len() + 1 + new.len());
                out.extend_from_slice(run(text).take_text(if kept == *len {
                    Change::END
                } else {
                    kept
                }));
            }
            Some(Piece::Large { .. }) => old.start += kept,
            None => {}
        }
        scan::join(&mut out, 0, new);
        match self.pieces.get(last) {
            Some(Piece::Run { text, len }) if dropped < *len => {
                let mut entries = run(text);
                entries.take_text(dropped);
                scan::join(&mut out, 0, entries.rest);
            }
            Some(Piece::Large { .. }) if dropped == 0 => old.end -= 1,
            _ => {}
        }
        self.replace(old, &out);
    }
}

/// Runs that had to be split are about half full, so that the next edits do not split them again.
fn pieces_of(mut entries: Entries<'_>) -> Vec<Piece> {
    let full = if entries.rest.len() <= RUN_BYTES_MAX { usize::MAX } else { RUN_BYTES_MAX / 2 };
    let mut pieces = Vec::new();
    while !entries.rest.is_empty() {
        let (text, mut bytes, mut len, mut large) = (entries.rest, 0, 0, None);
        while bytes < full
            && let Some(entry) = entries.next()
        {
            if entry.value.len() > RUN_BYTES_MAX {
                let value = Tree::split(entry.value);
                large = Some(Piece::Large { name: entry.name.into(), value });
                break;
            }
            (bytes, len) = (bytes + entry.whole.len() + 1, len + 1);
        }
        if len > 0 {
            pieces.push(Piece::Run { text: shared(scan::part(text, 0, bytes - 1)), len });
        }
        pieces.extend(large);
    }
    pieces
}
