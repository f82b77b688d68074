//! Why a line that another server accepts is refused, where no row of the table can say so: directives and single values that ask
//! for a feature which Larder lacks. It must never show a value that may be a password.

/// Directives that are always refused.
const DIRECTIVES: &[(&str, &str)] = &[
    ("loadmodule", "Larder has no modules"),
    ("sentinel", "sentinel is not part of this version"),
    ("scratch-file-path", "all data is kept in memory: there is no scratch file"),
    (
        "tls-allowlist",
        "every certificate of a trusted CA is accepted; to admit clients by name, use \
         'tls-auth-clients-user cn' with an ACL user for each, and switch the default user off",
    ),
    ("tls-auditlog-blocklist", "there is no audit log of TLS clients"),
    ("version-override", "the version that the server reports cannot be changed"),
];

/// How the options of the modules of Redis 8 and Valkey begin.
const MODULE_PREFIXES: &[&str] = &["search-", "search.", "ts-", "bf-", "bf.", "cf-", "json."];

/// Why a line with this first word is refused, whatever follows.
pub(crate) fn directive(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    if MODULE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
        return Some("this is an option of a module, and Larder has no modules");
    }
    DIRECTIVES.iter().find(|(known, _)| *known == name).map(|(_, reason)| *reason)
}

/// Why a value that another server knows was refused for the option of this name.
pub(crate) fn value(name: &str, words: &[String]) -> Option<&'static str> {
    let value = words.join(" ");
    match (name, value.to_ascii_lowercase().as_str()) {
        ("maxmemory-policy", "allkeys-lrm" | "volatile-lrm") => {
            Some("Larder does not record when a key was modified; the nearest policy is LRU")
        }
        ("log-format", "json") => Some("Larder writes its log as plain lines only"),
        ("cluster-slot-stats-enabled", kinds) if kinds.contains("mem") => {
            Some("Larder does not count memory by slot; 'yes' counts CPU time and network bytes")
        }
        ("notify-keyspace-events", _) if value.contains(['o', 'c', 'S', 'T', 'I', 'V']) => Some(
            "Larder sends no events for overwritten keys, changed types or subkeys (o, c, S, T, I, V)",
        ),
        _ => None,
    }
}
