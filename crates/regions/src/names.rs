//! The names under which links, the shadow database and the log of invalidations know the keys of all databases.
//!
//! A key of database 0 is its own name. Any other key gets a label in front, which holds its database. A label has no `{` and ends
//! in its own CRC, which returns the checksum to its start value. So a name has the slot of its key, and moves with it.

use std::borrow::Cow;

use larder_base::slot::crc16;

const LABEL_BYTES: usize = 8;
/// With this start, no label contains a `{`.
const START: [u8; 4] = *b"\xffdbt";

fn label(db: u8) -> [u8; LABEL_BYTES] {
    let digit = |value: u8| if value < 10 { b'0' + value } else { b'a' + value - 10 };
    let ([a, b, c, d], e, f) = (START, digit(db >> 4), digit(db & 15));
    let [g, h] = crc16(&[a, b, c, d, e, f]).to_be_bytes();
    [a, b, c, d, e, f, g, h]
}

/// The name of a key, a pattern or a tag of this database.
pub fn name_of(db: u8, key: &[u8]) -> Cow<'_, [u8]> {
    match db {
        0 => Cow::Borrowed(key),
        _ => Cow::Owned([&label(db)[..], key].concat()),
    }
}

/// The database and the key that a name stands for.
#[inline]
pub fn key_of(name: &[u8]) -> (u8, &[u8]) {
    let labelled = || {
        let (head, key) = name.split_first_chunk::<LABEL_BYTES>()?;
        let digits = head.strip_prefix(&START)?.first_chunk::<2>()?;
        let db = u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?;
        (db != 0 && *head == label(db)).then_some((db, key))
    };
    labelled().unwrap_or((0, name))
}

/// Whether a key has a name of its own. One of database 0 that begins with a label has none, and must stay in its region.
#[inline]
pub fn has_name(db: u8, key: &[u8]) -> bool {
    db != 0 || key_of(key).0 == 0
}

#[cfg(test)]
mod tests {
    use larder_base::Slot;

    use super::*;

    #[test]
    fn a_name_has_the_slot_of_its_key_and_gives_the_key_back() {
        let keys: [&[u8]; 8] =
            [b"", b"page:1", b"{user}.a", b"a{}{b}", b"a{b", b"a}b", b"}{a}", b"\xffdbt01..key"];
        for (db, key) in (0..=u8::MAX).flat_map(|db| keys.map(|key| (db, key))) {
            let name = name_of(db, key);
            assert_eq!(Slot::of_key(&name), Slot::of_key(key), "{db}");
            assert_eq!(key_of(&name), (db, key));
            assert!(has_name(db, key) && has_name(0, &name) == (db == 0));
        }
    }
}
