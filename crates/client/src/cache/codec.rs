//! Values as bytes: JSON, bytes as they are, or the application's own codec. Each stored value names its format, so a
//! cache can change its codec and still read what is there. Knows no server.

use std::any::Any;
use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::entry::name_hash;
use super::fingerprint::fingerprint;
use super::{CacheError, Cached};

/// The formats, as entries and queued writes name them. JSON is zero, since the first release knew no other.
const JSON: u8 = 0;
const RAW: u8 = 1;
/// The hash of the codec's name, then what the codec wrote.
const CUSTOM: u8 = 2;
/// What a program in any language stored with CACHE.SET. It is read in the format that this cache writes.
pub(super) const UNTYPED: u8 = 3;
/// The start of a value of Python or Node that has types which JSON lacks, such as a decimal.
const TYPED: &[u8] = b"\0typed";

/// The error of a [`Codec`].
pub type CodecError = Box<dyn StdError + Send + Sync>;

/// Another format than JSON for the values of a cache: see [`CacheOptions::codec`](super::CacheOptions::codec).
///
/// `decode` must return exactly the value that `encode` was given.
pub trait Codec<V>: Send + Sync + 'static {
    /// The name of the format, such as `"postcard"`. A cached value that was written under another name is loaded
    /// again instead of being misread, so change the name when the layout changes.
    fn name(&self) -> &str;

    /// Turns a value into bytes.
    fn encode(&self, value: &V) -> Result<Vec<u8>, CodecError>;

    /// Turns bytes into a value.
    fn decode(&self, bytes: &[u8]) -> Result<V, CodecError>;
}

/// How the values of one cache are written and read: by the application's codec, if it chose one.
pub(super) struct Encoding<V>(pub(super) Option<Arc<dyn Codec<V>>>);

impl<V: Cached> Encoding<V> {
    /// The format and the bytes of a value. Fails if they would not be read back as the same value.
    pub(super) fn encode(&self, value: &V) -> Result<(u8, Vec<u8>), CacheError> {
        if let Some(codec) = &self.0 {
            let bytes = codec.encode(value).and_then(|bytes| codec.decode(&bytes).map(|_| bytes));
            let bytes = bytes.map_err(|error| {
                let text = format!("the codec {} cannot store the value: {error}", codec.name());
                CacheError::Value(text.into())
            })?;
            return Ok((CUSTOM, [&name_hash(codec.name()).to_be_bytes()[..], &bytes].concat()));
        }
        if let Some(bytes) = as_bytes(value) {
            return Ok((RAW, bytes.to_vec()));
        }
        faithful_json(value).map(|text| (JSON, text)).map_err(|error| {
            let cure = "JSON has no NaN, infinity or Some(None), and only simple map keys; \
                change the value, or choose another format with CacheOptions::codec";
            CacheError::Value(format!("the value cannot be stored as JSON: {error}. {cure}").into())
        })
    }

    /// Undoes [`Encoding::encode`].
    pub(super) fn decode(&self, format: u8, bytes: &[u8]) -> Result<V, CodecError> {
        match format {
            JSON => Ok(serde_json::from_slice(bytes)?),
            RAW => from_bytes(bytes).ok_or_else(|| "it was stored as plain bytes".into()),
            CUSTOM => {
                let codec = self.0.as_ref().ok_or("it was written by a codec, and none is set")?;
                let own = bytes.strip_prefix(&name_hash(codec.name()).to_be_bytes());
                codec.decode(own.ok_or("it was written by a codec of another name")?)
            }
            UNTYPED => match &self.0 {
                Some(codec) => codec.decode(bytes),
                None if bytes.starts_with(TYPED) => Err("it has types of Python or Node".into()),
                None => from_bytes(bytes).map_or_else(|| self.decode(JSON, bytes), Ok),
            },
            _ => Err(format!("its format {format} is not known to this version").into()),
        }
    }
}

/// The bytes of a value as CACHE.SET takes them, which records no format.
pub(super) fn untyped(format: u8, bytes: &[u8]) -> &[u8] {
    bytes.get(if format == CUSTOM { size_of::<u64>() } else { 0 }..).unwrap_or_default()
}

impl<V> Clone for Encoding<V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<V> fmt::Debug for Encoding<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "custom" } else { "default" })
    }
}

/// serde_json writes `null` for what it cannot express, so the text is read back and compared.
fn faithful_json<V: Cached>(value: &V) -> Result<Vec<u8>, CodecError> {
    let text = serde_json::to_vec(value)?;
    let read: V = serde_json::from_slice(&text)?;
    if fingerprint(value)? != fingerprint(&read)? {
        return Err("it would be read back as another value".into());
    }
    Ok(text)
}

/// Declares the types that are stored as they are. serde presents most of them as sequences of numbers, so they are
/// recognised by their type.
macro_rules! byte_types {
    ($($type:ty),*) => {
        fn as_bytes(value: &dyn Any) -> Option<&[u8]> {
            None$(.or_else(|| value.downcast_ref::<$type>().map(|bytes| &**bytes)))*
        }

        fn from_bytes<V: Any>(bytes: &[u8]) -> Option<V> {
            let mut value: Option<V> = None;
            $(if let Some(place) = (&mut value as &mut dyn Any).downcast_mut::<Option<$type>>() {
                *place = Some(bytes.to_vec().into());
            })*
            value
        }
    };
}
byte_types!(Vec<u8>, Box<[u8]>, Arc<[u8]>, Bytes);

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use larder_base::Rng;
    use serde::{Deserialize, Serialize};

    use super::*;

    fn through<V: Cached>(value: &V) -> Result<V, CacheError> {
        let encoding = Encoding(None);
        let (format, bytes) = encoding.encode(value)?;
        Ok(encoding.decode(format, &bytes).unwrap())
    }

    #[test]
    fn finite_floats_keep_every_bit() {
        let mut rng = Rng::new(1);
        for _ in 0..10_000 {
            let bits = rng.next_u64();
            for double in [f64::from_bits(bits), rng.unit_f64() * 1000.0, -0.0] {
                let read = through(&double).ok().map(f64::to_bits);
                assert_eq!(read, double.is_finite().then_some(double.to_bits()), "{double}");
            }
            let single = f32::from_bits(u32::try_from(bits >> 32).unwrap());
            let read = through(&single).ok().map(f32::to_bits);
            assert_eq!(read, single.is_finite().then_some(single.to_bits()), "{single}");
        }
    }

    #[test]
    fn values_that_json_would_change_are_refused() {
        #[derive(Debug, Serialize, Deserialize)]
        #[serde(untagged)]
        enum Number {
            Float(f64),
            Integer(u64),
        }
        assert!(through(&Some(f64::INFINITY)).is_err());
        assert!(through(&vec![(1, Some(f32::NAN))]).is_err());
        assert!(through(&Some(None::<u8>)).is_err());
        assert!(through(&Some(())).is_err());
        assert!(through(&Number::Integer(u64::MAX)).is_err());
        let error = through(&HashMap::from([((1, 2), 3)])).unwrap_err().to_string();
        assert!(error.contains("CacheOptions::codec"), "{error}");

        assert!(through(&Number::Float(0.1)).is_ok());
        let map: HashMap<i32, Result<Option<String>, u128>> =
            (-50..50).map(|n| (n, if n > 0 { Ok(None) } else { Err(u128::MAX) })).collect();
        assert_eq!(through(&map).unwrap(), map);
        let any = serde_json::json!({"a": [null, -1, 2, 0.5, "null"], "b": {}});
        assert_eq!(through(&any).unwrap(), any);
    }

    #[test]
    fn bytes_are_stored_as_they_are() {
        let bytes = vec![0_u8, 255, 7];
        assert_eq!(Encoding(None).encode(&bytes).unwrap(), (RAW, bytes.clone()));
        assert_eq!(through(&bytes.clone().into_boxed_slice()).unwrap()[..], bytes);
        assert!(Encoding::<String>(None).decode(RAW, b"\"text\"").is_err());
        assert_eq!(Encoding::<String>(None).decode(UNTYPED, b"\"text\"").unwrap(), "text");
        assert!(Encoding::<Vec<u8>>(None).decode(UNTYPED, b"\0typed[]").is_err());
    }

    #[test]
    fn random_bytes_are_a_value_or_an_error() {
        let mut rng = Rng::new(2);
        for _ in 0..2000 {
            let mut bytes = vec![0; rng.below_usize(12)];
            bytes.fill_with(|| b"[],0129 -"[rng.below_usize(9)]);
            let format = u8::try_from(rng.below(5)).unwrap();
            let read = Encoding::<Vec<u8>>(None).decode(format, &bytes).ok();
            match format {
                JSON => assert_eq!(read, serde_json::from_slice(&bytes).ok()),
                RAW | UNTYPED => assert_eq!(read, Some(bytes)),
                _ => assert_eq!(read, None),
            }
        }
    }
}
