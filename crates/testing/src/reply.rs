//! A reply of RESP2 or RESP3, and ways to look at it and to compare it.

mod decode;

use std::fmt;
use std::ops::Index;
use std::str::FromStr;

pub(crate) use self::decode::decode;
use crate::or_fail;

/// A reply with its type.
///
/// | Compared with | It is equal if |
/// |---|---|
/// | Another reply | Types and values are the same |
/// | An integer | It is that [`Reply::Integer`] |
/// | A string | That is its [`Reply::text`] |
/// | A list of strings | Those are its [`Reply::texts`] |
///
/// The accessors with the prefix `as_` return `None` for another type. The others panic then.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reply {
    /// A status line, such as `OK`.
    Status(String),
    /// An error, with its code as the first word.
    Error(String),
    /// An integer.
    Integer(i64),
    /// A string of any bytes.
    Bulk(Vec<u8>),
    /// `$-1` or `_`.
    Nil,
    /// `*-1`, which only RESP2 has.
    NilArray,
    /// An array.
    Array(Vec<Reply>),
    /// A map, in the order in which it was sent.
    Map(Vec<(Reply, Reply)>),
    /// A set, in the order in which it was sent.
    Set(Vec<Reply>),
    /// A message outside the order of replies.
    Push(Vec<Reply>),
    /// A floating-point number as it was sent.
    Double(String),
    /// A truth value.
    Boolean(bool),
    /// A format such as `txt`, and a text.
    Verbatim(String, Vec<u8>),
    /// The digits of an integer of any size.
    BigNumber(String),
    /// Attributes, and the reply that they describe.
    Attribute(Vec<(Reply, Reply)>, Box<Reply>),
}

impl Reply {
    /// The reply as one string: its [`Reply::texts`] with spaces between them.
    pub fn text(&self) -> String {
        self.texts().join(" ")
    }

    /// All values in it at any depth, as strings. A missing value is `nil`.
    pub fn texts(&self) -> Vec<String> {
        self.leaves().into_iter().map(Reply::outline).collect()
    }

    /// Like [`Reply::text`], but with brackets around each aggregate: `[a [1 nil]]`.
    pub fn outline(&self) -> String {
        match self {
            Reply::Status(text)
            | Reply::Error(text)
            | Reply::Double(text)
            | Reply::BigNumber(text) => text.clone(),
            Reply::Bulk(bytes) | Reply::Verbatim(_, bytes) => {
                String::from_utf8_lossy(bytes).into_owned()
            }
            Reply::Integer(number) => number.to_string(),
            Reply::Boolean(truth) => truth.to_string(),
            Reply::Nil | Reply::NilArray => "nil".to_owned(),
            Reply::Attribute(_, reply) => reply.outline(),
            Reply::Array(_) | Reply::Map(_) | Reply::Set(_) | Reply::Push(_) => {
                let parts: Vec<_> =
                    self.children().into_iter().flatten().map(Reply::outline).collect();
                format!("[{}]", parts.join(" "))
            }
        }
    }

    /// Whether its text contains these words.
    pub fn contains(&self, words: impl AsRef<str>) -> bool {
        self.text().contains(words.as_ref())
    }

    /// Whether its text starts with these words.
    pub fn starts_with(&self, words: impl AsRef<str>) -> bool {
        self.text().starts_with(words.as_ref())
    }

    /// Whether it is a missing value or a missing array.
    pub fn is_nil(&self) -> bool {
        matches!(self, Reply::Nil | Reply::NilArray)
    }

    /// Whether it is an error that starts with these words.
    pub fn is_error(&self, start: &str) -> bool {
        self.as_error().is_some_and(|error| error.starts_with(start))
    }

    /// The text of an error.
    pub fn as_error(&self) -> Option<&str> {
        if let Reply::Error(text) = self { Some(text) } else { None }
    }

    /// The first error at any depth, such as that of a command in a transaction.
    pub fn first_error(&self) -> Option<&str> {
        self.as_error().or_else(|| self.children()?.into_iter().find_map(Reply::first_error))
    }

    /// The value of an integer.
    pub fn as_integer(&self) -> Option<i64> {
        if let Reply::Integer(number) = self { Some(*number) } else { None }
    }

    /// The bytes of any kind of string. An error is not a string.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Reply::Bulk(bytes) | Reply::Verbatim(_, bytes) => Some(bytes),
            Reply::Status(text) | Reply::Double(text) | Reply::BigNumber(text) => {
                Some(text.as_bytes())
            }
            _ => None,
        }
    }

    /// The same if the bytes are UTF-8.
    pub fn as_str(&self) -> Option<&str> {
        str::from_utf8(self.as_bytes()?).ok()
    }

    /// The elements of an array, a set or a push.
    pub fn as_array(&self) -> Option<&[Reply]> {
        match self {
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => Some(items),
            _ => None,
        }
    }

    /// The value of a name in a map, or in an array of alternating names and values. `reply["name"]` requires it.
    pub fn get(&self, name: &str) -> Option<&Reply> {
        let children = self.children()?;
        let (pairs, _) = children.as_chunks();
        pairs.iter().find(|[key, _]| key.as_str() == Some(name)).map(|[_, value]| *value)
    }

    /// The value of a reply that must be an integer.
    #[track_caller]
    pub fn integer(&self) -> i64 {
        self.require(self.as_integer(), "an integer")
    }

    /// The number that it must hold, as an integer or as a string.
    #[track_caller]
    pub fn number<T: FromStr>(&self) -> T {
        self.require(self.outline().parse().ok(), "a number")
    }

    /// The bytes of a reply that must be a string.
    #[track_caller]
    pub fn bytes(&self) -> &[u8] {
        self.require(self.as_bytes(), "a string")
    }

    /// The elements of a reply that must be an array, a set or a push.
    #[track_caller]
    pub fn array(&self) -> &[Reply] {
        self.require(self.as_array(), "an array")
    }

    #[track_caller]
    fn require<T>(&self, found: Option<T>, what: &str) -> T {
        or_fail(found.ok_or_else(|| format!("expected {what}, but the reply is {self:?}")))
    }

    fn children(&self) -> Option<Vec<&Reply>> {
        match self {
            Reply::Map(pairs) => Some(pairs.iter().flat_map(|(key, value)| [key, value]).collect()),
            Reply::Attribute(_, reply) => Some(vec![reply]),
            _ => Some(self.as_array()?.iter().collect()),
        }
    }

    /// All values in it at any depth.
    pub fn leaves(&self) -> Vec<&Reply> {
        match self.children() {
            Some(children) => children.into_iter().flat_map(Reply::leaves).collect(),
            None => vec![self],
        }
    }
}

impl Index<usize> for Reply {
    type Output = Reply;

    #[track_caller]
    fn index(&self, at: usize) -> &Reply {
        self.require(self.array().get(at), &format!("an element {at}"))
    }
}

impl Index<&str> for Reply {
    type Output = Reply;

    #[track_caller]
    fn index(&self, name: &str) -> &Reply {
        self.require(self.get(name), &format!("a field {name}"))
    }
}

impl PartialEq<i64> for Reply {
    fn eq(&self, number: &i64) -> bool {
        self.as_integer() == Some(*number)
    }
}

impl PartialEq<str> for Reply {
    fn eq(&self, text: &str) -> bool {
        self.as_bytes().map_or_else(|| self.text() == text, |bytes| bytes == text.as_bytes())
    }
}

impl PartialEq<&str> for Reply {
    fn eq(&self, text: &&str) -> bool {
        self == *text
    }
}

impl PartialEq<String> for Reply {
    fn eq(&self, text: &String) -> bool {
        self == text.as_str()
    }
}

impl<T: AsRef<str>> PartialEq<[T]> for Reply {
    fn eq(&self, texts: &[T]) -> bool {
        self.leaves().into_iter().eq(texts.iter().map(T::as_ref))
    }
}

impl<T: AsRef<str>, const N: usize> PartialEq<[T; N]> for Reply {
    fn eq(&self, texts: &[T; N]) -> bool {
        self == texts.as_slice()
    }
}

impl<T: AsRef<str>> PartialEq<Vec<T>> for Reply {
    fn eq(&self, texts: &Vec<T>) -> bool {
        self == texts.as_slice()
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&self.text())
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::Status(text) => write!(out, "+{text}"),
            Reply::Error(text) => write!(out, "-{text}"),
            Reply::Integer(number) => write!(out, "{number}"),
            Reply::Bulk(bytes) => write!(out, "\"{}\"", bytes.escape_ascii()),
            Reply::Nil => write!(out, "nil"),
            Reply::NilArray => write!(out, "nil array"),
            Reply::Array(items) => write!(out, "{items:?}"),
            Reply::Map(pairs) => write!(out, "map {pairs:?}"),
            Reply::Set(items) => write!(out, "set {items:?}"),
            Reply::Push(items) => write!(out, "push {items:?}"),
            Reply::Double(text) => write!(out, "double {text}"),
            Reply::Boolean(truth) => write!(out, "{truth}"),
            Reply::Verbatim(format, bytes) => write!(out, "{format} \"{}\"", bytes.escape_ascii()),
            Reply::BigNumber(digits) => write!(out, "big number {digits}"),
            Reply::Attribute(pairs, reply) => write!(out, "{reply:?} with attributes {pairs:?}"),
        }
    }
}
