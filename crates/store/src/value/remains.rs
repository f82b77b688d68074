//! What big values have besides tables of records, once they are taken apart to be freed in steps. It knows no member.

use super::indexed::DetachedTree;
use super::list::Chunks;
use super::module::Module;
use super::stream::Stream;

/// A tree or a queue that nobody reads any more.
pub(crate) enum Remains {
    /// Of a sorted set, or the deadlines of a hash.
    #[expect(private_interfaces, reason = "only freed from outside")]
    Tree(DetachedTree),
    /// Of a list.
    #[expect(private_interfaces, reason = "only freed from outside")]
    Chunks(Chunks),
    /// Blocks and groups.
    Stream(Stream),
    /// A value that its module type frees.
    Module(Module),
}

impl Remains {
    /// Frees one node or a few dozen blocks; returns about how many allocations, 0 when there was none.
    pub fn free_some(&mut self) -> usize {
        match self {
            Remains::Tree(tree) => tree.free_leaf().into(),
            Remains::Chunks(chunks) => chunks.free_last().into(),
            Remains::Stream(stream) => stream.free_some(),
            Remains::Module(module) => module.free_some(),
        }
    }
}
