//! Fetches the memory that the next commands of a primary's stream will touch. One by one, their cache misses would take
//! two fifths of a replica's time, and in no-loss mode every write waits for that.

use larder_commands::Args;
use larder_protocol::request::{RequestLimits, RequestParser, Step};
use larder_store::keyspace::Located;
use larder_store::{DbIndex, Keyspace};
use larder_tier::Claim;
use smallvec::SmallVec;

use crate::request::Request;
use crate::tier::TierHost;

/// Commands whose misses overlap.
const GROUP: usize = 16;
/// Bounds the work that is spent twice on parsing.
const WINDOW_BYTES: usize = 16 << 10;

/// Prefetches for the first commands of `stream`, and returns their length. It takes the first argument of each for its key:
/// a wrong guess only wastes a fetch.
pub(super) fn fetch(keyspace: &Keyspace, db: DbIndex, stream: &[u8]) -> usize {
    let slots = keyspace.ahead(db);
    let window = stream.get(..WINDOW_BYTES).unwrap_or(stream);
    let (mut parser, limits) = (RequestParser::default(), RequestLimits::default());
    let (mut words, mut places, mut used) = (Vec::new(), SmallVec::<[Located; GROUP]>::new(), 0);
    while places.len() < GROUP
        && let Some(rest) = window.get(used..)
        && let Ok(Step::Request { consumed }) = parser.next(rest, &limits, &mut words)
    {
        if let Some(key) = words.get(1) {
            let at = keyspace.locate(key.of(rest));
            slots.slot(at);
            places.push(at);
        }
        used += consumed;
    }
    if places.len() > 1 {
        places.iter().for_each(|at| slots.bucket(*at));
        places.iter().for_each(|at| slots.record(*at));
    }
    used
}

/// Starts the reads from the storage tier that the first commands of `stream` will wait for, so that they overlap. The result
/// holds the values.
pub(super) fn read_ahead(server: &dyn TierHost, db: DbIndex, mut stream: &[u8]) -> Option<Claim> {
    let (engine, tier) = (server.engine(), server.tier().get()?);
    let mut claim = Claim::new(&tier.reads);
    let (mut parser, limits, mut ranges) =
        (RequestParser::default(), RequestLimits::default(), Vec::new());
    while let Ok(Step::Request { consumed }) = parser.next(stream, &limits, &mut ranges) {
        let words: SmallVec<[&[u8]; 8]> = ranges.iter().map(|range| range.of(stream)).collect();
        let entry = words.first().and_then(|name| engine.registry.find_recorded(name));
        if let Some(entry) = entry.filter(|entry| entry.command.fits(words.len())) {
            let request = Request::resolve(&engine.keyspace, entry, Args::new(&words), None);
            let keys = request.keys_with_values(engine).map(|key| (db, key.name));
            tier.claim_all(&mut claim, &engine.keyspace, keys);
        }
        stream = stream.get(consumed..)?;
    }
    Some(claim)
}
