//! The notes of memcached items in forms that other servers accept and ignore.
//!
//! | Place | Form |
//! |---|---|
//! | RDB file | An AUX field before the key's entry |
//! | DUMP payload | A tag and the note, between the value and the footer |
//! | Journal, MIGRATE | Options of RESTORE, behind a payload without the note |
//!
//! The journal cannot use the payload's form, because older versions of Larder refuse bytes behind a value.
//!
//! One stream feeds replicas of every kind, so a new command or option would make Redis lose the write. RESTORE may repeat
//! IDLETIME, and only the last one counts.

use larder_base::number::{self, Decimal};
use larder_store::Note;

/// The name of the AUX field. Its text is [`Note::to_bytes`].
pub(super) const AUX_NAME: &[u8] = b"larder-note";
/// What precedes the note in a payload. The last byte is the version of the form.
pub(super) const PAYLOAD_TAG: [u8; 4] = *b"MCN\x01";
/// The upper 16 bits of the first option. As an idle time, that would be billions of years.
const OPTIONS_TAG: u64 = 0x4d01;
const CAS_LOW_BITS: u32 = 56;

/// A note as three IDLETIME options of RESTORE. Every server allows the option to be repeated, and uses only the last.
pub struct NoteOptions {
    high: Decimal,
    low: Decimal,
}

impl NoteOptions {
    /// Spreads a note over two numbers that are not negative.
    pub fn new(note: Note) -> NoteOptions {
        let high = OPTIONS_TAG << 48
            | u64::from(note.marks) << 40
            | (note.cas >> CAS_LOW_BITS) << 32
            | u64::from(note.flags);
        let low = note.cas & ((1 << CAS_LOW_BITS) - 1);
        let [high, low] = [high, low].map(|word| number::decimal_i64(word.cast_signed()));
        NoteOptions { high, low }
    }

    /// The words to append to the command. No FREQ may stand beside them.
    pub fn words(&self) -> [&[u8]; 6] {
        [b"IDLETIME", self.high.as_bytes(), b"IDLETIME", self.low.as_bytes(), b"IDLETIME", b"0"]
    }

    /// The note in the IDLETIME options of one RESTORE, if they hold one.
    pub fn parse(idle_times: &[i64]) -> Option<Note> {
        let [high, low, _] = idle_times else { return None };
        let (high, low) = (u64::try_from(*high).ok()?, u64::try_from(*low).ok()?);
        let [a, b, c, d, cas_high, marks, ..] = high.to_le_bytes();
        (high >> 48 == OPTIONS_TAG && low >> CAS_LOW_BITS == 0).then(|| Note {
            cas: u64::from(cas_high) << CAS_LOW_BITS | low,
            flags: u32::from_le_bytes([a, b, c, d]),
            marks,
        })
    }
}

#[cfg(test)]
mod tests {
    use larder_store::{Payload, Record, Text, Thresholds};
    use proptest::prelude::*;

    use super::*;
    use crate::rdb::{self, Item, Options, Reader, Version, Writer};

    proptest! {
        #[test]
        fn every_form_gives_the_note_back(cas: u64, flags in 1u32.., marks: u8, value: Vec<u8>) {
            let (note, limits) = (Note { cas, flags, marks }, Thresholds::default());
            let options = NoteOptions::new(note);
            let numbers: Vec<i64> = options.words().into_iter().filter_map(number::parse_i64).collect();
            prop_assert!(numbers.iter().all(|number| *number >= 0));
            prop_assert_eq!(NoteOptions::parse(&numbers), Some(note));

            let plain = rdb::dump_string(&value);
            prop_assert_eq!(rdb::restore_noted(&plain, &limits, true).unwrap().1, None);
            let payload = rdb::with_note(plain, note);
            let (restored, read) = rdb::restore_noted(&payload, &limits, true).unwrap();
            prop_assert_eq!(read, Some(note));
            let again = rdb::dump(&Payload::Boxed(restored.as_ref()), Version::DEFAULT).unwrap();
            prop_assert_eq!(again, rdb::dump(&Payload::Text(&value), Version::DEFAULT).unwrap());

            let mut writer = Writer::new(Vec::new(), Options::default()).unwrap();
            Record::noted_text(b"a", Text::Bytes(&value), None, note).as_ref().with_plain(|it| writer.record(it, None)).unwrap().unwrap();
            Record::text(b"b", &value, None, false).as_ref().with_plain(|it| writer.record(it, None)).unwrap().unwrap();
            let file = writer.finish().unwrap();
            let mut reader = Reader::new(&file[..], &limits).unwrap();
            for wanted in [Some(note), None] {
                let Some(Item::Entry(entry)) = reader.next_item().unwrap() else { panic!("no entry") };
                prop_assert_eq!(entry.note, wanted);
            }
        }
    }

    /// Append-only files hold these numbers.
    #[test]
    fn the_options_keep_their_form() {
        let note = Note { cas: 1 << 63 | 7, flags: 2, marks: Note::STALE };
        assert_eq!(NoteOptions::parse(&[0x4d01_0180_0000_0002, 7, 0]), Some(note));
        assert_eq!(NoteOptions::parse(&[100, 7, 0]), None);
    }
}
