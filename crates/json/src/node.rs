//! Reads a value, whether it is one text or has several pieces.

pub(crate) mod pieces;

use std::borrow::Cow;

use self::pieces::{Container, Piece};
use crate::Number;
use crate::scan::{self, Entries};

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    /// `null`
    Null,
    /// `true` or `false`
    Boolean,
    /// A number without a point or an exponent.
    Integer,
    /// Any other number.
    Number,
    /// A string.
    String,
    /// An array.
    Array,
    /// An object.
    Object,
}

impl Type {
    /// The name that JSON.TYPE answers.
    pub fn name(self) -> &'static str {
        match self {
            Type::Null => "null",
            Type::Boolean => "boolean",
            Type::Integer => "integer",
            Type::Number => "number",
            Type::String => "string",
            Type::Array => "array",
            Type::Object => "object",
        }
    }
}

/// A document, or a value within one.
#[derive(Clone, Copy, Debug)]
pub struct Node<'a>(pub(crate) Form<'a>);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Form<'a> {
    Text(&'a [u8]),
    Pieces(&'a Container),
}

/// An element of an array, or a member of an object.
#[derive(Clone, Copy, Debug)]
pub struct Child<'a> {
    /// A member's name as a JSON string, with its quotes. Empty for an element.
    pub name: &'a [u8],
    /// The value.
    pub value: Node<'a>,
}

impl<'a> Node<'a> {
    /// The value of a text, which must be canonical.
    #[inline]
    pub fn of(text: &'a [u8]) -> Node<'a> {
        Node(Form::Text(text))
    }

    /// The type.
    pub fn kind(self) -> Type {
        match self.0 {
            Form::Pieces(container) if container.is_object => Type::Object,
            Form::Pieces(_) | Form::Text([b'[', ..]) => Type::Array,
            Form::Text([b'{', ..]) => Type::Object,
            Form::Text([b'"', ..]) => Type::String,
            Form::Text([b't' | b'f', ..]) => Type::Boolean,
            Form::Text([b'n', ..]) => Type::Null,
            Form::Text(text) if text.iter().any(|it| matches!(it, b'.' | b'e')) => Type::Number,
            Form::Text(_) => Type::Integer,
        }
    }

    /// Whether it is an array or an object.
    #[inline]
    pub fn is_container(self) -> bool {
        matches!(self.0, Form::Pieces(_) | Form::Text([b'[' | b'{', ..]))
    }

    /// The length of the canonical text.
    #[inline]
    pub fn size(self) -> usize {
        match self.0 {
            Form::Text(text) => text.len(),
            Form::Pieces(container) => container.size(),
        }
    }

    /// The canonical text. It is a copy only if the value has several pieces.
    #[inline]
    pub fn text(self) -> Cow<'a, [u8]> {
        match self.0 {
            Form::Text(text) => Cow::Borrowed(text),
            Form::Pieces(container) => {
                let mut out = Vec::with_capacity(container.size());
                container.write(&mut out);
                Cow::Owned(out)
            }
        }
    }

    /// Appends the canonical text.
    #[inline]
    pub fn write(self, out: &mut Vec<u8>) {
        match self.0 {
            Form::Text(text) => out.extend_from_slice(text),
            Form::Pieces(container) => container.write(out),
        }
    }

    /// The bytes of a string, without quotes and escapes.
    pub fn as_str(self) -> Option<Cow<'a, [u8]>> {
        let Form::Text(text @ [b'"', ..]) = self.0 else { return None };
        Some(scan::unquote(text))
    }

    /// The value of a number.
    pub fn as_number(self) -> Option<Number> {
        let Form::Text(text @ [b'-' | b'0'..=b'9', ..]) = self.0 else { return None };
        Number::read(text)
    }

    /// The value of a number, as a double.
    pub fn as_f64(self) -> Option<f64> {
        self.as_number().map(Number::as_f64)
    }

    /// The value of a boolean.
    pub fn as_bool(self) -> Option<bool> {
        let Form::Text([first @ (b't' | b'f'), ..]) = self.0 else { return None };
        Some(*first == b't')
    }

    /// The elements of an array that holds only numbers.
    pub fn floats(self) -> Option<Vec<f64>> {
        (self.kind() == Type::Array)
            .then(|| self.children().map(|it| it.value.as_f64()).collect())?
    }

    /// The number of children. It takes a scan, unless the value has several pieces.
    pub fn len(self) -> usize {
        match self.0 {
            Form::Text(text) => Entries::of(text).count(),
            Form::Pieces(container) => container.len,
        }
    }

    /// Whether it has no children.
    pub fn is_empty(self) -> bool {
        !self.is_container() || self.size() == 2
    }

    /// The elements or members, in their order. A scalar has none.
    #[inline]
    pub fn children(self) -> impl Iterator<Item = Child<'a>> {
        self.children_from(0)
    }

    /// The children from a position on.
    #[inline]
    pub fn children_from(self, mut position: usize) -> impl Iterator<Item = Child<'a>> {
        let (mut entries, mut pieces) = match self.0 {
            Form::Text(text) => (Entries::of(text), [].iter()),
            Form::Pieces(it) => (Entries { rest: &[], is_object: it.is_object }, it.pieces.iter()),
        };
        while let Some(piece) = pieces.as_slice().first().filter(|it| it.len() <= position) {
            position -= piece.len();
            pieces.next();
        }
        let children = std::iter::from_fn(move || {
            loop {
                if let Some(entry) = entries.next() {
                    return Some(Child { name: entry.name, value: Node::of(entry.value) });
                }
                match pieces.next()? {
                    Piece::Run { text, .. } => entries.rest = text,
                    Piece::Large { name, value } => {
                        return Some(Child { name, value: value.root() });
                    }
                }
            }
        });
        children.skip(position)
    }

    /// The child at a position.
    pub fn child(self, position: usize) -> Option<Node<'a>> {
        self.children_from(position).next().map(|child| child.value)
    }

    /// The position and the value of the member whose name is this JSON string.
    pub(crate) fn member(self, name: &[u8]) -> Option<(usize, Node<'a>)> {
        match self.0 {
            Form::Text(text @ [b'{', ..]) => find_member(scan::inner(text), name),
            Form::Pieces(container) if container.is_object => container.member(name),
            Form::Text(_) | Form::Pieces(_) => None,
        }
    }

    /// Whether two values are the same, apart from the order of members. An integer never equals a double.
    pub fn equals(self, other: Node<'_>) -> bool {
        if self.size() != other.size() || self.kind() != other.kind() {
            return false;
        }
        if self.kind() == Type::Array {
            let mut pairs = self.children().zip(other.children());
            return pairs.all(|(left, right)| left.value.equals(right.value));
        }
        if self.kind() != Type::Object {
            return self.text() == other.text();
        }
        let (mut left, mut right): (Vec<_>, Vec<_>) =
            (self.children().collect(), other.children().collect());
        left.sort_unstable_by_key(|child| child.name);
        right.sort_unstable_by_key(|child| child.name);
        // The sizes are equal, so neither can have further members.
        left.iter().zip(right).all(|(a, b)| a.name == b.name && a.value.equals(b.value))
    }
}

fn find_member<'a>(members: &'a [u8], name: &[u8]) -> Option<(usize, Node<'a>)> {
    let mut entries = Entries { rest: members, is_object: true }.enumerate();
    entries.find(|(_, entry)| entry.name == name).map(|(at, entry)| (at, Node::of(entry.value)))
}
