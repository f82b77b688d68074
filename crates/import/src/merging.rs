//! Decides which keys `--merge` may delete: those that it has copied itself and that the source has lost since. Client tracking
//! also reports the names of other databases, and the target may have keys of its own under them. In doubt a key is kept.

use std::collections::HashMap;

use twox_hash::XxHash3_128;

use crate::changes::weight;
use crate::piece::KeyRef;
use crate::selection::Key;
use crate::spool::Spool;
use crate::stop::Result;

const PAGE_BYTES: usize = 256 << 10;

/// The hashes of the copied keys wait in a temporary file, so that memory does not grow with the data.
#[derive(Default)]
pub struct Merge {
    copied: Vec<u8>,
    earlier: Spool,
    is_spool_broken: bool,
    absent: HashMap<[u8; 16], Key>,
    pub absent_bytes: usize,
}

fn hash(key: KeyRef<'_>) -> [u8; 16] {
    XxHash3_128::oneshot_with_seed(key.db, key.name).to_le_bytes()
}

impl Merge {
    pub fn note_copied(&mut self, key: KeyRef<'_>) {
        let hash = hash(key);
        if !self.absent.is_empty() {
            self.absent.remove(&hash);
        }
        self.copied.extend(hash);
        if self.copied.len() >= PAGE_BYTES {
            // Without the file, keys that the source deletes during the copy stay on the target.
            self.is_spool_broken = self.is_spool_broken || self.earlier.push(&self.copied).is_err();
            self.copied.clear();
        }
    }

    pub fn note_absent(&mut self, key: KeyRef<'_>) {
        let owned = self
            .absent
            .entry(hash(key))
            .or_insert_with(|| Key { db: key.db, name: key.name.to_vec() });
        self.absent_bytes += weight(owned);
    }

    /// The absent keys that were copied before. The others are forgotten.
    pub fn take_deletable(&mut self) -> Result<Vec<Key>> {
        let (mut absent, mut found) = (std::mem::take(&mut self.absent), Vec::new());
        if std::mem::take(&mut self.absent_bytes) > 0 {
            let mut search = |page: &[u8]| {
                found.extend(page.as_chunks::<16>().0.iter().filter_map(|hash| absent.remove(hash)))
            };
            search(&self.copied);
            self.earlier.visit(search)?;
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_copied_key_that_stays_absent_is_deletable() {
        let mut merge = Merge::default();
        (0..20_000).for_each(|number| {
            merge.note_copied(KeyRef { db: 0, name: number.to_string().as_bytes() })
        });
        for (db, name) in [(0, "1"), (0, "19999"), (0, "2"), (1, "3"), (0, "theirs")] {
            merge.note_absent(KeyRef { db, name: name.as_bytes() });
        }
        merge.note_copied(KeyRef { db: 0, name: b"2" });
        let names: Vec<_> =
            merge.take_deletable().unwrap().into_iter().map(|key| key.name).collect();
        assert_eq!(names, [b"19999".as_slice(), b"1"]);
    }
}
