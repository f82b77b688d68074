//! What the index remembers of one document: enough to remove it, to match phrases, to score and to sort without its record.

use larder_base::slot::Slot;
use larder_base::time::Millis;

/// Stands between the terms of two values of one field, so that no phrase spans them.
pub(crate) const GAP: u32 = u32::MAX;

/// One document.
pub(crate) struct Entry {
    pub key: Box<[u8]>,
    pub slot: Slot,
    /// When the key expires.
    pub deadline: Millis,
    /// When the first of its indexed hash fields expires.
    pub field_deadline: Millis,
    /// The index's clock when the key got this entry.
    pub born: u64,
    /// The index's clock when its fields last changed.
    pub changed: u64,
    /// The number of its words.
    pub length: u32,
    pub parts: Parts,
}

/// What a document has for each field, in one allocation: a label, a length and the bytes, again and again.
///
/// Terms are numbers of four bytes, in the order of the text. The codes of numbers and places take eight bytes each. Vectors have no part.
#[derive(Default)]
pub(crate) struct Parts(Box<[u8]>);

/// The label of the part with a field's values.
pub(crate) fn values(field: usize) -> u16 {
    u16::try_from(3 * field).unwrap_or_else(|_| unreachable!("a schema has few fields"))
}

/// The label of the part with the text that a SORTABLE field is sorted by.
pub(crate) fn sort_text(field: usize) -> u16 {
    values(field) + 1
}

/// The label of the part with the keyed hash of a field's long text.
pub(crate) fn fingerprint(field: usize) -> u16 {
    values(field) + 2
}

impl Parts {
    pub fn new(parts: &[(u16, Vec<u8>)]) -> Parts {
        let mut bytes = Vec::with_capacity(parts.iter().map(|(_, part)| 6 + part.len()).sum());
        for (label, part) in parts {
            let Ok(len) = u32::try_from(part.len()) else {
                unreachable!("a field's size is checked")
            };
            bytes.extend(label.to_le_bytes());
            bytes.extend(len.to_le_bytes());
            bytes.extend_from_slice(part);
        }
        Parts(bytes.into())
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn get(&self, wanted: u16) -> Option<&[u8]> {
        let mut rest = &*self.0;
        loop {
            let (label, behind) = rest.split_first_chunk()?;
            let (len, behind) = behind.split_first_chunk()?;
            let (part, behind) = behind.split_at_checked(u32::from_le_bytes(*len) as usize)?;
            if u16::from_le_bytes(*label) == wanted {
                return Some(part);
            }
            rest = behind;
        }
    }

    /// The term numbers of a field as they are stored, with gaps.
    pub fn raw_terms(&self, field: usize) -> &[[u8; 4]] {
        self.get(values(field)).unwrap_or_default().as_chunks().0
    }

    pub fn terms(&self, field: usize) -> impl Iterator<Item = u32> {
        self.raw_terms(field).iter().map(|it| u32::from_le_bytes(*it)).filter(|term| *term != GAP)
    }

    pub fn codes(&self, field: usize) -> impl Iterator<Item = u64> {
        let (codes, _) = self.get(values(field)).unwrap_or_default().as_chunks();
        codes.iter().map(|it| u64::from_le_bytes(*it))
    }

    /// How often the terms follow each other in a field.
    pub fn phrase_count(&self, field: usize, words: &[u32]) -> usize {
        let is_it = |terms: &&[[u8; 4]]| {
            terms.iter().zip(words).all(|(term, word)| *term == word.to_le_bytes())
        };
        self.raw_terms(field).windows(words.len()).filter(is_it).count()
    }
}
