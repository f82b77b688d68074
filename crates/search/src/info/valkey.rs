//! The replies of FT.INFO as Valkey documents them: arrays of names and values in either protocol. Its clients read them by name,
//! so the figures that Larder lacks are left out.

use larder_protocol::Reply;
use larder_vector::Algorithm;

use crate::schema::{Field, FieldKind, KeyType, Schema, VectorOptions};
use crate::summary::Summary;
use crate::text::{STEMMED_BYTES, STOP_WORDS};

enum Item {
    Text(Vec<u8>),
    Count(u64),
    List(Vec<Item>),
    Pairs(Vec<(&'static str, Item)>),
}

impl Item {
    fn write(&self, reply: &mut Reply<'_>) {
        match self {
            Item::Text(text) => reply.bulk(text),
            Item::Count(count) => reply.integer(i64::try_from(*count).unwrap_or(i64::MAX)),
            Item::List(items) => {
                reply.array(items.len());
                items.iter().for_each(|item| item.write(reply));
            }
            Item::Pairs(pairs) => {
                reply.array(2 * pairs.len());
                for (name, item) in pairs {
                    reply.simple(name);
                    item.write(reply);
                }
            }
        }
    }
}

fn text(text: impl AsRef<[u8]>) -> Item {
    Item::Text(text.as_ref().to_vec())
}

fn texts(all: &[impl AsRef<[u8]>]) -> Item {
    Item::List(all.iter().map(text).collect())
}

fn count(count: usize) -> Item {
    Item::Count(count as u64)
}

fn flag(is_set: bool) -> Item {
    text(if is_set { "1" } else { "0" })
}

fn share(share: f64) -> Item {
    text(format!("{share:.6}"))
}

fn state(is_reading: bool) -> Item {
    text(if is_reading { "backfill_in_progress" } else { "ready" })
}

/// The reply without an option, or with LOCAL.
pub(super) fn write_index(name: &[u8], schema: &Schema, summary: &Summary, reply: &mut Reply<'_>) {
    let definition = vec![
        ("key_type", text(if schema.key_type == KeyType::Json { "JSON" } else { "HASH" })),
        ("prefixes", texts(&schema.prefixes)),
        ("default_score", text(schema.score.to_string())),
    ];
    let is_reading = summary.slots_left > 0;
    let pairs = vec![
        ("index_name", text(name)),
        ("index_definition", Item::Pairs(definition)),
        ("attributes", Item::List(schema.fields.iter().map(attribute).collect())),
        ("num_docs", Item::Count(summary.documents)),
        ("num_records", Item::Count(summary.records)),
        ("num_terms", Item::Count(summary.terms)),
        ("hash_indexing_failures", Item::Count(summary.failures)),
        ("backfill_in_progress", flag(is_reading)),
        ("backfill_complete_percent", share(summary.progress())),
        // A write updates the index before it is answered, so none ever waits in a queue.
        ("mutation_queue_size", text("0")),
        ("state", state(is_reading)),
        ("stopwords", schema.stop_words.as_deref().map_or_else(|| texts(&STOP_WORDS), texts)),
        ("with_offsets", flag(true)),
        ("min_stem_size", count(*STEMMED_BYTES.start())),
    ];
    Item::Pairs(pairs).write(reply);
}

fn attribute(field: &Field) -> Item {
    let mut pairs = vec![
        ("identifier", text(&field.identifier)),
        ("attribute", text(&field.name)),
        ("type", text(field.kind.name())),
    ];
    match &field.kind {
        FieldKind::Text { stems, .. } => pairs
            .extend([("WITH_SUFFIX_TRIE", flag(field.has_suffix_trie)), ("NO_STEM", flag(!stems))]),
        FieldKind::Tag { separator, is_case_sensitive } => pairs.extend([
            ("SEPARATOR", text(separator.as_slice())),
            ("CASESENSITIVE", flag(*is_case_sensitive)),
        ]),
        FieldKind::Vector(options) => pairs.push(("index", vector_index(options))),
        FieldKind::Numeric | FieldKind::Geo => {}
    }
    Item::Pairs(pairs)
}

fn vector_index(options: &VectorOptions) -> Item {
    let algorithm = match options.algorithm {
        Algorithm::Flat => vec![("name", text("FLAT"))],
        Algorithm::Hnsw(graph) => vec![
            ("name", text("HNSW")),
            ("m", count(graph.m())),
            ("ef_construction", count(graph.ef_construction())),
            ("ef_runtime", count(options.ef_runtime)),
        ],
    };
    Item::Pairs(vec![
        ("dimensions", count(options.space.dimensions())),
        ("distance_metric", text(options.space.metric().name())),
        ("data_type", text(options.space.element().name())),
        ("algorithm", Item::Pairs(algorithm)),
    ])
}

/// The reply with PRIMARY.
pub(super) fn write_sums(name: &[u8], sum: &Summary, reply: &mut Reply<'_>) {
    let pairs = vec![
        ("mode", text("PRIMARY")),
        ("index_name", text(name)),
        ("num_docs", text(sum.documents.to_string())),
        ("num_records", text(sum.records.to_string())),
        ("hash_indexing_failures", text(sum.failures.to_string())),
    ];
    Item::Pairs(pairs).write(reply);
}

/// The reply with CLUSTER.
pub(super) fn write_progress(name: &[u8], nodes: &[Summary], reply: &mut Reply<'_>) {
    let is_reading = nodes.iter().any(|node| node.slots_left > 0);
    let progress = || nodes.iter().map(Summary::progress);
    let pairs = vec![
        ("mode", text("CLUSTER")),
        ("index_name", text(name)),
        ("backfill_in_progress", flag(is_reading)),
        ("backfill_complete_percent_max", share(progress().fold(0.0, f64::max))),
        ("backfill_complete_percent_min", share(progress().fold(1.0, f64::min))),
        ("state", state(is_reading)),
    ];
    Item::Pairs(pairs).write(reply);
}
