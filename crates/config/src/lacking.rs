//! Why a line that another server accepts is refused, where no row of the table can say so: directives and single values that ask
//! for a feature which Larder lacks. It must never show a value that may be a password.

/// Directives that are always refused.
const DIRECTIVES: &[(&str, &str)] = &[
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
    if MODULE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        && crate::options::find(&name).is_none()
    {
        return Some("this is an option of a module that Larder does not have");
    }
    DIRECTIVES.iter().find(|(known, _)| *known == name).map(|(_, reason)| *reason)
}

/// What the log says about a `loadmodule` line with these arguments, or why the line is refused.
pub(crate) fn module(arguments: &[impl AsRef<str>]) -> Result<String, String> {
    let [path, rest @ ..] = arguments else { return Err("wrong number of arguments".to_owned()) };
    let path = path.as_ref();
    match larder_base::modules::of_library(path) {
        Ok(module) => Ok(format!(
            "'loadmodule {path}' loads nothing: the {}* commands are built in{}",
            module.prefix.to_ascii_uppercase(),
            if rest.is_empty() { "" } else { ". The arguments of this line have no effect" }
        )),
        Err(Some(missing)) => Err(format!(
            "Larder does not support {}. Remove this line if you do not use them",
            missing.feature
        )),
        Err(None) => Err("Larder cannot load modules, and this one is not built in".to_owned()),
    }
}

/// Why a value that another server knows was refused for the option of this name.
pub(crate) fn value(name: &str, words: &[String]) -> Option<&'static str> {
    let value = words.join(" ");
    match (name, value.to_ascii_lowercase().as_str()) {
        ("maxmemory-policy", "allkeys-lrm" | "volatile-lrm") => {
            Some("Larder does not record when a key was modified; the nearest policy is LRU")
        }
        ("cluster-slot-stats-enabled", kinds) if kinds.contains("mem") => {
            Some("Larder does not count memory by slot; 'yes' counts CPU time and network bytes")
        }
        ("rdbcompression", "lz4" | "zstd") => {
            Some("Larder compresses only the strings of a snapshot, so write 'yes'")
        }
        ("cluster-replica-no-failover", "if-empty") => {
            Some("Larder has no such value, so write 'no' to keep automatic failovers")
        }
        ("notify-keyspace-events", _) if value.contains(['o', 'c', 'S', 'T', 'I', 'V']) => Some(
            "Larder sends no events for overwritten keys, changed types or subkeys (o, c, S, T, I, V)",
        ),
        _ => None,
    }
}
