//! The data commands: one file a family, each command a row of the table, a function and its tests.
//! Handlers see their arguments, the locked keys and the reply; never a connection, a thread, a file
//! or the server's state.

mod access;
pub mod algebra;
pub mod args;
pub mod bitfield;
pub mod bitmap;
pub mod bloom;
pub mod cache;
mod cache_entry;
pub mod conditions;
pub mod context;
pub mod cost;
mod deadline;
pub mod digest;
mod draws;
pub mod dump;
pub mod effects;
pub mod error;
pub mod expire;
pub mod fixed;
pub mod generic;
pub mod geo;
pub mod hash;
pub mod hyperloglog;
pub mod items;
pub mod json;
mod kernels;
pub mod lcs;
pub mod lease;
pub mod list;
#[cfg(test)]
mod models;
pub mod omitted;
mod pops;
pub mod regions;
pub mod rules;
pub mod scripts;
pub mod set;
pub mod sharing;
pub mod sort;
pub mod sorted_set;
pub mod stream;
pub mod string;
mod support;
pub mod table;
#[cfg(test)]
mod testing;

pub use access::Access;
pub use args::Args;
pub use context::{CacheCounts, Context, KeyFilter, Outcome, Wait};
pub use dump::{dump_record, with_item_restore};
pub use effects::{Effects, deletion};
pub use error::CommandError;
pub use table::{Begin, Command, Draft, Find, Flags, Group, Handler, KeySpec, Run};

/// All data commands.
pub fn families() -> impl Iterator<Item = &'static Command> {
    let families: &[&'static [Command]] = &[
        bitfield::COMMANDS,
        bitmap::COMMANDS,
        bloom::COMMANDS,
        cache::COMMANDS,
        dump::COMMANDS,
        expire::COMMANDS,
        generic::COMMANDS,
        geo::COMMANDS,
        hash::COMMANDS,
        hyperloglog::COMMANDS,
        json::COMMANDS,
        lcs::COMMANDS,
        lease::COMMANDS,
        list::COMMANDS,
        regions::COMMANDS,
        set::COMMANDS,
        sorted_set::COMMANDS,
        sort::COMMANDS,
        stream::COMMANDS,
        string::COMMANDS,
    ];
    families.iter().copied().flatten()
}
