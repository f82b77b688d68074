//! FT.INFO: its options, and the reply. Older clients read the reply of Redis by position, up to the stop words.

mod valkey;

use larder_base::modules::Dialect;
use larder_protocol::Reply;
use larder_vector::Algorithm;

use crate::error::{Error, shown};
use crate::schema::{Field, FieldKind, KeyType, Schema};
use crate::summary::Summary;
use crate::words::{self, Words};

/// Which nodes FT.INFO asks, and which figures it shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InfoScope {
    /// The definition, with the sums over all shards.
    Whole,
    /// LOCAL: the definition, with the figures of this node.
    Local,
    /// PRIMARY: only some sums over all shards.
    Primary,
    /// CLUSTER: only how far the shards have read their existing keys.
    Cluster,
}

impl InfoScope {
    /// Parses the arguments that follow the name of the index.
    ///
    /// # Errors
    /// They are unknown, not supported, or need a cluster.
    pub fn parse(args: &[&[u8]], in_cluster: bool) -> Result<InfoScope, Error> {
        let (mut words, mut scope) = (Words(args), InfoScope::Whole);
        while let Some((option, sent)) = words.keyword() {
            match option.as_str() {
                "PRIMARY" | "CLUSTER" if !in_cluster => {
                    return Err(Error::new(format!(
                        "ERR The {option} option is not valid outside a cluster"
                    )));
                }
                "LOCAL" => scope = InfoScope::Local,
                "PRIMARY" => scope = InfoScope::Primary,
                "CLUSTER" => scope = InfoScope::Cluster,
                // The figures never lack a shard, and all shards use the same version of the index.
                "ALLSHARDS" | "CONSISTENT" => {}
                "SOMESHARDS" | "INCONSISTENT" => {
                    return Err(Error::unsupported(&format!("the option {option}")));
                }
                _ => return Err(words::unknown(sent)),
            }
        }
        Ok(scope)
    }
}

/// Writes a name as a status line, like Redis, unless a line cannot hold it.
pub fn write_name(name: &[u8], reply: &mut Reply<'_>) {
    match std::str::from_utf8(name) {
        Ok(text) if !text.contains(['\r', '\n']) => reply.simple(text),
        _ => reply.bulk(name),
    }
}

/// Writes the reply of FT.INFO from the figures of each node that was asked.
pub fn write_info(
    (name, schema): (&[u8], &Schema),
    nodes: &[Summary],
    scope: InfoScope,
    dialect: Dialect,
    reply: &mut Reply<'_>,
) {
    let mut sum = Summary::default();
    nodes.iter().for_each(|node| sum.add(node));
    match scope {
        InfoScope::Primary => valkey::write_sums(name, &sum, reply),
        InfoScope::Cluster => valkey::write_progress(name, nodes, reply),
        _ if dialect == Dialect::Valkey => valkey::write_index(name, schema, &sum, reply),
        InfoScope::Whole | InfoScope::Local => write_index(name, schema, &sum, reply),
    }
}

/// A figure in the reply of Redis. Those that Larder lacks only keep their places in RESP2.
#[derive(Clone, Copy)]
enum Figure {
    Count(u64),
    Amount(f64),
    /// Null.
    NoCount,
    /// NaN, because clients convert these without a check for null.
    NoAmount,
    /// An empty list.
    NoGroup,
}

/// The figures between the attributes and the stop words, in the order that node-redis 4 expects.
fn figures(summary: &Summary) -> [(&'static str, Figure); 20] {
    use Figure::{Amount, Count, NoAmount, NoCount, NoGroup};
    let average = |sum: u64, count: u64| match count {
        0 => NoAmount,
        _ => Amount(sum as f64 / count as f64),
    };
    [
        ("num_docs", Count(summary.documents)),
        ("max_doc_id", NoCount),
        ("num_terms", Count(summary.terms)),
        ("num_records", Count(summary.records)),
        ("inverted_sz_mb", megabytes(summary.posting_bytes)),
        ("vector_index_sz_mb", megabytes(summary.vector_bytes)),
        ("total_inverted_index_blocks", NoCount),
        ("offset_vectors_sz_mb", NoAmount),
        ("doc_table_size_mb", megabytes(summary.document_bytes)),
        ("sortable_values_size_mb", NoAmount),
        ("key_table_size_mb", NoAmount),
        ("records_per_doc_avg", average(summary.records, summary.documents)),
        ("bytes_per_record_avg", average(summary.posting_bytes, summary.records)),
        ("offsets_per_term_avg", NoAmount),
        ("offset_bits_per_record_avg", NoAmount),
        ("hash_indexing_failures", Count(summary.failures)),
        ("indexing", Count(u64::from(summary.slots_left > 0))),
        ("percent_indexed", Amount(summary.progress())),
        ("gc_stats", NoGroup),
        ("cursor_stats", NoGroup),
    ]
}

fn megabytes(bytes: u64) -> Figure {
    Figure::Amount(bytes as f64 / f64::from(1 << 20))
}

/// Writes those figures that the protocol needs, and returns their number.
fn write_figures(figures: &[(&str, Figure)], reply: &mut Reply<'_>) -> usize {
    let is_by_position = !reply.is_resp3();
    let is_known = |figure| matches!(figure, Figure::Count(_) | Figure::Amount(_));
    let mut count = 0;
    for &(label, figure) in figures.iter().filter(|it| is_by_position || is_known(it.1)) {
        count += 1;
        reply.simple(label);
        match figure {
            Figure::Count(count) => reply.integer(i64::try_from(count).unwrap_or(i64::MAX)),
            Figure::Amount(amount) => reply.double(amount),
            Figure::NoCount => reply.null(),
            Figure::NoAmount => reply.bulk(b"nan"),
            Figure::NoGroup => reply.array(0),
        }
    }
    count
}

fn write_index(name: &[u8], schema: &Schema, summary: &Summary, reply: &mut Reply<'_>) {
    let mark = reply.defer();
    reply.simple("index_name");
    write_name(name, reply);
    reply.simple("index_options");
    reply.array(0);
    reply.simple("index_definition");
    reply.map(3);
    reply.simple("key_type");
    reply.simple(if schema.key_type == KeyType::Json { "JSON" } else { "HASH" });
    reply.simple("prefixes");
    reply.array(schema.prefixes.len());
    schema.prefixes.iter().for_each(|prefix| write_name(prefix, reply));
    reply.simple("default_score");
    reply.double(schema.score);
    reply.simple("attributes");
    reply.array(schema.fields.len());
    schema.fields.iter().for_each(|field| write_field(field, reply));
    let mut pairs = 5 + write_figures(&figures(summary), reply);
    if let Some(words) = &schema.stop_words {
        pairs += 1;
        reply.simple("stopwords_list");
        reply.array(words.len());
        words.iter().for_each(|word| reply.bulk(word));
    }
    let further = [
        ("number_of_uses", Figure::Count(summary.uses)),
        ("unlinked_vectors", Figure::Count(summary.unlinked)),
        ("total_index_memory_sz_mb", megabytes(summary.bytes())),
    ];
    pairs += write_figures(&further, reply);
    let failure = summary.last_failure.as_ref();
    reply.simple("Index Errors");
    reply.map(3);
    reply.simple("indexing failures");
    reply.integer(i64::try_from(summary.failures).unwrap_or(i64::MAX));
    reply.simple("last indexing error");
    reply.simple(failure.map_or("N/A", |(_, reason)| reason));
    reply.simple("last indexing error key");
    reply.bulk(failure.map_or("N/A".to_owned(), |(key, _)| shown(key)).as_bytes());
    reply.close_map(mark, pairs);
}

fn write_field(field: &Field, reply: &mut Reply<'_>) {
    let mark = reply.defer();
    let kind = field.kind.name().as_bytes();
    let mut pairs = 0;
    let mut label = |reply: &mut Reply<'_>, label: &str| {
        pairs += 1;
        reply.simple(label);
    };
    for (name, text) in
        [("identifier", &*field.identifier), ("attribute", &field.name), ("type", kind)]
    {
        label(reply, name);
        write_name(text, reply);
    }
    match &field.kind {
        FieldKind::Text { weight, .. } => {
            label(reply, "WEIGHT");
            reply.double(*weight);
        }
        FieldKind::Tag { separator, .. } => {
            label(reply, "SEPARATOR");
            write_name(separator.as_slice(), reply);
        }
        FieldKind::Numeric | FieldKind::Geo => {}
        FieldKind::Vector(options) => {
            label(reply, "algorithm");
            reply.simple(if options.algorithm == Algorithm::Flat { "FLAT" } else { "HNSW" });
            label(reply, "data_type");
            reply.simple(options.space.element().name());
            label(reply, "dim");
            reply.count(options.space.dimensions());
            label(reply, "distance_metric");
            reply.simple(options.space.metric().name());
            if let Algorithm::Hnsw(graph) = options.algorithm {
                label(reply, "M");
                reply.count(graph.m());
                label(reply, "ef_construction");
                reply.count(graph.ef_construction());
            }
        }
    }
    let flags = flags(field);
    if reply.is_resp3() {
        reply.simple("flags");
        reply.array(flags.len());
    }
    flags.iter().for_each(|flag| reply.simple(flag));
    match reply.is_resp3() {
        true => reply.close_map(mark, pairs + 1),
        false => reply.close_array(mark, 2 * pairs + flags.len()),
    }
}

fn flags(field: &Field) -> Vec<&'static str> {
    let keeps_case = matches!(field.kind, FieldKind::Tag { is_case_sensitive: true, .. });
    let all = [
        (keeps_case, "CASESENSITIVE"),
        (field.is_sortable, "SORTABLE"),
        (field.is_sortable && field.sorts_verbatim(), "UNF"),
        (matches!(field.kind, FieldKind::Text { stems: false, .. }), "NOSTEM"),
        (!field.is_indexed, "NOINDEX"),
        (field.has_suffix_trie, "WITHSUFFIXTRIE"),
        (field.indexes_empty, "INDEXEMPTY"),
        (field.indexes_missing, "INDEXMISSING"),
    ];
    all.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect()
}
