//! A checksum over everything that a value tells serde: numbers with their types and exact bits, strings, variants,
//! `Some` and `None`. It shows whether a value survived an encoding, without needing `PartialEq`.
//!
//! The parts are summed, so their order does not count: a decoded `HashMap` has another one.

use std::hash::{DefaultHasher, Hash, Hasher};

use serde::Serialize;
use serde::ser::{self, Serializer};
use serde_json::Error;

type Done = Result<(), Error>;

/// The checksum of a value.
pub(super) fn fingerprint(value: &impl Serialize) -> Result<u64, Error> {
    let mut sum = Sum(0);
    value.serialize(&mut sum)?;
    Ok(sum.0)
}

struct Sum(u64);

impl Sum {
    /// Adds one part. `kind` keeps equal bits of different types apart.
    fn add(&mut self, kind: u64, bits: u64) -> Done {
        let mixed = (bits ^ kind.rotate_right(8)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = self.0.wrapping_add(mixed ^ (mixed >> 29));
        Ok(())
    }

    fn add_hash(&mut self, kind: u64, part: impl Hash) -> Done {
        let mut hasher = DefaultHasher::new();
        part.hash(&mut hasher);
        self.add(kind, hasher.finish())
    }

    fn add_variant(&mut self, name: &str) -> Result<&mut Self, Error> {
        self.add_hash(20, name).map(|()| self)
    }
}

/// Methods that add a number by its bits.
macro_rules! numbers {
    ($($method:ident $type:ty = $kind:literal, $bits:expr;)*) => {$(
        fn $method(self, number: $type) -> Done {
            self.add($kind, $bits(number).into())
        }
    )*};
}

impl Serializer for &mut Sum {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    numbers! {
        serialize_bool bool = 1, u8::from;
        serialize_i8 i8 = 2, i8::cast_unsigned;
        serialize_i16 i16 = 3, i16::cast_unsigned;
        serialize_i32 i32 = 4, i32::cast_unsigned;
        serialize_i64 i64 = 5, i64::cast_unsigned;
        serialize_u8 u8 = 6, u64::from;
        serialize_u16 u16 = 7, u64::from;
        serialize_u32 u32 = 8, u64::from;
        serialize_u64 u64 = 9, u64::from;
        serialize_f32 f32 = 10, f32::to_bits;
        serialize_f64 f64 = 11, f64::to_bits;
        serialize_char char = 12, u32::from;
    }

    fn serialize_i128(self, number: i128) -> Done {
        self.add_hash(13, number)
    }

    fn serialize_u128(self, number: u128) -> Done {
        self.add_hash(14, number)
    }

    fn serialize_str(self, text: &str) -> Done {
        self.add_hash(15, text)
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Done {
        self.add_hash(16, bytes)
    }

    fn serialize_none(self) -> Done {
        self.add(17, 0)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Done {
        self.add(18, 0)?;
        value.serialize(self)
    }

    fn serialize_unit(self) -> Done {
        self.add(19, 0)
    }

    fn serialize_unit_struct(self, _: &'static str) -> Done {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, name: &'static str) -> Done {
        self.add_variant(name).map(|_| ())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Done {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        value: &T,
    ) -> Done {
        value.serialize(self.add_variant(name)?)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        _: usize,
    ) -> Result<Self, Error> {
        self.add_variant(name)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        _: usize,
    ) -> Result<Self, Error> {
        self.add_variant(name)
    }
}

/// Implements serde's traits for collections: each method adds one element.
macro_rules! collections {
    ($($name:ident { $($method:ident($($key:ty)?))* })*) => {$(
        impl ser::$name for &mut Sum {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $key,)? value: &T) -> Done {
                value.serialize(&mut **self)
            })*

            fn end(self) -> Done {
                Ok(())
            }
        }
    )*};
}

collections! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(&'static str) }
    SerializeStructVariant { serialize_field(&'static str) }
}
