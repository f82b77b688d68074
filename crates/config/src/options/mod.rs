//! The table of all configuration options: one row an option, split by theme. A row says everything that
//! CONFIG GET, SET, REWRITE, the loader and the reference page need. It must never know a running server.

mod advanced;
mod bloom;
mod clients;
mod cluster;
mod forwarding;
mod keydb;
mod memcached;
mod memory;
mod network;
mod persistence;
mod redis8;
mod regions;
mod replication;
mod scope;
mod users;
mod valkey9;

use std::collections::HashMap;
use std::sync::LazyLock;

pub use scope::{is_per_node, is_shared};

/// A place in the table; stable while the program runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OptionId(pub usize);

/// What the value of an option may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `yes` or `no`.
    Bool,
    /// A whole number within bounds, both included.
    Integer(i64, i64),
    /// A number written in base eight (file permissions), bounds included.
    Octal(i64, i64),
    /// Bytes, with an optional suffix (`k` = 1000, `kb` = 1024 and so on), bounds included.
    Memory(u64, u64),
    /// Bytes, or a share of `maxmemory` in percent; 0 = no limit.
    MemoryOrPercent,
    /// Bytes, or a share in percent of what the machine or the control group has; 0 = no limit.
    MemoryOrShare,
    /// A number between 0 and 1, both excluded.
    Rate,
    /// Any text without control characters.
    Text,
    /// The name of a file or folder; what is said of a path.
    Name(&'static str),
    /// What a node of a cluster says of itself; empty = nothing.
    Announced(Announced),
    /// As `Text`, never shown in logs.
    Secret,
    /// A text with the variables of a process title.
    Title,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// One or more of these words; the first one stands for "none of them".
    Words(&'static [&'static str]),
    /// Pairs of seconds and changes.
    Save,
    /// Addresses to listen on.
    Bind,
    /// Hosts of other cluster nodes, each with optional ports.
    Seeds,
    /// Names of users, each followed by its limits.
    UserLimits,
    /// Names of groups of keys, each followed by its rules.
    KeyGroups,
    /// Three numbers for a class of clients.
    OutputLimits,
    /// Three numbers from -2000 to 2000.
    OomScores,
    /// Letters that choose keyspace events.
    KeyspaceEvents,
    /// Numbers from 0 to 100.
    Percentiles,
    /// A host and a port, or `no one`.
    ReplicaOf,
    /// `flash` and a folder, or `none`.
    StorageProvider,
}

/// What a node says of itself. All nodes write it down in a file where some characters have a meaning, so a value with those
/// would keep them from starting again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Announced {
    /// An address, or a host name in place of one.
    Address,
    /// A host name.
    Host,
    /// An address of IPv4.
    Ipv4,
    /// An address of IPv6.
    Ipv6,
    /// Any other name.
    Name,
}

/// Which ways there are to change an option, and when.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// CONFIG SET may change it.
    Mutable,
    /// Only the file or the command line set it.
    Immutable,
    /// CONFIG SET may change it only where `enable-protected-configs` allows that.
    Protected,
}

/// What an option does in this server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Support {
    /// It works as described.
    Supported,
    /// Accepted, checked and shown, without effect; the text says why that does no harm.
    Harmless(&'static str),
    /// Needs a feature that is not there; only values that ask nothing of it are accepted.
    Later(&'static str),
}

/// One option.
#[derive(Debug, Clone, Copy)]
pub struct Row {
    /// The name in lower case.
    pub name: &'static str,
    /// An older or newer name of the same option.
    pub alias: Option<&'static str>,
    /// What it takes.
    pub kind: Kind,
    /// The default as it would be written in a file.
    pub default: &'static str,
    /// How it may be changed.
    pub change: Change,
    /// CONFIG GET shows it only when it is asked for by its full name.
    pub hidden: bool,
    /// Only tests and Larder's own tools need it, so the reference page and the lists of `help` leave it out.
    pub is_internal: bool,
    /// What it does here.
    pub support: Support,
    /// For `Later`: values accepted besides the default.
    pub inert: &'static [&'static str],
    /// What other servers call a value, and its name here.
    pub synonyms: &'static [(&'static str, &'static str)],
    /// One sentence for the reference page.
    pub about: &'static str,
}

impl Row {
    const fn new(
        name: &'static str,
        kind: Kind,
        default: &'static str,
        about: &'static str,
    ) -> Row {
        Row {
            name,
            alias: None,
            kind,
            default,
            change: Change::Mutable,
            hidden: false,
            is_internal: false,
            support: Support::Supported,
            inert: &[],
            synonyms: &[],
            about,
        }
    }
    const fn alias(mut self, alias: &'static str) -> Row {
        self.alias = Some(alias);
        self
    }
    const fn immutable(mut self) -> Row {
        self.change = Change::Immutable;
        self
    }
    const fn protected(mut self) -> Row {
        self.change = Change::Protected;
        self
    }
    const fn hidden(mut self) -> Row {
        self.hidden = true;
        self
    }
    const fn internal(mut self) -> Row {
        self.is_internal = true;
        self
    }
    const fn harmless(mut self, reason: &'static str) -> Row {
        self.support = Support::Harmless(reason);
        self
    }
    const fn later(mut self, reason: &'static str) -> Row {
        self.support = Support::Later(reason);
        self
    }
    const fn inert(mut self, values: &'static [&'static str]) -> Row {
        self.inert = values;
        self
    }
    const fn synonyms(mut self, pairs: &'static [(&'static str, &'static str)]) -> Row {
        self.synonyms = pairs;
        self
    }

    /// Whether one argument of CONFIG SET, or of a line, holds several words.
    pub fn takes_words(&self) -> bool {
        match self.kind {
            Kind::Words(_)
            | Kind::Save
            | Kind::Bind
            | Kind::Seeds
            | Kind::UserLimits
            | Kind::KeyGroups
            | Kind::OutputLimits
            | Kind::OomScores
            | Kind::Percentiles
            | Kind::StorageProvider
            | Kind::ReplicaOf => true,
            Kind::Bool
            | Kind::Integer(..)
            | Kind::Octal(..)
            | Kind::Memory(..)
            | Kind::MemoryOrPercent
            | Kind::MemoryOrShare
            | Kind::Rate
            | Kind::Text
            | Kind::Name(_)
            | Kind::Announced(_)
            | Kind::Secret
            | Kind::Title
            | Kind::Choice(_)
            | Kind::KeyspaceEvents => false,
        }
    }
}

/// Themes with their rows, in the order of the reference page.
pub static THEMES: &[(&str, &[Row])] = &[
    ("Network", network::ROWS),
    ("Memory and eviction", memory::ROWS),
    ("Users", users::ROWS),
    ("Clients, commands and observation", clients::ROWS),
    ("Process and internals", advanced::ROWS),
    ("Persistence", persistence::ROWS),
    ("Replication", replication::ROWS),
    ("Cluster", cluster::ROWS),
    ("Forwarding", forwarding::ROWS),
    ("memcached", memcached::ROWS),
    ("Regions", regions::ROWS),
    ("Bloom filters", bloom::ROWS),
    ("Options of Redis 8", redis8::ROWS),
    ("Options of Valkey 9.2", valkey9::ROWS),
    ("Options of KeyDB", keydb::ROWS),
];

/// All options with their places.
pub fn all() -> impl Iterator<Item = (OptionId, &'static Row)> {
    THEMES.iter().flat_map(|(_, rows)| rows.iter()).enumerate().map(|(at, row)| (OptionId(at), row))
}

/// The row at a place.
pub fn row(id: OptionId) -> Option<&'static Row> {
    all().nth(id.0).map(|(_, row)| row)
}

/// Finds an option by name or alias, in any case. The third part is the name that was meant, in lower case.
pub fn find(name: &str) -> Option<(OptionId, &'static Row, &'static str)> {
    type Found = (OptionId, &'static Row, &'static str);
    // Each CONFIG SET looks all options up.
    static BY_NAME: LazyLock<HashMap<&str, Found>> = LazyLock::new(|| {
        let names = |(id, row): (OptionId, &'static Row)| {
            [Some(row.name), row.alias]
                .into_iter()
                .flatten()
                .map(move |name| (name, (id, row, name)))
        };
        all().flat_map(names).collect()
    });
    BY_NAME.get(name).or_else(|| BY_NAME.get(name.to_ascii_lowercase().as_str())).copied()
}

const INT: i64 = i32::MAX as i64;
const LONG: u64 = i64::MAX as u64;
const MEBI: u64 = 1 << 20;
const NO_SCRIPTS: &str = "print, getfenv and setfenv are never available";
const NO_MODULES: &str = "Larder loads no modules";
