//! What a record holds, in the words that clients know: type, encoding, size.

use crate::record::stub::Stub;
use crate::record::{Payload, RecordRef};
use crate::value::module::json;
use crate::value::{self, Kind, Typed};

impl RecordRef<'_> {
    /// The type that clients see.
    pub fn kind(self) -> Kind {
        match self.value() {
            Some(value) => value.kind(),
            None if self.is_inline_json() => Kind::Module,
            None => self.stub().map_or(Kind::String, Stub::kind),
        }
    }

    /// The name that TYPE answers and SCAN TYPE takes.
    pub fn type_name(self) -> &'static str {
        match self.value() {
            Some(value) => value.type_name(),
            None if self.is_inline_json() => json::NAME,
            None => (self.stub().and_then(Stub::module_name))
                .or_else(|| value::type_names().nth(self.kind() as usize))
                .unwrap_or("string"),
        }
    }
}

impl<'a> RecordRef<'a> {
    /// The collection, if it has this type and lies in memory.
    pub(crate) fn get<T: Typed>(self) -> Option<&'a T> {
        T::of(self.value()?)
    }

    /// How OBJECT ENCODING calls the form of the value.
    pub fn encoding_name(self) -> &'static str {
        const EMBSTR_MAX: usize = 44;
        if self.is_compressed() {
            return "raw";
        }
        let name = self.with_plain(|record| match record.payload() {
            Payload::Int(_) => "int",
            Payload::Text(text) if text.len() <= EMBSTR_MAX && !record.is_raw() => "embstr",
            Payload::Text(_) | Payload::Json(_) => "raw",
            Payload::Boxed(value) => value.encoding_name(),
        });
        name.unwrap_or("unknown")
    }

    /// Bytes that the key and its value hold, without the table's share.
    pub fn memory_usage(self) -> usize {
        self.memory_owned(usize::MAX)
    }

    /// The same in both tiers, as if the value were in memory.
    pub fn total_usage(self) -> usize {
        self.memory_usage() + self.cold_bytes()
    }

    /// The bytes in memory, without those texts and chunks of lists that more than so many owners share.
    pub fn memory_owned(self, owners: usize) -> usize {
        self.shallow_size() + self.value().map_or(0, |value| value.memory_owned(owners))
    }
}
