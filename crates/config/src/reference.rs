//! Texts made from the table: the reference page, and what `help` and `--version` print. It must never know a value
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

const INTRODUCTION: &str = "\
# Options

<!-- Made from the option table by a test; change the table, not this page. -->

`larder help OPTION` prints one of these options. On a cluster, change them with [`larder cluster config set`](command-line.md#larder-cluster-config-set),
because `CONFIG SET` changes only one node.

Larder [reads](command-line.md#larder-server) the format of `redis.conf`, and a later line overrides an earlier one, but the lines of `save`,
`key-groups` and `user-limits` add up. It knows every option of Redis 7.0 to 8.8, Valkey 9.1 and KeyDB 6.3. Some of them have [no effect](#appendix-options-without-effect) or are
[refused](#appendix-refused-options).

`CONFIG SET` cannot change an *immutable* option, and changes a *protected* one only if `enable-protected-configs` allows it.
`CONFIG GET` shows a *hidden* option only by its full name.

Defaults are those of Redis 7.4, except for `bind`, `lazyfree-*`, `replica-lazy-flush`, `activedefrag`, `active-defrag-ignore-bytes`,
`hide-user-data-from-log`, `syslog-ident` and `repl-diskless-sync-delay`.

The file may have LF, CRLF or CR line ends, and may be UTF-8, or UTF-16 with a byte order mark. `CONFIG REWRITE` writes
UTF-8 with LF. Only passwords may contain control characters. Besides options, the file may have these lines:

- `include PATH` reads other files, up to 16 levels deep. The path may contain wildcards.
- `rename-command NAME NEW` renames a command, or disables it if the new name is empty.
- `user NAME RULES` declares a [user](../operate/users-and-options.md).
- `loadmodule PATH` is accepted for a [built-in module](../apps/differences.md#modules).

A path may begin with `${CONFIG_DIR}`, which is the folder of the file. `${DATA_DIR}` is the same folder, except that it is
`/var/lib/larder` for a file in `/etc/larder`.

Other modules, their options, `sentinel`, and KeyDB's `scratch-file-path`, `tls-allowlist`, `tls-auditlog-blocklist` and
`version-override` are refused.
";

const WITHOUT_EFFECT: &str = "\n## Appendix: options without effect\n\n\
    Larder accepts, validates and shows these options, so that existing files load. The log says that they have no effect.\n\n\
    | Options | Reason |\n|---|---|\n";

const REFUSED: &str = "\n## Appendix: refused options\n\n\
    These options belong to features that Larder lacks. Other values than those below are refused, at start-up and by \
    `CONFIG SET`.\n\n\
    | Option | Accepted | Reason |\n|---|---|---|\n";

/// The page `docs/reference/options.md`: the working options by theme, and the others in two appendices.
pub fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    let (mut without_effect, mut refused) = (WITHOUT_EFFECT.to_owned(), REFUSED.to_owned());
    let mut by_reason: Vec<(&str, Vec<String>)> = Vec::new();
    for (theme, rows) in options::THEMES {
        let mut working = String::new();
        for row in rows.iter().filter(|row| !row.is_internal) {
            match row.support {
                Support::Supported => working += &working_row(row),
                Support::Harmless(reason) => match by_reason.iter_mut().find(|it| it.0 == reason) {
                    Some((_, names)) => names.push(marked_name(row)),
                    None => by_reason.push((reason, vec![marked_name(row)])),
                },
                Support::Later(reason) => refused += &appendix_row(row, reason),
            }
        }
        if !working.is_empty() {
            // Writing to a String cannot fail.
            let _ = write!(
                page,
                "\n## {theme}\n\n| Option | Takes | Default | Meaning |\n|---|---|---|---|\n{working}"
            );
        }
    }
    for (reason, names) in by_reason {
        let _ = writeln!(without_effect, "| {} | {reason} |", names.join("; "));
    }
    [page, without_effect, refused].concat()
}

fn working_row(row: &Row) -> String {
    let mut takes = takes(row.kind);
    takes.extend(row.synonyms.iter().map(|(other, own)| format!("; `{other}` = {own}")));
    let anchor = format!("<a id=\"{}\"></a>", row.name);
    format!("| {} | {takes} | {} | {anchor}{} |\n", marked_name(row), shown(row.default), row.about)
}

fn appendix_row(row: &Row, reason: &str) -> String {
    let mut values = shown(row.default);
    values.extend(row.inert.iter().map(|value| format!(", {}", shown(value))));
    format!("| {} | {values} | {reason} |\n", marked_name(row))
}

/// An option's name and alias, with the marks that the introduction explains.
fn marked_name(row: &Row) -> String {
    let alias = row.alias.map(|alias| format!(" (`{alias}`)")).unwrap_or_default();
    let change = match row.change {
        Change::Mutable => "",
        Change::Immutable => ", immutable",
        Change::Protected => ", protected",
    };
    let hidden = if row.hidden { ", hidden" } else { "" };
    format!("`{}`{alias}{change}{hidden}", row.name)
}

fn shown(value: &str) -> String {
    if value.is_empty() { "empty".to_owned() } else { format!("`{value}`") }
}

/// Whether an option can change while the server runs, as a sentence.
pub fn change(change: Change) -> &'static str {
    match change {
        Change::Mutable => "It can be changed while the server runs.",
        Change::Immutable => "A change needs a restart.",
        Change::Protected => "A change needs a restart, unless enable-protected-configs allows it.",
    }
}

/// What an option takes, in a few words.
pub fn takes(kind: Kind) -> String {
    match kind {
        Kind::Bool => "yes, no".to_owned(),
        // Such a bound is only that of the number's type, and would hide the bounds that matter.
        Kind::Integer(low, _) if low <= i64::from(i32::MIN) => "integer".to_owned(),
        Kind::Integer(low, high) if high >= i64::from(i32::MAX) => format!("integer, from {low}"),
        Kind::Integer(low, high) => format!("integer, {low} to {high}"),
        Kind::Octal(low, high) => format!("octal, {low:o} to {high:o}"),
        Kind::Memory(0, high) if high >= i64::MAX.unsigned_abs() => "memory".to_owned(),
        Kind::Memory(low, high) if high >= i64::MAX.unsigned_abs() => format!("memory, from {low}"),
        Kind::Memory(low, high) => format!("memory, {low} to {high}"),
        Kind::MemoryOrPercent => "memory, or 0% to 100%".to_owned(),
        Kind::MemoryOrShare => "memory, or 1% to 100%".to_owned(),
        Kind::Rate => "between 0 and 1".to_owned(),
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
        Kind::KeyGroups => "name [prefix=TEXT] [db=N] [keep, keep=N% or evict] ...".to_owned(),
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
