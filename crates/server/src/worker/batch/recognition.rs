//! Finds the command and the key of a request that has just been parsed. It must never run one.

use larder_commands::Begin;
use larder_engine::Engine;
use larder_engine::registry::Entry;
use larder_protocol::request::ArgRange;
use larder_store::DbIndex;
use larder_store::keyspace::Located;

use super::Parsed;

/// Finds the command of a request and the place of its key, given its words by position. With `prefetches`, the first of several
/// keys counts too, so that its memory is prefetched.
#[inline(always)]
pub(super) fn look_up<'b>(
    engine: &Engine,
    word: impl Fn(usize) -> Option<&'b [u8]>,
    prefetches: bool,
) -> (Option<Entry>, Option<Located>) {
    const FIRST_KEY_OF_SCRIPT: usize = 3;
    let entry = word(0).and_then(|name| engine.registry.find(name));
    let key = match entry {
        Some(entry) if entry.one_key => word(1),
        Some(entry) if entry.runs_scripts && prefetches => word(FIRST_KEY_OF_SCRIPT),
        // A forwarded MGET, MSET or DEL arrives as one request for each slot, most with a single key.
        Some(entry)
            if prefetches
                && entry.command.keys.first().is_some_and(|it| it.begin == Begin::Index(1)) =>
        {
            word(1)
        }
        _ => None,
    };
    (entry, key.map(|key| engine.keyspace.locate(key)))
}

/// A request with these arguments in `text`. Its first argument has the number `first` in the batch, and it ends at `end`.
#[inline(always)]
pub(super) fn recognise(
    engine: &Engine,
    db: DbIndex,
    (args, text): (&[ArgRange], &[u8]),
    first: usize,
    end: usize,
) -> Parsed {
    let (entry, at) =
        look_up(engine, |at| args.get(at).and_then(|arg| text.get(arg.start..arg.end)), true);
    Parsed { entry, at, db, first, count: args.len(), end }
}
