//! The layout of a record: which bits its meta word has, and where its parts lie. It touches no memory.
//!
//! The layout is native-endian and has no padding:
//!
//! ```text
//! 0   u32  meta word
//! 4   boxed:  key length as u32, then the one word that the value is
//!     others: key length and payload length, as two u8, or as two u32 if wide
//! ..  deadline: i64 in Unix milliseconds, if there is one
//! ..  note: 13 bytes, if there is one
//! ..  key bytes
//! ..  payload: string bytes or 8 bytes of i64; nothing if boxed
//! ```
//!
//! | Bits of the meta word | Text, integer, encoded | Boxed |
//! |---|---|---|
//! | 0, 1 | form: 0 text, 1 integer, 3 encoded | form: 2 |
//! | 2 | has a deadline | has a deadline |
//! | 3 | wide lengths | kind, bits 3 to 5: as in [`Kind`], or 6 for a string with a note |
//! | 4 | raw: the string grew in place; if encoded, a JSON document (`super::json`) | |
//! | 5 | has a note | |
//! | 6, 7 | snapshot lanes | snapshot lanes |
//! | 8 to 31 | eviction | eviction |
//!
//! A record without one of the following two things is not a byte longer for it.
//!
//! - A *note* holds what memcached keeps beside a string: the CAS value (8 bytes), the flags (4) and marks (1).
//! - An *encoded* record holds a string that is or may be compressed (`super::encoded`). Its key, deadline, note and meta
//!   bits lie where they do in any other record, so expiry, eviction and SCAN never decode it.

use crate::note::Note;
use crate::value::Kind;

pub const FORM_MASK: u32 = 0b11;
pub const FORM_TEXT: u32 = 0;
pub const FORM_INT: u32 = 1;
pub const FORM_BOXED: u32 = 2;
pub const FORM_ENCODED: u32 = 3;
pub const HAS_DEADLINE: u32 = 1 << 2;
pub const WIDE: u32 = 1 << 3;
pub const RAW: u32 = 1 << 4;
pub const HAS_NOTE: u32 = 1 << 5;
pub const LANES_SHIFT: u32 = 6;
pub const LANES: u32 = 0b11 << LANES_SHIFT;
pub const EVICTION_SHIFT: u32 = 8;
const KIND_SHIFT: u32 = 3;
const KIND: u32 = 0b111 << KIND_SHIFT;
/// Only strings have notes, so a boxed record says it by a kind of its own.
const KIND_NOTED_STRING: u32 = 6;

pub const LENGTHS_OFFSET: usize = 4;
pub const VALUE_OFFSET: usize = 8;
const BOXED_HEAD: usize = VALUE_OFFSET + size_of::<u64>();
const DEADLINE_BYTES: usize = 8;
const NARROW_MAX: usize = 255;

/// Where the parts of a record lie.
#[derive(Clone, Copy)]
pub struct Parts {
    pub deadline: usize,
    pub key: usize,
    pub key_len: usize,
    pub payload: usize,
    pub payload_len: usize,
}

impl Parts {
    #[inline]
    pub fn of(meta: u32, key_len: usize, payload_len: usize) -> Parts {
        let (deadline, has_note) = if meta & FORM_MASK == FORM_BOXED {
            (BOXED_HEAD, meta & KIND == KIND_NOTED_STRING << KIND_SHIFT)
        } else if meta & WIDE != 0 {
            (LENGTHS_OFFSET + 8, meta & HAS_NOTE != 0)
        } else {
            (LENGTHS_OFFSET + 2, meta & HAS_NOTE != 0)
        };
        let note = deadline + if meta & HAS_DEADLINE != 0 { DEADLINE_BYTES } else { 0 };
        let key = note + if has_note { Note::BYTES } else { 0 };
        Parts { deadline, key, key_len, payload: key + key_len, payload_len }
    }

    #[inline]
    pub fn size(self) -> usize {
        self.payload + self.payload_len
    }

    /// The word of a boxed record must be aligned, and the heap aligns an allocation by its size.
    #[inline]
    pub fn allocation_size(self, meta: u32) -> usize {
        if meta & FORM_MASK == FORM_BOXED { self.size().next_multiple_of(8) } else { self.size() }
    }
}

/// The meta word of a new record.
#[inline]
pub fn meta(form: u32, key_len: usize, payload_len: usize, has_deadline: bool) -> u32 {
    let wide = form & FORM_MASK != FORM_BOXED && (key_len > NARROW_MAX || payload_len > NARROW_MAX);
    form | if has_deadline { HAS_DEADLINE } else { 0 } | if wide { WIDE } else { 0 }
}

/// The form and kind bits of a boxed record.
#[inline]
pub fn boxed_form(kind: Kind) -> u32 {
    FORM_BOXED | (kind as u32) << KIND_SHIFT
}

/// The form and kind bits of a boxed string with a note.
pub const NOTED_BOXED_FORM: u32 = FORM_BOXED | KIND_NOTED_STRING << KIND_SHIFT;

/// Whether a record has a note. It lies right before the key.
#[inline]
pub fn has_note(meta: u32) -> bool {
    match meta & FORM_MASK {
        FORM_BOXED => meta & (FORM_MASK | KIND) == NOTED_BOXED_FORM,
        _ => meta & HAS_NOTE != 0,
    }
}

/// The type of a boxed record's value.
#[inline]
pub fn kind(meta: u32) -> Kind {
    match (meta & KIND) >> KIND_SHIFT {
        0 | KIND_NOTED_STRING => Kind::String,
        1 => Kind::List,
        2 => Kind::Set,
        3 => Kind::Hash,
        4 => Kind::SortedSet,
        5 => Kind::Stream,
        // Three bits leave only 7.
        _ => Kind::Module,
    }
}

#[inline]
#[expect(clippy::cast_possible_truncation, reason = "`meta` compares with NARROW_MAX first")]
pub fn len8(len: usize) -> u8 {
    len as u8
}

#[inline]
#[expect(clippy::expect_used, reason = "a length that wraps would corrupt memory")]
pub fn len32(len: usize) -> u32 {
    u32::try_from(len).expect("no argument is as long as 4 GiB")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size(form: u32, payload_len: usize, has_deadline: bool) -> usize {
        Parts::of(meta(form, 16, payload_len, has_deadline), 16, payload_len).size()
    }

    #[test]
    fn a_record_pays_only_for_the_parts_that_it_has() {
        assert_eq!(size(FORM_TEXT, 32, false), 6 + 16 + 32);
        assert_eq!(size(FORM_TEXT, 32, true), 6 + 8 + 16 + 32);
        assert_eq!(size(FORM_TEXT, 300, false), 12 + 16 + 300);
        assert_eq!(size(FORM_TEXT | HAS_NOTE, 32, true), 6 + 8 + 13 + 16 + 32);
        assert_eq!(size(FORM_BOXED | KIND_NOTED_STRING << KIND_SHIFT, 0, false), 16 + 13 + 16);
        use Kind::{Hash, List, Module, Set, SortedSet, Stream, String};
        for wanted in [String, List, Set, Hash, SortedSet, Stream, Module] {
            assert_eq!(
                (kind(boxed_form(wanted)), size(boxed_form(wanted), 0, false)),
                (wanted, 16 + 16)
            );
        }
    }
}
