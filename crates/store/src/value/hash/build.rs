//! Building a hash from fields without deadlines (a file): a small one is packed at once, and looked at once for fields
//! that came twice.

use larder_base::time::Millis;

use super::{Hash, OneWord, small};
use crate::value::packed::{Encoded, Gathered};
use crate::value::{PACKED_BYTES_MAX, Text, Thresholds};

/// No field here has a deadline, so any moment will do.
const NOW: Millis = Millis(i64::MIN);

/// A hash that is being built. Dropped, its fields are forgotten.
#[derive(Default)]
pub struct HashBuilder {
    /// Fields with their values, as long as they fit the small form.
    small: Gathered,
    /// Room for the values alone, if the names are shared.
    values: Gathered,
    stage: Stage,
}

/// The form that the fields so far need.
#[derive(Default)]
enum Stage {
    /// The short layout.
    #[default]
    Short,
    /// The long layout, because Redis would hold them in a table.
    Long {
        /// Bytes that the sizes of the values take.
        sizes: usize,
    },
    /// They have outgrown the small form.
    Large(Hash),
}

impl HashBuilder {
    /// Adds a field. False if it, or another one, was seen to come twice; that may also come to light at the end.
    #[inline(always)]
    pub fn add(&mut self, field: Text<'_>, value: Text<'_>, limits: &Thresholds) -> bool {
        // The sizes are far from the bound of the small form, so they need not be computed.
        let surely_fits = matches!(self.stage, Stage::Short)
            && field.len_bound().max(value.len_bound())
                <= limits.hash_value.min(PACKED_BYTES_MAX / 8)
            && self.small.count() / 2 < limits.hash_entries
            && self.small.end() <= PACKED_BYTES_MAX / 2;
        if !surely_fits {
            return self.add_near_limits(field, value, limits);
        }
        self.small.push_key(field);
        self.small.push_text(value);
        true
    }

    #[inline(never)]
    fn add_near_limits(&mut self, field: Text<'_>, value: Text<'_>, limits: &Thresholds) -> bool {
        if !matches!(self.stage, Stage::Large(_)) {
            if self.gather(field, value, limits) {
                return true;
            }
            let Some(hash) = self.finish() else { return false };
            self.stage = Stage::Large(hash);
        }
        let Stage::Large(hash) = &mut self.stage else { unreachable!("it was just made large") };
        field.with_bytes(|field| value.with_bytes(|value| hash.set(field, value, NOW, limits)))
    }

    /// Keeps a field for the small form, if it fits.
    fn gather(&mut self, field: Text<'_>, value: Text<'_>, limits: &Thresholds) -> bool {
        let size_of = |value| small::size_of(&Encoded::of(value)).size();
        let exceeds_listpack = field.len().max(value.len()) > limits.hash_value
            || self.small.count() / 2 >= limits.hash_entries;
        let sizes = match self.stage {
            Stage::Long { sizes } => Some(sizes),
            _ if exceeds_listpack => {
                Some(self.small.as_view().iter().skip(1).step_by(2).map(size_of).sum())
            }
            _ => None,
        };
        let end = self.small.end() + Encoded::of(field).size() + Encoded::of(value).size();
        match sizes {
            None if end <= PACKED_BYTES_MAX => {}
            Some(sizes) if end + sizes <= limits.hash_packed_bytes => {
                self.stage = Stage::Long { sizes: sizes + size_of(value) };
            }
            _ => return false,
        }
        self.small.push_key(field);
        self.small.push_text(value);
        true
    }

    /// Takes the hash out; `None` if a field came twice. The builder can then build another one.
    #[must_use]
    pub fn finish(&mut self) -> Option<Hash> {
        let stage = std::mem::take(&mut self.stage);
        let are_distinct = self.small.are_keys_distinct(2);
        let packed = match stage {
            Stage::Large(hash) => return Some(hash),
            Stage::Short => {
                let shared =
                    are_distinct.then(|| small::as_shared(self.small.as_view(), &mut self.values));
                shared.flatten().unwrap_or_else(|| self.small.pack())
            }
            Stage::Long { .. } => small::as_table(self.small.as_view()),
        };
        self.small.clear();
        are_distinct.then(|| Hash { word: OneWord::small(packed) })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_is_what_fields_one_by_one_make(
            pairs in proptest::collection::vec(("[a-c]{0,4}|[0-9]{1,2}", "[a-z]{0,9}|[0-9]{1,9}"), 0..60),
            entries in 0usize..70, bytes in 1usize..30, packed in 0usize..200, distinct: bool,
        ) {
            let limits = Thresholds {
                hash_entries: entries,
                hash_value: bytes,
                hash_packed_bytes: packed,
                ..Thresholds::default()
            };
            let (mut builder, mut one_by_one) = (HashBuilder::default(), Hash::new());
            let (mut refused, mut twice) = (false, false);
            for (field, value) in &pairs {
                let (field, value) = (field.as_bytes(), value.as_bytes());
                if one_by_one.contains(field, NOW) {
                    if distinct {
                        continue;
                    }
                    twice = true;
                }
                one_by_one.set(field, value, NOW, &limits);
                refused |= !builder.add(Text::Bytes(field), Text::Bytes(value), &limits);
            }
            let built = builder.finish();
            prop_assert_eq!(refused || built.is_none(), twice);
            let Some(built) = built.filter(|_| !twice) else { return Ok(()) };
            let all = |hash: &Hash| -> Vec<(Vec<u8>, Vec<u8>)> {
                hash.iter(NOW).map(|(field, value)| (field.to_vec(), value.to_vec())).collect()
            };
            prop_assert_eq!(all(&built), all(&one_by_one));
            prop_assert_eq!(built.encoding_name(), one_by_one.encoding_name());
            prop_assert_eq!(built.deep_len(), one_by_one.deep_len());
        }
    }
}
