//! Fetches the memory that the next members of a long command will need. In a large set each lookup misses the processor's
//! cache, and misses that are requested together overlap. It must never change a set.

use super::{Form, Large, Members, Set};

/// About as many misses as a core can have under way.
const GROUP: usize = 16;
/// A smaller table is likely to be cached, so hashing each member twice would not pay.
const TABLE_LEN_MIN: usize = 1 << 16;

impl Set {
    /// A hint that `members[at]` is looked up next, and then those after it.
    #[inline]
    pub fn prefetch(&self, members: &[&[u8]], at: usize) {
        if at.is_multiple_of(GROUP)
            && let Some(group) = members.get(at..).and_then(<[_]>::first_chunk)
            && let Form::Big(Large::Table(stored)) = self.word.form()
            && stored.table.len() >= TABLE_LEN_MIN
        {
            prefetch_group(stored, group);
        }
    }
}

fn prefetch_group(stored: &Members, group: &[&[u8]; GROUP]) {
    let hashes = group.map(|member| {
        let hash = stored.hasher.hash(member);
        stored.table.prefetch_bucket(hash);
        hash
    });
    hashes.into_iter().for_each(|hash| stored.table.prefetch_record(hash));
}
