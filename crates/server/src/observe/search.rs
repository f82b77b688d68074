//! The metrics of the section Search. They are sums over all indexes; FT.INFO has the figures of one.

use larder_search::Summary;

use crate::observe::metric::Metric;
use crate::observe::metric::Unit::{Bytes, Number};
use crate::observe::metric::Value::{self, Count};
use crate::observe::snapshot::Snapshot;

/// The rows.
pub const SEARCH: &[Metric] = &[
    Metric::gauge("search_number_of_indexes", Number, "Search indexes.", |s| sum(s, |_| 1)),
    Metric::gauge(
        "search_documents",
        Number,
        "Keys in search indexes, once for each index.",
        |s| sum(s, |it| it.documents),
    ),
    Metric::gauge(
        "search_used_memory_indexes",
        Bytes,
        "An estimate of the bytes of used_memory that search indexes take.",
        |s| sum(s, Summary::bytes),
    ),
    Metric::gauge(
        "search_indexes_scanning",
        Number,
        "Search indexes that are still reading the keys which existed before them.",
        |s| sum(s, |it| u64::from(it.slots_left > 0)),
    ),
    Metric::gauge(
        "search_unlinked_vectors",
        Number,
        "Vectors that wait to be linked into their graph. Queries scan them meanwhile.",
        |s| sum(s, |it| it.unlinked),
    ),
    Metric::gauge(
        "search_indexing_failures",
        Number,
        "Writes that left their key out of one of the present search indexes because of a bad field.",
        |s| sum(s, |it| it.failures),
    ),
    Metric::gauge("search_cursors", Number, "Open cursors of FT.AGGREGATE.", |s| {
        Count(s.server.search.cursors().lock().count() as u64)
    }),
    Metric::gauge(
        "search_used_memory_cursors",
        Bytes,
        "An estimate of the bytes of used_memory that the rows of open cursors take.",
        |s| Count(s.server.search.cursors().lock().bytes() as u64),
    ),
];

fn sum(snapshot: &Snapshot<'_>, figure: fn(&Summary) -> u64) -> Value {
    Count(snapshot.server.search.all().iter().map(|index| figure(&index.summary())).sum())
}
