//! Replies and their conversion to Rust types. Knows no command.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{BuildHasher, Hash};

use bytes::Bytes;

use crate::error::{Error, Result, ServerError};

/// A reply of the server. Texts share the memory in which they arrived.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// No value.
    Null,
    /// An integer.
    Integer(i64),
    /// A double.
    Double(f64),
    /// A truth value.
    Boolean(bool),
    /// A string of any bytes; status lines, verbatim text and big numbers, too.
    Bytes(Bytes),
    /// Values in order, or a set.
    Array(Vec<Value>),
    /// Keys and values in the order sent.
    Map(Vec<(Value, Value)>),
    /// A refusal within an array, as a transaction may contain.
    Error(ServerError),
}

impl Value {
    /// Converts to any type that implements [`FromValue`].
    pub fn into<T: FromValue>(self) -> Result<T> {
        T::from_value(self)
    }

    /// The bytes of a text, else nothing.
    #[must_use]
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Bytes(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// The elements of an array, else nothing.
    #[must_use]
    pub fn as_array(&self) -> Option<&[Value]> {
        match self {
            Self::Array(items) => Some(items),
            _ => None,
        }
    }

    /// The value of a text key in a map, else nothing.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&Value> {
        let Self::Map(pairs) = self else { return None };
        let named = |(key, _): &&(Value, Value)| key.as_bytes() == Some(name.as_bytes());
        pairs.iter().find(named).map(|(_, value)| value)
    }

    fn mismatch(&self, expected: &'static str) -> Error {
        if let Self::Error(error) = self {
            return Error::of_reply(error.clone());
        }
        let mut got = format!("{self:?}");
        if let Some((end, _)) = got.char_indices().nth(80) {
            got.truncate(end);
            got.push_str("...");
        }
        Error::Type { expected, got: got.into() }
    }

    fn text(&self, expected: &'static str) -> Result<&str> {
        let text = self.as_bytes().and_then(|bytes| std::str::from_utf8(bytes).ok());
        text.ok_or_else(|| self.mismatch(expected))
    }
}

/// A type that a reply can be turned into.
pub trait FromValue: Sized {
    /// Converts a reply, or tells what came instead.
    fn from_value(value: Value) -> Result<Self>;
}

impl FromValue for Value {
    fn from_value(value: Value) -> Result<Self> {
        match value {
            Value::Error(error) => Err(Error::of_reply(error)),
            value => Ok(value),
        }
    }
}

/// Any reply that is no refusal.
impl FromValue for () {
    fn from_value(value: Value) -> Result<Self> {
        Value::from_value(value).map(|_| ())
    }
}

impl FromValue for Bytes {
    fn from_value(value: Value) -> Result<Self> {
        match value {
            Value::Bytes(bytes) => Ok(bytes),
            Value::Integer(n) => Ok(n.to_string().into()),
            Value::Double(n) => Ok(n.to_string().into()),
            other => Err(other.mismatch("bytes")),
        }
    }
}

impl FromValue for Vec<u8> {
    fn from_value(value: Value) -> Result<Self> {
        Bytes::from_value(value).map(Into::into)
    }
}

impl FromValue for String {
    fn from_value(value: Value) -> Result<Self> {
        let bytes = Bytes::from_value(value)?;
        match std::str::from_utf8(&bytes) {
            Ok(text) => Ok(text.to_owned()),
            Err(_) => Err(Value::Bytes(bytes).mismatch("UTF-8 text")),
        }
    }
}

impl FromValue for i64 {
    fn from_value(value: Value) -> Result<Self> {
        match &value {
            Value::Integer(n) => Ok(*n),
            Value::Boolean(yes) => Ok(i64::from(*yes)),
            other => {
                let text = other.text("an integer")?;
                text.parse().map_err(|_| other.mismatch("an integer"))
            }
        }
    }
}

macro_rules! narrower_integers {
    ($($kind:ty)*) => {$(
        impl FromValue for $kind {
            fn from_value(value: Value) -> Result<Self> {
                let wide = i64::from_value(value)?;
                <$kind>::try_from(wide)
                    .map_err(|_| Value::Integer(wide).mismatch(concat!("a number of type ", stringify!($kind))))
            }
        }
    )*};
}
narrower_integers!(u64 u32 i32 u16 usize);

impl FromValue for f64 {
    fn from_value(value: Value) -> Result<Self> {
        match &value {
            Value::Double(n) => Ok(*n),
            other => {
                // Servers print integers of any size that fits a double exactly as text.
                let text = match other {
                    Value::Integer(n) => {
                        return n.to_string().parse().map_err(|_| other.mismatch("a number"));
                    }
                    other => other.text("a number")?,
                };
                text.parse().map_err(|_| other.mismatch("a number"))
            }
        }
    }
}

impl FromValue for bool {
    fn from_value(value: Value) -> Result<Self> {
        match &value {
            Value::Boolean(yes) => Ok(*yes),
            Value::Integer(n) => Ok(*n != 0),
            Value::Null => Ok(false),
            Value::Bytes(bytes) if bytes.as_ref() == b"OK" => Ok(true),
            other => Err(other.mismatch("a truth value")),
        }
    }
}

impl<T: FromValue> FromValue for Option<T> {
    fn from_value(value: Value) -> Result<Self> {
        match value {
            Value::Null => Ok(None),
            value => T::from_value(value).map(Some),
        }
    }
}

impl<T: Element> FromValue for Vec<T> {
    fn from_value(value: Value) -> Result<Self> {
        match value {
            Value::Array(items) => items.into_iter().map(T::from_value).collect(),
            other => Err(other.mismatch("an array")),
        }
    }
}

/// Types that may be elements of a `Vec`. `u8` is none of them: `Vec<u8>` is a text.
pub trait Element: FromValue {}

impl Element for Value {}
impl Element for Bytes {}
impl Element for String {}
impl Element for i64 {}
impl Element for u64 {}
impl Element for f64 {}
impl Element for bool {}
impl Element for Vec<u8> {}
impl<T: Element> Element for Vec<T> {}
impl<T: FromValue> Element for Option<T> {}
impl<A: FromValue, B: FromValue> Element for (A, B) {}

impl<A: FromValue, B: FromValue> FromValue for (A, B) {
    fn from_value(value: Value) -> Result<Self> {
        let Value::Array(items) = value else { return Err(value.mismatch("a pair")) };
        match <[Value; 2]>::try_from(items) {
            Ok([a, b]) => Ok((A::from_value(a)?, B::from_value(b)?)),
            Err(items) => Err(Value::Array(items).mismatch("a pair")),
        }
    }
}

/// Pairs of a map, or of the flat array that some commands still send.
fn pairs(value: Value) -> Result<Vec<(Value, Value)>> {
    match value {
        Value::Map(pairs) => Ok(pairs),
        Value::Array(items) if items.len().is_multiple_of(2) => {
            let mut items = items.into_iter();
            let mut pairs = Vec::with_capacity(items.len() / 2);
            while let (Some(key), Some(value)) = (items.next(), items.next()) {
                pairs.push((key, value));
            }
            Ok(pairs)
        }
        other => Err(other.mismatch("a map")),
    }
}

impl<K, V, S> FromValue for HashMap<K, V, S>
where
    K: FromValue + Eq + Hash,
    V: FromValue,
    S: BuildHasher + Default,
{
    fn from_value(value: Value) -> Result<Self> {
        pairs(value)?.into_iter().map(|(k, v)| Ok((K::from_value(k)?, V::from_value(v)?))).collect()
    }
}

impl<K: FromValue + Ord, V: FromValue> FromValue for BTreeMap<K, V> {
    fn from_value(value: Value) -> Result<Self> {
        pairs(value)?.into_iter().map(|(k, v)| Ok((K::from_value(k)?, V::from_value(v)?))).collect()
    }
}

impl<T: FromValue + Eq + Hash, S: BuildHasher + Default> FromValue for HashSet<T, S> {
    fn from_value(value: Value) -> Result<Self> {
        match value {
            Value::Array(items) => items.into_iter().map(T::from_value).collect(),
            other => Err(other.mismatch("a set")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mismatch_names_both_types() {
        let error = Value::Bytes("abc".into()).into::<i64>().unwrap_err().to_string();
        assert!(error.contains("an integer") && error.contains("abc"), "{error}");
        assert!(Value::Integer(-1).into::<u64>().is_err());
        assert!(Value::Null.into::<String>().is_err());
    }

    #[test]
    fn replies_convert() {
        assert_eq!(Value::Null.into::<Option<String>>().unwrap(), None);
        assert_eq!(Value::Bytes("12".into()).into::<u32>().unwrap(), 12);
        assert_eq!(Value::Bytes("1.5".into()).into::<f64>().unwrap(), 1.5);
        let flat = Value::Array(vec![Value::Bytes("a".into()), Value::Integer(1)]);
        let map: HashMap<String, i64> = flat.into().unwrap();
        assert_eq!(map["a"], 1);
        let refused = Value::Error(ServerError::new(b"ERR no"));
        assert!(refused.into::<()>().unwrap_err().has_code("ERR"));
        let uncertain = Value::Error(ServerError::new(b"UNCERTAIN It may have run"));
        let error = uncertain.into::<i64>().unwrap_err();
        assert!(matches!(error, Error::Disconnected { sent: true, .. }), "{error}");
    }
}
