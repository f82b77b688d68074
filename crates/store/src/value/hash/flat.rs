//! A hash that has outgrown its packed form, as plain bytes for the storage tier. Names and values alternate, and each
//! follows its length in four bytes.

use super::{Fields, Form, Hash, Large, OneWord, Shards};
use crate::snapshot::LANES;
use crate::value::{Text, Thresholds};

/// A hash with more fields stays in memory, because each read of a cold one inserts all its fields again.
const FIELDS_MAX: usize = 512;

impl Hash {
    /// Whether a snapshot is saving it piece by piece. A stub must not take its place then.
    pub(crate) fn is_being_saved(&self) -> bool {
        let Form::Big(Large::Table(fields)) = self.word.form() else { return false };
        (0..LANES).any(|lane| fields.members().saving_id(lane).is_some())
    }

    pub(crate) fn is_packed(&self) -> bool {
        matches!(self.word.form(), Form::Small(_))
    }

    /// The length of [`Hash::to_flat`]. `None` if the hash must stay in memory.
    pub(crate) fn flat_len(&self) -> Option<usize> {
        let may_move =
            self.len() <= FIELDS_MAX && self.earliest_expiry().is_none() && !self.is_being_saved();
        may_move.then(|| self.texts().map(|text| size_of::<u32>() + text.len()).sum())
    }

    pub(crate) fn to_flat(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::with_capacity(self.flat_len()?);
        for text in self.texts() {
            bytes.extend_from_slice(&u32::try_from(text.len()).ok()?.to_le_bytes());
            text.append_to(&mut bytes);
        }
        Some(bytes)
    }

    /// The inverse of [`Hash::to_flat`], for bytes whose checksum was verified. The result is never packed, so OBJECT ENCODING
    /// and the cursors of HSCAN stay valid.
    pub(crate) fn from_flat(bytes: &[u8], limits: &Thresholds) -> Hash {
        let table = || {
            let mut fields = Fields::new(limits.hasher);
            pairs(bytes).for_each(|[name, value]| fields.put(name, value, |_| None));
            Large::Table(fields)
        };
        let shards = Shards::of(pairs(bytes).map(|pair| pair.map(Text::Bytes)), limits);
        Hash { word: OneWord::big(shards.map_or_else(table, Large::Sharded)) }
    }

    fn texts(&self) -> impl Iterator<Item = Text<'_>> {
        self.entries().flat_map(|(name, value, _)| [name, value])
    }
}

fn pairs(mut bytes: &[u8]) -> impl Iterator<Item = [&[u8]; 2]> {
    let mut next = move || {
        let (len, rest) = bytes.split_first_chunk()?;
        let (text, rest) = rest.split_at(u32::from_le_bytes(*len) as usize);
        bytes = rest;
        Some(text)
    };
    std::iter::from_fn(move || Some([next()?, next()?]))
}

#[cfg(test)]
mod tests {
    use larder_base::time::Millis;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_field_comes_back(
            fields in proptest::collection::btree_map("[a-c]{0,4}|[0-9]{1,2}", "[a-z]{0,9}|-?[0-9]{1,9}", 1..40),
            repeats in prop_oneof![Just(1usize), Just(300)],
        ) {
            let (mut hash, limits) = (Hash::new(), Thresholds::default());
            for (name, value) in &fields {
                hash.set(name.as_bytes(), value.repeat(repeats).as_bytes(), Millis(0), &limits);
            }
            let back = Hash::from_flat(&hash.to_flat().unwrap(), &limits);
            prop_assert_eq!(back.len(), fields.len());
            for (name, value) in &fields {
                let found = back.get(name.as_bytes(), Millis(0)).map(Text::to_vec);
                prop_assert_eq!(found, Some(value.repeat(repeats).into_bytes()));
            }
        }
    }
}
