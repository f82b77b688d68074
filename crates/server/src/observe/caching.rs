//! The counters of the CACHE commands.

use crate::observe::metric::Metric;
use crate::observe::metric::Unit::{Bytes, Number};
use crate::observe::metric::Value::Count;

/// They are part of `INFO stats`.
pub const CACHING: &[Metric] = &[
    Metric::counter(
        "cache_loads",
        Number,
        "Tokens that CACHE.GET gave to a caller that is to load a value.",
        |s| Count(s.stats.cache_loads),
    ),
    Metric::counter(
        "cache_loads_saved",
        Number,
        "CACHE.GET calls that were answered from the cache without a load.",
        |s| Count(s.stats.cache_loads_saved),
    ),
    Metric::counter(
        "cache_waits",
        Number,
        "CACHE.GET calls that waited for another caller's load.",
        |s| Count(s.stats.cache_waits),
    ),
    Metric::counter(
        "cache_refused_writes",
        Number,
        "Values that CACHE.SET refused because their lease had ended or a tag was invalidated.",
        |s| Count(s.stats.cache_refused_writes),
    ),
    Metric::counter(
        "cache_invalidations",
        Number,
        "CACHE.INVALIDATE and CACHE.MARK calls that ran on this node's keys. Each call counts on every primary.",
        |s| Count(s.stats.cache_invalidations),
    ),
    Metric::counter(
        "cache_invalidated_keys",
        Number,
        "Keys that CACHE.INVALIDATE and CACHE.MARK deleted on this node.",
        |s| Count(s.stats.cache_invalidated_keys),
    ),
    Metric::gauge(
        "cache_tag_index_bytes",
        Bytes,
        "Estimated memory of the index from tags to cache entries.",
        |s| Count(s.server.node.engine.keyspace.tags().index_bytes() as u64),
    ),
];
