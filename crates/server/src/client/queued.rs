//! A command in an open transaction.
//!
//! It is one allocation in the heap of keys and values. EXEC frees each command once it has run, so the values that the next ones
//! store take its place, and a large transaction is in memory only once.

use larder_commands::Args;
use larder_heap::Heap;
use smallvec::SmallVec;

/// The words of a queued command.
pub type Words<'q> = SmallVec<[&'q [u8]; 6]>;

/// Each word behind its length.
pub struct Queued(larder_heap::Vec<u8>);

impl Queued {
    /// A copy of a request.
    pub fn new(args: Args<'_>) -> Queued {
        let len = args.all().iter().map(|word| size_of::<usize>() + word.len()).sum();
        let mut bytes = larder_heap::Vec::with_capacity_in(len, Heap);
        for word in args.all() {
            bytes.extend_from_slice(&word.len().to_ne_bytes());
            bytes.extend_from_slice(word);
        }
        Queued(bytes)
    }

    fn split(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.0.as_slice();
        std::iter::from_fn(move || {
            let (len, behind) = rest.split_first_chunk()?;
            let word;
            (word, rest) = behind.split_at(usize::from_ne_bytes(*len));
            Some(word)
        })
    }

    /// The command's name.
    pub fn name(&self) -> &[u8] {
        self.split().next().unwrap_or_else(|| unreachable!("a command has a name"))
    }

    /// The name and the arguments.
    pub fn words(&self) -> Words<'_> {
        self.split().collect()
    }

    /// The bytes that it takes, with its place in a queue that has room to grow.
    pub fn memory(&self) -> usize {
        larder_heap::footprint(self.0.len()) + size_of::<Queued>() * 3 / 2
    }
}
