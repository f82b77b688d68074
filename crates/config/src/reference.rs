//! Texts made from the table: the reference page, and what `--help` and `--version` print. It must never know a value
//! in use.

use std::fmt::Write;

use super::options::{self, Announced, Change, Kind, Row, Support};
use crate::REDIS_VERSION;

/// What `larder --version` prints. Programs that start a redis-server look there for what it can do, and take the first
/// number with a dot.
pub fn version() -> String {
    let own = env!("CARGO_PKG_VERSION");
    format!("Redis server v={REDIS_VERSION} bits={} (Larder {own})", usize::BITS)
}

/// What `larder --help` prints.
pub fn help() -> String {
    "Usage: larder [file] [-] [--option value ...]\n       \
     larder --version\n       larder --help\n\n\
     Reads the file, then the standard input if '-' is given, then the options; later ones win.\n\
     Options have the names of redis.conf.\n\nExamples:\n  \
     larder                            all defaults: port 6379 of this host only\n  \
     larder /etc/larder.conf --loglevel verbose\n  \
     larder --port 7000 --maxmemory 1gb --maxmemory-policy allkeys-lru\n  \
     echo 'port 7000' | larder -\n"
        .to_owned()
}

/// The page `docs/configuration.md`.
pub fn page() -> String {
    let mut page = String::from(
        "# Configuration\n\n\
         <!-- Made from the option table by a test; change the table, not this page. -->\n\n\
         Larder reads `redis.conf`: `larder [file] [-] [--option value ...]`; a later line wins. Every option of \
         Redis 7.0 to 8.8, Valkey 9.1 and KeyDB 6.3 is known. The file may have LF, CRLF or CR line ends, and may be UTF-8 or \
         UTF-16, with or without a byte order mark; CONFIG REWRITE writes UTF-8 with LF.\n\n\
         - **works**: as described.\n\
         - **no effect**: accepted, checked and shown, and a line in the log says that nothing obeys it.\n\
         - **refused**: only the default is accepted, because the feature behind it is not there.\n\n\
         Defaults are those of Redis 7.4 but for these: `bind` is the own host only; `lazyfree-*`, \
         `replica-lazy-flush` are `yes` as in Valkey 8; `activedefrag` is `yes`, with an `active-defrag-ignore-bytes` of 16mb; `hide-user-data-from-log` is `yes`; `repl-diskless-sync-delay` is 0, since a copy costs no fork; \
         `pidfile` is shown as empty with `daemonize yes`, too, though `/var/run/redis.pid` is written as by Redis; `syslog-ident` is `larder`; `dir` is shown as typed. `maxmemory-clients` and the output limit of normal \
         clients stay off as in Redis, so that no client is closed by a limit that nobody set. `databases` ends at \
         256.\n\n\
         Lines that are no options: `include` (nested 16 deep; the path may hold patterns), \
         `rename-command NAME NEW` (an empty name takes the command away), \
         `user NAME RULES` ([users](security.md)); `loadmodule`, the options of modules, `sentinel`, and KeyDB's `scratch-file-path`, `tls-allowlist`, \
         `tls-auditlog-blocklist` and `version-override` are refused. Values with control characters are refused, passwords apart. CONFIG SET cannot change options marked *at start*, \
         and those marked *protected* only if `enable-protected-configs` allows it.\n",
    );
    for (theme, rows) in options::THEMES {
        // Writing to a String cannot fail.
        let _ = write!(
            page,
            "\n## {theme}\n\n| Option | Takes | Default | Change | Here | Meaning |\n|---|---|---|---|---|---|\n"
        );
        for row in *rows {
            page.push_str(&table_row(row));
        }
    }
    page
}

fn table_row(row: &Row) -> String {
    let alias = row.alias.map(|alias| format!(" (`{alias}`)")).unwrap_or_default();
    let default =
        if row.default.is_empty() { "empty".to_owned() } else { format!("`{}`", row.default) };
    let change = match row.change {
        Change::Mutable => "any time",
        Change::Immutable => "at start",
        Change::Protected => "protected",
    };
    let hidden = if row.hidden { ", hidden" } else { "" };
    let here = match row.support {
        Support::Supported => "works".to_owned(),
        Support::Harmless(reason) => format!("no effect: {reason}"),
        Support::Later(reason) => format!("refused: {reason}"),
    };
    let (name, mut takes, about) = (row.name, takes(row.kind), row.about);
    takes.extend(row.synonyms.iter().map(|(other, own)| format!("; `{other}` = {own}")));
    format!("| `{name}`{alias} | {takes} | {default} | {change}{hidden} | {here} | {about} |\n")
}

/// What an option takes, in a few words.
pub fn takes(kind: Kind) -> String {
    match kind {
        Kind::Bool => "yes, no".to_owned(),
        Kind::Integer(low, high) => format!("integer, {low} to {high}"),
        Kind::Octal(low, high) => format!("octal, {low:o} to {high:o}"),
        Kind::Memory(low, high) => format!("memory, {low} to {high}"),
        Kind::MemoryOrPercent => "memory, or 0% to 100%".to_owned(),
        Kind::MemoryOrShare => "memory, or 1% to 100%".to_owned(),
        Kind::Text | Kind::Title => "text".to_owned(),
        Kind::Name(_) | Kind::Announced(Announced::Name) => "name".to_owned(),
        Kind::Announced(Announced::Address) => "address".to_owned(),
        Kind::Announced(Announced::Host) => "host name".to_owned(),
        Kind::Announced(Announced::Ipv4) => "IPv4 address".to_owned(),
        Kind::Announced(Announced::Ipv6) => "IPv6 address".to_owned(),
        Kind::Secret => "secret text".to_owned(),
        Kind::Choice(names) => names.join(", "),
        Kind::Words(names) => format!("some of {}", names.join(", ")),
        Kind::Save => "pairs of seconds and changes".to_owned(),
        Kind::Seeds => "host[:port[@bus-port]] ...".to_owned(),
        Kind::UserLimits => "user [max-connections=N] [max-rate=N] ...".to_owned(),
        Kind::Bind => "up to 16 addresses".to_owned(),
        Kind::OutputLimits => "class, memory, memory, seconds".to_owned(),
        Kind::OomScores => "three integers, -2000 to 2000".to_owned(),
        Kind::KeyspaceEvents => "letters of `Ag$lshzxeKEtmdn`".to_owned(),
        Kind::Percentiles => "numbers, 0 to 100".to_owned(),
        Kind::ReplicaOf => "host and port, or `no one`".to_owned(),
        Kind::StorageProvider => "`flash PATH`, or `none`".to_owned(),
    }
}
