//! The form of a large document, and how it is read. An array or object is a list of pieces: runs of small entries as text,
//! and large entries as trees of their own.

use std::sync::Arc;

use super::{Form, Node, find_member};
use crate::scan;

pub(crate) type Text = Arc<larder_heap::Vec<u8>>;

/// A document that owns its text. A clone is cheap.
#[derive(Clone, Debug)]
pub struct Tree(pub(crate) Shape);

#[derive(Clone, Debug)]
pub(crate) enum Shape {
    Text(Text),
    Pieces(Arc<Container>),
}

#[derive(Clone, Debug)]
pub(crate) struct Container {
    pub is_object: bool,
    pub pieces: Vec<Piece>,
    /// The number of entries.
    pub len: usize,
    /// The sum of [`Piece::size`].
    pub bytes: usize,
}

#[derive(Clone, Debug)]
pub(crate) enum Piece {
    /// At least one entry.
    Run { text: Text, len: usize },
    /// One entry. The name is empty in an array.
    Large { name: Box<[u8]>, value: Tree },
}

impl Tree {
    /// The document, to read.
    pub fn root(&self) -> Node<'_> {
        match &self.0 {
            Shape::Text(text) => Node::of(text),
            Shape::Pieces(container) => Node(Form::Pieces(container)),
        }
    }
}

impl Container {
    pub fn size(&self) -> usize {
        1 + self.bytes.max(1)
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        out.push(if self.is_object { b'{' } else { b'[' });
        for (at, piece) in self.pieces.iter().enumerate() {
            if at > 0 {
                out.push(b',');
            }
            match piece {
                Piece::Run { text, .. } => out.extend_from_slice(text),
                Piece::Large { name, value } => {
                    scan::label(out, name);
                    value.root().write(out);
                }
            }
        }
        out.push(if self.is_object { b'}' } else { b']' });
    }

    pub fn member(&self, wanted: &[u8]) -> Option<(usize, Node<'_>)> {
        // Searching for the name is many times faster than scanning the members, and rules most runs out.
        let finder = memchr::memmem::Finder::new(wanted);
        let mut first = 0;
        self.pieces.iter().find_map(|piece| {
            first += piece.len();
            let (at, value) = match piece {
                Piece::Run { text, .. } => {
                    finder.find(text).and_then(|_| find_member(text, wanted))?
                }
                Piece::Large { name, value } => (**name == *wanted).then(|| (0, value.root()))?,
            };
            Some((first - piece.len() + at, value))
        })
    }
}

impl Piece {
    /// The number of entries.
    pub fn len(&self) -> usize {
        match self {
            Piece::Run { len, .. } => *len,
            Piece::Large { .. } => 1,
        }
    }

    /// The length of its text, and of the comma or bracket behind that.
    pub fn size(&self) -> usize {
        1 + match self {
            Piece::Run { text, .. } => text.len(),
            Piece::Large { name, value } => {
                name.len() + usize::from(!name.is_empty()) + value.root().size()
            }
        }
    }
}
