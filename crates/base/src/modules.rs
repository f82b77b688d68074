//! The modules of Redis and Valkey by name: those whose commands are built in, those that Larder lacks, and the value types that
//! another server can read only with a module. It knows no command and no value.

use std::sync::atomic::{AtomicBool, Ordering};

/// Whose replies a client expects of search and JSON. This is not the option DIALECT of a query, which chooses its grammar.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dialect {
    /// Those of Redis's modules.
    #[default]
    Redis,
    /// Those of Redis's modules, but the error for a missing index has Valkey's text too.
    Mixed,
    /// Those of Valkey's modules, which send no maps in RESP3 either.
    Valkey,
}

impl Dialect {
    /// The argument of CLIENT CAPA with which a forwarding link asks for it.
    pub const fn capability(self) -> &'static str {
        match self {
            Dialect::Redis => "redis-modules",
            Dialect::Mixed => "mixed-modules",
            Dialect::Valkey => "valkey-modules",
        }
    }

    /// The dialect that an argument of CLIENT CAPA asks for.
    pub fn of_capability(word: &[u8]) -> Option<Dialect> {
        let all = [Dialect::Redis, Dialect::Mixed, Dialect::Valkey];
        all.into_iter().find(|dialect| dialect.capability().as_bytes() == word)
    }
}

/// A module whose commands are built in.
#[derive(Debug)]
pub struct Provided {
    /// The name by which clients look for it.
    pub name: &'static str,
    /// The name of its counterpart in Valkey.
    pub valkey_name: &'static str,
    /// The release whose behaviour Larder follows: 20803 is 2.8.3.
    pub version: i64,
    /// How the names of its commands begin.
    pub prefix: &'static str,
    /// Parts of the names of its libraries, for Redis and for Valkey.
    pub libraries: &'static [&'static str],
}

/// What MODULE LIST, INFO and HELLO announce, and what a `loadmodule` line may name.
#[rustfmt::skip]
pub const PROVIDED: &[Provided] = &[
    Provided { name: "ReJSON", valkey_name: "json", version: 20803, prefix: "json.", libraries: &["json"] },
    Provided { name: "bf", valkey_name: "bf", version: 20802, prefix: "bf.", libraries: &["bloom"] },
    Provided { name: "search", valkey_name: "search", version: 21005, prefix: "ft.", libraries: &["search"] },
];

/// A feature of Redis 8 that Larder lacks.
#[derive(Debug)]
pub struct Missing {
    /// Its name in a sentence.
    pub feature: &'static str,
    /// Its commands, separated by spaces. A name that ends with a dot stands for all that begin with it.
    pub commands: &'static str,
    /// The module type of its values, and what a refusal calls such a value.
    pub value: Option<(&'static str, &'static str)>,
    /// A part of the name of its library, if it has one of its own.
    pub library: Option<&'static str>,
}

/// The features that are refused by name.
#[rustfmt::skip]
pub const MISSING: &[Missing] = &[
    Missing { feature: "time series", commands: "ts.", value: Some(("TSDB-TYPE", "a time series")), library: Some("timeseries") },
    Missing { feature: "cuckoo filters", commands: "cf.", value: Some(("MBbloomCF", "a cuckoo filter")), library: None },
    Missing { feature: "count-min sketches", commands: "cms.", value: Some(("CMSk-TYPE", "a count-min sketch")), library: None },
    Missing { feature: "top-k sketches", commands: "topk.", value: Some(("TopK-TYPE", "a top-k sketch")), library: None },
    Missing { feature: "t-digests", commands: "tdigest.", value: Some(("TDIS-TYPE", "a t-digest")), library: None },
    Missing {
        feature: "vector sets",
        commands: "vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim",
        value: Some(("vectorset", "a vector set")),
        library: Some("vset"),
    },
    Missing {
        feature: "arrays",
        commands: "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop \
                   arring arscan arseek arset",
        value: None,
        library: None,
    },
];

/// The missing feature that a command belongs to.
pub fn missing_command(name: &[u8]) -> Option<&'static Missing> {
    let is_named = |known: &str| {
        let compared = if known.ends_with('.') { name.get(..known.len()) } else { Some(name) };
        compared.is_some_and(|name| name.eq_ignore_ascii_case(known.as_bytes()))
    };
    MISSING.iter().find(|missing| missing.commands.split(' ').any(is_named))
}

/// What a `loadmodule` line with this path asks for.
///
/// # Errors
/// The module is not built in. The error holds its feature, if that is known.
pub fn of_library(path: &str) -> Result<&'static Provided, Option<&'static Missing>> {
    let file = path.rsplit('/').next().unwrap_or(path).to_ascii_lowercase();
    let provided = PROVIDED.iter().find(|it| it.libraries.iter().any(|part| file.contains(part)));
    provided.ok_or_else(|| MISSING.iter().find(|it| it.library.is_some_and(|it| file.contains(it))))
}

/// A value type that Redis and Valkey cannot read without a module.
#[derive(Debug)]
pub struct ValueType {
    /// The answer of TYPE.
    pub name: &'static str,
    /// Its values in a sentence.
    pub plural: &'static str,
    /// The module with which Redis reads it.
    pub in_redis: Option<&'static str>,
    /// The module with which Valkey reads it.
    pub in_valkey: Option<&'static str>,
    is_used: AtomicBool,
}

/// The type name of JSON documents.
pub const JSON: &str = "ReJSON-RL";
/// The type name of Bloom filters in Redis's format.
pub const REDIS_BLOOM: &str = "MBbloom--";
/// The type name of Bloom filters in Valkey's format.
pub const VALKEY_BLOOM: &str = "bloomfltr";

/// All such types, with what the server and the tools need to know about each without reading its values.
pub static VALUE_TYPES: [ValueType; 3] = [
    ValueType {
        name: JSON,
        plural: "JSON documents",
        in_redis: Some("ReJSON"),
        in_valkey: Some("json"),
        is_used: AtomicBool::new(false),
    },
    ValueType {
        name: REDIS_BLOOM,
        plural: "Bloom filters",
        in_redis: Some("bf"),
        in_valkey: None,
        is_used: AtomicBool::new(false),
    },
    ValueType {
        name: VALKEY_BLOOM,
        plural: "Bloom filters in Valkey's format",
        in_redis: None,
        in_valkey: Some("bf"),
        is_used: AtomicBool::new(false),
    },
];

/// The type for which TYPE gives this name.
#[inline]
pub fn value_type(name: &str) -> Option<&'static ValueType> {
    VALUE_TYPES.iter().find(|it| it.name == name)
}

/// Records that this process has created or loaded a value of a type. Call it before the value can be propagated.
#[inline]
pub fn note_use(type_name: &str) {
    let found = value_type(type_name);
    // Reading first keeps the cache line shared between the workers.
    if let Some(unused) = found.filter(|it| !it.is_used.load(Ordering::Relaxed)) {
        unused.is_used.store(true, Ordering::Release);
    }
}

/// The types of which this process has had a value since it started.
pub fn used() -> impl Iterator<Item = &'static ValueType> {
    VALUE_TYPES.iter().filter(|it| it.is_used.load(Ordering::Acquire))
}
