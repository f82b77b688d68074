//! Building a list from the front to the back (from a file). Each chunk is packed at once, with one allocation.

use std::sync::Arc;

use super::{ChunkLimit, Chunks, List, OneWord};
use crate::value::packed::{Encoded, Gathered, Linked};
use crate::value::{Text, Thresholds};

/// No element takes more bytes than this beside its text.
const OVERHEAD_MAX: usize = 10;

/// A list that is being built. Dropped, its elements are forgotten.
#[derive(Default)]
pub struct ListBuilder {
    /// The elements of the last chunk.
    last: Gathered<true>,
    /// The chunks before it.
    full: Chunks,
}

impl ListBuilder {
    /// Adds an element at the back.
    #[inline(always)]
    pub fn add(&mut self, element: Text<'_>, limits: &Thresholds) {
        let limit = ChunkLimit::of(limits);
        let surely_fits = self.last.count() < limit.count
            && self.last.end() + element.len_bound() + OVERHEAD_MAX <= limit.bytes;
        match surely_fits {
            true => self.last.push_text(element),
            false => self.add_near_limit(element, limit),
        }
    }

    #[inline(never)]
    fn add_near_limit(&mut self, element: Text<'_>, limit: ChunkLimit) {
        let element = Encoded::of(element);
        let size = element.size_with_back();
        if self.last.count() >= limit.count || self.last.end() + size > limit.bytes {
            self.close_last();
        }
        if size <= limit.bytes {
            return self.last.push(&element);
        }
        // It has a chunk to itself, and may be too large to be copied twice.
        let mut chunk = Linked::new();
        chunk.push(&[element]);
        self.append(chunk);
    }

    fn close_last(&mut self) {
        if self.last.count() > 0 {
            self.append(self.last.pack());
            self.last.clear();
        }
    }

    fn append(&mut self, chunk: Linked) {
        self.full.len += chunk.count();
        self.full.chunks.push_back(Arc::new(chunk));
    }

    /// Takes the list out. The builder can then build another one.
    #[must_use]
    pub fn finish(&mut self) -> List {
        if self.full.len == 0 {
            let packed = self.last.pack();
            self.last.clear();
            return List { word: OneWord::small(packed) };
        }
        self.close_last();
        List { word: OneWord::big(std::mem::take(&mut self.full)) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::End;

    proptest! {
        #[test]
        fn it_is_what_elements_one_by_one_make(
            lists in prop::collection::vec(prop::collection::vec((0usize..40, any::<i16>()), 0..60), 2),
            list_size in -2i32..20,
        ) {
            let limits = Thresholds { list_size, ..Thresholds::default() };
            let mut builder = ListBuilder::default();
            for elements in lists {
                let mut one_by_one = List::new();
                for (shape, number) in elements {
                    let element = match shape {
                        0 => vec![b'x'; 4080 + usize::from(number.unsigned_abs()) % 20],
                        1..10 => number.to_string().into_bytes(),
                        _ => vec![b'y'; usize::from(number.unsigned_abs()) % (10 * shape)],
                    };
                    one_by_one.push(&element, End::Back, &limits);
                    builder.add(Text::Bytes(&element), &limits);
                }
                let built = builder.finish();
                prop_assert!(built.iter().eq(one_by_one.iter()));
                prop_assert!(built.iter_back_from(usize::MAX).eq(one_by_one.iter_back_from(usize::MAX)));
                let shape = |list: &List| (list.len(), list.chunk_count(), list.encoding_name());
                prop_assert_eq!(shape(&built), shape(&one_by_one));
            }
        }
    }
}
