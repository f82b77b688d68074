//! FT.INFO: the figures of an index, and the reply. Clients parse the beginnings of its lists by position.

use larder_protocol::Reply;
use larder_vector::Algorithm;

use crate::error::{Error, shown};
use crate::schema::{Field, FieldKind, KeyType, Schema};
use crate::wire::{Reader, Writer};

/// The figures of an index on one node, or their sums over several nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Keys in the index, including those that are due and not yet removed.
    pub documents: u64,
    /// Different words and tags of each field.
    pub terms: u64,
    /// Pairs of a document and a word, a tag or a number.
    pub records: u64,
    /// An estimate of the memory of terms and numbers.
    pub posting_bytes: u64,
    /// The memory of vectors and graphs.
    pub vector_bytes: u64,
    /// The memory of the documents' entries.
    pub document_bytes: u64,
    /// Vectors that wait to be linked into their graph.
    pub unlinked: u64,
    /// Writes whose key could not be indexed.
    pub failures: u64,
    /// Queries so far.
    pub uses: u64,
    /// Slots that had keys when the index began to read the existing ones.
    pub slots_to_scan: u64,
    /// Those of them that it has not read yet.
    pub slots_left: u64,
    /// The last key that could not be indexed, and why.
    pub last_failure: Option<(Vec<u8>, String)>,
}

impl Summary {
    fn counters(&mut self) -> [&mut u64; 11] {
        [
            &mut self.documents,
            &mut self.terms,
            &mut self.records,
            &mut self.posting_bytes,
            &mut self.vector_bytes,
            &mut self.document_bytes,
            &mut self.unlinked,
            &mut self.failures,
            &mut self.uses,
            &mut self.slots_to_scan,
            &mut self.slots_left,
        ]
    }

    /// All its memory.
    pub fn bytes(&self) -> u64 {
        self.posting_bytes.saturating_add(self.vector_bytes).saturating_add(self.document_bytes)
    }

    /// The share of the existing keys that are indexed, from 0 to 1.
    pub fn progress(&self) -> f64 {
        1.0 - self.slots_left as f64 / self.slots_to_scan.max(1) as f64
    }

    /// Adds the figures of another node or index.
    pub fn add(&mut self, other: &Summary) {
        let mut other = other.clone();
        for (sum, part) in self.counters().into_iter().zip(other.counters()) {
            *sum = sum.saturating_add(*part);
        }
        self.last_failure = self.last_failure.take().or(other.last_failure);
    }

    /// The form for another node.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer::new();
        out.list(self.clone().counters(), |out, counter| out.number(*counter));
        out.list(&self.last_failure, |out, (key, reason)| {
            out.bytes(key);
            out.bytes(reason.as_bytes());
        });
        out.0
    }

    /// Reads what [`Summary::encode`] wrote.
    ///
    /// # Errors
    /// It is damaged.
    pub fn decode(bytes: &[u8]) -> Result<Summary, Error> {
        Reader::whole(bytes, "A shard's summary of the index", |input| {
            let mut summary = Summary::default();
            let counters = input.list(Reader::number)?;
            summary.counters().into_iter().zip(counters).for_each(|(place, it)| *place = it);
            let failure =
                |it: &mut Reader<'_>| Some((it.bytes()?, String::from_utf8(it.bytes()?).ok()?));
            summary.last_failure = input.list(failure)?.pop();
            Some(summary)
        })
    }
}

/// Writes a name as a status line, like Redis, unless a line cannot hold it.
pub fn write_name(name: &[u8], reply: &mut Reply<'_>) {
    match std::str::from_utf8(name) {
        Ok(text) if !text.contains(['\r', '\n']) => reply.simple(text),
        _ => reply.bulk(name),
    }
}

/// Writes the reply of FT.INFO.
pub fn write_info(name: &[u8], schema: &Schema, summary: &Summary, reply: &mut Reply<'_>) {
    let megabytes = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    let counts = [
        ("num_docs", summary.documents),
        ("num_terms", summary.terms),
        ("num_records", summary.records),
        ("hash_indexing_failures", summary.failures),
        ("indexing", u64::from(summary.slots_left > 0)),
        ("number_of_uses", summary.uses),
        ("unlinked_vectors", summary.unlinked),
    ];
    let amounts = [
        ("percent_indexed", summary.progress()),
        ("inverted_sz_mb", megabytes(summary.posting_bytes)),
        ("vector_index_sz_mb", megabytes(summary.vector_bytes)),
        ("doc_table_size_mb", megabytes(summary.document_bytes)),
        ("total_index_memory_sz_mb", megabytes(summary.bytes())),
    ];
    reply.map(5 + counts.len() + amounts.len() + usize::from(schema.stop_words.is_some()));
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
    for (label, count) in counts {
        reply.simple(label);
        reply.integer(i64::try_from(count).unwrap_or(i64::MAX));
    }
    for (label, amount) in amounts {
        reply.simple(label);
        reply.double(amount);
    }
    if let Some(words) = &schema.stop_words {
        reply.simple("stopwords_list");
        reply.array(words.len());
        words.iter().for_each(|word| reply.bulk(word));
    }
    let failure = summary.last_failure.as_ref();
    reply.simple("Index Errors");
    reply.map(3);
    reply.simple("indexing failures");
    reply.integer(i64::try_from(summary.failures).unwrap_or(i64::MAX));
    reply.simple("last indexing error");
    reply.simple(failure.map_or("N/A", |(_, reason)| reason));
    reply.simple("last indexing error key");
    reply.bulk(failure.map_or("N/A".to_owned(), |(key, _)| shown(key)).as_bytes());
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
